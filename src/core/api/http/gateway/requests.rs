//! Reads the JSON objects of a request body and encodes each as a protobuf message.
//!
//! The text of a small object is charged to the request budget as it arrives. A large object is
//! read on only once it has an [`Admission`] for its greatest possible length. The decoded form is
//! charged before it is parsed. serde_json limits the nesting to 128 levels.

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use http::{HeaderMap, header};
use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor};

use super::integers;
use crate::grpc::{Code, Status};
use crate::memory::Reservation;
use crate::metrics::Rejection;
use crate::rpc::intake::{Admission, Intake, STREAM_WINDOW, reject};
use crate::rpc::service::{BUFFER_GROWTH, Chunks, ExchangeResources};

/// Memory of a decoded object, in bytes: one B-tree node of a `DynamicMessage`.
const OBJECT_BYTES: usize = 1024;
/// Memory of each further field or list element, in bytes, in a list that is half full.
const VALUE_BYTES: usize = 128;
/// How much of a body is read and ignored after its request, in multiples of [`json_limit`].
const MAX_DISCARDED_REQUESTS: usize = 4;

/// The longest JSON text of a message of at most `message_limit` bytes. Base64 adds a third, and
/// the rest is for field names.
pub fn json_limit(message_limit: usize) -> usize {
    message_limit.saturating_add(message_limit / 2)
}

/// The size of a body, as far as the transport declares it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// The body has this many bytes.
    Length(usize),
    /// The length is unknown.
    Chunked,
    /// Each chunk is a WebSocket message, and a large one has been admitted already.
    WebSocket,
}

impl Framing {
    /// The framing of an HTTP body.
    pub fn of(headers: &HeaderMap) -> Framing {
        let length = headers
            .get(header::CONTENT_LENGTH)
            .filter(|_| !headers.contains_key(header::TRANSFER_ENCODING));
        length
            .and_then(|length| length.to_str().ok()?.parse().ok())
            .map_or(Framing::Chunked, Framing::Length)
    }
}

/// Covers a request message, small or large.
pub type RequestCharge = (Reservation, Option<Box<Admission>>);

/// The request messages of one call.
pub struct JsonRequests {
    body: Chunks,
    framing: Framing,
    is_body_over: bool,
    descriptor: MessageDescriptor,
    message_limit: usize,
    /// The part of the last chunk that has not been scanned.
    unread: Bytes,
    /// The start of the current object.
    object: Vec<u8>,
    scanner: Scanner,
    /// Covers `unread`, `object` and the message that was returned last.
    held: Reservation,
    /// Takes the place of `held` for a large object.
    large: Option<Box<Admission>>,
    intake: Arc<Intake>,
}

impl JsonRequests {
    pub fn new(
        body: Chunks,
        framing: Framing,
        descriptor: MessageDescriptor,
        resources: &ExchangeResources,
    ) -> JsonRequests {
        JsonRequests {
            body,
            framing,
            is_body_over: false,
            descriptor,
            message_limit: resources.message_limit,
            unread: Bytes::new(),
            object: Vec::new(),
            scanner: Scanner::default(),
            held: resources.requests.charge(0),
            large: None,
            intake: resources.intake.clone(),
        }
    }

    /// Reads the request of a method that takes one, with the reservation that covers it. As in
    /// etcd, an empty body is an empty message, and anything after the first object is ignored.
    ///
    /// # Errors
    /// As [`JsonRequests::poll_next`].
    pub async fn single(mut self) -> Result<(Bytes, RequestCharge), Status> {
        let message = poll_fn(|cx| self.poll_next(cx)).await.unwrap_or_else(|| Ok(Bytes::new()));
        let reservation =
            self.held.split(message.as_ref().map_or(0, Bytes::len).min(self.held.bytes()));
        let large = self.large.take().filter(|_| message.is_ok());
        // A client that is still sending when the connection closes may never see the response. And
        // HTTP/1.1 notices a disconnect during the call only if the body was read to its end.
        let mut left = json_limit(self.message_limit).saturating_mul(MAX_DISCARDED_REQUESTS);
        while let Some(bytes) = poll_fn(|cx| self.poll_discard(cx)).await {
            let Some(rest) = left.checked_sub(bytes?) else { return Err(self.too_large()) };
            left = rest;
        }
        Ok((message?, (reservation, large)))
    }

    /// Returns the next message, or `None` at the end of the body. The message stays charged until
    /// the next call.
    ///
    /// # Errors
    /// `InvalidArgument` for malformed JSON, `ResourceExhausted` for a message over the size limit,
    /// `Canceled` for an incomplete body, and `too many requests` if there is no memory for it.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            if self.object.is_empty() {
                self.unread.advance(self.unread.len() - self.unread.trim_ascii_start().len());
                match self.large.take() {
                    Some(_) => self.held.resize(BUFFER_GROWTH * self.unread.len()),
                    None => self.held.shrink_to(BUFFER_GROWTH * self.unread.len()),
                }
            }
            if !self.unread.is_empty() {
                match self.scan().transpose() {
                    Some(message) => return Poll::Ready(Some(message)),
                    None => continue,
                }
            }
            // A waiting request is read up to its first window, which would otherwise stay unread.
            if self.may_be_large()
                && self.poll_admitted(cx)?.is_pending()
                && self.object.len() >= STREAM_WINDOW
            {
                return Poll::Pending;
            }
            match self.poll_body(cx)? {
                Poll::Ready(Some(chunk)) => self.take(chunk)?,
                Poll::Ready(None) if self.object.is_empty() => return Poll::Ready(None),
                Poll::Ready(None) => return Poll::Ready(Some(Err(malformed("unexpected EOF")))),
                Poll::Pending => {
                    if let Some(large) = &mut self.large {
                        large.check_arrival(cx)?;
                    }
                    return Poll::Pending;
                }
            }
        }
    }

    /// Whether the incomplete object queues for admission. It does so early, so that the starts of
    /// many large objects do not fill the budget for small ones. If it ends within the first
    /// window after all, it has not had to wait.
    fn may_be_large(&self) -> bool {
        match self.framing {
            Framing::Length(length) => length > STREAM_WINDOW && !self.object.is_empty(),
            Framing::Chunked | Framing::WebSocket => self.object.len() >= STREAM_WINDOW / 4,
        }
    }

    /// Ready when there is memory for the rest of the current object.
    fn poll_admitted(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let large = match &mut self.large {
            Some(large) => large,
            None => {
                let limit = json_limit(self.message_limit);
                let longest = if let Framing::Length(length) = self.framing {
                    length.min(limit)
                } else {
                    limit
                };
                self.object.shrink_to_fit();
                self.held.shrink_to(0);
                self.large.insert(
                    self.intake
                        .enqueue(longest.saturating_mul(BUFFER_GROWTH), self.object.len())?,
                )
            }
        };
        large.poll_admitted(cx)
    }

    fn take(&mut self, chunk: Bytes) -> Result<(), Status> {
        match &mut self.large {
            Some(large) => large.receive(chunk.len())?,
            None if self.framing == Framing::WebSocket && chunk.len() > STREAM_WINDOW => {}
            None if self.held.grow(BUFFER_GROWTH * chunk.len()) => {}
            None => return Err(reject(Rejection::RequestMemory)),
        }
        self.unread = chunk;
        Ok(())
    }

    /// Frees the buffers and drops the next chunk. Returns its length, or `None` at the end of the
    /// body.
    pub fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<usize, Status>>> {
        (self.unread, self.object) = (Bytes::new(), Vec::new());
        self.held.shrink_to(0);
        self.large = None;
        self.poll_body(cx).map_ok(|chunk| chunk.len())
    }

    fn poll_body(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        if self.is_body_over {
            return Poll::Ready(None);
        }
        let chunk = ready!(self.body.poll_next_unpin(cx));
        self.is_body_over = !matches!(chunk, Some(Ok(_)));
        Poll::Ready(chunk).map_err(|error| {
            Status::new(Code::Canceled, format!("cannot read the request body: {error}"))
        })
    }

    fn too_large(&self) -> Status {
        let limit = json_limit(self.message_limit);
        let text = format!(
            "the JSON request is larger than {limit} bytes: send less, or raise --max-request-bytes"
        );
        Status::new(Code::ResourceExhausted, text)
    }

    /// Moves unread bytes to the current object, and returns its message if that completes it.
    fn scan(&mut self) -> Result<Option<Bytes>, Status> {
        if self.object.is_empty() && self.unread[0] != b'{' {
            return Err(malformed(format_args!(
                "expected a JSON object, found '{}'",
                self.unread[0].escape_ascii()
            )));
        }
        let end = self.scanner.find_end(&self.unread);
        let part = self.unread.split_to(end.unwrap_or(self.unread.len()));
        if self.object.len() + part.len() > json_limit(self.message_limit) {
            return Err(self.too_large());
        }
        self.object.extend_from_slice(&part);
        if end.is_none() { Ok(None) } else { self.encode_object().map(Some) }
    }

    fn encode_object(&mut self) -> Result<Bytes, Status> {
        const OPTIONS: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);
        let mut decoded_form = self.held.split(0);
        if !decoded_form.grow(mem::take(&mut self.scanner).decoded_bytes) {
            return Err(reject(Rejection::RequestMemory));
        }
        let mut object = mem::take(&mut self.object);
        if let Some(plain) = integers::make_plain(&object, &self.descriptor).map_err(malformed)? {
            object = plain;
        }
        let mut parser = serde_json::Deserializer::from_slice(&object);
        let message = DynamicMessage::deserialize_with_options(
            self.descriptor.clone(),
            &mut parser,
            &OPTIONS,
        )
        .map_err(malformed)?;
        drop(object);
        let encoded = message.encode_to_vec();
        if encoded.len() > self.message_limit {
            let text = format!(
                "grpc: received message larger than max ({} vs. {})",
                encoded.len(),
                self.message_limit
            );
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        if let Some(large) = &mut self.large {
            large.shrink_to(encoded.len() + self.unread.len());
        }
        Ok(encoded.into())
    }
}

fn malformed(cause: impl std::fmt::Display) -> Status {
    Status::new(Code::InvalidArgument, format!("cannot decode the request: {cause}"))
}

/// Finds the end of a JSON object that arrives in chunks. It does not validate the syntax.
#[derive(Default)]
struct Scanner {
    /// Open objects and lists.
    depth: usize,
    in_string: bool,
    is_escaped: bool,
    /// Upper bound on the memory of the decoded form, without the contents of its strings.
    decoded_bytes: usize,
}

impl Scanner {
    /// Returns the number of bytes up to the end of the object, if it ends in `chunk`. The first
    /// chunk must start with `{`.
    fn find_end(&mut self, chunk: &[u8]) -> Option<usize> {
        for (at, byte) in chunk.iter().enumerate() {
            if self.in_string {
                self.in_string = self.is_escaped || *byte != b'"';
                self.is_escaped = !self.is_escaped && *byte == b'\\';
                continue;
            }
            match byte {
                b'"' => self.in_string = true,
                b'{' | b'[' => {
                    self.depth += 1;
                    self.decoded_bytes = self.decoded_bytes.saturating_add(OBJECT_BYTES);
                }
                b',' => self.decoded_bytes = self.decoded_bytes.saturating_add(VALUE_BYTES),
                b'}' | b']' if self.depth == 1 => return Some(at + 1),
                b'}' | b']' => self.depth -= 1,
                _ => {}
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_is_found_wherever_the_chunks_are_cut() {
        let object = br#"{"a":"}\"{\\","b":[{},{"c":"]"}]}"#;
        let body = [&object[..], b"{}"].concat();
        for cut in 1..object.len() {
            let mut scanner = Scanner::default();
            assert_eq!(scanner.find_end(&body[..cut]), None);
            assert_eq!(scanner.find_end(&body[cut..]), Some(object.len() - cut));
            assert_eq!(scanner.decoded_bytes, 4 * OBJECT_BYTES + 2 * VALUE_BYTES);
        }
    }

    #[test]
    fn the_estimate_covers_a_decoded_message() {
        const BTREE_NODE_ENTRIES: usize = 11;
        let entry = size_of::<(u32, prost_reflect::Value)>();
        assert!(
            OBJECT_BYTES >= BTREE_NODE_ENTRIES * entry
                && VALUE_BYTES >= 2 * size_of::<prost_reflect::Value>(),
            "{entry}"
        );
    }
}
