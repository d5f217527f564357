//! One watch stream, owned by the task that serves it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use super::queue::{self, Delivery, Queue, Refusal};
use super::watchers::{Slot, WatchedKeys, Watchers};
use super::{HubState, Matches, NewWatch, Synced, WATCH_OVERHEAD, WatchHub, Watcher};
use crate::error::Fault;
use crate::memory::Reservation;
use crate::mvcc::bulk::BULK_BYTES;
use crate::mvcc::{
    BulkEvents, Event, History, HistoryError, HistoryPage, KeyFilter, KeyRange, Store,
};

/// Maximum watchers moved or removed per acquisition of the hub's lock.
const WATCHERS_PER_LOCK: usize = 256;

/// The watches of one client stream and their pending responses. Dropping it cancels the watches.
///
/// The stream's task takes deliveries with [`WatchStream::poll_next`]. When none is pending, it
/// calls [`WatchStream::catch_up`] to read history for unsynced watchers.
pub struct WatchStream {
    hub: Arc<WatchHub>,
    queue: Arc<Queue>,
    watches: BTreeMap<i64, Watch>,
    /// The lowest watch id that has not been assigned automatically.
    next_id: i64,
    /// The unsynced watchers. Shared copy-on-write with the [`CatchUp`] in progress.
    unsynced: Arc<Watchers<Watcher>>,
    is_reading: bool,
    /// Whether the last page started at the most advanced unsynced watcher rather than the least
    /// advanced. Alternates.
    nearest_first: bool,
    /// The hub's history, if bulk deletions are delivered as [`BulkEvents`].
    store: Option<Arc<Store>>,
}

struct Watch {
    start_revision: i64,
    progress_notify: bool,
    /// No event has been sent since the last progress tick.
    is_quiet: bool,
    /// A compacted watch stays charged until the client cancels it.
    _reservation: Reservation,
    location: Location,
}

#[derive(Clone, Copy)]
enum Location {
    /// In the hub, unless the hub has just moved it to the queue's `demoted` list.
    Synced(Slot),
    Unsynced(Slot),
    /// Canceled as compacted. As in etcd, the id stays in use until the client cancels the watch.
    Compacted,
}

/// A pending read of one history page. It owns its inputs, so that it can run on a thread that may
/// block on disk I/O.
pub struct CatchUp {
    history: Arc<dyn History>,
    unsynced: Arc<Watchers<Watcher>>,
    from: i64,
    max_bytes: usize,
    store: Option<Arc<Store>>,
}

/// The result of [`CatchUp::read`], to be passed to [`WatchStream::finish_catch_up`].
pub struct PageRead(Result<(HistoryPage, Option<i64>), HistoryError>);

impl CatchUp {
    /// Reads the page. May block on disk I/O.
    pub fn read(self) -> PageRead {
        let wanted = &*self.unsynced;
        PageRead(match &self.store {
            Some(store) => store.bounded_page(self.from, self.max_bytes, BULK_BYTES, wanted),
            None => self.history.page(self.from, self.max_bytes, wanted).map(|page| (page, None)),
        })
    }
}

/// The keys of the watchers that the page covers.
impl KeyFilter for Watchers<Watcher> {
    fn contains(&self, key: &[u8]) -> bool {
        let mut is_wanted = false;
        self.matching(key, &mut |_, watcher| is_wanted |= watcher.in_page);
        is_wanted
    }

    fn ranges(&self) -> Option<Vec<KeyRange<'_>>> {
        let covered = self.iter().filter(|(_, watcher)| watcher.in_page);
        Some(covered.map(|(slot, _)| self.keys(slot).range()).collect())
    }
}

impl WatchStream {
    pub(super) fn new(hub: Arc<WatchHub>) -> WatchStream {
        hub.counters.streams.fetch_add(1, Ordering::Relaxed);
        let queue = Arc::new(Queue::new(&hub.limits, &hub.queues));
        WatchStream {
            hub,
            queue,
            watches: BTreeMap::new(),
            next_id: 0,
            unsynced: Arc::default(),
            is_reading: false,
            nearest_first: false,
            store: None,
        }
    }

    /// Delivers bulk deletions as [`BulkEvents`] from now on. `store` must be the hub's history.
    pub(crate) fn accept_bulk_events(&mut self, store: Arc<Store>) {
        self.store = Some(store);
    }

    /// Adds events of a bulk deletion to the count of sent events.
    pub(crate) fn count_bulk_events(&self, events: u64) {
        self.hub.counters.events.fetch_add(events, Ordering::Relaxed);
    }

    /// The history that this stream reads from.
    pub fn history(&self) -> &Arc<dyn History> {
        &self.hub.history
    }

    /// Creates a watch or rejects the request, and queues the response.
    pub fn create(&mut self, new: &NewWatch) {
        let mut gap_end = None;
        if new.start_revision > 0 {
            self.unshare_unsynced();
            // This may wait for the store's lock, so it precedes the hub's.
            gap_end = self.hub.history.gap_at_start(new.start_revision);
        }
        let hub = self.hub.clone();
        let mut state = hub.lock();
        // A revision is readable before it is published, so the client may already have seen it.
        let now = state.published.max(hub.history.current());
        let delivery = match self.admit(new) {
            Ok((watch_id, range)) => {
                self.queue.push(Delivery::Created { watch_id, revision: now });
                let location = match gap_end {
                    Some(compact_revision) => {
                        self.queue.push(Delivery::Compacted { watch_id, compact_revision });
                        Location::Compacted
                    }
                    None => self.register(&mut state, watch_id, range, new, now),
                };
                self.insert(watch_id, new, location);
                return;
            }
            Err(refusal) => Delivery::Refused { revision: now, refusal },
        };
        self.queue.push(delivery);
    }

    fn admit(&mut self, new: &NewWatch) -> Result<(i64, WatchedKeys), Refusal> {
        if new.start_revision < 0 {
            return Err(Refusal::Compacted);
        }
        let range = WatchedKeys::new(&new.key, &new.range_end).ok_or(Refusal::EmptyRange)?;
        if !self.hub.watches.fits(cost_of(new)) {
            return Err(Refusal::TooMany);
        }
        if new.watch_id == 0 {
            return Ok((self.unused_id(), range));
        }
        if self.watches.contains_key(&new.watch_id) {
            return Err(Refusal::DuplicateId);
        }
        Ok((new.watch_id, range))
    }

    fn unused_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    fn register(
        &mut self,
        state: &mut HubState,
        id: i64,
        range: WatchedKeys,
        new: &NewWatch,
        now: i64,
    ) -> Location {
        let next = if new.start_revision == 0 { now + 1 } else { new.start_revision };
        let watcher = Watcher { id, next, options: new.options, last_batch: None, in_page: false };
        let location = if next > state.published {
            Location::Synced(
                state.synced.insert(range, Synced { queue: self.queue.clone(), watcher }),
            )
        } else {
            self.hub.counters.slow_watchers.fetch_add(1, Ordering::Relaxed);
            Location::Unsynced(Arc::make_mut(&mut self.unsynced).insert(range, watcher))
        };
        self.hub.counters.watchers.fetch_add(1, Ordering::Relaxed);
        location
    }

    fn insert(&mut self, id: i64, new: &NewWatch, location: Location) {
        let watch = Watch {
            start_revision: new.start_revision,
            progress_notify: new.options.progress_notify,
            is_quiet: true,
            _reservation: self.hub.watches.charge(cost_of(new)),
            location,
        };
        self.watches.insert(id, watch);
        self.queue.set_watch_count(self.watches.len(), &self.hub.limits);
    }

    /// Cancels a watch and queues the response. Events already queued for it are still delivered.
    /// An unknown id is ignored.
    pub fn cancel(&mut self, watch_id: i64) {
        if let Some(Watch { location: Location::Unsynced(_), .. }) = self.watches.get(&watch_id) {
            self.unshare_unsynced();
        }
        let hub = self.hub.clone();
        let mut state = hub.lock();
        self.collect_demoted();
        let Some(watch) = self.watches.remove(&watch_id) else { return };
        self.unregister(&mut state, &watch);
        self.queue.set_watch_count(self.watches.len(), &hub.limits);
        self.queue.push(Delivery::Canceled { watch_id, revision: state.published });
    }

    /// Copies the unsynced set if a page read shares it. The set may be large, so callers do this
    /// before they lock the hub.
    fn unshare_unsynced(&mut self) {
        Arc::make_mut(&mut self.unsynced);
    }

    fn unregister(&mut self, state: &mut HubState, watch: &Watch) {
        let counters = &self.hub.counters;
        match watch.location {
            Location::Synced(slot) => drop(state.synced.remove(slot)),
            Location::Unsynced(slot) => {
                Arc::make_mut(&mut self.unsynced).remove(slot);
                counters.slow_watchers.fetch_sub(1, Ordering::Relaxed);
            }
            Location::Compacted => return,
        }
        counters.watchers.fetch_sub(1, Ordering::Relaxed);
    }

    /// Handles `times` progress requests. Queues a progress notification only if every watch has
    /// reached the published revision. Otherwise, or if the stream has no watches, nothing is sent
    /// and the client retries. Visits all watches under the hub's lock.
    pub fn request_progress(&mut self, times: usize) {
        if times == 0 {
            return;
        }
        let hub = self.hub.clone();
        let state = hub.lock();
        self.collect_demoted();
        let is_current =
            !self.watches.is_empty() && self.watches.values().all(|watch| watch.is_current(&state));
        for _ in 0..times {
            if is_current && !self.queue.is_full() {
                self.queue.push(Delivery::Progress { watch_id: None, revision: state.published });
            }
        }
    }

    /// Call once per progress interval. Queues a progress notification for each watch that
    /// requested them, has reached the published revision and has sent no event since the last
    /// tick.
    pub fn progress_tick(&mut self) {
        if !self.watches.values().any(|watch| watch.progress_notify) {
            return;
        }
        let hub = self.hub.clone();
        let state = hub.lock();
        self.collect_demoted();
        for (watch_id, watch) in self.watches.iter_mut().filter(|(_, watch)| watch.progress_notify)
        {
            if watch.is_quiet && watch.is_current(&state) && !self.queue.is_full() {
                self.queue.push(Delivery::Progress {
                    watch_id: Some(*watch_id),
                    revision: state.published,
                });
            }
            watch.is_quiet = true;
        }
    }

    /// Takes the next delivery, or registers the task of `cx` to be woken when one arrives.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Delivery> {
        self.queue.poll_pop(cx, &self.hub.counters).map(|delivery| self.on_dequeued(delivery))
    }

    /// Takes the next delivery, if there is one.
    pub fn pop(&mut self) -> Option<Delivery> {
        let delivery = self.queue.pop(&self.hub.counters)?;
        Some(self.on_dequeued(delivery))
    }

    fn on_dequeued(&mut self, delivery: Delivery) -> Delivery {
        if let Delivery::Events(batch) = &delivery
            && batch.progress_notify
            && let Some(watch) = self.watches.get_mut(&batch.watch_id)
        {
            watch.is_quiet = false;
        }
        delivery
    }

    /// Whether so many control responses are queued that the stream's task should apply
    /// backpressure and stop reading requests.
    pub fn is_congested(&self) -> bool {
        self.queue.control_responses() >= self.hub.limits.control_responses
    }

    /// Queued bytes, by [`queue::cost_of`].
    #[cfg(test)]
    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.cost()
    }

    /// Whether [`WatchStream::catch_up`] has a page to read.
    pub fn needs_history(&mut self) -> bool {
        if self.is_reading || !self.queue.is_empty() {
            return false;
        }
        self.collect_demoted();
        self.unsynced.iter().next().is_some()
    }

    /// Returns the next history read; `None` if all watchers are synced, deliveries are pending or
    /// a read is in progress. Pass its result to [`WatchStream::finish_catch_up`].
    pub fn catch_up(&mut self) -> Option<CatchUp> {
        if self.needs_history() { self.next_page() } else { None }
    }

    /// Like [`WatchStream::catch_up`], for a caller that checked [`WatchStream::needs_history`]
    /// earlier. Ignores deliveries queued since then.
    pub fn next_page(&mut self) -> Option<CatchUp> {
        let from = self.choose_from()?;
        let unsynced = Arc::make_mut(&mut self.unsynced);
        for slot in unsynced.slots() {
            let watcher = unsynced.get_mut(slot);
            watcher.in_page = watcher.next >= from;
        }
        self.is_reading = true;
        let history = self.hub.history.clone();
        let unsynced = self.unsynced.clone();
        let limits = &self.hub.limits;
        let max_bytes =
            if self.hub.queues.has_capacity() { limits.page } else { limits.low_memory_page };
        Some(CatchUp { history, unsynced, from, max_bytes, store: self.store.clone() })
    }

    /// Picks the start revision of the next page, which serves every watcher at or past that
    /// revision. Alternates between the least and the most advanced watcher, so that a long
    /// catch-up does not delay a watcher that is only slightly behind.
    fn choose_from(&mut self) -> Option<i64> {
        self.nearest_first = !self.nearest_first;
        let nexts = self.unsynced.iter().map(|(_, watcher)| watcher.next);
        if self.nearest_first { nexts.max() } else { nexts.min() }
    }

    /// Queues the events of a page, and returns the watchers that have caught up to the hub.
    ///
    /// # Errors
    /// A fault if the checkpoint could not be read.
    pub fn finish_catch_up(&mut self, read: PageRead) -> Result<(), Fault> {
        self.is_reading = false;
        match read.0 {
            Ok((page, bulk)) => self.deliver(&page, bulk),
            Err(HistoryError::Compacted(compact_revision)) => {
                self.cancel_compacted(compact_revision)
            }
            Err(HistoryError::Fault(fault)) => return Err(fault),
        }
        self.resync();
        Ok(())
    }

    /// `bulk` is the revision of the bulk deletion that ends the page.
    fn deliver(&mut self, page: &HistoryPage, bulk: Option<i64>) {
        let limits = &self.hub.limits;
        let unsynced = Arc::make_mut(&mut self.unsynced);
        let mut matches = Matches::default();
        let mut spent = 0;
        let limit = self.queue.limit();
        for transaction in page.events.chunk_by(|a, b| a.revision.main == b.revision.main) {
            matches.find(unsynced, transaction, |watcher: &Watcher, event: &Event| {
                watcher.in_page && watcher.wants(event)
            });
            for (slot, events) in matches.by_watcher(transaction) {
                let watcher = unsynced.get_mut(slot);
                let cost = queue::cost_of(&events);
                if spent > 0 && spent + cost > limit {
                    watcher.next = transaction[0].revision.main;
                    watcher.in_page = false;
                    continue;
                }
                spent += cost;
                self.queue.push_history(watcher, events, page.current, limits, &self.hub.counters);
            }
        }
        for slot in unsynced.slots() {
            let Watcher { in_page, next, .. } = *unsynced.get(slot);
            if let Some((main, store)) =
                bulk.filter(|main| in_page && next <= *main).zip(self.store.as_ref())
            {
                let (start, end) = unsynced.keys(slot).bounds();
                self.queue.push_bulk(
                    unsynced.get_mut(slot),
                    BulkEvents::new(store.clone(), main, start, end),
                    page.current,
                );
            }
            let watcher = unsynced.get_mut(slot);
            if std::mem::take(&mut watcher.in_page) {
                watcher.next = watcher.next.max(page.next);
            }
        }
    }

    /// Cancels the watches whose next revision has been compacted.
    fn cancel_compacted(&mut self, compact_revision: i64) {
        let unsynced = Arc::make_mut(&mut self.unsynced);
        for slot in unsynced.slots() {
            if unsynced.get(slot).next >= compact_revision {
                continue;
            }
            let (_, watcher) = unsynced.remove(slot);
            self.watches
                .get_mut(&watcher.id)
                .expect("every unsynced watcher has a watch")
                .location = Location::Compacted;
            self.queue.push(Delivery::Compacted { watch_id: watcher.id, compact_revision });
            self.hub.counters.slow_watchers.fetch_sub(1, Ordering::Relaxed);
            self.hub.counters.watchers.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Moves the watchers that have read everything published to the hub. A watcher that has read
    /// ahead keeps its `next`, so it receives no event twice.
    fn resync(&mut self) {
        let hub = self.hub.clone();
        let unsynced = Arc::make_mut(&mut self.unsynced);
        for chunk in unsynced.slots().chunks(WATCHERS_PER_LOCK) {
            let mut state = hub.lock();
            for slot in chunk {
                if unsynced.get(*slot).next <= state.published {
                    continue;
                }
                let (range, watcher) = unsynced.remove(*slot);
                let id = watcher.id;
                let slot =
                    state.synced.insert(range, Synced { queue: self.queue.clone(), watcher });
                self.watches.get_mut(&id).expect("every unsynced watcher has a watch").location =
                    Location::Synced(slot);
                hub.counters.slow_watchers.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }

    /// Moves the watchers that the hub has demoted to the unsynced set. If the caller holds the
    /// hub's lock, every [`Location::Synced`] is accurate afterwards.
    fn collect_demoted(&mut self) {
        for (range, mut watcher) in self.queue.take_demoted() {
            // A page read in progress does not cover this watcher.
            watcher.in_page = false;
            let id = watcher.id;
            let slot = Arc::make_mut(&mut self.unsynced).insert(range, watcher);
            self.watches.get_mut(&id).expect("every demoted watcher has a watch").location =
                Location::Unsynced(slot);
        }
    }
}

/// The bytes charged for a watch: its keys and [`WATCH_OVERHEAD`].
fn cost_of(new: &NewWatch) -> usize {
    WATCH_OVERHEAD + new.key.len() + new.range_end.len()
}

impl Watch {
    /// Whether a progress notification at the published revision is valid: the watch has started,
    /// and exactly the events up to that revision have been queued for it.
    fn is_current(&self, state: &HubState) -> bool {
        match self.location {
            Location::Synced(slot) => {
                self.start_revision <= state.published
                    && state.synced.get(slot).watcher.next <= state.published + 1
            }
            Location::Unsynced(_) | Location::Compacted => false,
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.unshare_unsynced();
        let hub = self.hub.clone();
        while !self.watches.is_empty() {
            let mut state = hub.lock();
            self.collect_demoted();
            for _ in 0..WATCHERS_PER_LOCK {
                let Some((_, watch)) = self.watches.pop_first() else { break };
                self.unregister(&mut state, &watch);
            }
        }
        self.queue.discard(&hub.counters);
        hub.counters.streams.fetch_sub(1, Ordering::Relaxed);
    }
}
