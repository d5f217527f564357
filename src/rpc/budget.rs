//! Memory budgets, which bound the memory that clients can make the server hold.
//!
//! Budgets form a tree: the process, then each connection, then each stream. A budget has capacity
//! if it and all its ancestors are below their limits. Each also has a small floor that is
//! available whatever its ancestors hold, so a light client makes progress beside a heavy one.
//!
//! The floors of many connections add up, so a root has a pool on top of its limit that bounds them
//! together. Once half of the pool is in use, memory is scarce: large responses wait, and stalled
//! connections are closed. Once all of it is, a connection keeps only a smaller, guaranteed floor.
//!
//! A small request that exceeds its budget is rejected. A response waits for capacity (backpressure).

use std::future::poll_fn;
use std::iter::successors;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use event_listener::{Event, EventListener};

/// Chunk size, in bytes, while memory is scarce.
const SCARCE_CHUNK_BYTES: usize = 16 * 1024;

/// A reservation above this many bytes waits while memory is scarce, which leaves the second half of
/// the pool to smaller ones.
const LARGE_RESERVATION_BYTES: usize = 128 * 1024;

/// A limit on the bytes that may be held at one time.
pub struct Budget {
    limit: usize,
    /// Bytes that are available regardless of the parent. No other bound is lower.
    floor: usize,
    /// Bytes that are available as long as the parent is below its ceiling.
    pooled_floor: usize,
    /// For a root with a pool, the bytes at which memory is scarce. Otherwise `usize::MAX`.
    scarce_at: usize,
    /// For a root with a pool, the bytes at which the pool is exhausted. Otherwise `usize::MAX`.
    ceiling: usize,
    held: AtomicUsize,
    parent: Option<Arc<Budget>>,
    /// Notified when `held` drops below any of the bounds.
    freed: Event,
    /// Notified when `held` reaches `scarce_at`.
    on_scarce: Option<Arc<Event>>,
}

impl Budget {
    /// Creates a root budget of `limit` bytes.
    pub fn new(limit: usize) -> Arc<Budget> {
        Arc::new(Budget::with(limit, limit, None))
    }

    /// Creates a root budget of `limit` bytes, with `pool` more for the floors of its children.
    pub(crate) fn with_pool(limit: usize, pool: usize, on_scarce: &Arc<Event>) -> Arc<Budget> {
        let (scarce_at, ceiling) = (limit.saturating_add(pool / 2), limit.saturating_add(pool));
        Arc::new(Budget { scarce_at, ceiling, on_scarce: Some(on_scarce.clone()), ..Budget::with(limit, limit, None) })
    }

    /// Creates a child budget of `limit` bytes, of which `floor` are available even if this budget
    /// is exhausted.
    pub fn child(self: &Arc<Budget>, limit: usize, floor: usize) -> Arc<Budget> {
        self.pooled_child(limit, floor, floor)
    }

    /// Like [`Budget::child`], with a larger floor that lasts until this budget's pool is exhausted.
    pub(crate) fn pooled_child(self: &Arc<Budget>, limit: usize, floor: usize, pooled_floor: usize) -> Arc<Budget> {
        Arc::new(Budget { pooled_floor, ..Budget::with(limit, floor, Some(self.clone())) })
    }

    fn with(limit: usize, floor: usize, parent: Option<Arc<Budget>>) -> Budget {
        let (floor, held, freed) = (floor.min(limit), AtomicUsize::new(0), Event::new());
        Budget {
            limit,
            floor,
            pooled_floor: floor,
            scarce_at: usize::MAX,
            ceiling: usize::MAX,
            held,
            parent,
            freed,
            on_scarce: None,
        }
    }

    /// Charges `bytes` until the reservation is dropped. It ignores the limit, so use it for memory
    /// that is already allocated.
    pub fn charge(self: &Arc<Budget>, bytes: usize) -> Reservation {
        self.add(bytes);
        Reservation { budget: self.clone(), bytes }
    }

    /// Waits until the budget has capacity.
    pub async fn wait_for_capacity(self: &Arc<Budget>) {
        if !self.has_capacity() {
            let mut waiter = CapacityWaiter::of(self);
            poll_fn(|cx| waiter.poll(cx)).await;
        }
    }

    /// Waits until at least one byte fits and the pool has room, then charges all of `bytes`. Use it
    /// before allocating.
    pub async fn reserve(self: &Arc<Budget>, bytes: usize) -> Reservation {
        let mut waiter = CapacityWaiter::of(self);
        poll_fn(|cx| waiter.poll_for(bytes, cx)).await;
        self.charge(bytes)
    }

    /// Whether at least one more byte fits.
    pub fn has_capacity(&self) -> bool {
        self.fits(self.held.load(Ordering::SeqCst), 1)
    }

    /// Whether half of the root's pool is in use.
    pub(crate) fn is_scarce(&self) -> bool {
        !self.pool_has_room(usize::MAX)
    }

    /// Whether the root's pool allows an allocation of `bytes`.
    fn pool_has_room(&self, bytes: usize) -> bool {
        let mut root = self;
        while let Some(parent) = &root.parent {
            root = parent;
        }
        root.held.load(Ordering::SeqCst) < if bytes > LARGE_RESERVATION_BYTES { root.scarce_at } else { root.ceiling }
    }

    /// Whether `more` bytes fit within the floor that is available regardless of the parent.
    pub(crate) fn is_guaranteed(&self, more: usize) -> bool {
        self.held.load(Ordering::SeqCst).saturating_add(more) <= self.floor
    }

    /// Whether nothing is charged.
    pub fn is_idle(&self) -> bool {
        self.held.load(Ordering::SeqCst) == 0
    }

    /// The size of the next chunk: `wanted` if the parent could hold four times as much, otherwise
    /// at most 16 KiB. This makes large transfers leave memory for other clients.
    pub fn chunk_size(&self, wanted: usize) -> usize {
        if self.parent.as_ref().is_none_or(|parent| parent.can_take(wanted.saturating_mul(4))) {
            wanted
        } else {
            wanted.min(SCARCE_CHUNK_BYTES)
        }
    }

    /// Whether `more` bytes fit on top of `held`.
    fn fits(&self, held: usize, more: usize) -> bool {
        let total = held.saturating_add(more);
        let parent_allows = |parent: &Arc<Budget>| {
            parent.can_take(more)
                || (total <= self.pooled_floor && parent.held.load(Ordering::SeqCst).saturating_add(more) <= parent.ceiling)
        };
        total <= self.floor || (total <= self.limit && self.parent.as_ref().is_none_or(parent_allows))
    }

    fn can_take(&self, more: usize) -> bool {
        self.fits(self.held.load(Ordering::SeqCst), more)
    }

    fn add(&self, bytes: usize) {
        if bytes == 0 {
            // All threads share the ancestors' counters, and each call charges zero several times.
            return;
        }
        let before = self.held.fetch_add(bytes, Ordering::SeqCst);
        match &self.parent {
            Some(parent) => parent.add(bytes),
            None if before.wrapping_add(bytes) >= self.scarce_at && before < self.scarce_at => self.report_scarcity(),
            None => {}
        }
    }

    #[cold]
    fn report_scarcity(&self) {
        if let Some(on_scarce) = &self.on_scarce {
            on_scarce.notify(usize::MAX);
        }
    }

    fn release(&self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        let before = self.held.fetch_sub(bytes, Ordering::SeqCst);
        assert!(before >= bytes, "released more bytes than were charged");
        if let Some(parent) = &self.parent {
            parent.release(bytes);
        }
        // The lowest bound that can be crossed. A floor of zero cannot.
        let has_floor = self.floor > 0 || self.pooled_floor > 0;
        if before < if has_floor { self.floor } else { self.limit } {
            return;
        }
        let has_crossed = |bound: usize| before >= bound && before - bytes < bound;
        if [self.limit, self.floor, self.pooled_floor, self.scarce_at, self.ceiling].into_iter().any(has_crossed) {
            self.freed.notify(usize::MAX);
        }
    }
}

/// A reusable wait for a budget to have capacity.
pub struct CapacityWaiter {
    budget: Arc<Budget>,
    /// One listener for the budget and each ancestor, since any of them may free capacity. Empty
    /// when not waiting.
    listeners: Vec<EventListener>,
}

impl CapacityWaiter {
    /// Creates a waiter for `budget`.
    pub fn of(budget: &Arc<Budget>) -> CapacityWaiter {
        CapacityWaiter { budget: budget.clone(), listeners: Vec::new() }
    }

    /// Ready when the budget has capacity. May be polled again afterwards.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_until(None, cx)
    }

    /// Like [`CapacityWaiter::poll`], before an allocation of up to `bytes` that may exceed the
    /// guaranteed floor. It also waits for room in the pool.
    pub(crate) fn poll_for(&mut self, bytes: usize, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_until(Some(bytes), cx)
    }

    fn poll_until(&mut self, allocation: Option<usize>, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if self.budget.has_capacity() && allocation.is_none_or(|bytes| self.budget.pool_has_room(bytes)) {
                self.listeners.clear();
                return Poll::Ready(());
            }
            if self.listeners.is_empty() {
                // Check again after listening, in case a reservation was released in between.
                let ancestors = successors(Some(&self.budget), |budget| budget.parent.as_ref());
                self.listeners = ancestors.map(|budget| budget.freed.listen()).collect();
                continue;
            }
            // Poll every listener, so that each one registers the waker.
            let freed = self.listeners.iter_mut().filter_map(|listener| Pin::new(listener).poll(cx).is_ready().then_some(()));
            if freed.count() == 0 {
                return Poll::Pending;
            }
            self.listeners.clear();
        }
    }
}

/// Bytes charged to a [`Budget`]. They are released on drop.
pub struct Reservation {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Reservation {
    /// Charges `more` bytes if they fit, and returns whether they did.
    #[must_use]
    pub fn grow(&mut self, more: usize) -> bool {
        let fits = self.budget.can_take(more);
        if fits {
            self.budget.add(more);
            self.bytes += more;
        }
        fits
    }

    /// The number of bytes charged.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges or releases as much as makes the reservation `bytes`, whatever the limit.
    pub(crate) fn resize(&mut self, bytes: usize) {
        self.budget.add(bytes.saturating_sub(self.bytes));
        self.bytes = self.bytes.max(bytes);
        self.shrink_to(bytes);
    }

    /// Moves all bytes into a new reservation.
    pub fn take(&mut self) -> Reservation {
        self.split(self.bytes)
    }

    /// Releases all but `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        let surplus = self.bytes.saturating_sub(bytes);
        self.bytes -= surplus;
        self.budget.release(surplus);
    }

    /// Moves `bytes` into a new reservation. Panics if this one holds fewer.
    pub fn split(&mut self, bytes: usize) -> Reservation {
        assert!(bytes <= self.bytes, "cannot split off more bytes than are reserved");
        self.bytes -= bytes;
        Reservation { budget: self.budget.clone(), bytes }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::task::{Wake, Waker};

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn floor_is_available_when_the_parent_is_full() {
        let process = Budget::new(100);
        let (greedy, modest) = (process.child(1000, 10), process.child(1000, 10));
        let _held = greedy.charge(100);
        assert!(!greedy.has_capacity());
        let mut small = modest.charge(0);
        assert!(small.grow(10), "the floor");
        assert!(!small.grow(1), "and no more");
        assert_eq!((modest.chunk_size(2 * SCARCE_CHUNK_BYTES), greedy.chunk_size(5)), (SCARCE_CHUNK_BYTES, 5), "chunks shrink");
    }

    #[test]
    fn floors_are_bounded_together_by_the_pool() {
        let on_scarce = Arc::new(Event::new());
        let (process, mut scarcity) = (Budget::with_pool(100, 40, &on_scarce), on_scarce.listen());
        let mut cx = Context::from_waker(Waker::noop());
        let mut take = |bytes| {
            let mut reservation = process.pooled_child(1000, 2, 10).charge(0);
            (reservation.grow(bytes).then_some(reservation), process.is_scarce())
        };
        let [(_full, false), (Some(_first), false), (Some(_second), true)] = [100, 10, 10].map(&mut take) else { panic!("half") };
        assert!(Pin::new(&mut scarcity).poll(&mut cx).is_ready());
        let mut waiter = CapacityWaiter::of(&process.pooled_child(1000, 2, 10));
        assert!(waiter.poll_for(usize::MAX, &mut cx).is_pending() && waiter.poll_for(10, &mut cx).is_ready());
        let rest = [10, 10, 3, 2].map(|bytes| take(bytes).0);
        assert_eq!(rest.each_ref().map(Option::is_some), [true, true, false, true], "only the guarantee outlasts the pool");
        assert!(waiter.poll_for(10, &mut cx).is_pending() && waiter.poll(&mut cx).is_ready());
    }

    #[test]
    fn capacity_needs_every_ancestor() {
        let process = Budget::new(100);
        let connection = process.child(50, 10);
        let stream = connection.child(20, 0);
        let on_stream = stream.charge(20);
        assert!(!stream.has_capacity() && connection.has_capacity());
        drop(on_stream);
        let on_connection = connection.charge(50);
        assert!(!stream.has_capacity(), "the connection is full");
        drop(on_connection);
        let elsewhere = process.charge(100);
        assert!(stream.has_capacity(), "the connection is below its floor");
        let within_floor = stream.charge(10);
        assert!(!stream.has_capacity());
        drop((elsewhere, within_floor));
        assert!(stream.has_capacity());
    }

    #[test]
    fn any_ancestor_wakes_the_waiter() {
        let process = Budget::new(100);
        let connection = process.child(50, 10);
        let stream = connection.child(20, 0);
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(woken.clone());
        let mut cx = Context::from_waker(&waker);
        let mut waiter = CapacityWaiter::of(&stream);
        for (times, (budget, bytes)) in [(&stream, 20), (&connection, 50), (&process, 100)].into_iter().enumerate() {
            let above_floor = connection.charge(10);
            let full = budget.charge(bytes);
            assert!(waiter.poll(&mut cx).is_pending());
            assert_eq!(woken.0.load(Ordering::SeqCst), times);
            drop(full);
            assert_eq!(woken.0.load(Ordering::SeqCst), times + 1);
            assert!(waiter.poll(&mut cx).is_ready());
            drop(above_floor);
        }
    }

    #[test]
    fn failed_grow_charges_nothing() {
        let process = Budget::new(10);
        let mut reservation = process.charge(0);
        assert!(!reservation.grow(11));
        assert!(reservation.grow(10));
        drop(reservation);
        assert_eq!(process.held.load(Ordering::SeqCst), 0);
    }
}
