//! Watch events, and the trait through which unsynced watchers read past events.

use std::sync::Arc;

use bytes::Bytes;

use super::Revision;
use super::key_range::KeyRange;
use crate::error::Fault;

/// The memory of a delete event besides its key, in bytes.
pub(super) const EVENT_BYTES: usize = 320;

/// The type of an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EventKind {
    /// `mvccpb.Event.PUT`
    #[default]
    Put,
    /// `mvccpb.Event.DELETE`
    Delete,
}

/// One change to one key, shared by all watchers that receive it.
#[derive(Debug, Default)]
pub struct Event {
    /// The revision of the change. Events with the same `main` belong to one transaction and are
    /// delivered together.
    pub revision: Revision,
    /// Put or delete.
    pub kind: EventKind,
    /// The key that changed.
    pub key: Bytes,
    /// The encoded `kv` field: the new row for a put, or the key and `mod_revision` for a delete.
    pub kv: Bytes,
    /// The source of the `prev_kv` field.
    pub prev: Prev,
}

/// The key's previous row, from which an event's `prev_kv` is filled.
#[derive(Debug, Default)]
pub struct Prev {
    /// The revision of the previous row; `None` if the event created the key.
    pub revision: Option<Revision>,
    /// The previous row, if it was in memory when the event was created. A row looked up later is
    /// not cached here: every queue holding the event would keep the row alive without having
    /// charged it to its memory budget.
    pub row: Option<Bytes>,
}

/// One bounded page of history.
#[derive(Debug, Default)]
pub struct HistoryPage {
    /// Matching events in revision order. A transaction is never split between two pages.
    pub events: Vec<Arc<Event>>,
    /// The main revision at which the next page starts. Greater than `current` once the reader has
    /// caught up.
    pub next: i64,
    /// The store's main revision when the page was read.
    pub current: i64,
}

/// The reason a page of history could not be read.
#[derive(Debug)]
pub enum HistoryError {
    /// The requested revision is below the compacted revision, which this variant carries.
    Compacted(i64),
    /// The checkpoint cannot be read.
    Fault(Fault),
}

/// The keys whose events a page of history holds.
pub trait KeyFilter {
    /// Whether the page holds the events of `key`.
    fn contains(&self, key: &[u8]) -> bool;

    /// Ranges that cover all those keys, if they are known. The store can then skip other rows.
    fn ranges(&self) -> Option<Vec<KeyRange<'_>>> {
        None
    }
}

impl<F: Fn(&[u8]) -> bool> KeyFilter for F {
    fn contains(&self, key: &[u8]) -> bool {
        self(key)
    }
}

/// The store's history, as the watch hub reads it.
pub trait History: Send + Sync {
    /// The store's current main revision. Clients can read this revision before the hub has
    /// published its events.
    fn current(&self) -> i64;

    /// If a watch from `start_revision`, which is positive, starts inside the revisions that were
    /// skipped after a power cut: the revision at which that gap ends. The client may have seen a
    /// lost write, so the watch must be canceled as compacted.
    fn gap_at_start(&self, _start_revision: i64) -> Option<i64> {
        None
    }

    /// Reads one page of events with a main revision of at least `from`, for the keys in `wanted`.
    /// Reads a bounded number of rows, and stops early after about `max_bytes` of events.
    fn page(
        &self,
        from: i64,
        max_bytes: usize,
        wanted: &dyn KeyFilter,
    ) -> Result<HistoryPage, HistoryError>;

    /// Returns the event's `prev_kv` row; `None` if the key did not exist or the row has been
    /// compacted.
    fn prev_row(&self, event: &Event) -> Result<Option<Bytes>, Fault>;

    /// Passes the [`History::prev_row`] of each event to `each`, until that returns false. `each`
    /// must not block, because a read transaction may be open.
    fn each_prev_row(
        &self,
        events: &[Arc<Event>],
        each: &mut dyn FnMut(Option<Bytes>) -> bool,
    ) -> Result<(), Fault> {
        for event in events {
            if !each(self.prev_row(event)?) {
                break;
            }
        }
        Ok(())
    }

    /// Whether [`History::prev_row`] can return for `event` without disk I/O. An implementation may
    /// do a cheap lookup to decide.
    fn prev_is_at_hand(&self, event: &Event) -> bool {
        event.prev.revision.is_none() || event.prev.row.is_some()
    }
}
