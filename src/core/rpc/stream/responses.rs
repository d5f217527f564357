//! The bounded queue between a streaming handler and the task that sends its responses.
//!
//! The handler may be polled from any task. Only the sending side touches HTTP/2.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_lite::future;

use super::segment::Segment;
use super::sender::Sender;
use super::traits::{ClientGone, MessageObserver, Outbound};
use crate::memory::{Budget, CapacityWaiter, Reservation};
use crate::rpc::route::MethodId;

/// Unsent bytes at which [`ResponseSender::send`] waits. The queue can exceed this by one message.
const MAX_QUEUED_BYTES: usize = 64 * 1024;

/// The handler's end of a response stream over HTTP/2.
pub struct ResponseSender {
    queue: Arc<ResponseQueue>,
    capacity: CapacityWaiter,
    observer: Arc<dyn MessageObserver>,
    method: MethodId,
}

impl ResponseSender {
    /// Queues a message without waiting. Call it after [`Outbound::poll_ready`].
    pub fn push(&mut self, parts: impl IntoIterator<Item = Bytes>) -> Result<(), ClientGone> {
        let mut parts = VecDeque::from_iter(parts);
        let length = parts.iter().map(Bytes::len).sum();
        let first = self.start_message(length, parts.pop_front().unwrap_or_default());
        self.queue.push(first, parts.into_iter().map(Segment::plain))
    }

    /// Counts a message of `length` bytes, and returns its first segment.
    fn start_message(&self, length: usize, first_part: Bytes) -> Segment {
        self.observer.on_sent(self.method, length as u64);
        Segment::first(u32::try_from(length).expect("a gRPC message is under 4 GiB"), first_part)
    }

    fn charge(&self, bytes: usize) -> (Reservation, usize) {
        let target = self.queue.held.chunk_size(bytes);
        (self.queue.held.charge(bytes), target)
    }
}

impl Outbound for ResponseSender {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientGone>> {
        if self.queue.poll_closed(cx).is_ready() {
            return Poll::Ready(Err(ClientGone));
        }
        self.capacity.poll(cx).map(Ok)
    }

    fn poll_ready_for_bulk(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientGone>> {
        if self.queue.poll_closed(cx).is_ready() {
            return Poll::Ready(Err(ClientGone));
        }
        self.capacity.poll_for(usize::MAX, cx).map(Ok)
    }

    fn send(&mut self, parts: Vec<Bytes>) -> Result<(), ClientGone> {
        self.push(parts)
    }

    fn send_whole(&mut self, message: Bytes) -> Result<(), ClientGone> {
        self.queue.push(self.start_message(message.len(), message), std::iter::empty())
    }

    fn takes_pieces(&self) -> bool {
        true
    }

    fn send_piece(&mut self, length: Option<usize>, piece: Bytes) -> Result<(), ClientGone> {
        let mut state = self.queue.lock();
        state.missing_bytes = length.unwrap_or(state.missing_bytes) - piece.len();
        drop(state);
        let segment = match length {
            Some(length) => self.start_message(length, piece),
            None => Segment::plain(piece),
        };
        self.queue.push(segment, std::iter::empty())
    }

    fn reserve_message(&mut self, bytes: usize) -> (Option<Reservation>, usize) {
        let (reservation, target) = self.charge(bytes);
        (Some(reservation), target)
    }

    fn poll_client_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.queue.poll_closed(cx)
    }
}

/// The responses of one stream that wait to be sent.
pub struct ResponseQueue {
    state: Mutex<QueueState>,
    /// Covers the bytes in this queue and those that wait in the connection's output.
    held: Arc<Budget>,
}

#[derive(Default)]
struct QueueState {
    segments: VecDeque<Segment>,
    /// The part of the last message that the handler has yet to queue.
    missing_bytes: usize,
    /// The handler has returned, so no more messages will be queued.
    finished: bool,
    /// The client is gone.
    gone: bool,
    handler: Option<Waker>,
    sender: Option<Waker>,
}

impl ResponseQueue {
    /// Creates a queue whose memory is charged to the connection's `budget`.
    pub fn new(budget: &Arc<Budget>) -> ResponseQueue {
        ResponseQueue { state: Mutex::default(), held: budget.child(MAX_QUEUED_BYTES, 0) }
    }

    /// Returns the handler's end of the queue.
    pub fn sender(
        self: &Arc<ResponseQueue>,
        observer: Arc<dyn MessageObserver>,
        method: MethodId,
    ) -> ResponseSender {
        ResponseSender {
            queue: self.clone(),
            capacity: CapacityWaiter::of(&self.held),
            observer,
            method,
        }
    }

    /// Records that the handler has returned.
    fn finish(&self) {
        let mut state = self.lock();
        state.finished = true;
        wake(&mut state.sender);
    }

    /// Whether the handler has begun a message and not completed it.
    pub(crate) fn is_within_message(&self) -> bool {
        self.lock().missing_bytes > 0
    }

    /// Discards the queued messages and makes further sends fail.
    pub fn abandon(&self) {
        let mut state = self.lock();
        state.gone = true;
        state.segments.clear();
        wake(&mut state.handler);
    }

    /// Runs `handler` and sends its messages, until it has returned and the queue is empty.
    pub async fn serve<T>(
        &self,
        handler: impl Future<Output = T>,
        sender: &mut Sender,
    ) -> Result<T, ClientGone> {
        let handler = async {
            let outcome = handler.await;
            self.finish();
            Ok(outcome)
        };
        let mut both = pin!(future::try_zip(handler, self.drain(sender)));
        let outcome = poll_fn(|cx| {
            // `drain` is polled right after the handler, so a wake-up from the handler would only
            // cause a useless extra poll.
            self.lock().sender = None;
            both.as_mut().poll(cx)
        });
        outcome.await.map(|(outcome, ())| outcome)
    }

    /// Sends messages as flow control allows, until the handler has returned and the queue is
    /// empty.
    async fn drain(&self, sender: &mut Sender) -> Result<(), ClientGone> {
        loop {
            let next = poll_fn(|cx| match sender.poll_client_gone(cx) {
                Poll::Ready(()) => Poll::Ready(Err(ClientGone)),
                Poll::Pending => self.poll_next(cx).map(Ok),
            });
            let Some(segment) = next.await? else { return Ok(()) };
            sender.send(segment).await?;
        }
    }

    fn push(&self, first: Segment, rest: impl Iterator<Item = Segment>) -> Result<(), ClientGone> {
        let mut state = self.lock();
        if state.gone {
            return Err(ClientGone);
        }
        state.segments.push_back(first.charged_to(&self.held));
        for segment in rest {
            state.segments.push_back(segment.charged_to(&self.held));
        }
        wake(&mut state.sender);
        Ok(())
    }

    fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if state.gone {
            return Poll::Ready(());
        }
        if !state.handler.as_ref().is_some_and(|handler| handler.will_wake(cx.waker())) {
            state.handler = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Option<Segment>> {
        let mut state = self.lock();
        if let Some(segment) = state.segments.pop_front() {
            return Poll::Ready(Some(segment));
        }
        if state.finished {
            return Poll::Ready(None);
        }
        state.sender = Some(cx.waker().clone());
        Poll::Pending
    }

    #[inline]
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().expect("lock poisoned")
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}
