//! Counts held bytes against a limit, and lets tasks wait for capacity.
//!
//! Budgets form a tree: the process, then each connection, then each stream. A budget has capacity
//! if it and all its ancestors are below their limits. A child may also have a floor, which is
//! available whatever its ancestors hold, so that a light client makes progress beside a heavy one.
//!
//! A charge is one atomic addition per level of the tree.
//!
//! # Floors
//!
//! Each connection has children of `Calls`, `SmallRequests`, `Responses` and `RowLists`. It may use
//! 32 KiB of each child even while the parent is exhausted. A floor admits no allocation larger
//! than itself: chunks of long responses, long rows, `RangeStream` and watches that read history
//! wait for the parent.
//!
//! - `Calls` has a child for open calls, and one for requests that wait. The floor of the latter is
//!   the 64 KiB that a client may send before it has the server's SETTINGS. Neither has a limit per
//!   connection.
//! - `SmallRequests` has a child for requests, and one for unread input. Neither has a limit per
//!   connection.
//! - `Responses` has a child for unary responses, limited to 1 MiB, and one for streams, limited to
//!   8 MiB, and to 64 KiB plus one message per stream.
//! - `RowLists` has a child for unary responses and one for streams, limited to 8 MiB each.
//!
//! Unary calls and streams are separate so that a stalled stream blocks no call. A chunk under
//! construction counts as the longest row that it could hold, up to 10 MiB for `RangeStream`. A
//! watch stream queues at most 2 MiB of events, plus 512 bytes per watch.

use std::fmt;
use std::future::poll_fn;
use std::iter::successors;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use event_listener::{Event, EventListener};

/// Chunk size, in bytes, while a budget is nearly exhausted.
const SCARCE_CHUNK_BYTES: usize = 16 * 1024;

/// A limit on the bytes that may be held at one time.
pub struct Budget {
    limit: usize,
    /// Bytes that are available regardless of the parent. It is at most `limit`.
    floor: usize,
    held: AtomicUsize,
    parent: Option<Arc<Budget>>,
    /// Notified when `held` drops below `limit` or `floor`.
    freed: Event,
    /// Notified when `held` reaches `limit`. Only a root has it.
    on_exhausted: Option<Arc<Event>>,
}

impl Budget {
    /// Creates a root budget of `limit` bytes.
    pub fn new(limit: usize) -> Arc<Budget> {
        Arc::new(Budget::with(limit, limit, None))
    }

    /// Like [`Budget::new`]. The budget notifies `on_exhausted` whenever it reaches its limit.
    pub(crate) fn notifying(limit: usize, on_exhausted: &Arc<Event>) -> Arc<Budget> {
        Arc::new(Budget {
            on_exhausted: Some(on_exhausted.clone()),
            ..Budget::with(limit, limit, None)
        })
    }

    /// Creates a child budget of `limit` bytes, of which `floor` are available even if this budget
    /// is exhausted.
    pub fn child(self: &Arc<Budget>, limit: usize, floor: usize) -> Arc<Budget> {
        Arc::new(Budget::with(limit, floor, Some(self.clone())))
    }

    fn with(limit: usize, floor: usize, parent: Option<Arc<Budget>>) -> Budget {
        Budget {
            limit,
            floor: floor.min(limit),
            held: AtomicUsize::new(0),
            parent,
            freed: Event::new(),
            on_exhausted: None,
        }
    }

    /// The limit in bytes.
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// The bytes that are charged.
    pub(crate) fn held(&self) -> usize {
        self.held.load(Ordering::SeqCst)
    }

    /// Charges `bytes` until the reservation is dropped. It ignores the limit, so use it for memory
    /// that is already allocated.
    pub(crate) fn charge(self: &Arc<Budget>, bytes: usize) -> Reservation {
        self.add(bytes);
        Reservation { budget: self.clone(), bytes }
    }

    /// Waits until the budget has capacity.
    pub(crate) async fn wait_for_capacity(self: &Arc<Budget>) {
        if !self.has_capacity() {
            let mut waiter = CapacityWaiter::of(self);
            poll_fn(|cx| waiter.poll(cx)).await;
        }
    }

    /// Waits until [`Budget::allows`] holds for `bytes`.
    pub(crate) async fn wait_until_allowed(self: &Arc<Budget>, bytes: usize) {
        if !self.allows(bytes) {
            let mut waiter = CapacityWaiter::of(self);
            poll_fn(|cx| waiter.poll_for(bytes, cx)).await;
        }
    }

    /// Waits until an allocation of `bytes` is allowed, then charges it. Use it before allocating.
    pub async fn reserve(self: &Arc<Budget>, bytes: usize) -> Reservation {
        self.wait_until_allowed(bytes).await;
        self.charge(bytes)
    }

    /// Whether at least one more byte fits.
    pub(crate) fn has_capacity(&self) -> bool {
        self.allows(1)
    }

    /// Whether an allocation of `bytes` may start. It may exceed a limit, because a row is never
    /// split, but a floor admits none that is larger than itself.
    pub(crate) fn allows(&self, bytes: usize) -> bool {
        let held = self.held();
        (held < self.floor && bytes <= self.floor)
            || (held < self.limit && self.parent.as_ref().is_none_or(|parent| parent.allows(bytes)))
    }

    /// Whether `more` bytes fit whole.
    pub(crate) fn fits(&self, more: usize) -> bool {
        let total = self.held().saturating_add(more);
        total <= self.floor
            || (total <= self.limit && self.parent.as_ref().is_none_or(|parent| parent.fits(more)))
    }

    /// Whether `more` bytes fit within the floor.
    pub(crate) fn fits_floor(&self, more: usize) -> bool {
        self.held().saturating_add(more) <= self.floor
    }

    /// Whether nothing is charged.
    pub(crate) fn is_idle(&self) -> bool {
        self.held() == 0
    }

    /// The size of the next chunk: `wanted` if the parent could hold four times as much, otherwise
    /// at most 16 KiB. This makes large transfers leave memory for other clients.
    pub(crate) fn chunk_size(&self, wanted: usize) -> usize {
        if self.parent.as_ref().is_none_or(|parent| parent.fits(wanted.saturating_mul(4))) {
            wanted
        } else {
            wanted.min(SCARCE_CHUNK_BYTES)
        }
    }

    fn add(&self, bytes: usize) {
        if bytes == 0 {
            // All threads share the ancestors' counters, and each call charges zero several times.
            return;
        }
        let before = self.held.fetch_add(bytes, Ordering::SeqCst);
        match &self.parent {
            Some(parent) => parent.add(bytes),
            None if before < self.limit && bytes >= self.limit - before => self.report_exhaustion(),
            None => {}
        }
    }

    #[cold]
    fn report_exhaustion(&self) {
        if let Some(on_exhausted) = &self.on_exhausted {
            on_exhausted.notify(usize::MAX);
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
        if has_crossed(self.floor) || has_crossed(self.limit) {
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
        self.poll_for(1, cx)
    }

    /// Ready when [`Budget::allows`] holds for `bytes`.
    pub(crate) fn poll_for(&mut self, bytes: usize, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if self.budget.allows(bytes) {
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
            let freed = self
                .listeners
                .iter_mut()
                .filter_map(|listener| Pin::new(listener).poll(cx).is_ready().then_some(()));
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
    pub(crate) fn grow(&mut self, more: usize) -> bool {
        let fits = self.budget.fits(more);
        if fits {
            self.add(more);
        }
        fits
    }

    /// The number of bytes charged.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges `more` bytes, whatever the limit.
    pub(crate) fn add(&mut self, more: usize) {
        self.budget.add(more);
        self.bytes += more;
    }

    /// Charges or releases as much as makes the reservation `bytes`, whatever the limit.
    pub(crate) fn resize(&mut self, bytes: usize) {
        self.add(bytes.saturating_sub(self.bytes));
        self.shrink_to(bytes);
    }

    /// Moves all bytes into a new reservation.
    pub fn take(&mut self) -> Reservation {
        self.split(self.bytes)
    }

    /// Releases all but `bytes`.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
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

impl fmt::Debug for Reservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reservation").field("bytes", &self.bytes).finish_non_exhaustive()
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
        let greedy = process.child(1000, 10);
        let modest = process.child(1000, 10);
        let _held = greedy.charge(100);
        assert!(!greedy.has_capacity());
        let mut small = modest.charge(0);
        assert!(small.grow(10), "the floor");
        assert!(!small.grow(1), "and no more");
        assert_eq!(
            (modest.chunk_size(2 * SCARCE_CHUNK_BYTES), greedy.chunk_size(5)),
            (SCARCE_CHUNK_BYTES, 5),
            "chunks shrink"
        );
    }

    #[test]
    fn exhaustion_is_reported_and_delays_allocations_above_the_floor() {
        let on_exhausted = Arc::new(Event::new());
        let process = Budget::notifying(100, &on_exhausted);
        let mut exhaustion = on_exhausted.listen();
        let mut cx = Context::from_waker(Waker::noop());
        let mut waiter = CapacityWaiter::of(&process.child(1000, 10).child(50, 0));
        let _most = process.charge(99);
        assert!(Pin::new(&mut exhaustion).poll(&mut cx).is_pending());
        assert!(waiter.poll_for(usize::MAX, &mut cx).is_ready());
        let last = process.charge(1);
        assert!(Pin::new(&mut exhaustion).poll(&mut cx).is_ready());
        assert!(waiter.poll_for(10, &mut cx).is_ready());
        assert!(waiter.poll_for(11, &mut cx).is_pending());
        drop(last);
        assert!(waiter.poll_for(11, &mut cx).is_ready());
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
        for (times, (budget, bytes)) in
            [(&stream, 20), (&connection, 50), (&process, 100)].into_iter().enumerate()
        {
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
        assert_eq!(process.held(), 0);
    }
}
