//! Matches the responses on one outbound connection to their requests.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use futures_channel::oneshot;

use super::Unreachable;
use super::outbox::{Outbound, Outbox, Overflow};

type Outcome = Result<Bytes, Unreachable>;

/// The requests that are queued or await a response.
pub struct Requests {
    pub outbox: Outbox,
    next_number: AtomicU64,
    in_flight: Mutex<HashMap<u64, oneshot::Sender<Outcome>>>,
}

impl Requests {
    pub fn new(queue_bytes: usize) -> Requests {
        Requests {
            outbox: Outbox::new(queue_bytes, Overflow::Refuse),
            next_number: AtomicU64::new(1),
            in_flight: Mutex::default(),
        }
    }

    /// Queues a request. Returns `None` if the queue is full.
    pub fn send(&self, request: Bytes) -> Option<oneshot::Receiver<Outcome>> {
        let (response, receiver) = oneshot::channel();
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.in_flight().insert(number, response);
        if self.outbox.push(Outbound::Request(number, request)) {
            return Some(receiver);
        }
        self.in_flight().remove(&number);
        None
    }

    pub fn complete(&self, number: u64, response: Bytes) {
        if let Some(sender) = self.in_flight().remove(&number) {
            // The caller may have stopped waiting.
            _ = sender.send(Ok(response));
        }
    }

    /// Fails every request, after the connection was lost or could not be established.
    pub fn fail_all(&self) {
        let mut in_flight = self.in_flight();
        for outbound in self.outbox.clear() {
            if let Outbound::Request(number, _) = outbound
                && let Some(sender) = in_flight.remove(&number)
            {
                _ = sender.send(Err(Unreachable::NotSent));
            }
        }
        for (_, sender) in in_flight.drain() {
            _ = sender.send(Err(Unreachable::Lost));
        }
    }

    fn in_flight(&self) -> MutexGuard<'_, HashMap<u64, oneshot::Sender<Outcome>>> {
        self.in_flight.lock().expect("lock poisoned")
    }
}

/// Waits for the outcome of [`Requests::send`].
pub async fn outcome(sent: Option<oneshot::Receiver<Outcome>>) -> Outcome {
    match sent {
        Some(response) => response.await.unwrap_or(Err(Unreachable::Lost)),
        None => Err(Unreachable::NotSent),
    }
}
