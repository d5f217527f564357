//! gRPC message framing: a flag byte, a four-byte big-endian length, then the message.
//!
//! An oversized message is rejected from its prefix, before any of it is buffered. A compressed
//! message is inflated only up to the size limit.

use std::io::{ErrorKind, Read};

use bytes::{Buf, Bytes, BytesMut};
use flate2::bufread::MultiGzDecoder;

use super::status::{Code, Status};

/// Length of the message prefix (flag and length), in bytes.
pub const PREFIX: usize = 5;

/// The compression of a call's request messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// No compression.
    Identity,
    /// Each message may be compressed with gzip.
    Gzip,
}

impl Encoding {
    /// Parses the value of the `grpc-encoding` header. Fails with `Unimplemented` for other codecs.
    pub(crate) fn parse(header: Option<&[u8]>) -> Result<Encoding, Status> {
        match header {
            None | Some(b"" | b"identity") => Ok(Encoding::Identity),
            Some(b"gzip") => Ok(Encoding::Gzip),
            Some(other) => Err(Status::new(
                Code::Unimplemented,
                format!(
                    "grpc: Decompressor is not installed for grpc-encoding {:?}",
                    String::from_utf8_lossy(other)
                ),
            )),
        }
    }
}

/// Splits the bytes of a stream into messages.
pub struct Reader {
    limit: usize,
    encoding: Encoding,
    /// Input that has not been parsed yet.
    unread: Bytes,
    /// Length of the last input, which `unread` keeps allocated.
    pushed: usize,
    part: Part,
}

/// A message as it was sent.
pub(crate) struct Payload {
    pub compressed: bool,
    pub bytes: Bytes,
}

/// The sizes of an incomplete message, in bytes.
pub(crate) struct Partial {
    /// The length of its payload.
    pub length: usize,
    /// The part of the payload that has arrived.
    pub received: usize,
    /// The most that it can be after decompression.
    pub max_decoded: usize,
}

enum Part {
    Prefix { bytes: [u8; PREFIX], have: usize },
    Body { compressed: bool, length: usize, body: BytesMut },
}

const EMPTY_PREFIX: Part = Part::Prefix { bytes: [0; PREFIX], have: 0 };

impl Reader {
    /// Creates a reader for messages of at most `limit` bytes, both before and after decompression.
    pub fn new(limit: usize, encoding: Encoding) -> Reader {
        Reader { limit, encoding, unread: Bytes::new(), pushed: 0, part: EMPTY_PREFIX }
    }

    /// Adds input. Call it only after [`Reader::next_message`] has returned `None`.
    pub fn push(&mut self, bytes: Bytes) {
        debug_assert!(self.unread.is_empty());
        self.pushed = bytes.len();
        self.unread = bytes;
    }

    /// Bytes of input still in memory between two messages. Any unparsed rest keeps its whole
    /// buffer alive.
    pub fn held(&self) -> usize {
        if self.unread.is_empty() { 0 } else { self.pushed }
    }

    /// Returns the next complete message, or `None` if more input is needed.
    ///
    /// # Errors
    /// The message is too large, has invalid flags or cannot be decompressed.
    pub fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        match self.next_payload()? {
            Some(Payload { compressed: true, bytes }) => self.decompress(&bytes).map(Some),
            payload => Ok(payload.map(|payload| payload.bytes)),
        }
    }

    /// Decompresses a payload, up to the size limit.
    pub(crate) fn decompress(&self, payload: &[u8]) -> Result<Bytes, Status> {
        gunzip(payload, self.limit)
    }

    /// The message whose prefix has arrived and whose payload is incomplete, if there is one.
    pub(crate) fn partial(&self) -> Option<Partial> {
        let Part::Body { compressed, length, body } = &self.part else { return None };
        Some(Partial {
            length: *length,
            received: body.len(),
            max_decoded: if *compressed { self.limit } else { *length },
        })
    }

    /// Allocates the whole payload of the incomplete message. Without this call, the buffer grows
    /// as data arrives, so a prefix alone allocates nothing.
    pub(crate) fn allocate(&mut self) {
        if let Part::Body { length, body, .. } = &mut self.part
            && body.capacity() < *length
        {
            let start = std::mem::replace(body, BytesMut::with_capacity(*length));
            body.extend_from_slice(&start);
        }
    }

    /// Like [`Reader::next_message`], without decompression.
    pub(crate) fn next_payload(&mut self) -> Result<Option<Payload>, Status> {
        loop {
            match &mut self.part {
                Part::Prefix { bytes, have } => {
                    let take = self.unread.len().min(PREFIX - *have);
                    self.unread.copy_to_slice(&mut bytes[*have..*have + take]);
                    *have += take;
                    if *have < PREFIX {
                        return Ok(None);
                    }
                    let [flags, length @ ..] = *bytes;
                    self.start_body(flags, u32::from_be_bytes(length))?;
                }
                Part::Body { compressed, length, body } => {
                    let Some(bytes) = fill(body, *length, &mut self.unread) else {
                        return Ok(None);
                    };
                    let compressed = *compressed;
                    self.part = EMPTY_PREFIX;
                    return Ok(Some(Payload { compressed, bytes }));
                }
            }
        }
    }

    /// Whether the stream may end here, that is, outside a message. Like grpc-go, this ignores a
    /// partial prefix.
    pub fn may_end(&self) -> bool {
        self.unread.is_empty() && matches!(self.part, Part::Prefix { .. })
    }

    fn start_body(&mut self, flags: u8, length: u32) -> Result<(), Status> {
        let length = length as usize;
        if length > self.limit {
            let text =
                format!("grpc: received message larger than max ({length} vs. {})", self.limit);
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        let compressed = match (flags, self.encoding) {
            (0, _) => false,
            (1, Encoding::Gzip) => true,
            (1, Encoding::Identity) => {
                return Err(Status::new(
                    Code::Internal,
                    "grpc: compressed flag set with identity or empty encoding",
                ));
            }
            _ => {
                return Err(Status::new(
                    Code::Internal,
                    format!("grpc: received unexpected payload format {flags}"),
                ));
            }
        };
        self.part = Part::Body { compressed, length, body: BytesMut::new() };
        Ok(())
    }
}

/// Moves input into `body` and returns the message once it is complete. A message that arrived in
/// one buffer is returned as a slice of it, without copying.
fn fill(body: &mut BytesMut, length: usize, unread: &mut Bytes) -> Option<Bytes> {
    if body.is_empty() && unread.len() >= length {
        return Some(unread.split_to(length));
    }
    let take = unread.len().min(length - body.len());
    body.extend_from_slice(&unread[..take]);
    unread.advance(take);
    if unread.is_empty() {
        // An empty slice would keep its buffer alive.
        *unread = Bytes::new();
    }
    (body.len() == length).then(|| std::mem::take(body).freeze())
}

fn gunzip(message: &[u8], limit: usize) -> Result<Bytes, Status> {
    let decoder = MultiGzDecoder::new(message);
    // grpc-go reads the gzip header first and reports a failure there with a different text.
    let failing_at = if decoder.header().is_some() {
        "read decompressed data"
    } else {
        "decompress the message"
    };
    let mut inflated = Vec::new();
    decoder.take(limit as u64 + 1).read_to_end(&mut inflated).map_err(|error| {
        Status::new(
            Code::Internal,
            format!("grpc: failed to {failing_at}: {}", go_error_text(&error, message)),
        )
    })?;
    if inflated.len() > limit {
        let text = format!("grpc: received message after decompression larger than max {limit}");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    Ok(inflated.into())
}

/// Go's error text for gzip data that is empty, truncated or not gzip.
fn go_error_text(error: &std::io::Error, data: &[u8]) -> String {
    match error.kind() {
        ErrorKind::UnexpectedEof if data.is_empty() => "EOF".to_owned(),
        ErrorKind::UnexpectedEof => "unexpected EOF".to_owned(),
        ErrorKind::InvalidInput => "gzip: invalid header".to_owned(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn framed(messages: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for message in messages {
            bytes.push(0);
            bytes.extend((message.len() as u32).to_be_bytes());
            bytes.extend(message);
        }
        bytes
    }

    #[test]
    fn messages_survive_any_fragmentation() {
        let messages: Vec<Vec<u8>> = [0, 1, 4, 5, 6, 300, 70_000, 200_000, 0]
            .iter()
            .map(|size| vec![*size as u8; *size])
            .collect();
        let bytes = Bytes::from(framed(&messages));
        for step in [1, 2, 3, 5, 7, 1000, 16_384, usize::MAX] {
            let mut reader = Reader::new(200_000, Encoding::Identity);
            let mut read = Vec::new();
            let mut rest = bytes.clone();
            while !rest.is_empty() {
                reader.push(rest.split_to(step.min(rest.len())));
                while let Some(message) = reader.next_message().unwrap() {
                    read.push(message.to_vec());
                }
            }
            assert!(read == messages && reader.may_end(), "in steps of {step}");
        }
    }

    #[test]
    fn input_is_held_until_fully_parsed() {
        let mut reader = Reader::new(1000, Encoding::Identity);
        reader.push(framed(&[vec![1; 100], vec![2; 100]]).into());
        let held = [(); 3].map(|()| {
            reader.next_message().unwrap();
            reader.held()
        });
        assert_eq!(held, [210, 0, 0]);
    }

    #[test]
    fn stream_may_end_only_between_messages() {
        for (bytes, may_end) in
            [(&[][..], true), (&[0], true), (&[0, 0, 0, 0, 1], false), (&[0, 0, 0, 0, 1, 7], true)]
        {
            let mut reader = Reader::new(10, Encoding::Identity);
            reader.push(Bytes::copy_from_slice(bytes));
            while reader.next_message().unwrap().is_some() {}
            assert_eq!(reader.may_end(), may_end, "{bytes:?}");
        }
    }
}
