//! Transactions: evaluating the compares, validating the chosen branch, and executing a read-only
//! one.

use std::cmp::Ordering;

use super::Revision;
use super::budget::{BudgetedResponse, ResponseMeter};
use super::key_range::KeyRange;
use super::read::{Selection, StoreResult, revision_header, select_rows};
use super::row::{RowFields, parse_row};
use super::state::State;
use super::store::{Pin, Store};
use super::stored::RowSource;
use crate::error::{Error, Fault};
use crate::metrics;
use crate::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::response_op::Response;
use crate::pb::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};

/// The number of keys that a transaction's ranges may cover in total, unless the store is larger
/// than half of this: about 128 ranges of 1,000 keys.
const MAX_TXN_KEYS: usize = 128 << 10;

/// Returns whether a lease exists. A callback, because leases belong to the `lease` module.
pub type LeaseExists<'a> = &'a dyn Fn(i64) -> bool;

/// Whether `ranges` cover few enough keys to admit the transaction. A small request can cover every
/// key thousands of times and stall the thread that executes it, on every member if it goes through
/// the Raft log. Covering the whole store twice is always allowed.
fn is_within_key_limit(state: &State, ranges: &[KeyRange<'_>]) -> bool {
    let keys = state.index.len();
    let max_keys = MAX_TXN_KEYS.max(2 * keys);
    let mut covered = 0;
    let mut fits = |range| {
        covered += state.keys(range).take(max_keys + 1 - covered).count();
        covered <= max_keys
    };
    ranges.len().saturating_mul(keys) <= max_keys || ranges.iter().all(&mut fits)
}

/// The reads in a transaction's compares and branches, including nested transactions.
#[derive(Default)]
struct Reads<'r> {
    /// The multi-key ranges.
    ranges: Vec<KeyRange<'r>>,
    /// The main revisions that its range requests name.
    revisions: Vec<i64>,
}

impl<'r> Reads<'r> {
    fn of(request: &'r TxnRequest) -> Reads<'r> {
        let mut reads = Reads::default();
        let mut nested = Vec::new();
        let mut next = Some(request);
        while let Some(txn) = next {
            for compare in &txn.compare {
                reads.add_range(&compare.key, &compare.range_end);
            }
            for op in txn.success.iter().chain(&txn.failure) {
                match &op.request {
                    Some(Request::RequestRange(range)) => {
                        reads.add_range(&range.key, &range.range_end);
                        if range.revision > 0 {
                            reads.revisions.push(range.revision);
                        }
                    }
                    Some(Request::RequestDeleteRange(delete)) => {
                        reads.add_range(&delete.key, &delete.range_end);
                    }
                    Some(Request::RequestTxn(txn)) => nested.push(txn),
                    Some(Request::RequestPut(_)) | None => {}
                }
            }
            next = nested.pop();
        }
        reads
    }

    fn add_range(&mut self, key: &'r [u8], range_end: &'r [u8]) {
        if !range_end.is_empty() {
            self.ranges.push(KeyRange::new(key, range_end));
        }
    }
}

/// The chosen branch of a transaction and of each transaction nested in it. All compares see the
/// state before the first write.
pub(super) struct Path<'r> {
    pub succeeded: bool,
    pub steps: Vec<Step<'r>>,
}

pub(super) enum Step<'r> {
    Op(&'r Request),
    Nested(Path<'r>),
}

pub(super) fn choose_path<'r>(
    state: &State,
    request: &'r TxnRequest,
    source: &mut RowSource<'_>,
) -> Result<Path<'r>, Fault> {
    let mut succeeded = true;
    for compare in &request.compare {
        if !holds(state, compare, source)? {
            succeeded = false;
            break;
        }
    }
    let branch = if succeeded { &request.success } else { &request.failure };
    let mut steps = Vec::with_capacity(branch.len());
    for RequestOp { request } in branch {
        steps.push(match request {
            Some(Request::RequestTxn(nested)) => Step::Nested(choose_path(state, nested, source)?),
            Some(op) => Step::Op(op),
            None => continue,
        });
    }
    Ok(Path { succeeded, steps })
}

fn holds(state: &State, compare: &Compare, source: &mut RowSource<'_>) -> Result<bool, Fault> {
    match compare_in_memory(state, compare) {
        CompareOutcome::Known(holds) => Ok(holds),
        CompareOutcome::Unread(rows) => holds_for_rows(compare, &rows, source),
    }
}

/// The result of evaluating a compare without disk I/O.
enum CompareOutcome {
    Known(bool),
    /// The compare holds for all other keys; these rows have to be read from the checkpoint.
    Unread(Vec<Revision>),
}

/// A compare over a range holds if it holds for every key in it. An empty range is compared like a
/// missing key.
fn compare_in_memory(state: &State, compare: &Compare) -> CompareOutcome {
    let range = KeyRange::new(&compare.key, &compare.range_end);
    let mut any = false;
    let mut unread = Vec::new();
    for (_, index) in state.keys(&range) {
        let Some(live) = index.live() else { continue };
        any = true;
        let from_index = RowFields {
            create_revision: live.create_revision,
            mod_revision: live.revision.main,
            version: live.version,
            ..RowFields::default()
        };
        let seen = match CompareTarget::try_from(compare.target) {
            Ok(CompareTarget::Value | CompareTarget::Lease) => {
                match state.recent.get(live.revision) {
                    Some(row) => parse_row(row),
                    None => {
                        unread.push(live.revision);
                        continue;
                    }
                }
            }
            _ => from_index,
        };
        if !holds_for(compare, &seen) {
            return CompareOutcome::Known(false);
        }
    }
    if !unread.is_empty() {
        return CompareOutcome::Unread(unread);
    }
    // A missing key has no value, so every value compare on it fails, even `NotEqual`.
    let absent = CompareTarget::try_from(compare.target) != Ok(CompareTarget::Value)
        && holds_for(compare, &RowFields::default());
    CompareOutcome::Known(any || absent)
}

fn holds_for_rows(
    compare: &Compare,
    rows: &[Revision],
    source: &mut RowSource<'_>,
) -> Result<bool, Fault> {
    for (nth, row) in (1..).zip(rows) {
        if !holds_for(compare, &parse_row(source.stored_ref(*row)?)) {
            return Ok(false);
        }
        source.on_row_read(nth);
    }
    Ok(true)
}

fn holds_for(compare: &Compare, row: &RowFields<'_>) -> bool {
    let union = compare.target_union.as_ref();
    let number = |want: Option<i64>, have: i64| have.cmp(&want.unwrap_or(0));
    // An operand whose type does not match the target counts as zero. An unknown target compares as
    // equal.
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Version) => number(
            union.and_then(|u| if let TargetUnion::Version(n) = u { Some(*n) } else { None }),
            row.version,
        ),
        Ok(CompareTarget::Create) => number(
            union
                .and_then(|u| if let TargetUnion::CreateRevision(n) = u { Some(*n) } else { None }),
            row.create_revision,
        ),
        Ok(CompareTarget::Mod) => number(
            union.and_then(|u| if let TargetUnion::ModRevision(n) = u { Some(*n) } else { None }),
            row.mod_revision,
        ),
        Ok(CompareTarget::Lease) => number(
            union.and_then(|u| if let TargetUnion::Lease(n) = u { Some(*n) } else { None }),
            row.lease,
        ),
        Ok(CompareTarget::Value) => match union {
            Some(TargetUnion::Value(value)) => row.value.cmp(&value[..]),
            _ => row.value.cmp(&[][..]),
        },
        Err(_) => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        // etcd treats an unknown operator as true.
        Err(_) => true,
    }
}

/// Validates every operation on the path, in order, before the first write. A transaction is
/// therefore never rejected halfway.
pub(super) fn check(
    state: &State,
    path: &Path<'_>,
    lease_exists: LeaseExists<'_>,
) -> Result<(), Error> {
    check_steps(state, path, lease_exists, &mut Vec::new())
}

fn check_steps<'r>(
    state: &State,
    path: &Path<'r>,
    lease_exists: LeaseExists<'_>,
    deleted: &mut Vec<KeyRange<'r>>,
) -> Result<(), Error> {
    for step in &path.steps {
        match step {
            Step::Op(Request::RequestPut(put)) => {
                check_put(state, put, lease_exists)?;
                // The key exists now, but an earlier operation deletes it. etcd crashes on this.
                if (put.ignore_value || put.ignore_lease)
                    && deleted.iter().any(|range| range.contains(&put.key))
                {
                    return Err(Error::KeyNotFound);
                }
            }
            Step::Op(Request::RequestRange(range)) => check_range(state, range)?,
            Step::Op(Request::RequestDeleteRange(delete)) => {
                deleted.push(KeyRange::new(&delete.key, &delete.range_end))
            }
            Step::Op(Request::RequestTxn(_)) => {
                unreachable!("nested transactions are Step::Nested")
            }
            Step::Nested(nested) => check_steps(state, nested, lease_exists, deleted)?,
        }
    }
    Ok(())
}

/// Validates a put. The lease is checked first, as in etcd.
pub(super) fn check_put(
    state: &State,
    put: &PutRequest,
    lease_exists: LeaseExists<'_>,
) -> Result<(), Error> {
    if put.lease != 0 && !lease_exists(put.lease) {
        return Err(Error::LeaseNotFound);
    }
    if (put.ignore_value || put.ignore_lease) && state.live(&put.key).is_none() {
        return Err(Error::KeyNotFound);
    }
    Ok(())
}

/// Validates a range inside a transaction. Unlike a standalone range, it fails with `Compacted` for
/// a negative revision below the compacted one.
fn check_range(state: &State, range: &RangeRequest) -> Result<(), Error> {
    if SortOrder::try_from(range.sort_order).is_err()
        || SortTarget::try_from(range.sort_target).is_err()
    {
        return Err(Error::InvalidSortOption);
    }
    if range.revision == 0 {
        Ok(())
    } else if range.revision > state.current {
        Err(Error::FutureRevision)
    } else if range.revision < state.compacted {
        Err(Error::Compacted)
    } else {
        Ok(())
    }
}

impl Store {
    /// Checks that a transaction's ranges do not cover too many keys, and that none reads a
    /// revision that was skipped after a power cut. Call this before proposing it: a committed
    /// entry is executed without these checks.
    ///
    /// # Errors
    /// `TooManyOps` or `Compacted`, whichever branch the transaction would take.
    pub(crate) fn admit_txn(&self, request: &TxnRequest) -> Result<(), Error> {
        let Reads { ranges, revisions } = Reads::of(request);
        // Most transactions have neither, and skip the lock.
        if ranges.is_empty() && revisions.is_empty() {
            return Ok(());
        }
        let state = self.state();
        if !is_within_key_limit(&state, &ranges) {
            return Err(Error::TooManyOps);
        }
        revisions
            .into_iter()
            .try_for_each(|revision| state.gaps.check_read(revision, state.compacted))
    }

    /// The total size of the current rows of `keys`, in bytes.
    pub(crate) fn row_bytes(&self, keys: &[&[u8]]) -> usize {
        let state = self.state();
        let rows = keys.iter().filter_map(|key| state.live(key));
        rows.fold(0, |bytes: usize, row| bytes.saturating_add(row.row_bytes))
    }

    /// Executes a transaction whose branches contain only ranges, without going through the Raft
    /// log. As with a range, stored rows are read after the lock is released.
    ///
    /// # Errors
    /// For the client: the errors of [`Store::range`] and [`Store::admit_txn`]. A fault if the
    /// checkpoint cannot be read.
    pub fn read_txn(&self, request: &TxnRequest) -> StoreResult<BudgetedResponse<TxnResponse>> {
        if let Err(error) = self.admit_txn(request) {
            return Ok(Err(error));
        }
        let state = self.state();
        let revision = state.current;
        let backend = state.backend.clone();
        let mut succeeded = true;
        let mut unread = Vec::new();
        for compare in &request.compare {
            match compare_in_memory(&state, compare) {
                CompareOutcome::Known(true) => {}
                CompareOutcome::Known(false) => {
                    succeeded = false;
                    unread.clear();
                    break;
                }
                CompareOutcome::Unread(rows) => unread.push((compare, rows)),
            }
        }
        let is_undecided = !unread.is_empty();
        let _pin = is_undecided.then(|| self.pin(revision));
        let then = succeeded.then(|| self.select_branch(&state, &request.success));
        let otherwise =
            (is_undecided || !succeeded).then(|| self.select_branch(&state, &request.failure));
        drop(state);
        let mut source = RowSource { backend: &backend, reader: &mut None };
        for (compare, rows) in &unread {
            if !holds_for_rows(compare, rows, &mut source)? {
                succeeded = false;
                break;
            }
        }
        let taken = if succeeded { then } else { otherwise };
        let selections = match taken.expect("rows were selected for every possible branch") {
            Ok(selections) => selections,
            Err(error) => return Ok(Err(error)),
        };
        metrics::MVCC_RANGES.add(selections.len() as u64);
        if selections.len() > 1 {
            metrics::MVCC_TXNS.inc();
        }
        let mut responses = Vec::with_capacity(selections.len());
        let mut meter = ResponseMeter::new(&self.budget);
        for (_pin, selection) in selections {
            let response = selection.into_response(revision, &mut source, &mut meter)?;
            if let Err(error) = meter.check_fits() {
                return Ok(Err(error));
            }
            responses.push(ResponseOp { response: Some(Response::ResponseRange(response)) });
        }
        let response = TxnResponse { header: revision_header(revision), succeeded, responses };
        Ok(Ok(BudgetedResponse { response, held: meter.into_reservation() }))
    }

    /// Selects and pins the rows of every range in a read-only branch.
    fn select_branch(
        &self,
        state: &State,
        branch: &[RequestOp],
    ) -> Result<Vec<(Option<Pin>, Selection)>, Error> {
        let ranges = branch.iter().filter_map(|op| match op.request.as_ref()? {
            Request::RequestRange(range) => Some(range),
            _ => unreachable!("a read-only transaction contains only ranges"),
        });
        ranges.clone().try_for_each(|range| check_range(state, range))?;
        ranges
            .map(|range| {
                select_rows(state, range, state.current)
                    .map(|selection| (selection.pin(self), selection))
            })
            .collect()
    }
}
