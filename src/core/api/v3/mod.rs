//! etcd's v3 gRPC services, with the behaviour of etcd 3.7.
//!
//! [`dispatch`] decodes each request and checks its metadata before it calls a handler. The other
//! modules hold the handlers, one module per service.

mod access;
mod auth;
mod cluster;
mod concurrency;
mod dispatch;
mod encode;
mod health;
mod kv;
mod lease;
mod maintenance;
mod snapshot;
#[cfg(test)]
mod tests;
pub mod watch;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use smol::lock::Semaphore;

use super::context::{self, RequestContext};
use super::metrics::CallType;
use crate::config::Config;
use crate::error::Error;
use crate::grpc::{Code, Status};
use crate::host::Host;
use crate::net::timers::Timers;
use crate::pb::etcdserverpb::ResponseHeader;
use crate::server::Handle;
use watch::{WatchServer, Work};

/// The configured limits on requests.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `--max-txn-ops`
    pub max_txn_ops: usize,
    /// `--max-request-bytes`, which is also the target size of a `RangeStream` chunk.
    pub max_request_bytes: usize,
    /// `--watch-progress-notify-interval`
    pub progress_interval: Duration,
}

impl Limits {
    /// Reads the limits from the configuration.
    pub fn of(config: &Config) -> Limits {
        Limits {
            max_txn_ops: config.max_txn_ops,
            max_request_bytes: config.max_request_bytes,
            progress_interval: config.watch_progress_notify_interval,
        }
    }
}

/// The gRPC services of one server, and the state that their handlers share.
pub struct Api {
    server: Handle,
    limits: Limits,
    timers: Arc<dyn Timers>,
    /// Permits for reads that may use much memory.
    large_reads: Arc<Semaphore>,
    /// Permits for write transactions that may have large responses.
    large_writes: Arc<Semaphore>,
    /// Permits for snapshot downloads.
    downloads: Arc<Semaphore>,
    watches: WatchServer,
    concurrency: concurrency::Concurrency,
}

impl Api {
    /// Creates the services for `server`.
    pub fn new(server: Handle, limits: Limits, timers: Arc<dyn Timers>, host: &Host) -> Arc<Api> {
        let header = {
            let server = server.clone();
            move |revision| server.header(revision)
        };
        let offload = Arc::new(|work: Work| smol::unblock(work).detach());
        let Limits { progress_interval, max_request_bytes, .. } = limits;
        let watches = WatchServer::new(
            header,
            timers.clone(),
            host.random.clone(),
            offload,
            progress_interval,
            max_request_bytes,
        );
        let [large_reads, large_writes] =
            [(); 2].map(|()| Arc::new(Semaphore::new(kv::LARGE_TRANSACTIONS)));
        let downloads = Arc::new(Semaphore::new(snapshot::MAX_DOWNLOADS));
        let concurrency = concurrency::Concurrency::new(server.clone(), timers.clone());
        Arc::new(Api {
            server,
            limits,
            timers,
            large_reads,
            large_writes,
            downloads,
            watches,
            concurrency,
        })
    }

    /// A response header with the current revision.
    fn current_header(&self) -> ResponseHeader {
        self.server.header(self.server.revision())
    }

    /// Completes a header from the store, which holds only a revision.
    fn complete_header(&self, header: Option<ResponseHeader>) -> ResponseHeader {
        match header {
            Some(header) if header.revision != 0 => self.server.header(header.revision),
            _ => self.current_header(),
        }
    }

    /// Decodes a unary request and then checks its metadata, in etcd's order.
    fn decode_and_check<M: Message + Default>(
        &self,
        ctx: &RequestContext<'_>,
        message: Bytes,
    ) -> Result<M, Status> {
        let request = M::decode(message).map_err(Status::undecodable)?;
        self.check_metadata(ctx, CallType::Unary)?;
        Ok(request)
    }

    fn check_metadata(&self, ctx: &RequestContext<'_>, call_type: CallType) -> Result<(), Error> {
        context::check_metadata(ctx.metadata, call_type, self.server.leader())
    }
}

/// Decodes a message of a stream. grpc-go's error text differs from that for a unary request.
fn decode_streamed<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|why| {
        Status::new(
            Code::Internal,
            format!("grpc: failed to unmarshal the received message: {why}"),
        )
    })
}
