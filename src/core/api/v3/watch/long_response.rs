//! Encodes a transaction whose events, or their previous rows, do not fit in memory together.
//!
//! A transaction is one message unless the watch allows fragments, and gRPC sends a message's
//! length first. The events are therefore read twice: once to measure them, and once as the client
//! takes them. A compaction in between can only remove rows, so it shows as a message that is too
//! short, and the client never gets that message's end.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::response::{EncodedEvent, Parts, Preamble};
use crate::mvcc::watch::{EventBatch, WatchOptions};
use crate::mvcc::{BulkEvents, Event, History, HistoryError};

/// A piece ends with the event that takes it to this many bytes.
const PIECE_BYTES: usize = 128 << 10;

/// The messages for one batch of events.
pub struct LongResponse {
    events: EventReader,
    /// The encoded header field.
    header: Vec<u8>,
    watch_id: i64,
    /// The size below which each fragment stays, if the watch allows fragments.
    max_fragment_bytes: Option<usize>,
    /// The messages that have not begun. `None` until they are measured.
    messages: Option<VecDeque<Extent>>,
    /// The rest of the message that has begun.
    current: Extent,
}

/// A number of events, and their encoded size.
#[derive(Clone, Copy, Default)]
struct Extent {
    events: u64,
    bytes: usize,
}

/// A part of an encoded message.
pub struct Piece {
    /// The length of the message, if this piece is its first.
    pub length: Option<usize>,
    pub data: Bytes,
    /// The number of events in it that have never been in the stream's queue.
    pub bulk_events: u64,
}

impl LongResponse {
    pub fn new(
        batch: EventBatch,
        history: Arc<dyn History>,
        header: Vec<u8>,
        max_fragment_bytes: usize,
    ) -> LongResponse {
        LongResponse {
            header,
            watch_id: batch.watch_id,
            max_fragment_bytes: batch.fragment.then_some(max_fragment_bytes),
            events: EventReader {
                page: batch.events,
                bulk: batch.bulk,
                prev_rows: batch.prev_kv.then_some(history),
            },
            messages: None,
            current: Extent::default(),
        }
    }

    /// Encodes the next piece. Returns `None` after the last. Blocks on the disk.
    pub fn next_piece(&mut self) -> Result<Option<Piece>, HistoryError> {
        let mut parts = Parts::default();
        let mut length = None;
        if self.current.events == 0 {
            let mut messages = self.messages.take().map_or_else(|| self.measure(), Ok)?;
            let Some(message) = messages.pop_front() else { return Ok(None) };
            let preamble = self.preamble(!messages.is_empty());
            preamble.put(&mut parts);
            length = Some(preamble.len().saturating_add(message.bytes));
            self.current = message;
            self.messages = Some(messages);
        }
        let mut taken = Extent::default();
        self.events.visit(&mut |event| {
            event.put(&mut parts);
            taken.add(event);
            taken.events < self.current.events && taken.bytes < PIECE_BYTES
        })?;
        self.current.events -= taken.events;
        let left = self.current.bytes.checked_sub(taken.bytes);
        let is_as_measured =
            |left: &usize| taken.events > 0 && (*left == 0) == (self.current.events == 0);
        self.current.bytes = left.filter(is_as_measured).ok_or(HistoryError::Compacted(0))?;
        let bulk_events = if self.events.bulk.is_some() { taken.events } else { 0 };
        Ok(Some(Piece { length, data: parts.finish().parts().concat().into(), bulk_events }))
    }

    fn preamble(&self, fragment: bool) -> Preamble<'_> {
        Preamble { header: &self.header, watch_id: self.watch_id, fragment }
    }

    fn measure(&self) -> Result<VecDeque<Extent>, HistoryError> {
        let preamble_len = self.preamble(true).len();
        let mut messages: VecDeque<Extent> = VecDeque::new();
        self.events.clone().visit(&mut |event| {
            let fits = |last: &Extent| {
                self.max_fragment_bytes
                    .is_none_or(|max| preamble_len + last.bytes + event.len() < max)
            };
            match messages.back_mut().filter(|last| fits(last)) {
                Some(last) => last.add(event),
                None => messages.push_back(Extent { events: 1, bytes: event.len() }),
            }
            true
        })?;
        Ok(messages)
    }
}

impl Extent {
    fn add(&mut self, event: &EncodedEvent<'_>) {
        self.events += 1;
        self.bytes = self.bytes.saturating_add(event.len());
    }
}

/// A cursor over events and their previous rows.
#[derive(Clone)]
struct EventReader {
    page: Vec<Arc<Event>>,
    /// The source of further pages, and their filters.
    bulk: Option<Box<(BulkEvents, WatchOptions)>>,
    /// The source of the previous rows, if the watch has `prev_kv`.
    prev_rows: Option<Arc<dyn History>>,
}

impl EventReader {
    /// Passes the next events to `each`, until that returns false or none is left.
    fn visit(
        &mut self,
        each: &mut dyn FnMut(&EncodedEvent<'_>) -> bool,
    ) -> Result<(), HistoryError> {
        let mut wants_more = true;
        while wants_more && self.fill_page()? {
            let mut taken = 0;
            let mut take = |prev_row: Option<Bytes>| {
                wants_more = each(&EncodedEvent::new(&self.page[taken], prev_row.as_ref()));
                taken += 1;
                wants_more
            };
            match &self.prev_rows {
                Some(history) => {
                    history.each_prev_row(&self.page, &mut take).map_err(HistoryError::Fault)?
                }
                None => _ = self.page.iter().all(|_| take(None)),
            }
            self.page.drain(..taken);
        }
        Ok(())
    }

    /// Returns false if no event is left.
    fn fill_page(&mut self) -> Result<bool, HistoryError> {
        while self.page.is_empty()
            && let Some((events, options)) = self.bulk.as_deref_mut()
            && let Some(page) = events.next_page()?
        {
            self.page.extend(page.into_iter().filter(|event| options.passes(event)));
        }
        Ok(!self.page.is_empty())
    }
}
