//! Calls the handler that the method table names, after the checks that all methods share.
//!
//! [`Api::call_unary`] and [`Api::call_stream`] are the entry points for any transport. The
//! [`Services`] implementation adapts gRPC over HTTP/2 to them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use prost::Message;

use super::{
    Api, auth, cluster, concurrency, decode_streamed, health, kv, lease, maintenance, snapshot,
    watch,
};
use crate::api::context::{RequestContext, requires_leader};
use crate::api::methods::{Mode, OnLearner, Permission, Rpc, method_table};
use crate::api::metrics::{self, CallType};
use crate::error::Error;
use crate::grpc::{Code, Status};
use crate::metrics::Rejection;
use crate::net::BoxFuture;
use crate::pb::etcdserverpb::RangeRequest;
use crate::rpc::intake::{OVERLOADED, reject};
use crate::rpc::service::{Call, MethodId, Route, Services, UnaryResponse};
use crate::rpc::stream::{self, Inbound, Outbound, RequestStream, ResponseSender};

/// The first and the longest pause before a write is tried again.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));
/// How long a write waits for a backlog to clear: etcd's default request timeout.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(7);

/// Enforces a [`Permission`]. It expands to nothing for the frequent methods, whose handlers check
/// keys.
macro_rules! authorize {
    (Keys, $api:ident, $ctx:ident) => {};
    ($permission:ident, $api:ident, $ctx:ident) => {
        $api.authorize($ctx, Permission::$permission).await?
    };
}

/// Calls a handler with the arguments of its unary [`Mode`].
macro_rules! call_unary_handler {
    (Unary, $permission:ident, $handler:path, $api:ident, $ctx:ident, $message:ident) => {{
        let request = $api.decode_and_check($ctx, $message)?;
        authorize!($permission, $api, $ctx);
        $handler($api, $ctx, request).await
    }};
    (UnaryEncoded, $permission:ident, $handler:path, $api:ident, $ctx:ident, $message:ident) => {{
        authorize!($permission, $api, $ctx);
        $handler($api, $ctx, $message).await
    }};
    ($streaming:ident, $($unused:tt)*) => {
        unreachable!("a streaming method was routed as unary")
    };
}

/// Calls a handler with the arguments of its streaming [`Mode`].
macro_rules! call_stream_handler {
    (Download, $handler:path, $api:ident, $ctx:ident, $requests:ident, $responses:ident) => {
        $handler($api, $ctx, single_request(&mut $requests).await?, &mut $responses).await
    };
    (LongUnary, $handler:path, $api:ident, $ctx:ident, $requests:ident, $responses:ident) => {{
        let response = $handler($api, $ctx, single_request(&mut $requests).await?).await?;
        Ok(stream::send(&mut $responses, response).await?)
    }};
    (Subscription, $($arguments:tt)*) => {
        call_stream_handler!(Download, $($arguments)*)
    };
    (Bidi, $handler:path, $api:ident, $ctx:ident, $requests:ident, $responses:ident) => {
        $handler($api, $ctx, $requests, $responses).await
    };
    (InlineBidi, $($arguments:tt)*) => {
        call_stream_handler!(Bidi, $($arguments)*)
    };
    ($unary:ident, $($unused:tt)*) => {
        unreachable!("a unary method was routed as a stream")
    };
}

macro_rules! define_dispatch {
    ($(
        $variant:ident: $service:ident, $name:literal, $mode:ident, $learner:ident, $permission:ident, $handler:path, $paths:tt;
    )*) => {
        impl Api {
            async fn run_unary_handler(
                &self,
                method: Rpc,
                ctx: &RequestContext<'_>,
                message: Bytes,
            ) -> Result<UnaryResponse, Status> {
                if self.server.is_learner() && !learner_serves(method, &message) {
                    return Err(Error::LearnerNotSupported.into());
                }
                match method {
                    $(Rpc::$variant => call_unary_handler!($mode, $permission, $handler, self, ctx, message),)*
                }
            }

            async fn run_stream_handler(
                &self,
                method: Rpc,
                ctx: &RequestContext<'_>,
                mut requests: impl Inbound,
                mut responses: impl Outbound,
            ) -> Result<(), Status> {
                if self.server.is_learner() && method.on_learner() != OnLearner::Allow {
                    return Err(Error::LearnerNotSupported.into());
                }
                self.check_metadata(ctx, if method.mode() == Mode::LongUnary { CallType::Unary } else { CallType::Stream })?;
                self.authorize(ctx, method.permission()).await?;
                match method {
                    $(Rpc::$variant => call_stream_handler!($mode, $handler, self, ctx, requests, responses),)*
                }
            }
        }
    };
}
method_table!(define_dispatch);

impl Api {
    /// Runs a unary method on an encoded request. Panics if `method` is a streaming one.
    pub(crate) async fn call_unary(
        &self,
        method: Rpc,
        ctx: &RequestContext<'_>,
        message: Bytes,
    ) -> Result<UnaryResponse, Status> {
        let mut delay = RETRY_DELAYS.0;
        let mut waited = Duration::ZERO;
        loop {
            match self.run_unary_handler(method, ctx, message.clone()).await {
                // Proposals or checkpoints are backlogged, here or on the leader. The write is in
                // no log, so it can wait here, covered by the request budget, and be proposed
                // again.
                Err(status) if status == OVERLOADED && waited < BACKLOG_TIMEOUT => {
                    self.timers.sleep(delay).await
                }
                Err(status) if status == OVERLOADED => return Err(reject(Rejection::WriteBacklog)),
                outcome => return outcome,
            }
            waited += delay;
            delay = (2 * delay).min(RETRY_DELAYS.1);
        }
    }

    /// Runs a streaming method until it ends, the server stops, or a leader that the client
    /// requires is lost. Panics if `method` is a unary one.
    pub(crate) fn call_stream(
        &self,
        method: Rpc,
        ctx: &RequestContext<'_>,
        requests: impl Inbound,
        responses: impl Outbound,
    ) -> impl Future<Output = Result<(), Status>> {
        // Most streams have no end of their own, and would otherwise delay shutdown, or stay silent
        // at a member that is behind.
        let stopping = async move {
            if method.mode() == Mode::Download {
                future::pending::<()>().await;
            }
            future::or(self.server.stopping(), self.server.left_service()).await;
            Err(Error::Stopped.into())
        };
        let leader_lost = async move {
            if !requires_leader(ctx.metadata) {
                future::pending::<()>().await;
            }
            self.server.leader_lost().await;
            Err(Error::NoLeader.into())
        };
        future::or(
            self.run_stream_handler(method, ctx, requests, responses),
            future::or(stopping, leader_lost),
        )
    }
}

/// Whether a learner serves this unary request.
fn learner_serves(method: Rpc, message: &Bytes) -> bool {
    match method.on_learner() {
        OnLearner::Allow => true,
        // An undecodable request passes here, so that it gets the decoding error.
        OnLearner::IfSerializable => {
            RangeRequest::decode(message.clone()).map_or(true, |range| range.serializable)
        }
        OnLearner::Reject => false,
    }
}

/// Reads the only request of a server-streaming call. Like grpc-go, it waits for the half-close.
async fn single_request<M: Message + Default>(requests: &mut impl Inbound) -> Result<M, Status> {
    let request = decode_streamed(stream::first(requests).await?)?;
    match stream::next(requests).await {
        None => Ok(request),
        Some(another) => {
            decode_streamed::<M>(another?)?;
            let text = "cardinality violation: received multiple request messages for non-client-streaming RPC";
            Err(Status::new(Code::Internal, text))
        }
    }
}

impl Services for Api {
    fn find(&self, service: &str, method: &str) -> Route {
        Rpc::find(service, method)
    }

    fn unary(
        self: Arc<Self>,
        method: MethodId,
        call: Call,
        message: Bytes,
    ) -> BoxFuture<Result<UnaryResponse, Status>> {
        let method = Rpc::of(method);
        // The future of `call_unary` is as large as its largest handler's, so the frequent methods
        // get their own.
        macro_rules! own_future {
            (read $mode:ident, $handler:path) => {{
                debug_assert!(
                    method.mode() == Mode::$mode && method.permission() == Permission::Keys
                );
                Box::pin(async move {
                    let api = &*self;
                    let ctx = &RequestContext::of(&call);
                    call_unary_handler!($mode, Keys, $handler, api, ctx, message)
                })
            }};
            (write $mode:ident, $handler:path) => {{
                debug_assert!(
                    method.mode() == Mode::$mode && method.permission() == Permission::Keys
                );
                Box::pin(async move {
                    let api = &*self;
                    let ctx = &RequestContext::of(&call);
                    let first = message.clone();
                    match call_unary_handler!($mode, Keys, $handler, api, ctx, first) {
                        Err(status) if status == OVERLOADED => {}
                        outcome => return outcome,
                    }
                    Box::pin(api.call_unary(method, ctx, message)).await
                })
            }};
        }
        match method {
            Rpc::Range if !self.server.is_learner() => own_future!(read Unary, kv::range),
            Rpc::Txn if !self.server.is_learner() => own_future!(write UnaryEncoded, kv::txn),
            Rpc::Put if !self.server.is_learner() => own_future!(write Unary, kv::put),
            _ => Box::pin(async move {
                self.call_unary(method, &RequestContext::of(&call), message).await
            }),
        }
    }

    fn stream(
        self: Arc<Self>,
        method: MethodId,
        call: Call,
        requests: RequestStream,
        responses: ResponseSender,
    ) -> BoxFuture<Result<(), Status>> {
        Box::pin(async move {
            self.call_stream(Rpc::of(method), &RequestContext::of(&call), requests, responses).await
        })
    }

    fn started(&self, method: MethodId) {
        metrics::started(Rpc::of(method));
    }

    fn received(&self, method: MethodId, bytes: usize) {
        metrics::received(Rpc::of(method), bytes);
    }

    fn sent(&self, method: MethodId, bytes: u64) {
        metrics::sent(Rpc::of(method), bytes);
    }

    fn handled(&self, method: MethodId, code: Code, took: Duration) {
        metrics::handled(Rpc::of(method), code, took);
    }
}
