//! Drives one gRPC call: reads its requests, runs its handler, and sends its responses and status.
//!
//! A handler is dropped as soon as its client is gone. Every call that starts is reported to
//! [`Services::handled`] exactly once.

mod finished;
mod streaming;
mod unary;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use finished::FinishedCalls;
pub use streaming::stream;
pub use unary::unary;

use super::service::{Call, MethodId, Services};
use super::stream::{MessageObserver, RequestBody, Sender};
use crate::grpc::Code;
use crate::grpc::frame::Encoding;
use crate::memory::{Budget, Reservation};
use crate::net::timers::{DeadlineQueue, Timers};

/// Set once the client of a connection should continue on a new one.
pub type Dismissal = smol::lock::OnceCell<()>;

/// The resources that all calls of one connection share.
pub struct CallResources {
    pub services: Arc<dyn Services>,
    /// Forwards the message counts of streams to `services`.
    pub observer: Arc<dyn MessageObserver>,
    pub timers: Arc<dyn Timers>,
    /// Deadlines of the unary calls, which run inside the connection's task.
    pub deadlines: Arc<DeadlineQueue>,
    /// Budget for request messages.
    pub requests: Arc<Budget>,
    /// Limits the unary calls that run at once. The unit is calls, not bytes.
    pub running: Arc<Budget>,
    /// Budget for unsent unary responses.
    pub replies: Arc<Budget>,
    /// Budget for unsent stream responses. It is separate so that stalled streams block no unary
    /// call.
    pub streamed: Arc<Budget>,
    /// Budget for memory that unary responses retain besides their chunks.
    pub lists: Arc<Budget>,
    /// The same for streams.
    pub streamed_lists: Arc<Budget>,
    pub finished: Arc<FinishedCalls>,
    /// Largest request message, in bytes.
    pub message_limit: usize,
}

/// A call whose headers have been read and accepted.
pub struct OpenCall {
    /// Unique within the connection; keys the call's deadline.
    pub id: u64,
    pub method: MethodId,
    pub call: Call,
    pub encoding: Encoding,
    pub body: RequestBody,
    pub sender: Sender,
    /// Covers the fixed memory cost of an open call.
    pub reservation: Reservation,
}

/// Reports a started call to [`Services::handled`] on drop. The code stays `Canceled` unless set.
struct CallReport {
    services: Arc<dyn Services>,
    timers: Arc<dyn Timers>,
    method: MethodId,
    since: Option<Duration>,
    code: Code,
}

impl CallReport {
    fn new(shared: &CallResources, method: MethodId) -> CallReport {
        let CallResources { services, timers, .. } = shared;
        CallReport {
            services: services.clone(),
            timers: timers.clone(),
            method,
            since: None,
            code: Code::Canceled,
        }
    }

    fn start(&mut self) {
        self.since = Some(self.timers.now());
        self.services.started(self.method);
    }
}

impl Drop for CallReport {
    fn drop(&mut self) {
        if let Some(since) = self.since {
            self.services.handled(self.method, self.code, self.timers.now().saturating_sub(since));
        }
    }
}
