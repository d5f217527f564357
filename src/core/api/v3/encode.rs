//! Hand-written encoders for the most frequent responses. They produce exactly prost's bytes.
//!
//! prost measures a header before writing it byte by byte, which these avoid. A row in the store is
//! already an encoded `mvccpb.KeyValue`, so a range response is a header, each row with a tag in
//! front, and two numbers. That saves 4% of the instructions of a range.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::encoded_len_varint;

use crate::error::Fault;
use crate::mvcc::Rows;
use crate::pb::etcdserverpb::response_op::Response;
use crate::pb::etcdserverpb::{PutResponse, ResponseHeader, ResponseOp, TxnResponse};
use crate::pb::field::write_varint;
use crate::rpc::service::UnaryResponse;

/// The tag of every response's `header`, and of `RangeStreamResponse.range_response`: field 1,
/// length-delimited.
const FIRST_FIELD: u8 = 1 << 3 | 2;
/// `RangeResponse.kvs`.
const KVS: u8 = 2 << 3 | 2;
/// `RangeResponse.more`.
const MORE: u8 = 3;
/// `RangeResponse.count`.
const COUNT: u8 = 4;
/// `TxnResponse.succeeded`.
const SUCCEEDED: u8 = 2;
/// `TxnResponse.responses`.
const RESPONSES: u8 = 3 << 3 | 2;
/// `ResponseOp.response_put`.
const RESPONSE_PUT: u8 = 2 << 3 | 2;
/// `LeaseKeepAliveResponse.ID`.
const ID: u8 = 2;
/// `LeaseKeepAliveResponse.TTL`.
const TTL: u8 = 3;

/// Largest varint field with its tag, in bytes.
const MAX_VARINT_FIELD: usize = 11;
/// Largest header with its tag and length, in bytes.
const MAX_HEADER: usize = 2 + 4 * MAX_VARINT_FIELD;

/// A short message that is built on the stack.
struct StackMessage {
    bytes: [u8; MAX_HEADER + 2 * MAX_VARINT_FIELD],
    length: usize,
}

impl StackMessage {
    fn new() -> StackMessage {
        StackMessage { bytes: [0; MAX_HEADER + 2 * MAX_VARINT_FIELD], length: 0 }
    }

    fn push(&mut self, byte: u8) {
        self.bytes[self.length] = byte;
        self.length += 1;
    }

    /// Appends a varint field, unless it is zero.
    fn number(&mut self, field: u8, number: u64) {
        if number == 0 {
            return;
        }
        // One bounds check for the whole field, and a position that stays in a register.
        let bytes = &mut self.bytes[self.length..self.length + MAX_VARINT_FIELD];
        bytes[0] = field << 3;
        let mut written = 1;
        write_varint(number, |byte| {
            bytes[written] = byte;
            written += 1;
        });
        self.length += written;
    }

    fn header(&mut self, header: &ResponseHeader) {
        self.push(FIRST_FIELD);
        let length_at = self.length;
        self.push(0);
        self.number(1, header.cluster_id);
        self.number(2, header.member_id);
        self.number(3, header.revision.cast_unsigned());
        self.number(4, header.raft_term);
        self.bytes[length_at] = (self.length - length_at - 1) as u8;
    }

    fn bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// Encodes any response with prost.
pub fn message(message: &impl Message) -> UnaryResponse {
    UnaryResponse::Whole(message.encode_to_vec().into())
}

/// Encodes a `PutResponse`.
pub fn put(response: &PutResponse) -> UnaryResponse {
    let (Some(header), None) = (&response.header, &response.prev_kv) else {
        return message(response);
    };
    let mut short = StackMessage::new();
    short.header(header);
    UnaryResponse::Whole(Bytes::copy_from_slice(short.bytes()))
}

/// Encodes a `TxnResponse`. Each create and update of Kubernetes is a transaction with one put.
/// Without `prev_kv`, all puts of a transaction have the same response.
pub fn txn(response: &TxnResponse) -> UnaryResponse {
    let [first @ ResponseOp { response: Some(Response::ResponsePut(put)) }, others @ ..] =
        &response.responses[..]
    else {
        return message(response);
    };
    let (Some(header), Some(put_header), None) = (&response.header, &put.header, &put.prev_kv)
    else {
        return message(response);
    };
    if others.iter().any(|other| other != first) {
        return message(response);
    }
    let mut outer = StackMessage::new();
    let mut inner = StackMessage::new();
    inner.header(put_header);
    outer.header(header);
    outer.number(SUCCEEDED, u64::from(response.succeeded));
    // A header is so short that both lengths take one byte.
    let tags = [RESPONSES, inner.length as u8 + 2, RESPONSE_PUT, inner.length as u8];
    let puts = response.responses.len();
    let mut encoded = Vec::with_capacity(outer.length + puts * (tags.len() + inner.length));
    encoded.extend_from_slice(outer.bytes());
    for _ in 0..puts {
        encoded.extend_from_slice(&tags);
        encoded.extend_from_slice(inner.bytes());
    }
    UnaryResponse::Whole(encoded.into())
}

/// Encodes a `LeaseKeepAliveResponse`.
pub fn keep_alive(header: &ResponseHeader, id: i64, ttl: i64) -> Bytes {
    let mut short = StackMessage::new();
    short.header(header);
    short.number(ID, id.cast_unsigned());
    short.number(TTL, ttl.cast_unsigned());
    Bytes::copy_from_slice(short.bytes())
}

/// Appends the header that starts a `RangeResponse`.
pub fn header(buf: &mut BytesMut, header: &ResponseHeader) {
    let mut short = StackMessage::new();
    short.header(header);
    buf.put_slice(short.bytes());
}

/// Appends rows until `max_rows` are taken or `buf` holds at least `max_bytes`. Returns the number
/// taken.
///
/// # Errors
/// A fault if the checkpoint cannot be read.
pub fn rows(
    buf: &mut BytesMut,
    rows: &mut Rows,
    max_rows: usize,
    max_bytes: usize,
) -> Result<usize, Fault> {
    if max_rows == 0 || buf.len() >= max_bytes {
        return Ok(0);
    }
    let mut taken = 0;
    rows.take_while(|row| {
        buf.reserve(framed_len(row.len()));
        buf.put_u8(KVS);
        write_varint(row.len() as u64, |byte| buf.put_u8(byte));
        buf.put_slice(row);
        taken += 1;
        taken < max_rows && buf.len() < max_bytes
    })?;
    Ok(taken)
}

/// The encoded size of a row of `row` bytes, with its tag and length.
pub fn framed_len(row: usize) -> usize {
    1 + encoded_len_varint(row as u64) + row
}

/// Appends the fields that end a `RangeResponse`.
pub fn end(buf: &mut BytesMut, more: bool, count: i64) {
    buf.put_slice(end_of(more, count).bytes());
}

/// Encodes only the fields that end a `RangeResponse`.
pub fn tail(more: bool, count: i64) -> Bytes {
    Bytes::copy_from_slice(end_of(more, count).bytes())
}

fn end_of(more: bool, count: i64) -> StackMessage {
    let mut short = StackMessage::new();
    short.number(MORE, u64::from(more));
    short.number(COUNT, count.cast_unsigned());
    short
}

/// Encodes a `RangeStreamResponse` as its parts. Only the last one of a stream has `end`: the
/// header and the [`tail`].
pub fn chunk(rows: Bytes, end: Option<(&ResponseHeader, Bytes)>) -> [Bytes; 3] {
    let mut head = BytesMut::new();
    let mut last = Bytes::new();
    if let Some((response_header, tail)) = end {
        header(&mut head, response_header);
        last = tail;
    }
    let length = head.len() + rows.len() + last.len();
    let mut first = BytesMut::with_capacity(head.len() + 8);
    first.put_u8(FIRST_FIELD);
    write_varint(length as u64, |byte| first.put_u8(byte));
    first.put_slice(&head);
    [first.freeze(), rows, last]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb::{LeaseKeepAliveResponse, RangeResponse};
    use crate::pb::mvccpb::KeyValue;

    const NUMBERS: [i64; 7] = [0, 1, 127, 128, 300, i64::MAX, -1];

    fn headers() -> impl Iterator<Item = ResponseHeader> {
        NUMBERS.into_iter().enumerate().map(|(at, revision)| {
            let other = |step: usize| NUMBERS[(at + step) % NUMBERS.len()].cast_unsigned();
            ResponseHeader {
                cluster_id: other(1),
                member_id: other(2),
                revision,
                raft_term: other(3),
            }
        })
    }

    fn whole(response: UnaryResponse) -> Bytes {
        match response {
            UnaryResponse::Whole(message) => message,
            UnaryResponse::Pieces { .. } => panic!("a short response is not chunked"),
        }
    }

    #[test]
    fn bytes_match_prost() {
        for header in headers() {
            let prev_kv = Some(KeyValue { key: "key".into(), ..KeyValue::default() });
            for response in [
                PutResponse { header: Some(header), prev_kv: None },
                PutResponse { header: Some(header), prev_kv },
            ] {
                assert_eq!(whole(put(&response)), response.encode_to_vec());
                let op = ResponseOp { response: Some(Response::ResponsePut(response)) };
                for (succeeded, puts) in [(false, 1), (true, 0), (true, 1), (true, 2)] {
                    let response = TxnResponse {
                        header: Some(header),
                        succeeded,
                        responses: vec![op.clone(); puts],
                    };
                    assert_eq!(whole(txn(&response)), response.encode_to_vec());
                }
            }
            for number in NUMBERS {
                let response =
                    LeaseKeepAliveResponse { header: Some(header), id: number, ttl: number };
                assert_eq!(keep_alive(&header, number, number), response.encode_to_vec());
                let more = number == 1;
                let response = RangeResponse {
                    header: Some(header),
                    more,
                    count: number,
                    ..RangeResponse::default()
                };
                let mut range = BytesMut::new();
                super::header(&mut range, &header);
                assert_eq!([&range[..], &tail(more, number)].concat(), response.encode_to_vec());
                end(&mut range, more, number);
                assert_eq!(range, response.encode_to_vec());
            }
        }
    }
}
