//! Reads history for unsynced watchers, in bounded pages in revision order.
//!
//! A page looks its rows up if the key index finds them quickly (`written.rs`), and otherwise scans
//! all rows.

use std::sync::Arc;

use bytes::Bytes;

use super::Revision;
use super::event::{
    EVENT_BYTES, Event, EventKind, History, HistoryError, HistoryPage, KeyFilter, Prev,
};
use super::row::{encode_delete, is_tombstone, key_of, parse_row};
use super::state::State;
use super::store::Store;
use super::stored::{STEP_ROWS, missing, revision_of};
use super::written::Written;
use crate::backend::{Reader, Table};
use crate::error::Fault;

/// Maximum rows read per page, whether or not they are wanted.
const MAX_SCANNED_ROWS: usize = 10_000;
/// Maximum bytes scanned per page. The rows may come from a slow SD card, and a pending
/// defragmentation blocks new readers until this one has finished.
const MAX_SCANNED_BYTES: usize = 4 << 20;

/// A page under construction.
struct Page<'a> {
    wanted: &'a dyn KeyFilter,
    found: Vec<(Revision, Bytes)>,
    bytes: usize,
    max_bytes: usize,
    scanned_rows: usize,
    /// Bytes of all scanned rows, whether or not they matched.
    scanned_bytes: usize,
    /// The main revision of the last scanned row. A page ends only at a transaction boundary.
    last_main: i64,
    /// The memory that the wanted delete events of transaction `last_main` take.
    deleted_bytes: usize,
    /// The page ends, without that transaction's events, once `deleted_bytes` exceeds this.
    max_deleted_bytes: usize,
}

impl Page<'_> {
    /// Scans one row and keeps it if its key is wanted. Returns false if the page has ended.
    fn scan_row(&mut self, revision: Revision, row: &[u8], copy: impl FnOnce() -> Bytes) -> bool {
        let full = self.bytes >= self.max_bytes
            || self.scanned_rows >= MAX_SCANNED_ROWS
            || self.scanned_bytes >= MAX_SCANNED_BYTES;
        if revision.main != self.last_main {
            if full {
                return false;
            }
            self.deleted_bytes = 0;
        }
        self.last_main = revision.main;
        self.scanned_rows += 1;
        self.scanned_bytes += row.len();
        let key = key_of(row);
        if self.wanted.contains(key) {
            self.deleted_bytes += if is_tombstone(row) { key.len() + EVENT_BYTES } else { 0 };
            self.bytes += row.len();
            self.found.push((revision, copy()));
        }
        self.bulk().is_none()
    }

    /// The revision of the bulk deletion that has ended the page.
    fn bulk(&self) -> Option<i64> {
        (self.deleted_bytes > self.max_deleted_bytes).then_some(self.last_main)
    }
}

impl History for Store {
    fn current(&self) -> i64 {
        Store::current(self)
    }

    fn gap_at_start(&self, start_revision: i64) -> Option<i64> {
        // Most watches start at the end of the history, and skip the lock.
        if start_revision < Store::current(self) {
            let state = self.state();
            state.gaps.at_watch_start(start_revision, state.compacted, self.is_relaxed())
        } else {
            None
        }
    }

    fn page(
        &self,
        from: i64,
        max_bytes: usize,
        wanted: &dyn KeyFilter,
    ) -> Result<HistoryPage, HistoryError> {
        self.bounded_page(from, max_bytes, usize::MAX, wanted).map(|(page, _)| page)
    }

    fn prev_row(&self, event: &Event) -> Result<Option<Bytes>, Fault> {
        self.read_prev_row(event, &mut None)
    }

    fn each_prev_row(
        &self,
        events: &[Arc<Event>],
        each: &mut dyn FnMut(Option<Bytes>) -> bool,
    ) -> Result<(), Fault> {
        // Defragmentation waits for open readers, so each serves a bounded number of rows.
        for step in events.chunks(STEP_ROWS) {
            let mut reader = None;
            for event in step {
                if !each(self.read_prev_row(event, &mut reader)?) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

impl Store {
    /// Like [`History::page`], but the page ends with the first transaction whose delete events
    /// would exceed `max_deleted_bytes`. It then lacks the events of that transaction, whose
    /// revision is returned.
    pub(super) fn bounded_page(
        &self,
        from: i64,
        max_bytes: usize,
        max_deleted_bytes: usize,
        wanted: &dyn KeyFilter,
    ) -> Result<(HistoryPage, Option<i64>), HistoryError> {
        let start = Revision::first_of(from.max(0));
        let mut page = Page {
            wanted,
            found: Vec::new(),
            bytes: 0,
            max_bytes,
            scanned_rows: 0,
            scanned_bytes: 0,
            last_main: from,
            deleted_bytes: 0,
            max_deleted_bytes,
        };
        let mut done = true;
        let ranges = wanted.ranges();
        let state = self.state();
        let current = state.current;
        if from < state.compacted {
            return Err(HistoryError::Compacted(state.compacted));
        }
        if let Some(ranges) = &ranges
            && let Some(written) = Written::find(&state.index, ranges, from, max_bytes)
        {
            drop(state);
            return self.look_up_page(page, from, written, from.max(current + 1));
        }
        if !state.recent.covers(start) && from <= current {
            // Scan the checkpoint up to the first in-memory row. The reader opens after the lock is
            // released: it may see newer rows, but can only miss compacted ones.
            let backend = state.backend.clone();
            let end = state.recent.first().unwrap_or(Revision::first_of(current + 1));
            drop(state);
            let reader = backend.reader().map_err(HistoryError::Fault)?;
            let scanned = reader.scan(Table::Row, &start.to_key(), |key, row| {
                let revision = revision_of(key)?;
                if revision >= end {
                    return Ok(false);
                }
                done = page.scan_row(revision, row, || Bytes::copy_from_slice(row));
                Ok(done)
            });
            scanned.map_err(HistoryError::Fault)?;
            drop(reader);
            let state = self.state();
            if from < state.compacted {
                return Err(HistoryError::Compacted(state.compacted));
            }
            // A checkpoint may have moved the boundary during the scan. Continuing with the
            // in-memory rows could then leave a gap, so they go in the next page.
            let next = if done { end.main } else { page.last_main + 1 };
            // A checkpoint never splits a transaction, so none straddles the boundary.
            return Ok(finish(&state, page, next.min(current + 1), state.current));
        }
        for (revision, row) in state.recent.from(start) {
            done = page.scan_row(revision, &row, || Bytes::clone(&row));
            if !done {
                break;
            }
        }
        // A watcher that starts at a future revision must not be moved backwards.
        let next = if done { from.max(current + 1) } else { page.last_main + 1 };
        Ok(finish(&state, page, next, current))
    }

    /// Fills `page` with the rows of `written`, which has every wanted write of the main revisions
    /// from `from` up to but excluding `end`.
    fn look_up_page(
        &self,
        mut page: Page<'_>,
        from: i64,
        written: Written,
        end: i64,
    ) -> Result<(HistoryPage, Option<i64>), HistoryError> {
        let mut next = end;
        let mut reader = None;
        let mut absent = None;
        for revision in written {
            match self.read_row(revision, &mut reader).map_err(HistoryError::Fault)? {
                Some(row) if !page.scan_row(revision, &row, || row.clone()) => {
                    next = page.last_main + 1;
                    break;
                }
                Some(_) => {}
                None => absent = Some(revision),
            }
        }
        drop(reader);
        let state = self.state();
        if from < state.compacted {
            return Err(HistoryError::Compacted(state.compacted));
        }
        // A compaction at a transaction's own revision removes the first of two writes to one key.
        match absent {
            Some(revision) if revision.main > state.compacted => {
                Err(HistoryError::Fault(missing(revision)))
            }
            _ => Ok(finish(&state, page, next, state.current)),
        }
    }

    /// Reads the event's previous row. `reader` keeps a read transaction open between calls.
    fn read_prev_row(
        &self,
        event: &Event,
        reader: &mut Option<Reader>,
    ) -> Result<Option<Bytes>, Fault> {
        let Some(revision) = event.prev.revision else { return Ok(None) };
        if let Some(row) = &event.prev.row {
            return Ok(Some(row.clone()));
        }
        self.read_row(revision, reader)
    }

    /// Reads a row. Returns `None` if a compaction has deleted it.
    pub(super) fn read_row(
        &self,
        revision: Revision,
        reader: &mut Option<Reader>,
    ) -> Result<Option<Bytes>, Fault> {
        let read = |reader: &mut Reader| {
            Ok(reader.get(Table::Row, &revision.to_key())?.map(Bytes::copy_from_slice))
        };
        if let Some(open) = reader
            && let Some(row) = read(open)?
        {
            return Ok(Some(row));
        }
        // The row may be newer than the reader. Close it before taking the lock: the lock's holder
        // may wait for a defragmentation, which waits for this reader.
        *reader = None;
        let backend = {
            let state = self.state();
            let recent = &state.recent;
            if let Some(row) = recent.get(revision).cloned().or_else(|| recent.tombstone(revision))
            {
                return Ok(Some(row));
            }
            state.backend.clone()
        };
        read(reader.insert(backend.reader()?))
    }
}

fn finish(state: &State, page: Page<'_>, next: i64, current: i64) -> (HistoryPage, Option<i64>) {
    let bulk = page.bulk();
    let events = page
        .found
        .into_iter()
        .filter(|(revision, _)| Some(revision.main) != bulk)
        .map(|(revision, row)| event(state, revision, row))
        .collect();
    (HistoryPage { events, next, current }, bulk)
}

pub(super) fn event(state: &State, revision: Revision, row: Bytes) -> Arc<Event> {
    let fields = parse_row(&row);
    let key = row.slice_ref(fields.key);
    // There is no prev_kv if this transaction created the key, even after deleting it first. Nor is
    // there one at the compacted revision, whether or not the index is pruned yet.
    let has_prev = fields.create_revision != revision.main && revision.main > state.compacted;
    let index = if has_prev { state.index.get(&key[..]) } else { None };
    let prev = Prev { revision: index.and_then(|index| index.before(revision.main)), row: None };
    let (kind, kv) = match fields.is_tombstone() {
        false => (EventKind::Put, row.clone()),
        true => (EventKind::Delete, encode_delete(&key, revision.main)),
    };
    Arc::new(Event { revision, kind, key, kv, prev })
}
