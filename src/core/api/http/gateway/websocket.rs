//! Carries one call over a WebSocket (RFC 6455): each message from the client is a part of the
//! request body, and each line of the response is a text message.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_tungstenite::tungstenite::protocol::frame::Frame;
use async_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use async_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use async_tungstenite::tungstenite::{Error, Message};
use async_tungstenite::{WebSocketReceiver, WebSocketSender, WebSocketStream};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_lite::future;
use futures_util::{StreamExt, stream};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version, header,
};
use ring::digest;
use smol::channel;

use super::call::{Call, Reply};
use super::charged_stream::ChargedStream;
use super::errors;
use super::requests::{Framing, json_limit};
use crate::api::http::error;
use crate::grpc::Status;
use crate::memory::Budget;
use crate::net::stream::Stream;
use crate::net::timers::{Timers, with_timeout};
use crate::rpc::service::{Chunks, ExchangeResources, Payload, RESPONSE_STALL_TIMEOUT, Upgrade};

/// Appended to the client's key to compute `Sec-WebSocket-Accept` (RFC 6455 §4.2.2).
const ACCEPT_GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const READ_BUFFER_BYTES: usize = 4 * 1024;
/// Longer messages are fragmented, because tungstenite's write buffer never shrinks.
const MAX_FRAME_BYTES: usize = 16 * 1024;
/// How long the closing handshake may take.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the headers ask for an upgrade to WebSocket.
pub fn is_requested(headers: &HeaderMap) -> bool {
    let has_token = |name: HeaderName, token: &str| {
        let lists = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
        lists
            .flat_map(|list| list.split(','))
            .any(|candidate| candidate.trim().eq_ignore_ascii_case(token))
    };
    has_token(header::UPGRADE, "websocket") && has_token(header::CONNECTION, "upgrade")
}

/// Responds to the opening handshake. If it is valid, the connection then serves `call`.
pub fn accept(
    head: &Request<()>,
    call: Result<Call, Status>,
    resources: ExchangeResources,
    timers: Arc<dyn Timers>,
) -> Response<Payload> {
    let accept_key = match accept_key(head) {
        Ok(accept_key) => accept_key,
        Err(status) => {
            let mut response = error(status, status.canonical_reason().unwrap_or_default());
            response
                .headers_mut()
                .insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
            return response.map(Payload::Whole);
        }
    };
    let upgrade: Upgrade = Box::new(move |stream| Box::pin(serve(stream, call, resources, timers)));
    let mut response = Response::new(Payload::Upgrade(upgrade));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept_key);
    if head
        .headers()
        .get(header::SEC_WEBSOCKET_PROTOCOL)
        .is_some_and(|list| list.as_bytes().starts_with(b"Bearer"))
    {
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    response
}

/// Validates the handshake (RFC 6455 §4.2.1) and returns the value of `Sec-WebSocket-Accept`.
fn accept_key(head: &Request<()>) -> Result<HeaderValue, StatusCode> {
    if head.method() != Method::GET {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let is_supported = head.version() == Version::HTTP_11
        && head.headers().get(header::SEC_WEBSOCKET_VERSION).is_some_and(|version| version == "13");
    let is_nonce = |key: &&HeaderValue| {
        BASE64_STANDARD.decode(key.as_bytes()).is_ok_and(|nonce| nonce.len() == 16)
    };
    let key =
        head.headers().get(header::SEC_WEBSOCKET_KEY).filter(|key| is_supported && is_nonce(key));
    let key = key.ok_or(StatusCode::BAD_REQUEST)?;
    let hash =
        digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &[key.as_bytes(), ACCEPT_GUID].concat());
    Ok(HeaderValue::try_from(BASE64_STANDARD.encode(hash)).expect("base64 is a valid header value"))
}

/// Runs the call until it ends or the client closes the WebSocket, which cancels it.
async fn serve(
    stream: Stream,
    call: Result<Call, Status>,
    resources: ExchangeResources,
    timers: Arc<dyn Timers>,
) {
    let limit = json_limit(resources.message_limit);
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .write_buffer_size(0)
        .max_write_buffer_size(4 * MAX_FRAME_BYTES)
        .max_message_size(Some(limit))
        .max_frame_size(Some(limit));
    let socket = ChargedStream::new(stream, limit, &resources);
    let (sender, mut receiver) =
        WebSocketStream::from_raw_socket(socket, Role::Server, Some(config)).await.split();
    let mut writer =
        Writer { sender, timers: &*timers, budget: &resources.streamed, in_message: false };
    let (requests, body) = channel::bounded(1);
    let respond = async {
        let reply = match call {
            Ok(call) if call.route.streams_requests() => {
                call.run(body.boxed(), Framing::WebSocket).await
            }
            // A WebSocket cannot be half-closed, so the first message is the whole body.
            Ok(call) => call.run(body.take(1).boxed(), Framing::WebSocket).await,
            Err(status) => Reply::Error(status),
        };
        writer.send_reply(reply).await
    };
    let code = match future::or(respond, forward_requests(&mut receiver, requests)).await {
        Ok(()) => CloseCode::Normal,
        Err(Error::Capacity(_)) => CloseCode::Size,
        Err(Error::Protocol(_)) => CloseCode::Protocol,
        Err(Error::Utf8(_)) => CloseCode::Invalid,
        Err(Error::Io(error)) if error.kind() == io::ErrorKind::OutOfMemory => CloseCode::Again,
        Err(_) => CloseCode::Error,
    };
    let close = async {
        // This fails if the client closed first. Reading then sends tungstenite's own response.
        let _ = writer.sender.close(Some(CloseFrame { code, reason: "".into() })).await;
        while let Some(Ok(_)) = receiver.next().await {}
    };
    with_timeout(&*timers, CLOSE_TIMEOUT, close).await;
}

/// Passes the client's messages to the call, until the client closes the WebSocket.
async fn forward_requests(
    receiver: &mut WebSocketReceiver<ChargedStream>,
    requests: channel::Sender<io::Result<Bytes>>,
) -> Result<(), Error> {
    while let Some(message) = receiver.next().await {
        let message = message?;
        if message.is_close() {
            break;
        }
        if message.is_text() || message.is_binary() {
            // The channel is closed once the call wants no more requests.
            let _ = requests.send(Ok(message.into_data())).await;
        }
        // A flood of small messages must not starve the other connections of this thread.
        future::yield_now().await;
    }
    Ok(())
}

/// Sends the lines of a response as text messages.
struct Writer<'a> {
    sender: WebSocketSender<ChargedStream>,
    timers: &'a dyn Timers,
    budget: &'a Arc<Budget>,
    /// A message has begun and lacks its final fragment.
    in_message: bool,
}

impl Writer<'_> {
    async fn send_reply(&mut self, reply: Reply) -> Result<(), Error> {
        let mut chunks: Chunks = match reply {
            Reply::Error(status) => return self.send(errors::body(&status), true).await,
            Reply::StreamError(status) => stream::iter([Ok(errors::line(&status))]).boxed(),
            Reply::Whole(json) => return self.send(json, true).await,
            Reply::Chunked(chunks) | Reply::Streamed(chunks) => chunks,
        };
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk?;
            let ends_line = chunk.ends_with(b"\n");
            self.send(chunk.slice(..chunk.len() - usize::from(ends_line)), ends_line).await?;
        }
        if self.in_message { self.send(Bytes::new(), true).await } else { Ok(()) }
    }

    async fn send(&mut self, mut text: Bytes, ends_message: bool) -> Result<(), Error> {
        let _held = self.budget.charge(text.len());
        loop {
            let fragment = text.split_to(text.len().min(MAX_FRAME_BYTES));
            let opcode = OpCode::Data(if self.in_message { Data::Continue } else { Data::Text });
            self.in_message = !(ends_message && text.is_empty());
            let sent = self.sender.send(Message::Frame(Frame::message(
                fragment,
                opcode,
                !self.in_message,
            )));
            with_timeout(self.timers, RESPONSE_STALL_TIMEOUT, sent)
                .await
                .ok_or(io::Error::from(io::ErrorKind::TimedOut))??;
            if text.is_empty() {
                return Ok(());
            }
        }
    }
}
