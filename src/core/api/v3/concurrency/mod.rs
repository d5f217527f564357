//! `v3lockpb.Lock` and `v3electionpb.Election`, interoperable with clientv3's `concurrency`
//! package.
//!
//! A contender for `name` puts the key `name/<lease id in hex>`, attached to its lease. Of the keys
//! with that prefix, the one with the lowest create revision holds the lock or leads the election.
//! The services need no log command of their own, and any member serves them.
//!
//! | Module | Job |
//! |---|---|
//! | [`lock`](mod@lock), [`election`] | The handlers |
//! | [`acquire`] | Creates a contender's key and waits for its turn |
//! | [`claim`] | Deletes the key of a call that is cancelled or fails |
//! | [`queue`] | Tracks the order of one name's keys for all its waiters |
//! | [`events`] | Watches keys without a client stream |
//! | [`client`] | Reads and writes with the caller's permissions |

mod acquire;
mod claim;
mod client;
mod election;
mod events;
mod lock;
mod queue;

use std::sync::Arc;

use bytes::Bytes;
use smol::lock::Semaphore;

pub use election::campaign;
pub(crate) use election::{leader, observe, proclaim, resign};
pub use lock::lock;
pub(crate) use lock::unlock;

use crate::grpc::{Code, Status};
use crate::net::timers::Timers;
use crate::pb::etcdserverpb::RangeRequest;
use crate::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::server::Handle;
use claim::Claims;
use queue::Queues;

/// Most concurrent reads that the services run on the blocking pool.
const MAX_BLOCKING_READS: usize = 4;

/// The state that all Lock and Election calls of one member share.
pub struct Concurrency {
    claims: Arc<Claims>,
    queues: Arc<Queues>,
    read_permits: Arc<Semaphore>,
}

impl Concurrency {
    pub fn new(server: Handle, timers: Arc<dyn Timers>) -> Concurrency {
        let read_permits = Arc::new(Semaphore::new(MAX_BLOCKING_READS));
        let queues = Queues::new(server.clone(), read_permits.clone());
        Concurrency { claims: Claims::new(server, timers), queues, read_permits }
    }
}

/// The keys of one lock or election: those that begin with its name and a slash.
#[derive(Clone)]
struct Prefix {
    start: Bytes,
    end: Bytes,
}

impl Prefix {
    fn of(name: &[u8]) -> Prefix {
        Prefix { start: [name, b"/"].concat().into(), end: [name, &[b'/' + 1]].concat().into() }
    }

    /// The key of the contender with this lease. A negative id has a minus sign, as with Go's `%x`.
    fn key_of(&self, lease: i64) -> Bytes {
        let id = format!("{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        [&self.start[..], id.as_bytes()].concat().into()
    }

    fn all(&self) -> RangeRequest {
        RangeRequest {
            key: self.start.clone(),
            range_end: self.end.clone(),
            ..RangeRequest::default()
        }
    }

    /// Selects the key with the lowest create revision.
    fn first_created(&self) -> RangeRequest {
        let sort_target = SortTarget::Create.into();
        let sort_order = SortOrder::Ascend.into();
        RangeRequest { sort_target, sort_order, limit: 1, ..self.all() }
    }
}

/// An error of these services. Its code is always `Unknown`, because etcd implements them with an
/// in-process client whose errors have lost their codes. Clients match on the text.
struct Failure(Status);

impl Failure {
    fn new(text: &'static str) -> Failure {
        Failure(Status::new(Code::Unknown, text))
    }

    fn into_status(self) -> Status {
        Status { code: Code::Unknown, ..self.0 }
    }
}

impl<E: Into<Status>> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure(error.into())
    }
}

/// Runs the body of a handler.
async fn serve<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Status> {
    work.await.map_err(Failure::into_status)
}
