//! The watch hub: matches events to watchers and queues them for each stream. It knows nothing of
//! sockets, Raft or clocks.
//!
//! The inputs are applied batches, through [`WatchHub::publish`], and client requests and pages of
//! [`History`], through each [`WatchStream`]. The output is one bounded queue of [`Delivery`]s per
//! stream.
//!
//! As in etcd, a watcher is *synced* (the hub queues its events) or *unsynced* (the stream's task
//! reads its events from history). A synced watcher whose queue is full becomes unsynced and
//! records the next revision it needs. It becomes synced again once it has caught up with the
//! published revision. [`WatchHub::publish`] therefore never waits for a client.
//!
//! Invariants:
//! - A watcher receives each event from its start revision exactly once, in revision order, with
//!   the events of a transaction together.
//! - A progress notification is queued after every event up to its revision.
//! - The memory held for a client that never reads is bounded.
//!
//! Lock order: the hub, then a queue. Both are held briefly, and never while reading history.

mod interval;
mod queue;
mod stream;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod watchers;

pub use queue::{Delivery, EventBatch, Refusal};
pub use stream::{CatchUp, PageRead, WatchStream};

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use bytes::Bytes;

use super::{Event, EventKind, History, KeySet};
use crate::memory::{Budget, BudgetKind};
use queue::Queue;
use watchers::{Slot, Watchers};

/// The parameters of a `WatchCreateRequest`.
#[derive(Clone, Debug, Default)]
pub struct NewWatch {
    /// The key, or the start of the range. Empty means `"\0"`.
    pub key: Bytes,
    /// The exclusive end of the range. Empty means only `key`; `"\0"` means every key from `key`
    /// on.
    pub range_end: Bytes,
    /// The first main revision to deliver; 0 means the one after the current revision.
    pub start_revision: i64,
    /// The watch id that the client chose; 0 lets the stream assign one.
    pub watch_id: i64,
    /// Filters and delivery options.
    pub options: WatchOptions,
}

/// The filters and delivery options of a watch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// Filter out put events.
    pub no_put: bool,
    /// Filter out delete events.
    pub no_delete: bool,
    /// Include `prev_kv` in events.
    pub prev_kv: bool,
    /// Allow large responses to be split into fragments.
    pub fragment: bool,
    /// Send periodic progress notifications while there are no events.
    pub progress_notify: bool,
}

impl WatchOptions {
    /// Whether the filters let `event` through.
    pub(crate) fn passes(&self, event: &Event) -> bool {
        match event.kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }
}

/// The size, in bytes, up to which consecutive transactions are merged into one watch response. A
/// single transaction may exceed it.
pub(crate) const MAX_BATCH_BYTES: usize = 256 << 10;

/// Memory limits for watches. Event sizes are in bytes, as computed by [`queue::cost_of`].
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// The base capacity of a stream's queue. A single transaction may exceed it.
    queue: usize,
    /// Extra queue capacity for each watch on the stream, comparable to the cost of the watch
    /// itself.
    per_watch: usize,
    /// The size of a history page. Pages are read only when the queue has drained.
    page: usize,
    /// The size up to which later transactions are merged into a queued response.
    response: usize,
    /// The number of queued control responses (those without events) at which the stream should
    /// stop reading requests.
    control_responses: usize,
    /// The memory budget for the watches of all streams.
    watches: usize,
    /// The memory budget for all queues. Above it, the hub adds events only to empty queues, and
    /// other watchers become unsynced.
    queues: usize,
    /// The size of a history page while the `queues` budget is exhausted.
    low_memory_page: usize,
}

/// etcd buffers 128 responses of any size per stream. Here, 2 MiB absorbs a burst of 7,000 small
/// events, and 512 bytes per watch adds one small event for each watch, however many there are. The
/// two budgets bound the memory held for clients that never read: about 200,000 watches, and one
/// burst for each of a few dozen stalled streams.
const LIMITS: Limits = Limits {
    queue: 2 << 20,
    per_watch: 512,
    page: 1 << 20,
    response: MAX_BATCH_BYTES,
    control_responses: 512,
    watches: BudgetKind::Watches.bytes(None),
    queues: BudgetKind::Events.bytes(None),
    low_memory_page: 16 << 10,
};

/// The measured cost of a watch in bytes, excluding its keys: its entries in the stream, the hub
/// and the range lookup.
const WATCH_OVERHEAD: usize = 600;

/// The delivery state of one watch, synced or unsynced.
#[derive(Clone, Debug)]
struct Watcher {
    id: i64,
    /// The lowest main revision still to be delivered. Advances as history is read.
    next: i64,
    options: WatchOptions,
    /// The sequence number of this watcher's most recent batch in the queue.
    last_batch: Option<u64>,
    /// Whether the history page being read covers this watcher.
    in_page: bool,
}

impl Watcher {
    fn wants(&self, event: &Event) -> bool {
        self.options.passes(event) && event.revision.main >= self.next
    }
}

/// Distributes the store's events to all watch streams.
pub struct WatchHub {
    history: Arc<dyn History>,
    limits: Limits,
    /// Covers the watches of all streams.
    watches: Arc<Budget>,
    /// Covers the deliveries in all queues.
    queues: Arc<Budget>,
    counters: Counters,
    state: Mutex<HubState>,
}

struct HubState {
    /// Every event up to this main revision has been queued for the synced watchers.
    published: i64,
    synced: Watchers<Synced>,
    matches: Matches,
}

struct Synced {
    queue: Arc<Queue>,
    watcher: Watcher,
}

impl WatchHub {
    /// Creates a hub for a store whose current main revision is `published`.
    /// Its budgets are those of a `--memory-limit` of `limit`.
    pub(crate) fn for_limit(
        limit: Option<u64>,
        history: Arc<dyn History>,
        published: i64,
    ) -> Arc<WatchHub> {
        let limits = Limits {
            watches: BudgetKind::Watches.bytes(limit),
            queues: BudgetKind::Events.bytes(limit),
            ..LIMITS
        };
        WatchHub::with_limits(history, published, limits)
    }

    fn with_limits(history: Arc<dyn History>, published: i64, limits: Limits) -> Arc<WatchHub> {
        let state = Mutex::new(HubState {
            published,
            synced: Watchers::default(),
            matches: Matches::default(),
        });
        let watches = Budget::new(limits.watches);
        let queues = Budget::new(limits.queues);
        Arc::new(WatchHub {
            history,
            limits,
            watches,
            queues,
            counters: Counters::default(),
            state,
        })
    }

    /// Queues applied events for the synced watchers. `events` must be whole transactions in
    /// revision order, newer than all published ones, and already visible through [`History`].
    /// `revision` is the store's current revision.
    pub fn publish(&self, events: &[Arc<Event>], revision: i64) {
        let mut wakers = Vec::new();
        let mut state = self.lock();
        for transaction in events.chunk_by(|a, b| a.revision.main == b.revision.main) {
            self.publish_transaction(&mut state, transaction, &mut wakers);
        }
        assert!(revision >= state.published, "published {revision} after {}", state.published);
        state.published = revision;
        drop(state);
        for waker in wakers {
            waker.wake();
        }
    }

    fn publish_transaction(
        &self,
        state: &mut HubState,
        transaction: &[Arc<Event>],
        wakers: &mut Vec<Waker>,
    ) {
        let HubState { published, synced, matches, .. } = state;
        let main = transaction[0].revision.main;
        assert!(main > *published, "event of revision {main} after {published}");
        *published = main;
        matches.find(synced, transaction, |synced, event| synced.watcher.wants(event));
        for (slot, events) in matches.by_watcher(transaction) {
            let Synced { queue, watcher } = synced.get_mut(slot);
            if !queue.try_push(watcher, events, &self.limits, &self.counters, wakers) {
                let (range, Synced { queue, mut watcher }) = synced.remove(slot);
                watcher.next = main;
                queue.demote(range, watcher, wakers);
                self.counters.slow_watchers.fetch_add(1, Ordering::Relaxed);
            }
        }
        matches.shrink();
    }

    /// Advances to `revision` after a snapshot was installed. The events in between were never
    /// published, so every watcher becomes unsynced: it reads them from history, or is canceled if
    /// they are compacted.
    pub(crate) fn on_snapshot_installed(&self, revision: i64) {
        self.skip_to(revision, Watchers::slots);
    }

    /// Like [`WatchHub::publish`], for a batch that may end with a bulk deletion, whose `unlisted`
    /// keys have no events. The watchers of that transaction become unsynced.
    pub(crate) fn publish_bounded(
        &self,
        events: &[Arc<Event>],
        unlisted: &[KeySet],
        revision: i64,
    ) {
        if unlisted.is_empty() {
            return self.publish(events, revision);
        }
        let (earlier, listed) =
            events.split_at(events.partition_point(|event| event.revision.main < revision));
        self.publish(earlier, revision - 1);
        self.skip_to(revision, |synced| {
            let mut slots = BTreeSet::new();
            for key in unlisted
                .iter()
                .flat_map(KeySet::keys)
                .chain(listed.iter().map(|event| event.key.to_vec()))
            {
                synced.matching(&key, &mut |slot, _| _ = slots.insert(slot));
            }
            slots.into_iter().collect()
        });
    }

    /// Advances to `revision` without its events, which the `affected` watchers then read from
    /// history.
    fn skip_to(&self, revision: i64, affected: impl FnOnce(&Watchers<Synced>) -> Vec<Slot>) {
        let mut wakers = Vec::new();
        let mut state = self.lock();
        let next = state.published + 1;
        for slot in affected(&state.synced) {
            let (range, Synced { queue, mut watcher }) = state.synced.remove(slot);
            watcher.next = watcher.next.max(next);
            queue.demote(range, watcher, &mut wakers);
            self.counters.slow_watchers.fetch_add(1, Ordering::Relaxed);
        }
        assert!(
            revision >= state.published,
            "revision {revision} is below published revision {}",
            state.published
        );
        state.published = revision;
        drop(state);
        for waker in wakers {
            waker.wake();
        }
    }

    /// Opens a stream with no watches.
    pub fn open_stream(self: &Arc<WatchHub>) -> WatchStream {
        WatchStream::new(self.clone())
    }

    /// The counters behind the watch metrics.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    fn lock(&self) -> MutexGuard<'_, HubState> {
        self.state.lock().expect("watch lock poisoned")
    }
}

/// The (watcher, event index) matches for one transaction. The buffer is reused, but shrunk after
/// use: a large transaction with many watchers produces millions of matches.
#[derive(Default)]
struct Matches(Vec<(Slot, u32)>);

impl Matches {
    const RETAINED_CAPACITY: usize = 4096;

    fn find<T>(
        &mut self,
        watchers: &Watchers<T>,
        transaction: &[Arc<Event>],
        wants: impl Fn(&T, &Event) -> bool,
    ) {
        self.0.clear();
        for (index, event) in (0..).zip(transaction) {
            watchers.matching(&event.key, &mut |slot, watcher| {
                if wants(watcher, event) {
                    self.0.push((slot, index));
                }
            });
        }
        // Static builds sort with heapsort, which gains nothing from sorted input.
        if transaction.len() > 1 && !self.0.is_sorted() {
            self.0.sort_unstable();
        }
    }

    fn by_watcher(
        &self,
        transaction: &[Arc<Event>],
    ) -> impl Iterator<Item = (Slot, Vec<Arc<Event>>)> {
        self.0.chunk_by(|a, b| a.0 == b.0).map(|matches| {
            (
                matches[0].0,
                matches.iter().map(|(_, index)| transaction[*index as usize].clone()).collect(),
            )
        })
    }

    fn shrink(&mut self) {
        self.0.clear();
        self.0.shrink_to(Matches::RETAINED_CAPACITY);
    }
}

/// The counters behind the watch metrics. Readable without a lock.
#[derive(Debug, Default)]
pub struct Counters {
    streams: AtomicUsize,
    watchers: AtomicUsize,
    slow_watchers: AtomicUsize,
    pending_events: AtomicUsize,
    events: AtomicU64,
}

impl Counters {
    /// Open streams.
    pub fn streams(&self) -> usize {
        self.streams.load(Ordering::Relaxed)
    }

    /// Watchers, synced and unsynced.
    pub fn watchers(&self) -> usize {
        self.watchers.load(Ordering::Relaxed)
    }

    /// Unsynced watchers.
    pub fn slow_watchers(&self) -> usize {
        self.slow_watchers.load(Ordering::Relaxed)
    }

    /// Events in queues.
    pub fn pending_events(&self) -> usize {
        self.pending_events.load(Ordering::Relaxed)
    }

    /// Events dequeued for sending since startup.
    pub fn events(&self) -> u64 {
        self.events.load(Ordering::Relaxed)
    }

    fn queued(&self, events: usize) {
        self.pending_events.fetch_add(events, Ordering::Relaxed);
    }

    fn discarded(&self, events: usize) {
        self.pending_events.fetch_sub(events, Ordering::Relaxed);
    }

    fn taken(&self, events: usize) {
        self.discarded(events);
        self.events.fetch_add(events as u64, Ordering::Relaxed);
    }
}
