//! Memory budgets, which bound the memory that clients can make the server hold.
//!
//! Budgets form a tree: the process, then each connection, then each stream. A budget has capacity
//! if it and all its ancestors are below their limits. Each also has a small floor that is
//! available whatever its ancestors hold, so a light client makes progress beside a heavy one.
//!
//! A request that exceeds its budget is rejected. A response waits for capacity (backpressure).

use std::future::poll_fn;
use std::iter::successors;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use event_listener::{Event, EventListener};

/// Chunk size, in bytes, while memory is scarce.
const SCARCE_CHUNK_BYTES: usize = 16 * 1024;

/// A limit on the bytes that may be held at one time.
pub struct Budget {
    limit: usize,
    /// Bytes that are available regardless of the parent.
    floor: usize,
    held: AtomicUsize,
    parent: Option<Arc<Budget>>,
    /// Notified when `held` drops below `limit` or `floor`.
    freed: Event,
}

impl Budget {
    /// Creates a root budget of `limit` bytes.
    pub fn new(limit: usize) -> Arc<Budget> {
        Budget::with(limit, limit, None)
    }

    /// Creates a child budget of `limit` bytes, of which `floor` are available even if this budget
    /// is exhausted.
    pub fn child(self: &Arc<Budget>, limit: usize, floor: usize) -> Arc<Budget> {
        Budget::with(limit, floor, Some(self.clone()))
    }

    fn with(limit: usize, floor: usize, parent: Option<Arc<Budget>>) -> Arc<Budget> {
        Arc::new(Budget { limit, floor, held: AtomicUsize::new(0), parent, freed: Event::new() })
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

    /// Waits until at least one byte fits, then charges all of `bytes`. Use it before allocating.
    pub async fn reserve(self: &Arc<Budget>, bytes: usize) -> Reservation {
        self.wait_for_capacity().await;
        self.charge(bytes)
    }

    /// Whether at least one more byte fits.
    pub fn has_capacity(&self) -> bool {
        self.fits(self.held.load(Ordering::SeqCst), 1)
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
        total <= self.limit && (total <= self.floor || self.parent.as_ref().is_none_or(|parent| parent.can_take(more)))
    }

    fn can_take(&self, more: usize) -> bool {
        self.fits(self.held.load(Ordering::SeqCst), more)
    }

    fn add(&self, bytes: usize) {
        if bytes == 0 {
            // All threads share the ancestors' counters, and each call charges zero several times.
            return;
        }
        self.held.fetch_add(bytes, Ordering::SeqCst);
        if let Some(parent) = &self.parent {
            parent.add(bytes);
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
        let has_crossed = |bound: usize| before >= bound && before - bytes < bound;
        if has_crossed(self.limit) || has_crossed(self.floor) {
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
        loop {
            if self.budget.has_capacity() {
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
