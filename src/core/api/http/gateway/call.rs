//! Runs one method for a gateway client. Dropping the call or its [`Reply`] cancels the handler.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::mpsc::{self, UnboundedReceiver, UnboundedSender};
use futures_lite::future;
use futures_util::{StreamExt, stream};

use super::errors;
use super::metadata::HeaderMetadata;
use super::requests::{Framing, JsonRequests, RequestCharge};
use super::responses::{BATCH_BYTES, Envelope, Transcoder, to_json};
use super::routes::Route;
use crate::api::context::RequestContext;
use crate::api::methods::{Mode, Rpc};
use crate::api::metrics;
use crate::api::v3::Api;
use crate::grpc::{Code, Status};
use crate::memory::{Budget, CapacityWaiter, Reservation};
use crate::net::timers::{Timers, with_timeout};
use crate::rpc::service::{BODY_TIMEOUT, Chunks, ExchangeResources, UnaryResponse};
use crate::rpc::stream::{ClientGone, Inbound, Outbound};

/// Queued response bytes of one stream at which its handler waits. The queue can exceed this by one
/// message.
const MAX_QUEUED_BYTES: usize = 64 * 1024;
/// Memory of a queued message besides its contents, in bytes.
const QUEUED_OVERHEAD: usize = 256;

/// A routed request whose body has not been read.
pub struct Call {
    pub api: Arc<Api>,
    pub timers: Arc<dyn Timers>,
    pub route: &'static Route,
    pub metadata: HeaderMetadata,
    pub resources: ExchangeResources,
}

/// The outcome of a call, as far as it decides the HTTP status.
pub enum Reply {
    /// A unary call failed, or a request was rejected before its call began.
    Error(Status),
    /// A stream failed before its first response.
    StreamError(Status),
    /// The response of a unary call.
    Whole(Bytes),
    /// A large response of a unary call.
    Chunked(Chunks),
    /// One line per response, and a last one if the stream fails. No chunk spans two lines.
    Streamed(Chunks),
}

impl Route {
    /// Whether the method takes any number of requests, and not just one.
    pub fn streams_requests(&self) -> bool {
        matches!(self.method.mode(), Mode::Bidi | Mode::InlineBidi)
    }
}

impl Call {
    /// Runs the call until its first response or its failure.
    pub async fn run(self, body: Chunks, framing: Framing) -> Reply {
        let requests =
            JsonRequests::new(body, framing, self.route.request.clone(), &self.resources);
        let method = self.route.method;
        if self.route.streams_requests() {
            return self
                .stream(StreamedRequests {
                    requests,
                    method,
                    has_message: false,
                    is_discarding: false,
                })
                .await;
        }
        let timed_out = || {
            Status::new(
                Code::DeadlineExceeded,
                format!("the request body did not arrive in {BODY_TIMEOUT:?}"),
            )
        };
        let request = with_timeout(&*self.timers, BODY_TIMEOUT, requests.single()).await;
        let request = match request.unwrap_or_else(|| Err(timed_out())) {
            Ok((message, reservation)) => {
                SingleRequest { message: Some(message), method, _reservation: reservation }
            }
            Err(status) => return Reply::Error(status),
        };
        match method.mode() {
            Mode::Download | Mode::Subscription => self.stream(request).await,
            _ => self
                .unary(request)
                .await
                .map_or_else(Reply::Error, |response| self.unary_reply(response)),
        }
    }

    async fn unary(&self, mut request: SingleRequest) -> Result<UnaryResponse, Status> {
        let method = self.route.method;
        let ctx = self.context(&self.resources.replies, &self.resources.lists);
        self.supervise(async {
            ctx.response_budget.wait_for_capacity().await;
            let response = if method.mode() == Mode::LongUnary {
                let mut response = Vec::new();
                // Boxed, because the future of a stream is far larger than that of a unary call.
                Box::pin(self.api.call_stream(
                    method,
                    &ctx,
                    request,
                    SingleResponse(&mut response),
                ))
                .await?;
                UnaryResponse::Whole(response.into())
            } else {
                let _running = self.resources.running.reserve(1).await;
                self.api
                    .call_unary(method, &ctx, request.take().expect("the request is taken once"))
                    .await?
            };
            let length = match &response {
                UnaryResponse::Whole(message) => message.len() as u64,
                UnaryResponse::Pieces { total, .. } => u64::from(*total),
            };
            metrics::sent(method, length);
            Ok(response)
        })
        .await
    }

    fn unary_reply(&self, response: UnaryResponse) -> Reply {
        let descriptor = &self.route.response;
        let (total, longest, pieces) = match response {
            UnaryResponse::Whole(message) if message.len() <= BATCH_BYTES => {
                return Reply::Whole(to_json(descriptor, message, Envelope::NONE));
            }
            UnaryResponse::Whole(message) => {
                let reservation = self.resources.lists.charge(message.len());
                (
                    message.len(),
                    0,
                    stream::iter([message]).inspect(move |_| _ = &reservation).boxed(),
                )
            }
            UnaryResponse::Pieces { total, reserve, pieces } => {
                (total as usize, reserve as usize, pieces)
            }
        };
        let transcoder = Transcoder::new(
            descriptor.clone(),
            total,
            pieces,
            Envelope::NONE,
            &self.resources.lists,
        );
        Reply::Chunked(
            transcoder
                .with_longest_piece(longest)
                .into_chunks(Some(self.resources.replies.clone()))
                .boxed(),
        )
    }

    /// Runs a streaming method in a task of its own. The handler must be polled even while the
    /// client is not reading, because it may be next in line for a permit that other calls wait
    /// for.
    async fn stream(self, requests: impl Inbound + Send + 'static) -> Reply {
        let (sender, mut queue) = mpsc::unbounded();
        let route = self.route;
        let retained_budget = self.resources.streamed_lists.clone();
        let executor = self.resources.executor.clone();
        let task = executor.spawn(async move {
            let budget = self.resources.streamed.child(MAX_QUEUED_BYTES, 0);
            let responses = ResponseQueue {
                sender: &sender,
                capacity: CapacityWaiter::of(&budget),
                budget,
                method: route.method,
                pieces: None,
            };
            let ctx = self.context(&self.resources.streamed, &self.resources.streamed_lists);
            if let Err(status) =
                self.supervise(self.api.call_stream(route.method, &ctx, requests, responses)).await
            {
                // The only error is that the client is gone.
                let _ = sender.unbounded_send(Err(status));
            }
        });
        let first = match queue.next().await {
            Some(Err(status)) => return Reply::StreamError(status),
            first => first,
        };
        let lines = stream::iter(first).chain(queue).flat_map(move |response| {
            // The lines own the task, so dropping them cancels it.
            let _ = &task;
            line(route, response, &retained_budget)
        });
        Reply::Streamed(lines.boxed())
    }

    fn context<'a>(
        &'a self,
        response_budget: &'a Arc<Budget>,
        retained_budget: &'a Arc<Budget>,
    ) -> RequestContext<'a> {
        let peer = &*self.resources.peer;
        let metadata = &self.metadata;
        RequestContext {
            peer,
            metadata,
            response_budget,
            retained_budget,
            common_name_is_user: false,
            charges_first_chunk: false,
        }
    }

    /// Applies the client's timeout to `work`, and counts it in the gRPC metrics.
    async fn supervise<T>(
        &self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let mut report = CallReport::start(self.route.method, &*self.timers);
        let deadline = async {
            match self.metadata.timeout {
                Some(timeout) => self.timers.sleep(timeout).await,
                None => future::pending().await,
            }
            Err(Status::deadline_exceeded())
        };
        let outcome = future::or(work, deadline).await;
        report.code = outcome.as_ref().map_or_else(|status| status.code, |_| Code::Ok);
        outcome
    }
}

/// The JSON of one response of a stream, or of the error that ends it.
fn line(route: &Route, response: Result<Queued, Status>, retained_budget: &Arc<Budget>) -> Chunks {
    let whole = |json| stream::iter([Ok(json)]).boxed();
    let (length, pieces) = match response {
        Ok(Queued::Whole { parts, length, .. }) if length <= BATCH_BYTES => {
            return whole(to_json(&route.response, Bytes::from(parts.concat()), Envelope::RESULT));
        }
        Ok(Queued::Whole { parts, length, reservation }) => {
            (length, stream::iter(parts).inspect(move |_| _ = &reservation).boxed())
        }
        Ok(Queued::Pieces { length, receiver }) => {
            (length, receiver.map(|(piece, _)| piece).boxed())
        }
        Err(status) => return whole(errors::line(&status)),
    };
    // Waiting for the stream budget here could deadlock, because this message may be what fills it.
    Transcoder::new(route.response.clone(), length, pieces, Envelope::RESULT, retained_budget)
        .into_chunks(None)
        .boxed()
}

/// Counts a call as handled on drop. The code stays `Canceled` unless set.
struct CallReport<'a> {
    method: Rpc,
    timers: &'a dyn Timers,
    since: Duration,
    code: Code,
}

impl CallReport<'_> {
    fn start(method: Rpc, timers: &dyn Timers) -> CallReport<'_> {
        metrics::started(method);
        CallReport { method, timers, since: timers.now(), code: Code::Canceled }
    }
}

impl Drop for CallReport<'_> {
    fn drop(&mut self) {
        metrics::handled(self.method, self.code, self.timers.now().saturating_sub(self.since));
    }
}

/// The request of a method that takes one. It stays charged until the call ends.
struct SingleRequest {
    message: Option<Bytes>,
    method: Rpc,
    _reservation: RequestCharge,
}

impl SingleRequest {
    fn take(&mut self) -> Option<Bytes> {
        self.message.take().inspect(|message| metrics::received(self.method, message.len()))
    }
}

impl Inbound for SingleRequest {
    fn poll_next(&mut self, _cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        Poll::Ready(self.take().map(Ok))
    }
}

/// The requests of a bidirectional stream.
struct StreamedRequests {
    requests: JsonRequests,
    method: Rpc,
    has_message: bool,
    /// Malformed JSON followed a valid request. As in etcd, that ends the requests but not the
    /// call, so a watch with stray text after its request works. The rest of the body is still
    /// read, because HTTP/1.1 notices a disconnect only by reading.
    is_discarding: bool,
}

impl Inbound for StreamedRequests {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        if !self.is_discarding {
            match ready!(self.requests.poll_next(cx)) {
                Some(Ok(message)) => {
                    self.has_message = true;
                    metrics::received(self.method, message.len());
                    return Poll::Ready(Some(Ok(message)));
                }
                Some(Err(status)) if self.has_message && status.code == Code::InvalidArgument => {
                    self.is_discarding = true
                }
                end => return Poll::Ready(end),
            }
        }
        while let Some(discarded) = ready!(self.requests.poll_discard(cx)) {
            discarded?;
        }
        Poll::Ready(None)
    }
}

/// Collects the one response of a [`Mode::LongUnary`] method.
struct SingleResponse<'a>(&'a mut Vec<u8>);

impl Outbound for SingleResponse<'_> {
    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), ClientGone>> {
        Poll::Ready(Ok(()))
    }

    fn send(&mut self, parts: Vec<Bytes>) -> Result<(), ClientGone> {
        *self.0 = parts.concat();
        Ok(())
    }
}

/// An encoded response that waits to be transcoded.
enum Queued {
    Whole {
        parts: Vec<Bytes>,
        length: usize,
        reservation: Reservation,
    },
    /// A long response, which the handler encodes as the client reads.
    Pieces {
        length: usize,
        receiver: UnboundedReceiver<(Bytes, Reservation)>,
    },
}

/// The handler's end of a response stream. `budget` bounds the channel.
struct ResponseQueue<'a> {
    sender: &'a UnboundedSender<Result<Queued, Status>>,
    budget: Arc<Budget>,
    capacity: CapacityWaiter,
    /// Continues the last [`Queued::Pieces`].
    pieces: Option<UnboundedSender<(Bytes, Reservation)>>,
    method: Rpc,
}

impl Outbound for ResponseQueue<'_> {
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientGone>> {
        // Transcoding copies every message, so even one that shares its rows allocates.
        self.capacity.poll_for(BATCH_BYTES, cx).map(Ok)
    }

    fn poll_ready_for_bulk(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientGone>> {
        self.capacity.poll_for(usize::MAX, cx).map(Ok)
    }

    fn send(&mut self, parts: Vec<Bytes>) -> Result<(), ClientGone> {
        let length = parts.iter().map(Bytes::len).sum();
        metrics::sent(self.method, length as u64);
        let reservation = self.budget.charge(length + QUEUED_OVERHEAD);
        self.sender
            .unbounded_send(Ok(Queued::Whole { parts, length, reservation }))
            .map_err(|_| ClientGone)
    }

    fn takes_pieces(&self) -> bool {
        true
    }

    fn send_piece(&mut self, length: Option<usize>, piece: Bytes) -> Result<(), ClientGone> {
        if let Some(length) = length {
            metrics::sent(self.method, length as u64);
            let (pieces, receiver) = mpsc::unbounded();
            self.pieces = Some(pieces);
            self.sender
                .unbounded_send(Ok(Queued::Pieces { length, receiver }))
                .map_err(|_| ClientGone)?;
        }
        let reservation = self.budget.charge(piece.len() + QUEUED_OVERHEAD);
        self.pieces
            .as_ref()
            .expect("the first piece has a length")
            .unbounded_send((piece, reservation))
            .map_err(|_| ClientGone)
    }

    fn reserve_message(&mut self, bytes: usize) -> (Option<Reservation>, usize) {
        let target = self.budget.chunk_size(bytes);
        (Some(self.budget.charge(bytes)), target)
    }
}
