//! Writes encoded response messages as proto3 JSON.
//!
//! A large message is never decoded as a whole. [`Transcoder`] walks its wire format and hands
//! prost-reflect a few rows at a time, so memory use does not depend on the number of rows.

use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, SerializeOptions};

use crate::memory::{Budget, Reservation};
use crate::rpc::service::CHUNK_BYTES;

/// Most bytes of protobuf that are decoded at once, unless they are a single key or value.
pub const BATCH_BYTES: usize = 16 * 1024;

/// While a row is transcoded, it is in memory as a piece, as input, and twice as base64.
const ROW_COPIES: usize = 5;

/// The text before and after a message.
#[derive(Clone, Copy)]
pub struct Envelope(&'static [u8], &'static [u8]);

impl Envelope {
    /// For the response of a unary method.
    pub const NONE: Envelope = Envelope(b"", b"");
    /// For one line of a stream.
    pub const RESULT: Envelope = Envelope(b"{\"result\":", b"}\n");
}

/// Transcodes a small message.
pub fn to_json(descriptor: &MessageDescriptor, message: impl Buf, envelope: Envelope) -> Bytes {
    const OPTIONS: SerializeOptions = SerializeOptions::new().use_proto_field_name(true);
    let mut json = Vec::with_capacity(128 + 2 * message.remaining());
    json.extend_from_slice(envelope.0);
    let message = DynamicMessage::decode(descriptor.clone(), message)
        .expect("handlers encode valid messages");
    message
        .serialize_with_options(&mut serde_json::Serializer::new(&mut json), &OPTIONS)
        .expect("the type has a JSON form");
    json.extend_from_slice(envelope.1);
    json.into()
}

/// Transcodes one large message. The elements of each repeated field must be adjacent, as prost and
/// the handlers' own encoders write them.
pub struct Transcoder {
    pieces: BoxStream<'static, Bytes>,
    /// Bytes taken from `pieces` and not transcoded yet.
    input: BytesMut,
    retained_budget: Arc<Budget>,
    /// Covers `input`.
    held: Reservation,
    /// The messages that have begun and not ended, outermost first.
    open: Vec<OpenMessage>,
    output: Vec<u8>,
    envelope: Envelope,
    /// Bytes to reserve while a chunk is produced.
    chunk_memory: usize,
}

struct OpenMessage {
    descriptor: MessageDescriptor,
    /// Bytes of the message that have not been transcoded.
    left: usize,
    /// The field that was written last. If it is repeated, its list is still open.
    last: Option<FieldDescriptor>,
}

impl Transcoder {
    /// Prepares to transcode the `total` bytes of `pieces`. Buffered input is charged to
    /// `retained_budget`.
    pub fn new(
        descriptor: MessageDescriptor,
        total: usize,
        pieces: BoxStream<'static, Bytes>,
        envelope: Envelope,
        retained_budget: &Arc<Budget>,
    ) -> Transcoder {
        Transcoder {
            pieces,
            input: BytesMut::new(),
            retained_budget: retained_budget.clone(),
            held: retained_budget.charge(0),
            open: vec![OpenMessage { descriptor, left: total, last: None }],
            output: [envelope.0, b"{"].concat(),
            envelope,
            chunk_memory: 2 * CHUNK_BYTES,
        }
    }

    /// Reserves enough for pieces of up to `bytes`. A piece holds at least one row, however long.
    pub fn with_longest_piece(self, bytes: usize) -> Transcoder {
        let chunk_memory =
            if bytes > CHUNK_BYTES { bytes.saturating_mul(ROW_COPIES) } else { self.chunk_memory };
        Transcoder { chunk_memory, ..self }
    }

    /// The JSON in chunks. With a `response_budget`, each is produced only when that has capacity.
    /// The stream fails if `pieces` ends early, as it does when the store cannot be read.
    pub fn into_chunks(
        self,
        response_budget: Option<Arc<Budget>>,
    ) -> impl Stream<Item = io::Result<Bytes>> + Send {
        stream::try_unfold((self, response_budget), async |(mut transcoder, budget)| {
            if transcoder.open.is_empty() {
                return Ok(None);
            }
            // Other connections of this thread get a turn, however fast this client reads.
            futures_lite::future::yield_now().await;
            let _reserved = match &budget {
                Some(budget) => Some(budget.reserve(transcoder.chunk_memory).await),
                None => None,
            };
            let chunk = transcoder.next_chunk().await?;
            Ok(Some((chunk, (transcoder, budget))))
        })
    }

    async fn next_chunk(&mut self) -> io::Result<Bytes> {
        while self.output.len() < CHUNK_BYTES
            && let Some(left) = self.open.last().map(|message| message.left)
        {
            if left == 0 {
                self.end_message();
                continue;
            }
            let window = left.min(BATCH_BYTES);
            self.fill(window).await?;
            match whole_fields(&self.input[..window]) {
                0 => self.large_field().await?,
                length => self.write_fields(length),
            }
        }
        if self.held.bytes() > 4 * CHUNK_BYTES && self.input.len() < CHUNK_BYTES {
            // A client that stops reading must not keep the buffer of a long row.
            self.input = BytesMut::from(&self.input[..]);
            self.held.shrink_to(self.input.capacity());
        }
        self.output.shrink_to_fit();
        Ok(std::mem::take(&mut self.output).into())
    }

    /// Reads until `input` holds at least `length` bytes.
    async fn fill(&mut self, length: usize) -> io::Result<()> {
        while self.input.len() < length {
            let piece = self.pieces.next().await.ok_or(io::ErrorKind::UnexpectedEof)?;
            self.input.extend_from_slice(&piece);
            self.held = self.retained_budget.charge(self.input.capacity());
        }
        Ok(())
    }

    /// Handles a field that is longer than a batch: enters a message, or writes any other value.
    async fn large_field(&mut self) -> io::Result<()> {
        let mut value = &self.input[..];
        let (number, _) = decode_key(&mut value)?;
        let length = decode_varint(&mut value)? as usize;
        let prefix = self.input.len() - value.len();
        let message = self.open.last_mut().expect("a field belongs to a message");
        if let Some(field) = message.descriptor.get_field(number)
            && let Kind::Message(descriptor) = field.kind()
        {
            message.left -= prefix + length;
            message.begin_value(field, &mut self.output);
            self.output.push(b'{');
            self.input.advance(prefix);
            self.open.push(OpenMessage { descriptor, left: length, last: None });
        } else {
            self.fill(prefix + length).await?;
            self.write_fields(prefix + length);
        }
        Ok(())
    }

    /// Writes the first `length` bytes of the input, which are whole values of one field.
    fn write_fields(&mut self, length: usize) {
        let message = self.open.last_mut().expect("a field belongs to a message");
        message.left -= length;
        let values = self.input.split_to(length).freeze();
        let field = decode_key(&mut &values[..])
            .ok()
            .and_then(|(number, _)| message.descriptor.get_field(number));
        // This is `{"name":VALUE}` or `{"name":[VALUES]}`, or `{}` for a default value.
        let json = to_json(&message.descriptor, values, Envelope::NONE);
        let Some(field) = field.filter(|_| json != "{}") else { return };
        let brackets = usize::from(field.is_list());
        let values =
            &json["{\"\":".len() + field.name().len() + brackets..json.len() - 1 - brackets];
        message.begin_value(field, &mut self.output);
        self.output.extend_from_slice(values);
    }

    fn end_message(&mut self) {
        let message = self.open.pop().expect("a message is open");
        if message.last.is_some_and(|field| field.is_list()) {
            self.output.push(b']');
        }
        self.output.push(b'}');
        if self.open.is_empty() {
            self.output.extend_from_slice(self.envelope.1);
        }
    }
}

impl OpenMessage {
    /// Writes what precedes a value of `field`: a comma within its list, or else its name.
    fn begin_value(&mut self, field: FieldDescriptor, output: &mut Vec<u8>) {
        match &self.last {
            Some(last) if last.is_list() && *last == field => return output.push(b','),
            Some(last) if last.is_list() => output.extend_from_slice(b"],"),
            Some(_) => output.push(b','),
            None => {}
        }
        for part in ["\"", field.name(), if field.is_list() { "\":[" } else { "\":" }] {
            output.extend_from_slice(part.as_bytes());
        }
        self.last = Some(field);
    }
}

/// The length of the complete fields at the start of `bytes` that have the number of the first.
fn whole_fields(bytes: &[u8]) -> usize {
    let mut rest = bytes;
    let mut first = None;
    let mut length = 0;
    while let Ok((number, wire_type)) = decode_key(&mut rest)
        && number == *first.get_or_insert(number)
        && skip_field(wire_type, number, &mut rest, DecodeContext::default()).is_ok()
    {
        length = bytes.len() - rest.len();
    }
    length
}

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt;
    use prost::Message;

    use super::super::routes;
    use super::*;
    use crate::pb::etcdserverpb::response_op::Response;
    use crate::pb::etcdserverpb::{RangeResponse, ResponseHeader, ResponseOp, TxnResponse};
    use crate::pb::mvccpb::KeyValue;

    /// A transaction response with long lists, long values and empty messages at several depths.
    fn large_response() -> Vec<u8> {
        let row = |size: usize| KeyValue {
            key: "k".into(),
            value: vec![7; size].into(),
            version: 1,
            ..KeyValue::default()
        };
        let header = Some(ResponseHeader { revision: 5, ..ResponseHeader::default() });
        let kvs = (0..6000)
            .map(|at| row(if at % 2500 == 1 { 3 * BATCH_BYTES } else { at % 40 }))
            .collect();
        let op = |response| ResponseOp { response: Some(response) };
        let range =
            op(Response::ResponseRange(RangeResponse { header, kvs, more: true, count: 6000 }));
        let nested = TxnResponse {
            header,
            succeeded: false,
            responses: vec![range.clone(), ResponseOp::default()],
        };
        let responses = vec![
            op(Response::ResponseRange(RangeResponse::default())),
            range,
            op(Response::ResponseTxn(nested)),
        ];
        TxnResponse { header, succeeded: true, responses }.encode_to_vec()
    }

    fn transcode(message: &[u8], total: usize, piece_bytes: usize) -> io::Result<Vec<Bytes>> {
        let descriptor = routes::find("kv/txn").unwrap().response.clone();
        let pieces = stream::iter(
            message.chunks(piece_bytes).map(Bytes::copy_from_slice).collect::<Vec<_>>(),
        )
        .boxed();
        let budget = Budget::new(usize::MAX);
        let chunks = Transcoder::new(descriptor, total, pieces, Envelope::RESULT, &budget)
            .into_chunks(Some(budget.clone()));
        let chunks = smol::block_on(chunks.try_collect());
        assert!(budget.is_idle());
        chunks
    }

    #[test]
    fn chunks_add_up_to_the_json_of_the_whole_message() {
        let message = large_response();
        let whole =
            to_json(&routes::find("kv/txn").unwrap().response, &message[..], Envelope::RESULT);
        for piece_bytes in [13, CHUNK_BYTES, message.len()] {
            let chunks = transcode(&message, message.len(), piece_bytes).unwrap();
            assert!(chunks.len() > 5 && chunks.iter().all(|chunk| chunk.len() < 3 * CHUNK_BYTES));
            assert!(chunks.concat() == whole, "pieces of {piece_bytes} bytes");
        }
    }

    #[test]
    fn a_truncated_message_is_an_error() {
        let message = large_response();
        assert!(transcode(&message[..message.len() / 2], message.len(), CHUNK_BYTES).is_err());
    }
}
