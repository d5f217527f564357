//! Writes a gRPC response to an HTTP/2 stream: headers, message bytes, trailers.

use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;

use super::h2::ResponseWriter;
use super::segment::Segment;
use super::traits::ClientGone;
use crate::grpc::metadata::percent_encode;
use crate::grpc::{Code, Status};

const CONTENT_TYPE: &[u8] = b"application/grpc";
/// Longest content subtype that is echoed. A longer one would use more memory than the call
/// reserved.
const MAX_SUBTYPE_BYTES: usize = 100;
const OK: u16 = 200;

/// The response half of a gRPC call.
pub struct Sender {
    writer: ResponseWriter,
    /// Whether the response headers have been sent.
    is_started: bool,
    content_type: Bytes,
}

impl Sender {
    /// Creates a sender. Like grpc-go, the response echoes the request's content subtype.
    pub fn new(writer: ResponseWriter, request_content_type: &[u8]) -> Sender {
        Sender { writer, is_started: false, content_type: content_type(request_content_type) }
    }

    /// Ready when the client has reset the stream or the connection has closed.
    pub fn poll_client_gone(&mut self, cx: &Context<'_>) -> Poll<()> {
        self.writer.poll_client_gone(cx)
    }

    /// Sends `segment` as flow control allows, after the headers if they are still due.
    pub async fn send(&mut self, mut segment: Segment) -> Result<(), ClientGone> {
        self.start();
        poll_fn(|cx| self.writer.poll_send(&mut segment, cx)).await
    }

    /// Ends the call with a status. If nothing was sent before, this is a Trailers-Only response.
    pub fn finish(self, outcome: Result<(), &Status>) {
        let (code, message) = match outcome {
            Ok(()) => (Code::Ok, None),
            Err(status) => (status.code, Some(&*status.message)),
        };
        if !self.is_started {
            return self.send_status(OK, code, message, None);
        }
        let message = message.map(percent_encode);
        self.writer
            .trailers(status_fields(code, message.as_ref().map(|message| message.as_bytes())));
    }

    /// Rejects the call before it starts, with an HTTP status code as well as a gRPC status.
    pub fn reject(self, http: u16, status: &Status) {
        // Needed by a client whose compression is unsupported, and harmless for others.
        let accepts = (status.code == Code::Unimplemented).then_some((
            &b"grpc-accept-encoding"[..],
            &b"gzip"[..],
            false,
        ));
        self.send_status(http, status.code, Some(&status.message), accepts);
    }

    /// Resets the stream, for a message that was partly sent and cannot be completed.
    pub fn reset(self) {
        self.writer.reset();
    }

    fn start(&mut self) {
        if !std::mem::replace(&mut self.is_started, true) {
            let content_type = content_type_field(&self.content_type);
            self.writer.head(OK, [content_type], false);
        }
    }

    fn send_status(
        mut self,
        http: u16,
        code: Code,
        message: Option<&str>,
        more: Option<(&[u8], &[u8], bool)>,
    ) {
        let message = message.map(percent_encode);
        let status = status_fields(code, message.as_ref().map(|message| message.as_bytes()));
        let fields = [content_type_field(&self.content_type)].into_iter().chain(status).chain(more);
        self.writer.head(http, fields, true);
    }
}

fn content_type(request_content_type: &[u8]) -> Bytes {
    match request_content_type.strip_prefix(CONTENT_TYPE) {
        Some([b'+' | b';', subtype @ ..]) if (1..=MAX_SUBTYPE_BYTES).contains(&subtype.len()) => {
            [CONTENT_TYPE, b"+", subtype].concat().into()
        }
        _ => Bytes::from_static(CONTENT_TYPE),
    }
}

fn content_type_field(content_type: &[u8]) -> (&[u8], &[u8], bool) {
    (b"content-type", content_type, content_type == CONTENT_TYPE)
}

fn status_fields(code: Code, message: Option<&[u8]>) -> impl Iterator<Item = (&[u8], &[u8], bool)> {
    let status = (&b"grpc-status"[..], code.digits().as_bytes(), code == Code::Ok);
    [status].into_iter().chain(message.map(|message| (&b"grpc-message"[..], message, false)))
}
