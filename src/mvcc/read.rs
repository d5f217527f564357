//! Ranges: choosing rows under the lock, and handing them out afterwards.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::Revision;
use super::key_index::{KeyIndex, Live};
use super::key_range::KeyRange;
use super::room::{DECODED_ROW, Room};
use super::row::{RowHead, encode_row};
use super::state::State;
use super::store::{Pin, STEP_ROWS, Store};
use crate::backend::{Backend, Reader, Table};
use crate::error::{Error, Fault};
use crate::metrics;
use crate::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::pb::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use crate::pb::mvccpb::KeyValue;

/// The answer to a range: its numbers, and its rows to be taken one after the other.
pub struct RangeAnswer {
    /// The store's current main revision, whatever revision was asked for.
    pub revision: i64,
    /// Keys in the range, before limit and filters.
    pub count: i64,
    /// Whether rows were left out because of the limit.
    pub more: bool,
    /// The rows.
    pub rows: Rows,
}

/// A row chosen for an answer.
#[derive(Clone, Debug)]
enum Chosen {
    /// Here already: recent, or made for `keys_only`.
    Here(Bytes),
    /// In the checkpoint.
    Stored(Revision),
}

impl Chosen {
    /// What of a whole row the client gets, if it is here.
    fn cut(self, part: Part) -> Chosen {
        match self {
            Chosen::Here(row) => Chosen::Here(part.cut(&row).unwrap_or(row)),
            Chosen::Stored(revision) => Chosen::Stored(revision),
        }
    }
}

/// How much of a row the client gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Whole,
    /// `keys_only`. Such answers come from the index in etcd, which knows no leases.
    Head,
    /// `keys_only` sorted by value: etcd reads the rows then, and their leases are told.
    HeadAndLease,
}

impl Part {
    fn of(request: &RangeRequest, target: SortTarget) -> Part {
        match (request.keys_only, target) {
            (false, _) => Part::Whole,
            (true, SortTarget::Value) => Part::HeadAndLease,
            (true, _) => Part::Head,
        }
    }

    /// The part of `row`; none if it is the whole row.
    fn cut(self, row: &[u8]) -> Option<Bytes> {
        match self {
            Part::Whole => None,
            Part::Head => Some(encode_row(&RowHead { value: b"", lease: 0, ..head(row) })),
            Part::HeadAndLease => Some(encode_row(&RowHead { value: b"", ..head(row) })),
        }
    }
}

/// The rows of an answer. They stay readable as long as this lives, whatever is compacted meanwhile; no lock and, after
/// [`Rows::park`], no read transaction is held.
pub struct Rows {
    /// Apart from the others, so that the answer for one key needs no list.
    first: Option<Chosen>,
    rest: std::vec::IntoIter<Chosen>,
    part: Part,
    backend: Arc<Backend>,
    reader: Option<Reader>,
    _pin: Option<Pin>,
}

impl Rows {
    /// Rows left.
    pub fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    /// Whether none is left.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes that they take in memory until they are taken: a list of all, and those that are not read from the checkpoint.
    pub fn listed_bytes(&self) -> usize {
        let here = |chosen: &Chosen| if let Chosen::Here(row) = chosen { row.len() } else { 0 };
        self.first.iter().chain(self.rest.as_slice()).map(|chosen| size_of::<Chosen>() + here(chosen)).sum()
    }

    /// Calls `each` with row after row until it returns false or none is left. The row it returned false for is taken too.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read.
    pub fn take_while(&mut self, mut each: impl FnMut(&[u8]) -> bool) -> Result<(), Fault> {
        let mut source = RowSource { backend: &self.backend, reader: &mut self.reader };
        for chosen in self.first.take().into_iter().chain(self.rest.by_ref()) {
            let go_on = match chosen {
                Chosen::Here(row) => each(&row),
                Chosen::Stored(revision) => {
                    let row = source.stored_ref(revision)?;
                    let part = self.part.cut(row);
                    each(part.as_deref().unwrap_or(row))
                }
            };
            if !go_on {
                break;
            }
        }
        Ok(())
    }

    /// Calls `each` with the length of every row left, without taking them.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read.
    pub fn lengths(&mut self, mut each: impl FnMut(usize)) -> Result<(), Fault> {
        let mut source = RowSource { backend: &self.backend, reader: &mut self.reader };
        for (nth, chosen) in (1..).zip(self.first.iter().chain(self.rest.as_slice())) {
            each(match chosen {
                Chosen::Here(row) => row.len(),
                Chosen::Stored(revision) if self.part == Part::Whole => source.stored_len(*revision)?,
                Chosen::Stored(revision) => self.part.cut(source.stored_ref(*revision)?).map_or(0, |part| part.len()),
            });
            source.has_read(nth);
        }
        Ok(())
    }

    /// Lets go of the read transaction, before waiting for a client.
    pub fn park(&mut self) {
        self.reader = None;
    }

    /// Whether a read transaction is open.
    #[cfg(test)]
    pub(super) fn is_reading(&self) -> bool {
        self.reader.is_some()
    }
}

/// Where stored rows come from: a reader that is opened when the first one is asked for.
pub(super) struct RowSource<'a> {
    pub backend: &'a Backend,
    pub reader: &'a mut Option<Reader>,
}

impl RowSource<'_> {
    fn reader(&mut self) -> Result<&mut Reader, Fault> {
        if self.reader.is_none() {
            *self.reader = Some(self.backend.reader()?);
        }
        Ok(self.reader.as_mut().expect("just opened"))
    }

    pub fn stored_ref(&mut self, revision: Revision) -> Result<&[u8], Fault> {
        match self.reader()?.get(Table::Row, &revision.to_key())? {
            Some(row) => Ok(row),
            None => Err(missing(revision)),
        }
    }

    fn stored_len(&mut self, revision: Revision) -> Result<usize, Fault> {
        self.reader()?.value_len(Table::Row, &revision.to_key())?.ok_or_else(|| missing(revision))
    }

    /// So many rows of a pass have been read. Once in a while the reader is let go of, for a defragmentation waits for all, and everybody else for
    /// that. The next one sees the same rows: they are pinned, or the store is held.
    pub fn has_read(&mut self, rows: usize) {
        if rows.is_multiple_of(STEP_ROWS) {
            *self.reader = None;
        }
    }

    pub fn stored(&mut self, revision: Revision) -> Result<Bytes, Fault> {
        self.stored_ref(revision).map(Bytes::copy_from_slice)
    }
}

fn missing(revision: Revision) -> Fault {
    Fault::corrupt(format!("the checkpoint lacks revision {}/{}, which the index names", revision.main, revision.sub))
}

/// Outer: the answer to the client. Inner: a broken store.
pub type Answer<T> = Result<Result<T, Error>, Fault>;

impl Store {
    /// Answers a range, at the revision asked for or the current one.
    ///
    /// # Errors
    /// `Compacted`, `FutureRevision` or `InvalidSortOption` to the client, and `AnswerTooLarge` if values cannot be sorted in memory; a fault if
    /// the checkpoint cannot be read.
    pub fn range(&self, request: &RangeRequest) -> Answer<RangeAnswer> {
        metrics::MVCC_RANGES.inc();
        let state = self.state();
        let mut choice = match choose(&state, request, state.current) {
            Ok(choice) => choice,
            Err(error) => return Ok(Err(error)),
        };
        let (revision, backend, pin) = (state.current, state.backend.clone(), choice.pin(self));
        drop(state);
        let mut room = Room::of(&self.answers);
        choice.judge(&mut RowSource { backend: &backend, reader: &mut None }, &mut room)?;
        if let Err(error) = room.suffices() {
            return Ok(Err(error));
        }
        let Choice { first, rest, part, count, more, .. } = choice;
        let rows = Rows { first, rest: rest.into_iter(), part, backend, reader: None, _pin: pin };
        Ok(Ok(RangeAnswer { revision, count: as_count(count), more, rows }))
    }
}

impl State {
    /// The main revision to read at; `current` is the newest one the reader may see.
    pub fn readable(&self, asked: i64, current: i64) -> Result<i64, Error> {
        if asked > current {
            Err(Error::FutureRevision)
        } else if asked <= 0 {
            Ok(current)
        } else if asked < self.compacted {
            Err(Error::Compacted)
        } else {
            Ok(asked)
        }
    }
}

/// The rows of a range, as far as the index knows them.
pub(super) struct Choice {
    /// The main revision that is read.
    at: i64,
    first: Option<Chosen>,
    rest: Vec<Chosen>,
    part: Part,
    count: usize,
    more: bool,
    /// Who has still to decide about `rest`.
    judge: Option<Judge>,
}

impl Choice {
    fn iter(&self) -> impl Iterator<Item = &Chosen> {
        self.first.iter().chain(&self.rest)
    }

    /// As long as the lock is held, a row that is not recent is in the checkpoint. The pin keeps it there, so that nobody opens a reader under the
    /// lock: a defragmentation may hold that up.
    pub fn pin(&self, store: &Store) -> Option<Pin> {
        self.iter().any(|row| matches!(row, Chosen::Stored(_))).then(|| store.pin(self.at))
    }

    /// Reads the rows that have to say themselves whether they are wanted, and where they belong. They may be many, on a slow disk: whoever can
    /// lets go of the lock before.
    fn judge(&mut self, source: &mut RowSource<'_>, room: &mut Room<'_>) -> Result<(), Fault> {
        let Some(judge) = self.judge.take() else { return Ok(()) };
        let (mut best, mut passed, mut held) = (BTreeMap::new(), 0, 0);
        for (nth, chosen) in (1..).zip(std::mem::take(&mut self.rest)) {
            let rank = match &chosen {
                Chosen::Here(row) => judge.rank(row, nth),
                Chosen::Stored(revision) => judge.rank(source.stored_ref(*revision)?, nth),
            };
            source.has_read(nth);
            let Some(rank) = rank else { continue };
            passed += 1;
            held += rank.bytes();
            best.insert((rank, nth), chosen);
            if best.len() > judge.limit
                && let Some(((last, _), _)) = best.pop_last()
            {
                held -= last.bytes();
            }
            if held > room.most() {
                room.exceed();
                return Ok(());
            }
            if passed == judge.needed {
                break;
            }
        }
        self.more = passed > judge.limit;
        self.rest = best.into_values().map(|chosen| chosen.cut(self.part)).collect();
        Ok(())
    }

    /// Makes the answer to a range inside a transaction, for which the store stands at `revision`.
    pub fn tell(mut self, revision: i64, source: &mut RowSource<'_>, room: &mut Room<'_>) -> Result<RangeResponse, Fault> {
        self.judge(source, room)?;
        let mut kvs = Vec::with_capacity(self.rest.len() + 1);
        for (nth, row) in (1..).zip(self.iter()) {
            let row = match row {
                Chosen::Here(row) => row.clone(),
                Chosen::Stored(revision) => {
                    let row = source.stored_ref(*revision)?;
                    self.part.cut(row).unwrap_or_else(|| Bytes::copy_from_slice(row))
                }
            };
            source.has_read(nth);
            if !room.takes(&row) {
                break;
            }
            kvs.push(key_value(row));
        }
        Ok(RangeResponse { header: revision_header(revision), kvs, more: self.more, count: as_count(self.count) })
    }
}

/// Decides about rows by what they hold.
struct Judge {
    filter: Filter,
    target: SortTarget,
    descend: bool,
    /// So many that pass are enough.
    needed: usize,
    limit: usize,
}

/// Where a row belongs, by a number or by its value. Equal ones stay in key order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Up(i64, Box<[u8]>),
    Down(Reverse<i64>, Reverse<Box<[u8]>>),
}

impl Rank {
    fn bytes(&self) -> usize {
        let (Rank::Up(_, value) | Rank::Down(_, Reverse(value))) = self;
        value.len() + DECODED_ROW
    }
}

impl Judge {
    /// The rank of the `nth` row in key order; none if it is not wanted.
    fn rank(&self, row: &[u8], nth: usize) -> Option<Rank> {
        let row = head(row);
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
        Some(if self.descend { Rank::Down(Reverse(number), Reverse(value)) } else { Rank::Up(number, value) })
    }
}

/// The header of an operation's response inside a transaction: the revision alone.
pub(super) fn revision_header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

/// A row as the message it encodes.
pub(super) fn key_value(row: Bytes) -> KeyValue {
    KeyValue::decode(row).expect("rows are encoded KeyValues")
}

fn as_count(count: usize) -> i64 {
    i64::try_from(count).expect("fewer keys than memory has bytes")
}

/// A key of the range that exists at the revision asked for, and where its row stands.
struct Found<'s> {
    key: &'s [u8],
    index: &'s KeyIndex,
    revision: Revision,
}

impl Found<'_> {
    /// `create_revision` and `version`, if the row is of the key's newest generation. Of older ones only the rows know.
    fn described(&self) -> Option<Live> {
        self.index.describe(self.revision)
    }

    fn known(&self) -> Live {
        self.described().expect("what the index does not know is read")
    }
}

/// Chooses the rows of a range by the index alone: nobody waits for the disk with the store's lock. `revision` is the newest one that is seen.
pub(super) fn choose(state: &State, request: &RangeRequest, revision: i64) -> Result<Choice, Error> {
    let at = state.readable(request.revision, revision)?;
    let (Ok(order), Ok(target)) = (SortOrder::try_from(request.sort_order), SortTarget::try_from(request.sort_target)) else {
        return Err(Error::InvalidSortOption);
    };
    let range = KeyRange::new(&request.key, &request.range_end);
    let part = Part::of(request, target);
    let mut choice = Choice { at, first: None, rest: Vec::new(), part, count: 0, more: false, judge: None };
    let found = || state.keys(&range).filter_map(move |(key, index)| Some(Found { key, index, revision: index.at(at)? }));
    if request.count_only {
        choice.count = found().count();
        return Ok(choice);
    }
    let filter = Filter::of(request);
    if filter.is_idle()
        && let KeyRange::One(_) = range
    {
        choice.first = found().next().map(|found| pick(state, part, &found));
        choice.count = usize::from(choice.first.is_some());
        return Ok(choice);
    }
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
    // Rows that come in the order asked for are needed up to the limit, and one more to tell that there are more. So it is, as in
    // etcd, when a sort target was given without an order and no filter; any other sort needs all before the limit cuts.
    let sorted = target != SortTarget::Key || order == SortOrder::Descend;
    let cut_first = !sorted || (order == SortOrder::None && filter.is_idle());
    let needed = limit.filter(|_| cut_first).map_or(usize::MAX, |limit| limit.saturating_add(1));
    let descend = order == SortOrder::Descend;
    let by_creation = filter.is_by_creation() || matches!(target, SortTarget::Create | SortTarget::Version);
    let (mut filter_here, mut needed_here) = (filter, needed);
    if target == SortTarget::Value || by_creation && found().any(|found| found.described().is_none()) {
        choice.judge = Some(Judge { filter, target, descend, needed, limit: limit.unwrap_or(usize::MAX) });
        if !filter.is_idle() {
            (filter_here, needed_here) = (filter.without_creation(), usize::MAX);
        }
    }
    let mut wanted = Vec::new();
    for found in found() {
        choice.count += 1;
        if wanted.len() < needed_here && filter_here.passes(found.revision.main, || found.known().create_revision) {
            wanted.push(found);
        }
    }
    if choice.judge.is_some() {
        choice.rest = wanted.iter().map(|found| pick(state, Part::Whole, found)).collect();
        return Ok(choice);
    }
    if sorted {
        sort(&mut wanted, descend, target);
    }
    if let Some(limit) = limit {
        choice.more = wanted.len() > limit;
        wanted.truncate(limit);
    }
    choice.rest = wanted.iter().map(|found| pick(state, part, found)).collect();
    Ok(choice)
}

fn pick(state: &State, part: Part, found: &Found<'_>) -> Chosen {
    if part == Part::Head
        && let Some(known) = found.described()
    {
        return Chosen::Here(encode_row(&RowHead {
            key: found.key,
            create_revision: known.create_revision,
            mod_revision: found.revision.main,
            version: known.version,
            ..RowHead::default()
        }));
    }
    match state.recent.get(found.revision) {
        Some(row) => Chosen::Here(part.cut(row).unwrap_or_else(|| row.clone())),
        None => Chosen::Stored(found.revision),
    }
}

pub(super) fn head(row: &[u8]) -> RowHead<'_> {
    RowHead::parse(row).expect("rows are checked when they are written and when they are loaded")
}

/// Bounds on a row's revisions; 0 is no bound.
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

    fn is_idle(&self) -> bool {
        [self.min_mod, self.max_mod, self.min_create, self.max_create] == [0; 4]
    }

    fn is_by_creation(&self) -> bool {
        self.min_create != 0 || self.max_create != 0
    }

    fn without_creation(self) -> Filter {
        Filter { min_create: 0, max_create: 0, ..self }
    }

    fn passes(&self, mod_revision: i64, create_revision: impl FnOnce() -> i64) -> bool {
        let within = |number: i64, min: i64, max: i64| (min == 0 || number >= min) && (max == 0 || number <= max);
        within(mod_revision, self.min_mod, self.max_mod)
            && (!self.is_by_creation() || within(create_revision(), self.min_create, self.max_create))
    }
}

/// Sorts by what the index knows; equal rows stay in key order.
fn sort(found: &mut [Found<'_>], descend: bool, target: SortTarget) {
    let rank = |found: &Found<'_>| match target {
        SortTarget::Mod => found.revision.main,
        SortTarget::Create => found.known().create_revision,
        SortTarget::Version => found.known().version,
        SortTarget::Key | SortTarget::Value => unreachable!("they are sorted already, or when they are read"),
    };
    if target == SortTarget::Key {
        found.reverse();
    } else {
        found.sort_by_cached_key(|found| if descend { -rank(found) } else { rank(found) });
    }
}
