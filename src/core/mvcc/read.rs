//! Range reads. Rows are selected from the key index under the lock, and read after it is released.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::budget::{DECODED_ROW_OVERHEAD, ResponseMeter};
use super::key_index::{IndexEntry, KeyIndex, KeyMetadata};
use super::key_range::KeyRange;
use super::row::{RowFields, encode_row, parse_row};
use super::sorted_keys::Key;
use super::state::State;
use super::store::{Pin, Store};
use super::stored::RowSource;
use crate::backend::{Backend, Reader};
use crate::error::{Error, Fault};
use crate::metrics;
use crate::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::pb::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use crate::pb::mvccpb::KeyValue;

/// The result of a range request. The caller consumes its rows incrementally.
pub struct RangeResult {
    /// The store's current main revision, regardless of the revision requested.
    pub revision: i64,
    /// The number of keys in the range, before the limit and filters are applied.
    pub count: i64,
    /// Whether rows were left out because of the limit.
    pub more: bool,
    /// The selected rows, in response order.
    pub rows: Rows,
}

/// A row selected for a response.
#[derive(Clone, Debug)]
enum SelectedRow {
    /// In memory: newer than the checkpoint, or built from the key index for `keys_only`.
    InMemory(Bytes),
    /// In the checkpoint.
    Stored(IndexEntry),
}

impl SelectedRow {
    /// Applies the projection to an in-memory row. Stored rows are projected when read.
    fn project(self, projection: Projection) -> SelectedRow {
        match self {
            SelectedRow::InMemory(row) => {
                SelectedRow::InMemory(projection.project(&row).unwrap_or(row))
            }
            SelectedRow::Stored(entry) => SelectedRow::Stored(entry),
        }
    }
}

/// The fields of a row that the response contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Projection {
    Whole,
    /// `keys_only`. etcd serves these from its index, which has no leases, so `lease` is 0.
    KeysOnly,
    /// `keys_only` sorted by value. etcd reads the rows in this case and returns their leases.
    KeysOnlyWithLease,
}

impl Projection {
    fn of(request: &RangeRequest, target: SortTarget) -> Projection {
        match (request.keys_only, target) {
            (false, _) => Projection::Whole,
            (true, SortTarget::Value) => Projection::KeysOnlyWithLease,
            (true, _) => Projection::KeysOnly,
        }
    }

    /// Re-encodes `row` with only the projected fields; `None` if the row is returned unchanged.
    fn project(self, row: &[u8]) -> Option<Bytes> {
        match self {
            Projection::Whole => None,
            Projection::KeysOnly => {
                Some(encode_row(&RowFields { value: b"", lease: 0, ..parse_row(row) }))
            }
            Projection::KeysOnlyWithLease => {
                Some(encode_row(&RowFields { value: b"", ..parse_row(row) }))
            }
        }
    }
}

/// The rows of a range result. They are pinned, so they stay readable across compactions until this
/// value is dropped. It holds no lock, and no read transaction after [`Rows::release_reader`].
pub struct Rows {
    /// Kept apart from `rest`, so that a single-key read allocates no list.
    first: Option<SelectedRow>,
    rest: std::vec::IntoIter<SelectedRow>,
    projection: Projection,
    backend: Arc<Backend>,
    reader: Option<Reader>,
    pin: Option<Pin>,
}

impl Rows {
    /// The number of rows not yet consumed.
    pub fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    /// Whether all rows have been consumed.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the result has rows that are only in the checkpoint.
    pub(crate) fn may_read_disk(&self) -> bool {
        self.pin.is_some()
    }

    /// Bytes of memory that the remaining rows retain: the list itself and the rows that are not
    /// read from the checkpoint.
    pub fn retained_bytes(&self) -> usize {
        let in_memory = |selected: &SelectedRow| {
            if let SelectedRow::InMemory(row) = selected { row.len() } else { 0 }
        };
        self.first
            .iter()
            .chain(self.rest.as_slice())
            .map(|selected| size_of::<SelectedRow>() + in_memory(selected))
            .sum()
    }

    /// Passes each encoded row to `each` until it returns false or no row remains. The row for
    /// which it returned false is consumed too.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read.
    pub fn take_while(&mut self, mut each: impl FnMut(&[u8]) -> bool) -> Result<(), Fault> {
        let mut source = RowSource { backend: &self.backend, reader: &mut self.reader };
        for selected in self.first.take().into_iter().chain(self.rest.by_ref()) {
            let wants_more = match selected {
                SelectedRow::InMemory(row) => each(&row),
                SelectedRow::Stored(entry) => {
                    let row = source.stored_ref(entry.revision())?;
                    let projected = self.projection.project(row);
                    each(projected.as_deref().unwrap_or(row))
                }
            };
            if !wants_more {
                break;
            }
        }
        Ok(())
    }

    /// Calls `each` with the encoded length of every remaining row, without consuming any. The
    /// key index knows the length of a whole row, so only projected ones are read.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read.
    pub fn lengths(&mut self, mut each: impl FnMut(usize)) -> Result<(), Fault> {
        let mut source = RowSource { backend: &self.backend, reader: &mut self.reader };
        for (nth, selected) in (1..).zip(self.first.iter().chain(self.rest.as_slice())) {
            each(match selected {
                SelectedRow::InMemory(row) => row.len(),
                SelectedRow::Stored(entry) if self.projection == Projection::Whole => {
                    entry.row_bytes()
                }
                SelectedRow::Stored(entry) => self
                    .projection
                    .project(source.stored_ref(entry.revision())?)
                    .map_or(0, |row| row.len()),
            });
            source.on_row_read(nth);
        }
        Ok(())
    }

    /// Closes the LMDB read transaction. Call this before waiting for a client, so that a slow
    /// client cannot block defragmentation.
    pub fn release_reader(&mut self) {
        self.reader = None;
    }

    /// Whether a read transaction is open.
    #[cfg(test)]
    pub(super) fn is_reading(&self) -> bool {
        self.reader.is_some()
    }
}

/// The result of a store operation. The outer [`Fault`] is fatal; the inner [`Error`] goes to the
/// client.
pub type StoreResult<T> = Result<Result<T, Error>, Fault>;

impl Store {
    /// Serves a range request at the requested revision, or at the current one if none is given.
    ///
    /// # Errors
    /// For the client: `Compacted` (also for a revision that a power cut has skipped),
    /// `FutureRevision`, `InvalidSortOption`, or `AnswerTooLarge` if sorting the rows would exceed
    /// the response budget. A fault if the checkpoint cannot be read.
    pub fn range(&self, request: &RangeRequest) -> StoreResult<RangeResult> {
        metrics::MVCC_RANGES.inc();
        let state = self.state();
        if let Err(error) = state.gaps.check_read(request.revision, state.compacted) {
            return Ok(Err(error));
        }
        let mut selection = match select_rows(&state, request, state.current) {
            Ok(selection) => selection,
            Err(error) => return Ok(Err(error)),
        };
        let revision = state.current;
        let backend = state.backend.clone();
        let pin = selection.pin(self);
        drop(state);
        let mut meter = ResponseMeter::new(&self.budget);
        selection
            .filter_and_sort(&mut RowSource { backend: &backend, reader: &mut None }, &mut meter)?;
        if let Err(error) = meter.check_fits() {
            return Ok(Err(error));
        }
        let Selection { first, rest, projection, count, more, .. } = selection;
        let rows = Rows { first, rest: rest.into_iter(), projection, backend, reader: None, pin };
        Ok(Ok(RangeResult { revision, count: as_count(count), more, rows }))
    }
}

impl State {
    /// Resolves a request's revision to the main revision to read at. `current` is the highest
    /// revision visible to the reader.
    pub fn readable(&self, requested: i64, current: i64) -> Result<i64, Error> {
        if requested > current {
            Err(Error::FutureRevision)
        } else if requested <= 0 {
            Ok(current)
        } else if requested < self.compacted {
            Err(Error::Compacted)
        } else {
            Ok(requested)
        }
    }
}

/// The rows of a range, as selected from the key index.
pub(super) struct Selection {
    /// The main revision that is read.
    at: i64,
    first: Option<SelectedRow>,
    rest: Vec<SelectedRow>,
    projection: Projection,
    count: usize,
    more: bool,
    /// Set if `rest` still has to be filtered and sorted by fields that only the rows contain.
    sorter: Option<RowSorter>,
}

impl Selection {
    fn iter(&self) -> impl Iterator<Item = &SelectedRow> {
        self.first.iter().chain(&self.rest)
    }

    /// Pins the selected rows if any is in the checkpoint. Call this under the lock that selected
    /// them. The pin lets the caller open a reader after releasing the lock, which matters because
    /// defragmentation can block that.
    pub fn pin(&self, store: &Store) -> Option<Pin> {
        self.iter().any(|row| matches!(row, SelectedRow::Stored(_))).then(|| store.pin(self.at))
    }

    /// Filters, sorts and limits the rows that the key index alone could not. This may read many
    /// rows from a slow disk, so the caller should release the lock first if it can.
    fn filter_and_sort(
        &mut self,
        source: &mut RowSource<'_>,
        meter: &mut ResponseMeter<'_>,
    ) -> Result<(), Fault> {
        let Some(sorter) = self.sorter.take() else { return Ok(()) };
        let mut best = BTreeMap::new();
        let mut passed = 0;
        let mut sort_bytes = 0;
        for (nth, selected) in (1..).zip(std::mem::take(&mut self.rest)) {
            let rank = match &selected {
                SelectedRow::InMemory(row) => sorter.rank(row, nth),
                SelectedRow::Stored(entry) => {
                    sorter.rank(source.stored_ref(entry.revision())?, nth)
                }
            };
            source.on_row_read(nth);
            let Some(rank) = rank else { continue };
            passed += 1;
            sort_bytes += rank.bytes();
            best.insert((rank, nth), selected);
            if best.len() > sorter.limit
                && let Some(((last, _), _)) = best.pop_last()
            {
                sort_bytes -= last.bytes();
            }
            if sort_bytes > meter.limit() {
                meter.mark_exceeded();
                return Ok(());
            }
            if passed == sorter.needed {
                break;
            }
        }
        self.more = passed > sorter.limit;
        self.rest = best.into_values().map(|selected| selected.project(self.projection)).collect();
        Ok(())
    }

    /// Builds the response to a range inside a transaction. `revision` goes in its header.
    pub fn into_response(
        mut self,
        revision: i64,
        source: &mut RowSource<'_>,
        meter: &mut ResponseMeter<'_>,
    ) -> Result<RangeResponse, Fault> {
        self.filter_and_sort(source, meter)?;
        let mut kvs = Vec::with_capacity(self.rest.len() + 1);
        for (nth, row) in (1..).zip(self.iter()) {
            let row = match row {
                SelectedRow::InMemory(row) => row.clone(),
                SelectedRow::Stored(entry) => {
                    let row = source.stored_ref(entry.revision())?;
                    self.projection.project(row).unwrap_or_else(|| Bytes::copy_from_slice(row))
                }
            };
            source.on_row_read(nth);
            if !meter.try_charge(&row) {
                break;
            }
            kvs.push(key_value(row));
        }
        Ok(RangeResponse {
            header: revision_header(revision),
            kvs,
            more: self.more,
            count: as_count(self.count),
        })
    }
}

/// Filters and orders rows by their contents.
struct RowSorter {
    filter: Filter,
    target: SortTarget,
    descend: bool,
    /// Scanning stops once this many rows have passed the filter.
    needed: usize,
    limit: usize,
}

/// A row's sort key: a number or the value. Rows of equal rank stay in key order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Ascending(i64, Box<[u8]>),
    Descending(Reverse<i64>, Reverse<Box<[u8]>>),
}

impl Rank {
    fn bytes(&self) -> usize {
        let (Rank::Ascending(_, value) | Rank::Descending(_, Reverse(value))) = self;
        value.len() + DECODED_ROW_OVERHEAD
    }
}

impl RowSorter {
    /// The rank of the `nth` row in key order; `None` if the filter rejects it.
    fn rank(&self, row: &[u8], nth: usize) -> Option<Rank> {
        let row = parse_row(row);
        if !self.filter.passes(row.mod_revision, || row.create_revision) {
            return None;
        }
        let (number, value) = match self.target {
            SortTarget::Key => (nth as i64, &b""[..]),
            SortTarget::Mod => (row.mod_revision, &b""[..]),
            SortTarget::Create => (row.create_revision, &b""[..]),
            SortTarget::Version => (row.version, &b""[..]),
            SortTarget::Value => (0, row.value),
        };
        let value = value.into();
        Some(if self.descend {
            Rank::Descending(Reverse(number), Reverse(value))
        } else {
            Rank::Ascending(number, value)
        })
    }
}

/// A response header with only the revision set, as for operations inside a transaction.
pub(super) fn revision_header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

/// Decodes a row.
pub(super) fn key_value(row: Bytes) -> KeyValue {
    KeyValue::decode(row).expect("rows are encoded KeyValues")
}

fn as_count(count: usize) -> i64 {
    i64::try_from(count).expect("the key count fits in i64")
}

/// A key in the range that exists at the requested revision, with the entry of its row.
struct Found<'s> {
    key: Key<'s>,
    index: &'s KeyIndex,
    entry: IndexEntry,
}

impl Found<'_> {
    /// `create_revision` and `version`, if the row belongs to the key's newest generation. The key
    /// index does not record them for older generations.
    fn described(&self) -> Option<KeyMetadata> {
        self.index.describe(self.entry.revision())
    }

    fn metadata(&self) -> KeyMetadata {
        self.described().expect("rows of older generations go through RowSorter")
    }
}

/// Selects the rows of a range from the key index alone, so that no disk I/O happens under the
/// lock. `revision` is the highest revision visible to the request.
pub(super) fn select_rows(
    state: &State,
    request: &RangeRequest,
    revision: i64,
) -> Result<Selection, Error> {
    let at = state.readable(request.revision, revision)?;
    let (Ok(order), Ok(target)) =
        (SortOrder::try_from(request.sort_order), SortTarget::try_from(request.sort_target))
    else {
        return Err(Error::InvalidSortOption);
    };
    let range = KeyRange::new(&request.key, &request.range_end);
    let projection = Projection::of(request, target);
    let mut selection = Selection {
        at,
        first: None,
        rest: Vec::new(),
        projection,
        count: 0,
        more: false,
        sorter: None,
    };
    let found = || {
        state
            .keys(&range)
            .filter_map(move |(key, index)| Some(Found { key, index, entry: index.entry_at(at)? }))
    };
    if request.count_only {
        selection.count = state.index.count(&range, at);
        return Ok(selection);
    }
    let filter = Filter::of(request);
    if filter.is_unset()
        && let KeyRange::One(_) = range
    {
        selection.first =
            found().next().map(|found| select_row(state, projection, &found, &mut Vec::new()));
        selection.count = usize::from(selection.first.is_some());
        return Ok(selection);
    }
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
    // If key order is the requested order, `limit + 1` rows suffice; the extra one sets `more`.
    // etcd also truncates first for a sort target with no order and no filter. Any other sort needs
    // all rows before the limit applies.
    let sorted = target != SortTarget::Key || order == SortOrder::Descend;
    let truncate_first = !sorted || (order == SortOrder::None && filter.is_unset());
    let needed =
        limit.filter(|_| truncate_first).map_or(usize::MAX, |limit| limit.saturating_add(1));
    let descend = order == SortOrder::Descend;
    let by_creation =
        filter.is_by_creation() || matches!(target, SortTarget::Create | SortTarget::Version);
    let mut index_filter = filter;
    let mut index_needed = needed;
    if target == SortTarget::Value
        || by_creation && found().any(|found| found.described().is_none())
    {
        selection.sorter =
            Some(RowSorter { filter, target, descend, needed, limit: limit.unwrap_or(usize::MAX) });
        if !filter.is_unset() {
            (index_filter, index_needed) = (filter.without_creation(), usize::MAX);
        }
    }
    let mut wanted = Vec::new();
    for found in found() {
        if wanted.len() == index_needed {
            selection.count = state.index.count(&range, at);
            break;
        }
        selection.count += 1;
        if index_filter.passes(found.entry.revision().main, || found.metadata().create_revision) {
            wanted.push(found);
        }
    }
    let mut scratch = Vec::new();
    if selection.sorter.is_some() {
        selection.rest = wanted
            .iter()
            .map(|found| select_row(state, Projection::Whole, found, &mut scratch))
            .collect();
        return Ok(selection);
    }
    if sorted {
        sort(&mut wanted, descend, target);
    }
    if let Some(limit) = limit {
        selection.more = wanted.len() > limit;
        wanted.truncate(limit);
    }
    selection.rest =
        wanted.iter().map(|found| select_row(state, projection, found, &mut scratch)).collect();
    Ok(selection)
}

/// Selects the row of a key. `scratch` is a reusable buffer for the key.
fn select_row(
    state: &State,
    projection: Projection,
    found: &Found<'_>,
    scratch: &mut Vec<u8>,
) -> SelectedRow {
    if projection == Projection::KeysOnly
        && let Some(metadata) = found.described()
    {
        scratch.clear();
        found.key.append_to(scratch);
        return SelectedRow::InMemory(encode_row(&RowFields {
            key: scratch,
            create_revision: metadata.create_revision,
            mod_revision: found.entry.revision().main,
            version: metadata.version,
            ..RowFields::default()
        }));
    }
    match state.recent.get(found.entry.revision()) {
        Some(row) => SelectedRow::InMemory(projection.project(row).unwrap_or_else(|| row.clone())),
        None => SelectedRow::Stored(found.entry),
    }
}

/// The request's bounds on `mod_revision` and `create_revision`; 0 means unbounded.
#[derive(Clone, Copy)]
struct Filter {
    min_mod: i64,
    max_mod: i64,
    min_create: i64,
    max_create: i64,
}

impl Filter {
    fn of(request: &RangeRequest) -> Filter {
        Filter {
            min_mod: request.min_mod_revision,
            max_mod: request.max_mod_revision,
            min_create: request.min_create_revision,
            max_create: request.max_create_revision,
        }
    }

    fn is_unset(&self) -> bool {
        [self.min_mod, self.max_mod, self.min_create, self.max_create] == [0; 4]
    }

    fn is_by_creation(&self) -> bool {
        self.min_create != 0 || self.max_create != 0
    }

    fn without_creation(self) -> Filter {
        Filter { min_create: 0, max_create: 0, ..self }
    }

    fn passes(&self, mod_revision: i64, create_revision: impl FnOnce() -> i64) -> bool {
        let within = |number: i64, min: i64, max: i64| {
            (min == 0 || number >= min) && (max == 0 || number <= max)
        };
        within(mod_revision, self.min_mod, self.max_mod)
            && (!self.is_by_creation()
                || within(create_revision(), self.min_create, self.max_create))
    }
}

/// Sorts by a field that the key index records. Equal rows stay in key order.
fn sort(found: &mut [Found<'_>], descend: bool, target: SortTarget) {
    let rank = |found: &Found<'_>| match target {
        SortTarget::Mod => found.entry.revision().main,
        SortTarget::Create => found.metadata().create_revision,
        SortTarget::Version => found.metadata().version,
        SortTarget::Key | SortTarget::Value => {
            unreachable!("keys are already sorted, and RowSorter sorts values")
        }
    };
    if target == SortTarget::Key {
        found.reverse();
    } else {
        found.sort_by_cached_key(|found| if descend { -rank(found) } else { rank(found) });
    }
}
