//! Backpressure for large requests.
//!
//! A client may send [`STREAM_WINDOW`] bytes of a request unasked. A longer request needs an
//! [`Admission`], which reserves its whole length at once. Until then the request gets no more
//! flow-control window, or its socket is not read. An admitted request needs no further memory to
//! arrive, so partly received requests cannot deadlock. Requests are admitted in order of arrival.
//!
//! That costs a round trip. While the queue is short, a few connections that have sent a large
//! request therefore get a [wide window](Intake::stream_window).
//!
//! Small requests have another budget and never wait here.
//!
//! A request that exceeds the budget is admitted alone. One that fits the connection's floor does
//! not queue.
//!
//! A JSON request reserves twice its `Content-Length`, or twice the size limit if it has none. A
//! WebSocket keeps a buffer of twice its longest message, which after a second counts among the
//! requests that wait.
//!
//! # Wide windows
//!
//! While the budget `LargeRequests` is at most half full, a connection that sends a large gRPC
//! request gets stream windows of 1 MiB. Its next large request that finds others waiting ends
//! them. The client may have sent its connection's window of 4 MiB by then, which is charged to
//! `Calls`. The connections with wide windows are therefore limited to as many as fit in half of
//! `Calls`: one at a limit of 64 MiB, six at 256 MiB, and at most 16.
//!
//! # Stalled senders
//!
//! If no request arrives in full for 10 s, the queue is stuck, and scarcity closes the stalled
//! senders in it together. That ends when a request has arrived, or none waits. A large request
//! fails with `too many requests` in two cases:
//!
//! - Others are waiting, and its client sends less than 16 KiB in 3 s, or needs more than 60 s for
//!   the request. It loses its reservation.
//! - It has waited for 60 s, and no request ahead of it has arrived for 10 s.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use event_listener::Event;

use crate::grpc::{Code, Status};
use crate::memory::{Budget, Reservation};
use crate::metrics::Rejection;
use crate::net::BoxFuture;
use crate::net::timers::Timers;

/// Bytes of a request that a client may send before it is admitted: the initial flow-control
/// window of an HTTP/2 stream. Each waiting request holds this much.
pub const STREAM_WINDOW: usize = 16 * 1024;

/// The initial window of a stream while memory is plentiful: the size limit of a Secret or
/// ConfigMap.
const WIDE_STREAM_WINDOW: usize = 1024 * 1024;
/// The flow-control window of an HTTP/2 connection, in bytes. After a wide window has ended, its
/// client can send at most this much that was not admitted.
pub const CONNECTION_WINDOW: usize = 4 * 1024 * 1024;

/// How often a request that waits or arrives is checked for progress.
const TICK: Duration = Duration::from_secs(1);
/// While others wait, an admitted request fails after this many ticks in which its connection has
/// delivered less than [`STREAM_WINDOW`] bytes.
const STALL_TICKS: u32 = 3;
/// The queue counts as stuck after this many ticks in which no admitted request has arrived in
/// full.
const STUCK_TICKS: u32 = 10;
/// Most ticks for which an admitted request may be arriving while others wait, and for which a
/// request waits in a queue that is stuck.
const MAX_TICKS: u32 = 60;

/// The status of a request that exceeds a memory budget. Code and text are etcd's, because clients
/// match on them to decide whether to retry.
pub const OVERLOADED: Status = Status {
    code: Code::Unknown,
    message: std::borrow::Cow::Borrowed("etcdserver: too many requests"),
};

/// Counts and logs a rejection, and returns its status.
pub fn reject(reason: Rejection) -> Status {
    reason.record();
    OVERLOADED
}

/// The process-wide budget for large requests, with the requests that wait for it.
pub struct RequestQueue {
    limit: usize,
    state: Mutex<QueueState>,
    /// Counts a [`CONNECTION_WINDOW`] for each connection with a wide window.
    wide_windows: Arc<Budget>,
    is_stuck: AtomicBool,
    /// Notified when the queue becomes stuck.
    on_stuck: Arc<Event>,
}

#[derive(Default)]
struct QueueState {
    /// Bytes reserved by admitted requests.
    held: usize,
    /// The size and task of each waiting request, by ticket.
    waiting: BTreeMap<u64, (usize, Option<Waker>)>,
    tickets: u64,
    /// Total admitted requests that have arrived in full. It wraps.
    arrivals: usize,
}

impl RequestQueue {
    /// Creates a queue that admits `limit` bytes at a time. A larger request is admitted alone.
    /// Wide windows may add up to `unadmitted` bytes of waiting requests.
    pub fn new(limit: usize, unadmitted: usize, on_stuck: Arc<Event>) -> Arc<RequestQueue> {
        let wide_windows = Budget::new(unadmitted);
        Arc::new(RequestQueue {
            limit,
            state: Mutex::default(),
            wide_windows,
            is_stuck: AtomicBool::new(false),
            on_stuck,
        })
    }

    /// Whether requests have been waiting for long, while none has arrived. Memory then counts as
    /// scarce, which closes the connections of all stalled senders together.
    pub fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::SeqCst)
    }

    /// Admits waiting requests in order, up to the first that does not fit.
    fn admit(&self, state: &mut QueueState) {
        while let Some(next) = state.waiting.first_entry() {
            if state.held > 0 && state.held.saturating_add(next.get().0) > self.limit {
                return;
            }
            let (bytes, waker) = next.remove();
            state.held += bytes;
            if let Some(waker) = waker {
                waker.wake();
            }
        }
        self.is_stuck.store(false, Ordering::SeqCst);
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().expect("lock poisoned")
    }
}

/// One connection's access to the [`RequestQueue`].
pub struct Intake {
    queue: Arc<RequestQueue>,
    /// Budget for what has arrived of requests that wait.
    waiting: Arc<Budget>,
    timers: Arc<dyn Timers>,
    /// Total bytes of large requests received. It wraps. Progress is measured per connection,
    /// because a client may send its streams one after another.
    received: AtomicUsize,
    /// Empty unless the connection has a wide window.
    wide_window: Mutex<Reservation>,
}

impl Intake {
    pub(super) fn new(
        queue: Arc<RequestQueue>,
        waiting: Arc<Budget>,
        timers: Arc<dyn Timers>,
    ) -> Arc<Intake> {
        let wide_window = Mutex::new(queue.wide_windows.charge(0));
        Arc::new(Intake { queue, waiting, timers, received: AtomicUsize::new(0), wide_window })
    }

    /// The initial window that the connection's streams should have from now on. Call it after
    /// [`Intake::enqueue`].
    ///
    /// A wide window starts while the queue is at most half full, and ends when a request waits.
    pub fn stream_window(&self) -> usize {
        let mut wide = self.wide_window.lock().expect("lock poisoned");
        let state = self.queue.lock();
        if !state.waiting.is_empty() {
            wide.shrink_to(0);
        } else if wide.bytes() == 0 && state.held <= self.queue.limit / 2 {
            _ = wide.grow(CONNECTION_WINDOW);
        }
        if wide.bytes() > 0 { WIDE_STREAM_WINDOW } else { STREAM_WINDOW }
    }

    /// Asks for `bytes` for a request of which `buffered` bytes are already in memory.
    ///
    /// # Errors
    /// [`OVERLOADED`] if the request must wait and too many others do.
    pub fn enqueue(
        self: &Arc<Intake>,
        bytes: usize,
        buffered: usize,
    ) -> Result<Box<Admission>, Status> {
        let mut state = self.queue.lock();
        state.tickets += 1;
        let ticket = state.tickets;
        state.waiting.insert(ticket, (bytes, None));
        self.queue.admit(&mut state);
        let is_waiting = state.waiting.contains_key(&ticket);
        let seen = state.arrivals;
        drop(state);
        let progress = Progress { seen, ..Progress::default() };
        let mut admission = Box::new(Admission {
            intake: self.clone(),
            ticket,
            bytes,
            buffer: self.waiting.charge(0),
            is_waiting,
            progress,
        });
        if !is_waiting {
            admission.start_arrival();
        } else if self.waiting.fits_floor(bytes) {
            // The connection's floor covers the whole request, so a light client need not queue.
            admission.shrink_to(0);
            admission.buffer = self.waiting.charge(bytes);
        } else {
            admission.buffer(buffered)?;
        }
        Ok(admission)
    }
}

/// A large request's place in the queue, and then its reservation. Both end on drop.
pub struct Admission {
    intake: Arc<Intake>,
    ticket: u64,
    /// Bytes asked of the queue.
    bytes: usize,
    /// Covers the bytes that are in memory without the queue's admission.
    buffer: Reservation,
    is_waiting: bool,
    progress: Progress,
}

/// Watches a counter: the queue's arrivals while a request waits, then its connection's bytes.
#[derive(Default)]
struct Progress {
    timer: Option<BoxFuture<()>>,
    /// The counter's value when it last advanced.
    seen: usize,
    ticks: u32,
    /// Ticks since the counter last advanced.
    idle_ticks: u32,
}

impl Progress {
    /// Returns whether a tick has passed. If not, the task is woken at the next one.
    fn poll_tick(&mut self, timers: &dyn Timers, cx: &mut Context<'_>) -> bool {
        let has_passed =
            self.timer.get_or_insert_with(|| timers.sleep(TICK)).as_mut().poll(cx).is_ready();
        if has_passed {
            self.timer = None;
        }
        has_passed
    }

    /// Records a tick. The counter has advanced if it is at least `step` above its earlier value.
    fn record(&mut self, counter: usize, step: usize) {
        self.ticks += 1;
        self.idle_ticks += 1;
        if counter.wrapping_sub(self.seen) >= step {
            (self.seen, self.idle_ticks) = (counter, 0);
        }
    }
}

impl Admission {
    /// The bytes that are reserved for the request.
    pub fn reserved(&self) -> usize {
        self.buffer.bytes() + if self.is_waiting { 0 } else { self.bytes }
    }

    /// Ready once the request is admitted. May be polled again afterwards.
    ///
    /// # Errors
    /// [`OVERLOADED`] if the request has waited for a minute and the queue is stuck.
    pub fn poll_admitted(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        if !self.is_waiting {
            return Poll::Ready(Ok(()));
        }
        let queue = &self.intake.queue;
        let mut state = queue.lock();
        let Some((_, waker)) = state.waiting.get_mut(&self.ticket) else {
            drop(state);
            self.buffer.shrink_to(0);
            self.start_arrival();
            return Poll::Ready(Ok(()));
        };
        *waker = Some(cx.waker().clone());
        while self.progress.poll_tick(&*self.intake.timers, cx) {
            self.progress.record(state.arrivals, 1);
            if self.progress.idle_ticks >= STUCK_TICKS
                && !queue.is_stuck.swap(true, Ordering::SeqCst)
            {
                queue.on_stuck.notify(usize::MAX);
            }
            if self.progress.ticks >= MAX_TICKS && queue.is_stuck() {
                drop(state);
                return Poll::Ready(Err(reject(Rejection::RequestQueue)));
            }
        }
        Poll::Pending
    }

    fn start_arrival(&mut self) {
        self.is_waiting = false;
        self.progress =
            Progress { seen: self.intake.received.load(Ordering::Relaxed), ..Progress::default() };
    }

    /// Accounts for `bytes` of the request that have arrived.
    ///
    /// # Errors
    /// [`OVERLOADED`] if the request is waiting and they do not fit.
    pub fn receive(&mut self, bytes: usize) -> Result<(), Status> {
        self.intake.received.fetch_add(bytes, Ordering::Relaxed);
        if self.is_waiting { self.buffer(bytes) } else { Ok(()) }
    }

    fn buffer(&mut self, bytes: usize) -> Result<(), Status> {
        if self.buffer.grow(bytes) { Ok(()) } else { Err(reject(Rejection::RequestQueue)) }
    }

    /// Call this whenever the next bytes of the request are pending. It wakes the task for the next
    /// check.
    ///
    /// # Errors
    /// [`OVERLOADED`] if the client has stalled while other requests wait for its reservation.
    pub fn check_arrival(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        while !self.is_waiting
            && self.bytes > 0
            && self.progress.poll_tick(&*self.intake.timers, cx)
        {
            self.progress.record(self.intake.received.load(Ordering::Relaxed), STREAM_WINDOW);
            let is_late =
                self.progress.idle_ticks >= STALL_TICKS || self.progress.ticks >= MAX_TICKS;
            if is_late && !self.intake.queue.lock().waiting.is_empty() {
                return Err(reject(Rejection::StalledSender));
            }
        }
        Ok(())
    }

    /// Call this while a request has arrived but its transport retains `bytes` indefinitely. After
    /// a tick they move to the budget for waiting requests, so that they do not block the queue.
    ///
    /// # Errors
    /// [`OVERLOADED`] if they do not fit there, and the queue is stuck.
    pub fn retire(&mut self, bytes: usize, cx: &mut Context<'_>) -> Result<(), Status> {
        while self.bytes > 0 && self.progress.poll_tick(&*self.intake.timers, cx) {
            if self.buffer.grow(bytes) {
                self.shrink_to(0);
            } else if self.intake.queue.is_stuck() {
                return Err(reject(Rejection::RequestMemory));
            }
        }
        Ok(())
    }

    /// Call this once the request has arrived. Returns all but `bytes` of the reservation to the
    /// queue. A request that arrived without admission leaves the queue, and its buffer stays
    /// charged.
    pub fn shrink_to(&mut self, bytes: usize) {
        let mut state = self.intake.queue.lock();
        if state.waiting.remove(&self.ticket).is_some() {
            self.bytes = 0;
        } else if bytes > 0 && self.bytes > 0 {
            state.arrivals = state.arrivals.wrapping_add(1);
            self.intake.queue.is_stuck.store(false, Ordering::SeqCst);
        }
        let surplus = self.bytes.saturating_sub(bytes);
        state.held -= surplus;
        self.bytes -= surplus;
        self.intake.queue.admit(&mut state);
        drop(state);
        (self.is_waiting, self.progress) = (false, Progress::default());
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}
