//! Writes. A batch holds the write lock for several transactions, each of which creates at most one
//! main revision.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::Ordering;
use std::sync::{Arc, RwLockWriteGuard};

use bytes::Bytes;

use super::Revision;
use super::budget::{ResponseMeter, ResponseReservation};
use super::bulk::BULK_BYTES;
use super::event::{EVENT_BYTES, Event, EventKind, Prev};
use super::key_range::KeyRange;
use super::key_set::KeySet;
use super::prefetch::{self, Prefetch};
use super::read::{StoreResult, key_value, revision_header, select_rows};
use super::row::{encode_delete, parse_row};
use super::state::{Change, Pruning, State};
use super::store::Store;
use super::stored::RowSource;
use super::txn::{self, LeaseExists, Path, Step};
use crate::backend::{Backend, Reader};
use crate::error::{Error, Fault};
use crate::metrics;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::response_op::Response;
use crate::pb::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};

/// A deletion whose events take fewer bytes copies its keys. Sharing a leaf of the key tree makes
/// the next insertion copy that leaf.
const MIN_SHARED_BYTES: usize = if cfg!(test) { 2 * EVENT_BYTES } else { 32 * EVENT_BYTES };

/// Exclusive access to the store. Dropping the batch releases the write lock.
pub struct Batch<'s> {
    state: WriteLock<'s>,
    /// Whether the lock is released between two transactions while the second one's rows are read
    /// from the disk.
    prefetches: bool,
    store: &'s Store,
    deletions: Deletions,
    backend: Arc<Backend>,
    reader: Option<Reader>,
    /// Whether a client of this member is waiting for the responses; true by default. If false,
    /// `prev_kv` values and ranges are not read, because another member responds.
    pub is_heard: bool,
}

/// The store's write lock. It is `None` only inside [`Batch::read_unlocked`].
struct WriteLock<'s>(Option<RwLockWriteGuard<'s, State>>);

impl Deref for WriteLock<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        self.0.as_ref().expect("the batch holds the lock")
    }
}

impl DerefMut for WriteLock<'_> {
    fn deref_mut(&mut self) -> &mut State {
        self.0.as_mut().expect("the batch holds the lock")
    }
}

/// The deletions of many keys in a batch.
#[derive(Default)]
struct Deletions {
    /// Whether a [bulk deletion](super::bulk) reports its keys in `unlisted` instead of as changes.
    is_bounded: bool,
    /// The memory that their events take, or would take.
    event_bytes: usize,
    unlisted: Vec<KeySet>,
}

/// The response to a write and the changes it made. A write without changes creates no revision.
#[derive(Debug)]
pub struct WriteResult<R> {
    /// The response for the client; its header has only the revision set. `AnswerTooLarge` means
    /// that the write was applied but its response exceeded the response budget.
    pub response: Result<R, Error>,
    /// The response's share of the response budget.
    pub held: ResponseReservation,
    /// The changes, in `sub` order.
    pub changes: Vec<Change>,
}

impl Store {
    /// Starts a write batch, which holds the store's write lock. Only one caller may write, in Raft
    /// log order.
    pub fn batch(&self) -> Batch<'_> {
        let state = WriteLock(Some(self.state_mut()));
        let backend = state.backend.clone();
        Batch {
            state,
            prefetches: false,
            store: self,
            deletions: Deletions::default(),
            backend,
            reader: None,
            is_heard: true,
        }
    }

    /// Like [`Store::batch`], but the changes of a [bulk deletion](super::bulk) are incomplete. The
    /// caller must end the batch once it [is full](Batch::is_full), and take the other keys from
    /// [`Batch::take_unlisted`]. Readers may see the state between two transactions.
    pub(crate) fn bounded_batch(&self) -> Batch<'_> {
        Batch {
            deletions: Deletions { is_bounded: true, ..Deletions::default() },
            prefetches: true,
            ..self.batch()
        }
    }
}

impl Batch<'_> {
    /// Whether the batch has deleted so many keys that its events should be published.
    pub(crate) fn is_full(&self) -> bool {
        self.deletions.event_bytes > BULK_BYTES
    }

    /// The keys that the last transaction has deleted without listing them among its changes.
    pub(crate) fn take_unlisted(&mut self) -> Vec<KeySet> {
        std::mem::take(&mut self.deletions.unlisted)
    }

    pub(crate) fn exists(&self, key: &[u8]) -> bool {
        self.state.live(key).is_some()
    }

    /// Reads the rows that `collect` adds without the lock, so that a stalled disk blocks no
    /// reader. Call it before a transaction's first write. No other thread changes a key meanwhile,
    /// so earlier checks stay valid.
    #[inline]
    fn prefetch(&mut self, collect: impl FnOnce(&mut Prefetch<'_>)) -> Result<(), Fault> {
        let mut wanted = Prefetch { state: &self.state, is_heard: self.is_heard, rows: Vec::new() };
        collect(&mut wanted);
        let rows = wanted.rows;
        if rows.is_empty() || !self.prefetches { Ok(()) } else { self.read_unlocked(&rows) }
    }

    fn read_unlocked(&mut self, rows: &[Revision]) -> Result<(), Fault> {
        // A checkpoint may move rows out of memory meanwhile, which this reader would not see.
        self.reader = None;
        self.state.0 = None;
        let result = prefetch::read(&self.backend, rows);
        self.state.0 = Some(self.store.state_mut());
        result
    }

    fn advance(&mut self, revision: i64) {
        self.state.current = revision;
        self.store.current.store(revision, Ordering::Release);
    }

    /// The newest main revision.
    pub fn current(&self) -> i64 {
        self.state.current
    }

    /// Puts one key.
    ///
    /// # Errors
    /// `LeaseNotFound` or `KeyNotFound` to the client; a fault if the checkpoint cannot be read.
    pub fn put(
        &mut self,
        request: &PutRequest,
        lease_exists: LeaseExists<'_>,
    ) -> StoreResult<WriteResult<PutResponse>> {
        if let Err(error) = txn::check_put(&self.state, request, lease_exists) {
            return Ok(Err(error));
        }
        self.prefetch(|rows| rows.add_put(request))?;
        self.transaction(|tx| tx.put(request))
    }

    /// Deletes the keys of a range that exist.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read.
    pub fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> StoreResult<WriteResult<DeleteRangeResponse>> {
        self.prefetch(|rows| rows.add_delete(request))?;
        self.transaction(|tx| tx.delete_range(request))
    }

    /// Deletes those of `keys` that exist, in one revision. They are distinct and in ascending
    /// order, and their memory is reused.
    pub(crate) fn delete_sorted(&mut self, keys: Vec<Bytes>) -> Vec<Change> {
        metrics::MVCC_DELETES.add(keys.len() as u64);
        let written = self.transaction(|tx| {
            tx.ops = keys.len();
            let live = keys.into_iter().filter(|key| tx.state.live(key).is_some());
            tx.delete_sets(KeySet::pack(live));
            Ok(Ok(()))
        });
        written.ok().and_then(Result::ok).expect("the transaction cannot fail").changes
    }

    /// Compacts logically: reads below `revision` are rejected from now on. To reclaim space, the
    /// caller later runs [`Store::prune_step`] and a checkpoint.
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision`.
    pub fn compact(&mut self, revision: i64) -> Result<(), Error> {
        if revision <= self.state.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.state.current {
            return Err(Error::FutureRevision);
        }
        self.state.schedule_compaction_hash(revision);
        // Restart any unfinished pruning pass: keys it has visited may now have more to drop.
        self.state.compacted = revision;
        self.state.pruning = Pruning::From(Box::default());
        self.state.gaps.compact(revision);
        Ok(())
    }

    /// Bumps the revision without changing any key: to `from` if that is above the current
    /// revision, otherwise by `revisions`.
    pub fn bump_revision(&mut self, revisions: u32, from: i64) {
        let current = self.state.current;
        self.advance(if current < from { from } else { current + i64::from(revisions) });
        let end = self.state.current;
        self.state.gaps.add(current, end);
    }

    /// Executes a transaction: the compares, then the operations of the chosen branch.
    ///
    /// # Errors
    /// For the client: the error of the first invalid operation in the chosen branch, in which case
    /// nothing is changed. A fault if the checkpoint cannot be read.
    pub fn txn(
        &mut self,
        request: &TxnRequest,
        lease_exists: LeaseExists<'_>,
    ) -> StoreResult<WriteResult<TxnResponse>> {
        self.prefetch(|rows| rows.add_compares(&request.compare))?;
        let path = {
            let mut source = RowSource { backend: &self.backend, reader: &mut self.reader };
            let path = txn::choose_path(&self.state, request, &mut source)?;
            if let Err(error) = txn::check(&self.state, &path, lease_exists) {
                return Ok(Err(error));
            }
            path
        };
        self.prefetch(|rows| rows.add_path(&path))?;
        let written = self.transaction(|tx| tx.run(&path))?;
        Ok(written.map(|mut written| {
            if let Ok(response) = &mut written.response {
                response.header = revision_header(self.state.current);
            }
            written
        }))
    }

    /// Builds the watch event for a change.
    pub fn event(&self, change: &Change) -> Arc<Event> {
        let (kind, kv) = match change.deleted {
            false => (EventKind::Put, change.row.clone()),
            true => (EventKind::Delete, encode_delete(&change.key, change.revision.main)),
        };
        let prev = Prev {
            revision: change.prev,
            row: change.prev.and_then(|prev| self.state.recent.get(prev)).cloned(),
        };
        Arc::new(Event { revision: change.revision, kind, key: change.key.clone(), kv, prev })
    }

    fn transaction<R>(
        &mut self,
        run: impl FnOnce(&mut Transaction<'_>) -> StoreResult<R>,
    ) -> StoreResult<WriteResult<R>> {
        let source = RowSource { backend: &self.backend, reader: &mut self.reader };
        let start_revision = self.state.current;
        let is_heard = self.is_heard;
        let meter = ResponseMeter::new(&self.store.budget);
        let mut transaction = Transaction {
            store: self.store,
            state: &mut self.state,
            source,
            start_revision,
            changes: Vec::new(),
            unlisted: 0,
            event_bytes: 0,
            deletions: &mut self.deletions,
            ops: 0,
            is_heard,
            meter,
        };
        let response = run(&mut transaction)?;
        if transaction.ops > 1 {
            metrics::MVCC_TXNS.inc();
        }
        let has_written = transaction.revision() > start_revision;
        let changes = transaction.changes;
        let check_fits = transaction.meter.check_fits();
        let held = transaction.meter.into_reservation();
        match response {
            Ok(response) => {
                let response = check_fits.map(|()| response);
                if has_written {
                    self.advance(start_revision + 1);
                }
                Ok(Ok(WriteResult { response, held, changes }))
            }
            Err(error) => {
                assert!(!has_written, "a transaction is validated before its first write");
                Ok(Err(error))
            }
        }
    }
}

/// A transaction in progress. It writes at main revision `start_revision + 1` and reads its own
/// writes.
struct Transaction<'t> {
    store: &'t Store,
    state: &'t mut State,
    source: RowSource<'t>,
    start_revision: i64,
    changes: Vec<Change>,
    /// The number of writes that are not in `changes`.
    unlisted: usize,
    /// This transaction's part of [`Deletions::event_bytes`].
    event_bytes: usize,
    deletions: &'t mut Deletions,
    /// The number of puts, deletes and ranges so far.
    ops: usize,
    is_heard: bool,
    meter: ResponseMeter<'t>,
}

impl Transaction<'_> {
    /// The newest revision that the transaction itself sees.
    fn revision(&self) -> i64 {
        self.start_revision + i64::from(self.changes.len() + self.unlisted > 0)
    }

    fn next(&self) -> Revision {
        let sub = u32::try_from(self.changes.len() + self.unlisted)
            .expect("a transaction's write count fits in u32");
        Revision { main: self.start_revision + 1, sub }
    }

    /// Executes a validated path. A nested response's header is present but empty, as in etcd.
    fn run(&mut self, path: &Path<'_>) -> StoreResult<TxnResponse> {
        let mut responses = Vec::with_capacity(path.steps.len());
        for step in &path.steps {
            let response = match step {
                Step::Op(Request::RequestRange(request)) => {
                    self.range(request)?.map(Response::ResponseRange)
                }
                Step::Op(Request::RequestPut(request)) => {
                    self.put(request)?.map(Response::ResponsePut)
                }
                Step::Op(Request::RequestDeleteRange(request)) => {
                    self.delete_range(request)?.map(Response::ResponseDeleteRange)
                }
                Step::Op(Request::RequestTxn(_)) => {
                    unreachable!("nested transactions are Step::Nested")
                }
                Step::Nested(nested) => self.run(nested)?.map(Response::ResponseTxn),
            };
            match response {
                Ok(response) => responses.push(ResponseOp { response: Some(response) }),
                Err(error) => return Ok(Err(error)),
            }
        }
        Ok(Ok(TxnResponse {
            header: Some(ResponseHeader::default()),
            succeeded: path.succeeded,
            responses,
        }))
    }

    fn put(&mut self, request: &PutRequest) -> StoreResult<PutResponse> {
        let returns_prev_kv = request.prev_kv && self.is_heard;
        let needs_old = returns_prev_kv || request.ignore_value || request.ignore_lease;
        let live = if needs_old { self.state.live(&request.key) } else { None };
        let old = live.map(|live| self.state.row(live.revision, &mut self.source)).transpose()?;
        let old_fields = old.as_ref().map(|row| parse_row(row));
        if (request.ignore_value || request.ignore_lease) && old.is_none() {
            return Ok(Err(Error::KeyNotFound));
        }
        let value = if request.ignore_value {
            old_fields.map_or(&[][..], |old| old.value)
        } else {
            &request.value
        };
        let lease = if request.ignore_lease {
            old_fields.map_or(0, |old| old.lease)
        } else {
            request.lease
        };
        self.ops += 1;
        metrics::MVCC_PUTS.inc();
        metrics::MVCC_PUT_BYTES.add((request.key.len() + value.len()) as u64);
        let change = self.state.put(self.next(), &request.key, value, lease);
        self.changes.push(change);
        let prev_kv =
            old.filter(|old| returns_prev_kv && self.meter.try_charge(old)).map(key_value);
        Ok(Ok(PutResponse { header: revision_header(self.start_revision + 1), prev_kv }))
    }

    fn delete_range(&mut self, request: &DeleteRangeRequest) -> StoreResult<DeleteRangeResponse> {
        self.ops += 1;
        metrics::MVCC_DELETES.inc();
        let range = KeyRange::new(&request.key, &request.range_end);
        let mut prev_kvs = Vec::new();
        if request.prev_kv && self.is_heard {
            for live in self.state.keys(&range).filter_map(|(_, index)| index.live()) {
                let row = self.state.row(live.revision, &mut self.source)?;
                if !self.meter.try_charge(&row) {
                    break;
                }
                prev_kvs.push(key_value(row));
            }
        }
        let before = self.next().sub;
        self.delete_sets(self.state.index.live_sets(&range));
        let deleted = i64::from(self.next().sub - before);
        Ok(Ok(DeleteRangeResponse { header: revision_header(self.revision()), deleted, prev_kvs }))
    }

    fn delete(&mut self, key: &[u8]) {
        let change = self.state.delete(self.next(), key);
        self.changes.push(change);
    }

    fn delete_sets(&mut self, sets: Vec<KeySet>) {
        let event_bytes: usize = sets.iter().map(|set| set.bytes(EVENT_BYTES)).sum();
        self.event_bytes += event_bytes;
        self.deletions.event_bytes += event_bytes;
        let is_listed = !self.deletions.is_bounded || self.event_bytes <= BULK_BYTES;
        if is_listed && event_bytes < MIN_SHARED_BYTES {
            return sets.iter().flat_map(KeySet::keys).for_each(|key| self.delete(&key));
        }
        self.store.count_deleted(self.next().main, &sets);
        for set in sets {
            self.state.delete_set(self.next(), &set, is_listed.then_some(&mut self.changes));
            if !is_listed {
                self.unlisted += set.len();
                self.deletions.unlisted.push(set);
            }
        }
    }

    fn range(&mut self, request: &RangeRequest) -> StoreResult<RangeResponse> {
        self.ops += 1;
        metrics::MVCC_RANGES.inc();
        if !self.is_heard {
            return Ok(Ok(RangeResponse::default()));
        }
        let revision = self.revision();
        match select_rows(self.state, request, revision) {
            Ok(selection) => {
                selection.into_response(revision, &mut self.source, &mut self.meter).map(Ok)
            }
            Err(error) => Ok(Err(error)),
        }
    }
}
