//! The operation history: requests and responses, timed by one monotonic clock.

use std::collections::HashMap;
use std::fmt;
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};

use crate::support::requests::{Revision, Unary};
use crate::support::{Client, Code, Status};

use super::expiries::{self, Window};
use super::value;

/// Nanoseconds since the run began.
pub type Time = u64;

/// The clock that all threads of a run share.
#[derive(Clone, Copy)]
pub struct Clock(Instant);

impl Clock {
    /// Starts the clock at 0.
    pub fn start() -> Clock {
        Clock(Instant::now())
    }

    /// The current time.
    pub fn now(&self) -> Time {
        self.0.elapsed().as_nanos() as Time
    }
}

/// Pseudo client id for the lease expiries that the server performs.
pub const EXPIRY: usize = usize::MAX;

macro_rules! calls {
    ($($name:ident $request:ty => $reply:ty;)*) => {
        /// A client request. Values are folded (see [`value`]).
        #[derive(Clone, Debug)]
        #[allow(missing_docs)]
        pub enum Request { $($name($request),)* }

        /// The response to a [`Request`]. Values are folded.
        #[derive(Clone, Debug)]
        #[allow(missing_docs)]
        pub enum Reply {
            $($name($reply),)*
            /// The text of an error which guarantees that the request had no effect.
            Rejected(String),
        }

        impl Request {
            /// Sends the request and waits for the response. Returns `None` if the outcome is
            /// unknown.
            pub fn call(&self, client: &Client) -> Option<Reply> {
                let mut request = self.clone();
                value::unfold_request(&mut request);
                let mut reply = match request {
                    $(Request::$name(request) => client.try_call(&request).map(Reply::$name),)*
                };
                if let Ok(reply) = &mut reply {
                    value::fold_reply(reply);
                }
                match reply {
                    Ok(reply) => Some(reply),
                    Err(status) if is_rejection(&status) => Some(Reply::Rejected(status.message)),
                    Err(_) => None,
                }
            }

            /// Sends the request and cancels it after `timeout`. The server may or may not apply
            /// it.
            pub fn abandon(&self, client: &Client, timeout: Duration) {
                let mut request = self.clone();
                value::unfold_request(&mut request);
                match request {
                    $(Request::$name(request) => abandon(client, &request, timeout),)*
                }
            }
        }

        impl Reply {
            /// The response's `header.revision`. A rejection has none.
            pub fn revision(&self) -> Option<i64> {
                match self {
                    $(Reply::$name(reply) => Some(Revision::revision(reply)),)*
                    Reply::Rejected(_) => None,
                }
            }
        }
    };
}

calls! {
    Range RangeRequest => RangeResponse;
    Put PutRequest => PutResponse;
    DeleteRange DeleteRangeRequest => DeleteRangeResponse;
    Txn TxnRequest => TxnResponse;
    Compact CompactionRequest => CompactionResponse;
    Grant LeaseGrantRequest => LeaseGrantResponse;
    Revoke LeaseRevokeRequest => LeaseRevokeResponse;
    TimeToLive LeaseTimeToLiveRequest => LeaseTimeToLiveResponse;
    Leases LeaseLeasesRequest => LeaseLeasesResponse;
}

/// Error text with which a learner rejects most RPCs.
const LEARNER: &str = "etcdserver: rpc not supported for learner";

/// Error text for a write that is rejected because a disk is full.
pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// Whether `status` guarantees that the request had no effect. After any other error the outcome is
/// unknown.
fn is_rejection(status: &Status) -> bool {
    match status.code {
        Code::FailedPrecondition if status.message == LEARNER => false,
        Code::ResourceExhausted if status.message == NO_SPACE => true,
        Code::NotFound | Code::OutOfRange | Code::FailedPrecondition => true,
        Code::Unavailable
        | Code::Unknown
        | Code::Canceled
        | Code::DeadlineExceeded
        | Code::ResourceExhausted => false,
        _ => panic!("unexpected status for a request of this test: {status:?}"),
    }
}

fn abandon<R: Unary>(client: &Client, request: &R, timeout: Duration) {
    if let Ok(mut stream) = client.try_open::<R, R::Response>(R::PATH, &[])
        && stream.try_send_last(request).is_ok()
    {
        let _ = stream.recv_within(timeout);
        stream.reset();
    }
}

/// The [`Operation::source`] of every operation in a single-server run.
pub const ONE_SERVER: usize = 0;

/// One request and its outcome.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The client's id, or [`EXPIRY`].
    pub client: usize,
    /// Number of earlier restarts of the server or, in a cluster, of earlier points at which all
    /// outstanding requests were settled.
    pub epoch: usize,
    /// Identifies the server state that served the request. Serializable reads may be stale, but
    /// they are monotonic per source. A single server is always [`ONE_SERVER`]; a cluster member
    /// becomes a new source each time it starts.
    pub source: usize,
    /// Time just before the request was sent.
    pub call: Time,
    /// The request.
    pub request: Request,
    /// Time of the response and the response itself, or `None` if the outcome is unknown.
    pub end: Option<(Time, Reply)>,
}

impl Operation {
    /// The response, if one arrived.
    pub fn reply(&self) -> Option<&Reply> {
        self.end.as_ref().map(|(_, reply)| reply)
    }

    /// The time at which the response arrived.
    pub fn returned(&self) -> Option<Time> {
        self.end.as_ref().map(|(time, _)| *time)
    }

    /// The revision in the response header.
    pub fn revision(&self) -> Option<i64> {
        self.reply().and_then(Reply::revision)
    }

    /// Whether this is a range request with `serializable` set.
    pub fn is_serializable(&self) -> bool {
        matches!(&self.request, Request::Range(range) if range.serializable)
    }

    /// Whether the response may be stale: a serializable read served by a cluster member.
    pub fn may_lag(&self) -> bool {
        self.is_serializable() && self.source != ONE_SERVER
    }
}

/// The latest time at which an operation without a response can take effect.
///
/// The process that received the request exits before the next epoch starts, and recovery has
/// applied its WAL by then.
pub struct Deadlines {
    by_epoch: Vec<Time>,
    expiries: HashMap<i64, Window>,
}

impl Deadlines {
    /// Computes the deadlines of `history`.
    pub fn of(history: &[Operation]) -> Deadlines {
        let epochs = history.iter().map(|operation| operation.epoch + 1).max().unwrap_or(0);
        let mut deadlines = vec![Time::MAX; epochs];
        for operation in history.iter().filter(|operation| operation.client != EXPIRY) {
            for deadline in &mut deadlines[..operation.epoch] {
                *deadline = (*deadline).min(operation.call);
            }
        }
        Deadlines {
            by_epoch: deadlines,
            expiries: expiries::windows(history).into_iter().collect(),
        }
    }

    /// The deadline of `operation`.
    pub fn get(&self, operation: &Operation) -> Time {
        match &operation.request {
            Request::Revoke(revoke) if operation.client == EXPIRY => {
                self.expiries[&revoke.id].until
            }
            _ => self.by_epoch[operation.epoch],
        }
    }
}

/// Displays a time in milliseconds, precise enough to order two operations.
pub struct Millis(pub Time);

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.6}", Duration::from_nanos(self.0).as_secs_f64() * 1e3)
    }
}

/// One line with the interval, client, request and response.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{} - ", Millis(self.call))?;
        match self.returned() {
            Some(time) => write!(f, "{} ms] ", Millis(time))?,
            None => write!(f, "?] ")?,
        }
        match self.client {
            EXPIRY => write!(f, "expiry ")?,
            client => write!(f, "client {client} ")?,
        }
        write!(f, "epoch {}: {:?}", self.epoch, self.request)?;
        match self.reply() {
            Some(reply) => write!(f, " -> {reply:?}"),
            None => write!(f, " -> unknown"),
        }
    }
}
