//! The queue of responses waiting to be sent on one watch stream.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use super::watchers::WatchedKeys;
use super::{Counters, Limits, WatchOptions, Watcher};
use crate::memory::{Budget, Reservation};
use crate::mvcc::{BulkEvents, Event};

/// One watch response. The caller must send deliveries in the order it receives them.
#[derive(Debug)]
pub enum Delivery {
    /// A watch was created. Precedes every other delivery for that watch.
    Created {
        /// The watch id.
        watch_id: i64,
        /// The store's current revision. A watch without a start revision receives the events after
        /// it.
        revision: i64,
    },
    /// A create request was rejected.
    Refused {
        /// The store's current revision.
        revision: i64,
        /// The reason.
        refusal: Refusal,
    },
    /// A watch was canceled at the client's request.
    Canceled {
        /// The watch id.
        watch_id: i64,
        /// The hub's published revision.
        revision: i64,
    },
    /// A watch was canceled because the next revision it needs has been compacted.
    Compacted {
        /// The watch id.
        watch_id: i64,
        /// The lowest revision from which a watch can still start.
        compact_revision: i64,
    },
    /// A progress notification: every event up to `revision` has already been delivered.
    Progress {
        /// The watch that it applies to; `None` for all watches on the stream.
        watch_id: Option<i64>,
        /// The revision that the watch has reached.
        revision: i64,
    },
    /// Events for one watch.
    Events(EventBatch),
}

/// The reason a create request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The start revision is negative, which is treated as compacted.
    Compacted,
    /// The key range is empty.
    EmptyRange,
    /// The stream already has a watch with this id.
    DuplicateId,
    /// The memory budget for watches is exhausted.
    TooMany,
}

/// Events of one watch: whole transactions, in order.
#[derive(Debug)]
pub struct EventBatch {
    /// The watch id.
    pub watch_id: i64,
    /// The revision for the response header: that of the last event, or the store's revision when
    /// the events were read from history.
    pub revision: i64,
    /// The events, in revision order. Never empty.
    pub events: Vec<Arc<Event>>,
    /// Whether the client requested `prev_kv`.
    pub prev_kv: bool,
    /// Whether a large response may be split into fragments.
    pub fragment: bool,
    /// Main revision of the last event.
    last_main: i64,
    /// Whether the watch receives progress notifications while it has no events.
    pub(super) progress_notify: bool,
    /// A bulk deletion and the watch's filters, in place of `events`. Only a stream that has asked
    /// for this gets one.
    pub(crate) bulk: Option<Box<(BulkEvents, WatchOptions)>>,
}

impl EventBatch {
    fn new(
        watcher: &Watcher,
        revision: i64,
        events: Vec<Arc<Event>>,
        last_main: i64,
    ) -> EventBatch {
        let WatchOptions { prev_kv, fragment, progress_notify, .. } = watcher.options;
        EventBatch {
            watch_id: watcher.id,
            revision,
            events,
            prev_kv,
            fragment,
            last_main,
            progress_notify,
            bulk: None,
        }
    }

    /// Keeps the first `events` events and returns the rest as a new batch.
    pub fn split_off(&mut self, events: usize) -> EventBatch {
        EventBatch { events: self.events.split_off(events), bulk: None, ..*self }
    }
}

#[cfg(test)]
impl EventBatch {
    /// Builds a batch for tests of response encoding.
    pub(crate) fn of(
        watch_id: i64,
        revision: i64,
        events: Vec<Arc<Event>>,
        prev_kv: bool,
        fragment: bool,
    ) -> EventBatch {
        EventBatch {
            watch_id,
            revision,
            events,
            prev_kv,
            fragment,
            last_main: revision,
            progress_notify: false,
            bulk: None,
        }
    }
}

/// The bounded queue of one stream. The hub and the stream's task push; only the task pops. Events
/// that do not fit are not lost: their watcher moves to `demoted` and reads them from history.
pub(super) struct Queue {
    state: Mutex<QueueState>,
}

struct QueueState {
    deliveries: VecDeque<QueueEntry>,
    /// The sequence number of the first delivery. Numbers are never reused, so a watcher can refer
    /// to its last batch by number.
    first_seq: u64,
    /// Batches before this sequence number may not grow, because the added events would overtake a
    /// control response.
    barrier: u64,
    /// Covers the total cost of `deliveries`.
    held: Reservation,
    /// The limit on `held` for events pushed by the hub.
    limit: usize,
    /// The number of queued deliveries that are not events.
    control_responses: usize,
    /// Watchers that found the queue full, with the revision they need next.
    demoted: Vec<(WatchedKeys, Watcher)>,
    waker: Option<Waker>,
}

struct QueueEntry {
    delivery: Delivery,
    cost: usize,
}

/// Approximate bytes per queued event beyond its row: the `Event`, its queue slot and its share of
/// a delivery.
const EVENT_OVERHEAD: usize = 200;

/// The memory cost of `events` in bytes. Includes the previous rows they keep alive, whether or not
/// the watcher requested `prev_kv`. A shared event is charged in full to each watcher, so the limit
/// holds whichever releases it first.
pub(super) fn cost_of(events: &[Arc<Event>]) -> usize {
    events
        .iter()
        .map(|event| {
            event.kv.len() + event.prev.row.as_ref().map_or(0, Bytes::len) + EVENT_OVERHEAD
        })
        .sum()
}

impl Queue {
    pub(super) fn new(limits: &Limits, budget: &Arc<Budget>) -> Queue {
        let state = QueueState {
            deliveries: VecDeque::new(),
            first_seq: 0,
            barrier: 0,
            held: budget.charge(0),
            limit: limits.queue,
            control_responses: 0,
            demoted: Vec::new(),
            waker: None,
        };
        Queue { state: Mutex::new(state) }
    }

    /// Sets the capacity for a stream with this many watches.
    pub(super) fn set_watch_count(&self, watches: usize, limits: &Limits) {
        self.lock().limit = limits.queue + watches * limits.per_watch;
    }

    /// The capacity in bytes.
    pub(super) fn limit(&self) -> usize {
        self.lock().limit
    }

    #[inline]
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().expect("watch lock poisoned")
    }

    /// Queues one transaction's events for a watcher, and adds the waiting task's waker, if any, to
    /// `wakers`. Returns false if the queue is full. An empty queue accepts any size, so every
    /// transaction can be delivered.
    pub(super) fn try_push(
        &self,
        watcher: &mut Watcher,
        events: Vec<Arc<Event>>,
        limits: &Limits,
        counters: &Counters,
        wakers: &mut Vec<Waker>,
    ) -> bool {
        let cost = cost_of(&events);
        let mut state = self.lock();
        if state.deliveries.is_empty() {
            state.held.add(cost);
        } else if state.held.bytes() + cost > state.limit || !state.held.grow(cost) {
            return false;
        }
        let revision = events.last().map_or(0, |event| event.revision.main);
        state.push_events(watcher, events, cost, revision, limits, counters);
        wakers.extend(state.waker.take());
        true
    }

    /// Queues one transaction read from history, even if the queue is full. The caller limits how
    /// much of a page it queues.
    pub(super) fn push_history(
        &self,
        watcher: &mut Watcher,
        events: Vec<Arc<Event>>,
        revision: i64,
        limits: &Limits,
        counters: &Counters,
    ) {
        let cost = cost_of(&events);
        let mut state = self.lock();
        state.held.add(cost);
        state.push_events(watcher, events, cost, revision, limits, counters);
    }

    /// Like [`Queue::push_history`] for a bulk deletion.
    pub(super) fn push_bulk(&self, watcher: &mut Watcher, events: BulkEvents, revision: i64) {
        // Later events must not join an earlier batch.
        watcher.last_batch = None;
        let batch = EventBatch {
            bulk: Some(Box::new((events, watcher.options))),
            ..EventBatch::new(watcher, revision, Vec::new(), 0)
        };
        let mut state = self.lock();
        state.held.add(EVENT_OVERHEAD);
        state
            .deliveries
            .push_back(QueueEntry { delivery: Delivery::Events(batch), cost: EVENT_OVERHEAD });
    }

    /// Queues a control response, even if the queue is full. The caller bounds their number.
    pub(super) fn push(&self, delivery: Delivery) {
        let mut state = self.lock();
        // Coalesce consecutive stream-wide progress notifications: only the latest matters.
        if let (
            Delivery::Progress { watch_id: None, revision },
            Some(QueueEntry { delivery: last, .. }),
        ) = (&delivery, state.deliveries.back_mut())
            && let Delivery::Progress { watch_id: None, revision: earlier } = last
        {
            *earlier = *revision;
            return;
        }
        state.control_responses += 1;
        state.held.add(EVENT_OVERHEAD);
        state.deliveries.push_back(QueueEntry { delivery, cost: EVENT_OVERHEAD });
        state.barrier = state.next_seq();
    }

    /// Pops the first delivery.
    pub(super) fn pop(&self, counters: &Counters) -> Option<Delivery> {
        self.lock().pop(counters)
    }

    /// Pops the first delivery, or registers the task of `cx` to be woken when one arrives.
    pub(super) fn poll_pop(&self, cx: &Context<'_>, counters: &Counters) -> Poll<Delivery> {
        let mut state = self.lock();
        match state.pop(counters) {
            Some(delivery) => Poll::Ready(delivery),
            None => {
                state.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Drops all deliveries of a stream that is closing.
    pub(super) fn discard(&self, counters: &Counters) {
        let mut state = self.lock();
        while let Some(delivery) = state.deliveries.pop_front() {
            if let Delivery::Events(batch) = delivery.delivery {
                counters.discarded(batch.events.len());
            }
        }
        state.held.shrink_to(0);
    }

    /// Hands a watcher that became unsynced to the stream's task. Wakes the task, which may have
    /// drained the queue and gone to sleep since the queue was found full.
    pub(super) fn demote(&self, range: WatchedKeys, watcher: Watcher, wakers: &mut Vec<Waker>) {
        let mut state = self.lock();
        state.demoted.push((range, watcher));
        wakers.extend(state.waker.take());
    }

    /// Takes the watchers that became unsynced.
    pub(super) fn take_demoted(&self) -> Vec<(WatchedKeys, Watcher)> {
        std::mem::take(&mut self.lock().demoted)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().deliveries.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        let state = self.lock();
        state.held.bytes() >= state.limit
    }

    /// The number of queued deliveries that are not events.
    pub(super) fn control_responses(&self) -> usize {
        self.lock().control_responses
    }

    #[cfg(test)]
    pub(super) fn cost(&self) -> usize {
        self.lock().held.bytes()
    }
}

impl QueueState {
    fn next_seq(&self) -> u64 {
        self.first_seq + self.deliveries.len() as u64
    }

    /// Queues events whose `cost` is already charged.
    fn push_events(
        &mut self,
        watcher: &mut Watcher,
        events: Vec<Arc<Event>>,
        cost: usize,
        revision: i64,
        limits: &Limits,
        counters: &Counters,
    ) {
        let Some(last_main) = events.last().map(|event| event.revision.main) else { return };
        counters.queued(events.len());
        if let Some(QueueEntry { delivery: Delivery::Events(batch), cost: batch_cost }) =
            self.mergeable_batch(watcher, cost, limits)
        {
            assert!(
                batch.last_main < events[0].revision.main,
                "events for watch {} are out of order",
                batch.watch_id
            );
            batch.events.extend(events);
            batch.last_main = last_main;
            batch.revision = batch.revision.max(revision);
            *batch_cost += cost;
            return;
        }
        watcher.last_batch = Some(self.next_seq());
        let batch = EventBatch::new(watcher, revision, events, last_main);
        self.deliveries.push_back(QueueEntry { delivery: Delivery::Events(batch), cost });
    }

    /// The watcher's last batch, if it is still queued and can grow by `cost` bytes.
    fn mergeable_batch(
        &mut self,
        watcher: &Watcher,
        cost: usize,
        limits: &Limits,
    ) -> Option<&mut QueueEntry> {
        let seq = watcher.last_batch.filter(|seq| *seq >= self.barrier)?;
        let index = usize::try_from(seq.checked_sub(self.first_seq)?).ok()?;
        self.deliveries.get_mut(index).filter(|entry| entry.cost + cost <= limits.response)
    }

    fn pop(&mut self, counters: &Counters) -> Option<Delivery> {
        let QueueEntry { delivery, cost } = self.deliveries.pop_front()?;
        self.first_seq += 1;
        self.held.shrink_to(self.held.bytes() - cost);
        match &delivery {
            Delivery::Events(batch) => counters.taken(batch.events.len()),
            _ => self.control_responses -= 1,
        }
        Some(delivery)
    }
}
