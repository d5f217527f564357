//! The store: the lock around the state, startup and checkpointing.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;

use super::Revision;
use super::budget::DEFAULT_RESPONSE_BUDGET;
use super::gaps::Gaps;
use super::hash_cache::HashCache;
use super::key_index::KeyMetadata;
use super::key_range::KeyRange;
use super::key_set::KeySet;
use super::loader::Loader;
use super::recent::{ROW_OVERHEAD, Recent};
use super::row::{RowFields, key_of};
use super::state::{Garbage, Pruning, State};
use super::stored::validate_row;
use crate::backend::{Backend, Reader, Size, Table, WriteError, Writer};
use crate::error::Fault;
use crate::memory::Budget;
use crate::metrics;

/// Keys of the store's entries in [`Table::Meta`].
pub(crate) const REVISION: &[u8] = b"revision";
pub(crate) const COMPACTED: &[u8] = b"compacted_revision";

/// Maximum keys visited, and revisions removed, per pruning step. One key's revisions are never
/// split and may exceed it.
pub(super) const PRUNE_STEP: usize = 1000;

/// Maximum rows deleted from disk per checkpoint. Keeps the LMDB transaction small after a large
/// compaction.
const MAX_DELETES_PER_CHECKPOINT: usize = 4_000;
/// The number of compacted rows above which a checkpoint should run early, because each costs
/// memory until it is deleted.
const MAX_GARBAGE_ROWS: usize = 10 * MAX_DELETES_PER_CHECKPOINT;

/// The MVCC store. Any thread may read; one thread writes, in Raft log order.
pub struct Store {
    state: RwLock<State>,
    /// A copy of [`State::current`] that can be read without the lock.
    pub(super) current: AtomicI64,
    /// The number of live [`Pin`]s for each main revision.
    pins: Arc<Mutex<BTreeMap<i64, usize>>>,
    /// Every open snapshot holds a clone, so the reference count is their number plus one.
    pub(super) open_snapshots: Arc<()>,
    pub(super) budget: Arc<Budget>,
    pub(super) hash_cache: Mutex<HashCache>,
    /// The write statistics omit the rows up to this main revision.
    counted_after: AtomicI64,
    /// Whether the member has relaxed durability.
    is_relaxed: AtomicBool,
}

/// Sizes and counts for status and metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    /// Newest main revision.
    pub current: i64,
    /// Compacted main revision; -1 before the first compaction.
    pub compacted: i64,
    /// The number of keys at the current revision.
    pub keys: usize,
    /// Bytes not yet in the checkpoint.
    pub recent_bytes: usize,
}

/// Keeps later compactions from deleting the rows that are visible at one revision.
pub(super) struct Pin {
    at: i64,
    pins: Arc<Mutex<BTreeMap<i64, usize>>>,
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut pins = self.pins.lock().expect("pin lock poisoned");
        if let Some(count) = pins.get_mut(&self.at) {
            *count -= 1;
            if *count == 0 {
                pins.remove(&self.at);
            }
        }
    }
}

/// The store's changes for one checkpoint, captured atomically. [`Checkpoint::write`] may be
/// retried.
pub struct Checkpoint {
    rows: Recent,
    removed: Vec<Revision>,
    current: i64,
    compacted: i64,
    /// Whether `current` or `compacted` differs from the last checkpoint's.
    revisions_changed: bool,
    /// [`State::snapshots_installed`] at capture. A later snapshot install makes this checkpoint
    /// obsolete.
    snapshots_installed: u64,
    leaves_garbage: bool,
}

impl Checkpoint {
    /// Whether there is nothing new to write.
    pub fn is_empty(&self) -> bool {
        self.rows.first().is_none() && self.removed.is_empty() && !self.revisions_changed
    }

    /// Whether it removes compacted rows.
    pub(crate) fn removes_rows(&self) -> bool {
        !self.removed.is_empty()
    }

    /// Whether compacted rows are left for the next checkpoint to remove.
    pub(crate) fn leaves_garbage(&self) -> bool {
        self.leaves_garbage
    }

    /// Writes the changes in the LMDB transaction of `writer`.
    ///
    /// # Errors
    /// As [`Writer::put`].
    pub fn write(&self, writer: &mut Writer<'_>) -> Result<(), WriteError> {
        for revision in &self.removed {
            writer.delete(Table::Row, &revision.to_key())?;
        }
        for (revision, row) in self.rows.from(Revision::default()) {
            writer.append(Table::Row, &revision.to_key(), &row)?;
        }
        writer.put(Table::Meta, REVISION, &self.current.to_be_bytes())?;
        writer.put(Table::Meta, COMPACTED, &self.compacted.to_be_bytes())
    }
}

impl Store {
    /// Rebuilds the key index from the checkpoint. Calls `each_row` for every row in the file, and
    /// `each_leased(key, lease)` for every key that is attached to a lease.
    ///
    /// # Errors
    /// A fault if the checkpoint is corrupt.
    pub fn open(
        backend: Arc<Backend>,
        each_row: &mut dyn FnMut(Revision, &RowFields<'_>),
        mut each_leased: impl FnMut(&[u8], i64),
    ) -> Result<Store, Fault> {
        let mut loader = Loader::default();
        // The rows that have a lease, in revision order.
        let mut leased = Vec::new();
        let mut reader = backend.reader()?;
        let newest = meta_number(&mut reader, REVISION, 1..=Revision::MAIN_MAX)?;
        let compacted =
            meta_number(&mut reader, COMPACTED, -1..=newest.unwrap_or(Revision::MAIN_MAX))?;
        let mut last = Revision::default();
        let mut gaps = Gaps::default();
        backend.load(Table::Row, |key, row| {
            let (revision, fields) = validate_row(key, row)?;
            if revision <= last || newest.is_some_and(|newest| revision.main > newest) {
                return Err(Fault::corrupt(format!(
                    "the checkpoint holds revision {}/{} out of order",
                    revision.main, revision.sub
                )));
            }
            // Revision 1 is the empty store, which has no row.
            gaps.add(last.main.max(1), revision.main - 1);
            last = revision;
            each_row(revision, &fields);
            loader.add(fields.key, KeyMetadata::of(revision, &fields, row.len()));
            if fields.lease != 0 {
                leased.push((revision, fields.lease));
            }
            Ok(())
        })?;
        let mut state = State::new(backend.clone());
        state.index = loader.finish();
        state.current = newest.unwrap_or(state.current.max(last.main));
        gaps.add(last.main.max(1), state.current);
        state.gaps = gaps;
        state.checkpointed = newest.zip(compacted);
        if let Some(compacted) = compacted {
            state.compacted = compacted;
            state.gaps.compact(compacted);
            // Resume any compaction that had not deleted all of its rows before the restart.
            state.pruning = Pruning::From(Box::default());
            while !state.prune(PRUNE_STEP) {}
            let pruned = std::mem::take(&mut state.pruned);
            state.add_garbage(Garbage::new(compacted, pruned));
        }
        report_leased_keys(&state, &leased, &mut each_leased);
        drop(reader);
        let current = AtomicI64::new(state.current);
        let budget = Budget::new(DEFAULT_RESPONSE_BUDGET);
        let (pins, open_snapshots, hash_cache) = Default::default();
        Ok(Store {
            state: RwLock::new(state),
            current,
            pins,
            open_snapshots,
            budget,
            hash_cache,
            counted_after: AtomicI64::new(0),
            is_relaxed: AtomicBool::new(false),
        })
    }

    /// Declares that a power cut may have taken acknowledged writes, which widens the refusal of
    /// watches in a gap (`gaps.rs`).
    pub(crate) fn set_relaxed(&self, is_relaxed: bool) {
        self.is_relaxed.store(is_relaxed, Ordering::Relaxed);
    }

    pub(super) fn is_relaxed(&self) -> bool {
        self.is_relaxed.load(Ordering::Relaxed)
    }

    /// Sets the memory budget, in bytes, for buffered write and transaction responses. The default
    /// is [`DEFAULT_RESPONSE_BUDGET`].
    pub(crate) fn set_response_budget(&mut self, bytes: usize) {
        self.budget = Budget::new(bytes);
    }

    pub(super) fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().expect("store lock poisoned")
    }

    pub(super) fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().expect("store lock poisoned")
    }

    /// The backend that holds the checkpoint. Installing a snapshot replaces it.
    pub fn backend(&self) -> Arc<Backend> {
        self.state().backend.clone()
    }

    pub(super) fn into_state(self) -> State {
        self.state.into_inner().expect("store lock poisoned")
    }

    pub(super) fn pin(&self, at: i64) -> Pin {
        *self.pins.lock().expect("pin lock poisoned").entry(at).or_default() += 1;
        Pin { at, pins: self.pins.clone() }
    }

    /// The backend to write `checkpoint` to; `None` if a snapshot has been installed since it was
    /// captured.
    pub(crate) fn backend_for(&self, checkpoint: &Checkpoint) -> Option<Arc<Backend>> {
        let state = self.state();
        (state.snapshots_installed == checkpoint.snapshots_installed).then(|| state.backend.clone())
    }

    /// The current main revision, read without the lock. The batch that wrote it may still be open;
    /// a read at this revision waits for that batch.
    pub fn current(&self) -> i64 {
        self.current.load(Ordering::Acquire)
    }

    /// Whether `key` exists. It never waits for the disk.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.state().live(key).is_some()
    }

    /// Sizes and counts.
    pub fn stats(&self) -> Stats {
        let state = self.state();
        Stats {
            current: state.current,
            compacted: state.compacted,
            keys: state.index.live_keys(),
            recent_bytes: state.recent.bytes(),
        }
    }

    /// The number of revisions after the compacted one, not counting skipped ones.
    pub(crate) fn retained_revisions(&self) -> i64 {
        let state = self.state();
        state.current - state.compacted - state.gaps.skipped(state.compacted)
    }

    /// The revision that lies `count` revisions before the current one, not counting skipped ones.
    /// It may be compacted or negative.
    pub(crate) fn revision_before(&self, count: i64) -> i64 {
        let state = self.state();
        state.gaps.revision_before(state.current, count)
    }

    /// Estimated memory use of the key index in bytes, with one revision per key. Deleted keys do
    /// not count: a compaction keeps the tombstones at its own revision, and only a further write
    /// lets the next one remove them.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.state().index.estimated_bytes()
    }

    /// [`Stats::recent_bytes`], and an upper bound on the checkpoint space that deleting every key
    /// would add.
    pub(crate) fn unwritten_bytes(&self) -> (u64, u64) {
        let state = self.state();
        // The eighth covers partly filled pages and branch pages.
        (
            state.recent.bytes() as u64,
            state.index.live_key_bytes() / 8 * 9
                + state.index.live_keys() as u64 * ROW_OVERHEAD as u64,
        )
    }

    /// Write statistics for the last 24 hours, including rows that are not yet checkpointed.
    pub fn written(&self) -> metrics::WriteStats {
        // Clone the row handles, so that the counting happens outside the lock.
        let waiting = self.state().recent.pushed().clone();
        metrics::DAILY_WRITES.written(self.counted_keys(&waiting))
    }

    /// Omits the rows up to `revision` from the write statistics.
    pub(crate) fn count_writes_after(&self, revision: i64) {
        self.counted_after.store(revision, Ordering::Relaxed);
    }

    /// The keys of the `rows` that count as writes. A compacted row is empty, and was counted when
    /// it was released.
    fn counted_keys<'r>(
        &self,
        rows: impl IntoIterator<Item = &'r (Revision, Bytes)>,
    ) -> impl Iterator<Item = &'r [u8]> {
        let after = self.counted_after.load(Ordering::Relaxed);
        rows.into_iter()
            .filter(move |(at, row)| at.main > after && !row.is_empty())
            .map(|(_, row)| key_of(row))
    }

    /// Adds rows that no checkpoint will write to the statistics of writes by key prefix.
    fn count_released(&self, rows: &[(Revision, Bytes)]) {
        if !rows.is_empty() {
            metrics::DAILY_WRITES.count(self.counted_keys(rows));
        }
    }

    /// Adds a large deletion at revision `main` to the statistics of writes by key prefix.
    pub(super) fn count_deleted(&self, main: i64, sets: &[KeySet]) {
        if main > self.counted_after.load(Ordering::Relaxed) {
            metrics::DAILY_WRITES.count_owned(sets.iter().flat_map(KeySet::keys));
        }
    }

    /// The size of the checkpoint file, plus the bytes not yet checkpointed.
    ///
    /// # Errors
    /// A fault if the LMDB environment cannot be read.
    pub fn size(&self) -> Result<Size, Fault> {
        let waiting = self.stats().recent_bytes as u64;
        let size = self.backend().size()?;
        Ok(Size { file: size.file + waiting, in_use: size.in_use + waiting })
    }

    /// Whether an open [`StoreSnapshot`](super::StoreSnapshot) depends on the key index. Snapshots
    /// open under the read lock, so false stays false while the caller holds the write lock.
    pub(super) fn has_open_snapshot(&self) -> bool {
        Arc::strong_count(&self.open_snapshots) > 1
    }

    /// Whether all rows compacted up to `revision` have been deleted from disk.
    pub(crate) fn is_compaction_finished(&self, revision: i64) -> bool {
        let state = self.state();
        state.pruning == Pruning::Done
            && state.garbage.front().is_none_or(|garbage| garbage.compacted > revision)
    }

    /// Whether so many compacted rows await deletion that a checkpoint should run soon.
    pub(crate) fn has_compaction_backlog(&self) -> bool {
        self.state().garbage_len() > MAX_GARBAGE_ROWS
    }

    /// The bytes of compacted rows that the file still holds. A
    /// [backlog](Store::has_compaction_backlog) is deleted whatever its size, so it gives 0.
    pub(crate) fn compacted_bytes(&self) -> u64 {
        let state = self.state();
        if state.garbage_len() > MAX_GARBAGE_ROWS {
            return 0;
        }
        let compacted = state.garbage.iter().flat_map(Garbage::left);
        let stored = compacted.filter(|row| !state.recent.covers(row.revision()));
        stored.map(|row| (row.row_bytes() + ROW_OVERHEAD) as u64).sum()
    }

    /// Captures the changes for the next checkpoint. Only one may be in progress: call
    /// [`Store::on_checkpoint_durable`] before capturing another.
    pub fn checkpoint(&self) -> Checkpoint {
        let mut guard = self.state_mut();
        guard.has_pending_checkpoint = true;
        let (removed, released) = self.take_compacted(&mut guard);
        // The rest only reads, so let readers in.
        let state = RwLockWriteGuard::downgrade(guard);
        self.count_released(&released);
        Checkpoint {
            rows: state.recent.clone(),
            leaves_garbage: removed.len() < state.garbage_len()
                || state.pruning != Pruning::Done && self.has_open_snapshot(),
            removed,
            current: state.current,
            compacted: state.compacted,
            revisions_changed: state.checkpointed != Some((state.current, state.compacted)),
            snapshots_installed: state.snapshots_installed,
        }
    }

    /// Frees the compacted rows that are only in memory, so that they do not make a checkpoint due.
    ///
    /// Does nothing while a checkpoint is in progress. Its rows would use up the next one's quota
    /// of deletes, which could then leave a put on disk whose tombstone was freed here.
    pub(crate) fn release_compacted(&self) {
        let mut state = self.state_mut();
        if state.has_pending_checkpoint {
            return;
        }
        let (_, released) = self.take_compacted(&mut state);
        drop(state);
        self.count_released(&released);
    }

    /// Returns the compacted revisions that the next checkpoint deletes, and takes those of their
    /// rows that are in memory.
    fn take_compacted(&self, state: &mut State) -> (Vec<Revision>, Vec<(Revision, Bytes)>) {
        // A reader selects and pins its rows under one lock acquisition, so no pin can appear
        // between this check and the choice of rows to delete.
        let oldest_pin =
            self.pins.lock().expect("pin lock poisoned").keys().next().copied().unwrap_or(i64::MAX);
        let old = state.garbage.iter().take_while(|garbage| garbage.compacted <= oldest_pin);
        let mut stored = 0;
        let fits = |revision: &Revision| {
            stored += usize::from(!state.recent.covers(*revision));
            stored <= MAX_DELETES_PER_CHECKPOINT
        };
        let removed: Vec<Revision> =
            old.flat_map(Garbage::left).map(|row| row.revision()).take_while(fits).collect();
        let mut released = Vec::new();
        for revision in &removed {
            // A compacted row that is still in memory need not be written. Delete it from disk
            // anyway: a write that reported failure may have stored it, and a put that outlives its
            // tombstone would resurrect the key.
            released.extend(state.recent.forget(*revision).map(|row| (*revision, row)));
        }
        (removed, released)
    }

    /// Records that `checkpoint` is durable, and releases its rows from memory.
    pub(crate) fn on_checkpoint_durable(&self, checkpoint: &Checkpoint) {
        let mut state = self.state_mut();
        if state.snapshots_installed != checkpoint.snapshots_installed {
            return;
        }
        let written =
            state.recent.split_through(Revision { main: checkpoint.current, sub: u32::MAX });
        let finished_passes = state.drop_garbage(checkpoint.removed.len());
        state.checkpointed = Some((checkpoint.current, checkpoint.compacted));
        state.has_pending_checkpoint = false;
        drop(state);
        // Freeing and counting thousands of rows is slow, so do it outside the lock.
        metrics::COMPACTED_KEYS.add(checkpoint.removed.len() as u64);
        metrics::DAILY_WRITES.count(self.counted_keys(written.pushed()));
        drop((written, finished_passes));
    }
}

/// Calls `each(key, lease)`, in key order, for the keys whose current row is among the `leased`
/// rows.
fn report_leased_keys(state: &State, leased: &[(Revision, i64)], each: &mut dyn FnMut(&[u8], i64)) {
    if leased.is_empty() {
        return;
    }
    for (key, index) in state.keys(&KeyRange::From(b"")) {
        if let Ok(at) =
            leased.binary_search_by_key(&index.newest().revision(), |(revision, _)| *revision)
        {
            each(&key.to_vec(), leased[at].1);
        }
    }
}

fn meta_number(
    reader: &mut Reader,
    name: &[u8],
    legal: RangeInclusive<i64>,
) -> Result<Option<i64>, Fault> {
    let Some(bytes) = reader.get(Table::Meta, name)? else { return Ok(None) };
    match bytes.try_into().map(i64::from_be_bytes) {
        Ok(number) if legal.contains(&number) => Ok(Some(number)),
        _ => Err(Fault::corrupt(format!(
            "checkpoint metadata entry {} is invalid: {bytes:02x?}",
            String::from_utf8_lossy(name)
        ))),
    }
}
