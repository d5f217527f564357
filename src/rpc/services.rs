//! The services that are offered, and the way from a path to what answers it. In: a method and its message. Out: what etcd 3.7 would
//! say. Always: a request is decoded and its metadata checked before anything is asked of the server.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use prost::Message;
use smol::lock::Semaphore;

use super::calls::{self, Shape};
use super::grpc::{Call, MethodId, Replies, Reply, Requests, Route, Services};
use super::methods::Rpc;
pub use super::methods::{Kind, Method};
use super::status::{Code, Status};
use super::watch::{WatchServer, Work};
use super::{check, cluster, health, kv, lease, maintenance, snapshot};
use crate::config::Config;
use crate::error::Error;
use crate::host::Host;
use crate::http2::Head;
use crate::net::BoxFuture;
use crate::net::timers::Timers;
use crate::pb::etcdserverpb::{DefragmentRequest, HashRequest, RangeRequest, ResponseHeader, SnapshotRequest, StatusRequest};
use crate::raft::MemberId;
use crate::server::Handle;

/// What requests may ask for, from the configuration.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `--max-txn-ops`
    pub max_txn_ops: usize,
    /// `--max-request-bytes`; chunks of a streamed range keep to it too.
    pub max_request_bytes: usize,
    /// `--watch-progress-notify-interval`
    pub progress_interval: Duration,
}

impl Limits {
    /// As configured.
    pub fn of(config: &Config) -> Limits {
        Limits {
            max_txn_ops: config.max_txn_ops,
            max_request_bytes: config.max_request_bytes,
            progress_interval: config.watch_progress_notify_interval,
        }
    }
}

/// The services over a server.
pub struct Api {
    pub(super) server: Handle,
    pub(super) limits: Limits,
    pub(super) timers: Arc<dyn Timers>,
    /// Places of transactions whose answers may be large: of those that only read, and of the others.
    pub(super) large_reads: Arc<Semaphore>,
    pub(super) large_writes: Arc<Semaphore>,
    /// Permits for snapshot downloads.
    pub(super) downloads: Arc<Semaphore>,
    watches: WatchServer,
}

impl Api {
    /// Offers `server`.
    pub fn new(server: Handle, limits: Limits, timers: Arc<dyn Timers>, host: &Host) -> Arc<Api> {
        let header = {
            let server = server.clone();
            move |revision| server.header(revision)
        };
        let offload = Arc::new(|work: Work| smol::unblock(work).detach());
        let Limits { progress_interval, max_request_bytes, .. } = limits;
        let watches =
            WatchServer::new(header, timers.clone(), host.random.clone(), offload, progress_interval, max_request_bytes);
        let [large_reads, large_writes] = [(); 2].map(|()| Arc::new(Semaphore::new(kv::LARGE_TRANSACTIONS)));
        let downloads = Arc::new(Semaphore::new(snapshot::MAX_DOWNLOADS));
        Arc::new(Api { server, limits, timers, large_reads, large_writes, downloads, watches })
    }

    async fn watch(&self, requests: Requests, replies: Replies) -> Result<(), Status> {
        match self.watches.serve(self.server.open_watch_stream(), requests, replies).await {
            Ok(status) => Err(status),
            Err(fault) => {
                self.server.fail(fault);
                Err(Error::Stopped.into())
            }
        }
    }

    /// A header with the current revision.
    pub(super) fn current(&self) -> ResponseHeader {
        self.server.header(self.server.revision())
    }

    /// The header of a response that the store made with a revision alone.
    pub(super) fn completed(&self, header: Option<ResponseHeader>) -> ResponseHeader {
        match header {
            Some(header) if header.revision != 0 => self.server.header(header.revision),
            _ => self.current(),
        }
    }

    /// A learner answers for itself, and refuses everything that needs the cluster.
    fn check_learner(method: Rpc, message: &Bytes) -> Result<(), Error> {
        let is_local = match method {
            Rpc::Status => true,
            // What cannot be read is refused for that.
            Rpc::Range => RangeRequest::decode(message.clone()).map_or(true, |range| range.serializable),
            _ => false,
        };
        if !is_local { Err(Error::LearnerNotSupported) } else { Ok(()) }
    }

    /// Decodes a unary call's message, then checks its metadata.
    fn open<M: Message + Default>(&self, call: &Call, message: Bytes) -> Result<M, Status> {
        let request = M::decode(message).map_err(Status::undecodable)?;
        self.check_metadata(call, Shape::Unary)?;
        Ok(request)
    }

    fn check_metadata(&self, call: &Call, shape: Shape) -> Result<(), Error> {
        check_metadata(&call.head, shape, self.server.leader())
    }

    async fn answer(&self, method: Rpc, call: &Call, message: Bytes) -> Result<Reply, Status> {
        if self.server.is_learner() {
            Api::check_learner(method, &message)?;
        }
        match method {
            Rpc::Range => kv::range(self, call, self.open(call, message)?).await,
            Rpc::Put => kv::put(self, call, self.open(call, message)?).await,
            Rpc::DeleteRange => kv::delete_range(self, call, self.open(call, message)?).await,
            Rpc::Txn => match check::encoded_txn(&message, self.limits.max_txn_ops) {
                Ok(()) => kv::txn(self, call, self.open(call, message.clone())?, message).await,
                Err(check::Unread::Garbled) => Err(Status::undecodable("a field of the transaction is malformed or cut short")),
                Err(check::Unread::Endless) => {
                    self.check_metadata(call, Shape::Unary)?;
                    Err(Error::TooManyOps.into())
                }
            },
            Rpc::Compact => kv::compact(self, self.open(call, message)?).await,
            Rpc::LeaseGrant => lease::grant(self, self.open(call, message)?).await,
            Rpc::LeaseRevoke => lease::revoke(self, self.open(call, message)?).await,
            Rpc::LeaseTimeToLive => lease::time_to_live(self, self.open(call, message)?).await,
            Rpc::LeaseLeases => Ok(lease::leases(self, self.open(call, message)?)),
            Rpc::MemberAdd => cluster::add(self, self.open(call, message)?).await,
            Rpc::MemberRemove => cluster::remove(self, self.open(call, message)?).await,
            Rpc::MemberUpdate => cluster::update(self, self.open(call, message)?).await,
            Rpc::MemberList => cluster::list(self, self.open(call, message)?).await,
            Rpc::MemberPromote => cluster::promote(self, self.open(call, message)?).await,
            Rpc::Alarm => maintenance::alarm(self, self.open(call, message)?).await,
            Rpc::Status => self.open::<StatusRequest>(call, message).and_then(|_| maintenance::status(self)),
            Rpc::Defragment => {
                self.open::<DefragmentRequest>(call, message)?;
                maintenance::defragment(self).await
            }
            Rpc::Hash => {
                self.open::<HashRequest>(call, message)?;
                maintenance::hash(self).await
            }
            Rpc::HashKv => maintenance::hash_kv(self, self.open(call, message)?).await,
            Rpc::MoveLeader => maintenance::move_leader(self, &self.open(call, message)?).await,
            Rpc::Downgrade => maintenance::downgrade(self, &self.open(call, message)?),
            Rpc::HealthCheck => health::check(&self.open(call, message)?),
            Rpc::RangeStream | Rpc::Watch | Rpc::LeaseKeepAlive | Rpc::HealthWatch | Rpc::Snapshot => {
                unreachable!("{method:?} is a stream")
            }
        }
    }

    async fn converse(&self, method: Rpc, call: &Call, mut requests: Requests, mut replies: Replies) -> Result<(), Status> {
        if self.server.is_learner() && method != Rpc::Snapshot {
            return Err(Error::LearnerNotSupported.into());
        }
        self.check_metadata(call, Shape::Stream)?;
        match method {
            Rpc::RangeStream => {
                let request: RangeRequest = only(&mut requests).await?;
                kv::range_stream(self, call, request, &mut replies).await
            }
            Rpc::LeaseKeepAlive => lease::keep_alive(self, &mut requests, &mut replies).await,
            Rpc::HealthWatch => health::watch(&only(&mut requests).await?, &mut replies).await,
            Rpc::Snapshot => {
                only::<SnapshotRequest>(&mut requests).await?;
                snapshot::download(self, &mut replies).await
            }
            Rpc::Watch => self.watch(requests, replies).await,
            _ => unreachable!("{method:?} is unary"),
        }
    }
}

/// What every call may be refused for: an unreadable version of the client, or a wish for a leader that is not there.
fn check_metadata(head: &Head, shape: Shape, leader: Option<MemberId>) -> Result<(), Error> {
    let version = head.get("client-api-version").map_or(Ok("unknown"), std::str::from_utf8);
    calls::asked(shape, version.map_err(|_| Error::InvalidClientApiVersion)?);
    if leader.is_none() && needs_leader(head) {
        return Err(Error::NoLeader);
    }
    Ok(())
}

fn needs_leader(head: &Head) -> bool {
    head.get("hasleader") == Some(b"true")
}

/// The message of a call that streams nothing but its answer. Begins no sooner than the client has said that there is no other, as in
/// gRPC's Go library.
async fn only<M: Message + Default>(requests: &mut Requests) -> Result<M, Status> {
    let request = decode_streamed(requests.first().await?)?;
    match requests.next().await {
        None => Ok(request),
        Some(another) => {
            decode_streamed::<M>(another?)?;
            let text = "cardinality violation: received multiple request messages for non-client-streaming RPC";
            Err(Status::new(Code::Internal, text))
        }
    }
}

/// Decodes a message of a stream; gRPC's words for failing at it differ from those for a unary call's.
pub(super) fn decode_streamed<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message)
        .map_err(|why| Status::new(Code::Internal, format!("grpc: failed to unmarshal the received message: {why}")))
}

impl Services for Api {
    fn find(&self, service: &str, method: &str) -> Route {
        Rpc::find(service, method)
    }

    fn unary(self: Arc<Self>, method: MethodId, call: Call, message: Bytes) -> BoxFuture<Result<Reply, Status>> {
        Box::pin(async move { self.answer(Rpc::of(method), &call, message).await })
    }

    fn stream(
        self: Arc<Self>,
        method: MethodId,
        call: Call,
        requests: Requests,
        replies: Replies,
    ) -> BoxFuture<Result<(), Status>> {
        Box::pin(async move {
            // Most streams have no end of their own; without this a stop would wait for clients that only listen.
            let ends = matches!(Rpc::of(method), Rpc::RangeStream | Rpc::Snapshot);
            let stopping = async {
                if ends {
                    future::pending::<()>().await;
                }
                self.server.stopping().await;
                Err(Error::Stopped.into())
            };
            let leader_lost = async {
                if !needs_leader(&call.head) {
                    future::pending::<()>().await;
                }
                self.server.leader_lost().await;
                Err(Error::NoLeader.into())
            };
            let work = self.converse(Rpc::of(method), &call, requests, replies);
            future::or(work, future::or(stopping, leader_lost)).await
        })
    }

    fn started(&self, method: MethodId) {
        calls::started(Rpc::of(method));
    }

    fn received(&self, method: MethodId, bytes: usize) {
        calls::received(Rpc::of(method), bytes);
    }

    fn sent(&self, method: MethodId, bytes: u64) {
        calls::sent(Rpc::of(method), bytes);
    }

    fn handled(&self, method: MethodId, code: Code, took: Duration) {
        calls::handled(Rpc::of(method), code, took);
    }
}

#[cfg(test)]
mod tests;
