//! Watchers. Each must receive the history from its start revision: with no gaps or duplicates, in
//! order, and with the changes of one revision together.

use std::sync::Arc;

use bramble_core::mvcc::watch::{Delivery, NewWatch, WatchOptions, WatchStream};
use bramble_core::mvcc::{Event, EventKind};
use bramble_core::server::Handle;
use bytes::Bytes;

use super::history::{Change, History, Value};

/// A watch and its position.
pub struct Watcher {
    stream: WatchStream,
    /// The watched key prefix.
    prefix: &'static str,
    /// The lowest revision that may still be delivered.
    next: i64,
}

/// The result of draining a watch.
#[derive(Default)]
pub struct Seen {
    /// Values deleted by revisions that this watch was the first to report.
    pub deleted: Vec<Value>,
    /// The watch was cancelled because revisions before this one are compacted.
    pub compacted: Option<i64>,
}

impl Watcher {
    /// Opens a watch on this member, starting at revision `next`.
    pub fn new(handle: &Handle, prefix: &'static str, next: i64) -> Watcher {
        let mut stream = handle.open_watch_stream();
        let (key, range_end) = range_of(prefix);
        let options = WatchOptions { prev_kv: true, ..WatchOptions::default() };
        stream.create(&NewWatch { key, range_end, start_revision: next, watch_id: 0, options });
        Watcher { stream, prefix, next }
    }

    pub fn next(&self) -> i64 {
        self.next
    }

    /// Drains and checks all pending deliveries.
    pub fn poll(&mut self, history: &mut History) -> Result<Seen, String> {
        let mut seen = Seen::default();
        loop {
            while let Some(delivery) = self.stream.pop() {
                self.take(delivery, history, &mut seen)?;
            }
            let Some(page) = self.stream.catch_up() else { return Ok(seen) };
            self.stream.finish_catch_up(page.read()).map_err(|fault| history.unreadable(fault))?;
        }
    }

    fn take(
        &mut self,
        delivery: Delivery,
        history: &mut History,
        seen: &mut Seen,
    ) -> Result<(), String> {
        match delivery {
            Delivery::Created { .. } => {}
            Delivery::Events(batch) => {
                for revision in batch.events.chunk_by(|a, b| a.revision.main == b.revision.main) {
                    self.revision(revision, history, seen)?;
                }
            }
            Delivery::Progress { revision, .. } => self.passed(revision, history)?,
            Delivery::Compacted { compact_revision, .. } => {
                // A compaction inside a gap cancels a watch with the end of that gap.
                let is_justified = compact_revision <= history.compactable
                    || history.has_compacted_gap(compact_revision - 1);
                if compact_revision <= self.next || !is_justified {
                    return Err(format!(
                        "a watch from {} on ends for a compaction at {compact_revision}",
                        self.next
                    ));
                }
                seen.compacted = Some(compact_revision);
            }
            other => return Err(format!("a watcher unexpectedly received {other:?}")),
        }
        Ok(())
    }

    fn revision(
        &mut self,
        events: &[Arc<Event>],
        history: &mut History,
        seen: &mut Seen,
    ) -> Result<(), String> {
        let revision = events[0].revision.main;
        let changes = events.iter().map(|event| change_of(event)).collect::<Result<Vec<_>, _>>()?;
        if revision > history.current() && self.prefix.is_empty() {
            seen.deleted.extend(history.extend(revision, changes.clone())?);
        }
        self.passed(revision - 1, history)?;
        let wanted =
            history.changes(revision).iter().filter(|change| change.key.starts_with(self.prefix));
        if !wanted.eq(&changes) || revision < self.next {
            return Err(format!(
                "a watch from {} on received {changes:?} for revision {revision}",
                self.next
            ));
        }
        for event in events {
            self.check_prev_value(event, history)?;
        }
        self.next = revision + 1;
        Ok(())
    }

    /// Checks that no event up to `revision` was skipped, and advances past it.
    fn passed(&mut self, revision: i64, history: &History) -> Result<(), String> {
        if let Some(missed) = history.first_change(self.prefix, self.next..=revision) {
            return Err(format!(
                "a watch of {:?} skipped revision {missed} on its way to {revision}",
                self.prefix
            ));
        }
        self.next = self.next.max(revision + 1);
        Ok(())
    }

    /// Checks the event's previous value, unless that is compacted.
    fn check_prev_value(&self, event: &Event, history: &History) -> Result<(), String> {
        let row =
            self.stream.history().prev_row(event).map_err(|fault| history.unreadable(fault))?;
        let key = String::from_utf8_lossy(&event.key);
        let revision = event.revision.main;
        let before = history.at(&key, revision - 1);
        match row.map(|row| Value::of(&row)).transpose()? {
            None if before.is_none() || revision <= history.compactable => Ok(()),
            actual if actual.as_ref() == before => Ok(()),
            actual => Err(format!(
                "before revision {revision} {key} held {before:?}, but a watcher received {actual:?}"
            )),
        }
    }
}

fn change_of(event: &Event) -> Result<Change, String> {
    let value = match event.kind {
        EventKind::Put => Some(Value::of(&event.kv)?),
        EventKind::Delete => None,
    };
    Ok(Change { key: String::from_utf8_lossy(&event.key).into_owned(), value })
}

/// The `key` and `range_end` that select a prefix.
pub fn range_of(prefix: &str) -> (Bytes, Bytes) {
    let Some(last) = prefix.as_bytes().last() else {
        return (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
    };
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("just seen") = last + 1;
    (Bytes::copy_from_slice(prefix.as_bytes()), end.into())
}
