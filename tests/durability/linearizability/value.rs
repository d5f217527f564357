//! Values consist of a short unique name and, on the wire, padding derived from that name.
//!
//! The checkers need only names, so a value is *folded* to its name on arrival. A value with the
//! wrong padding is left unfolded and therefore matches no write.

use bramble::pb::etcdserverpb::request_op::Request as Op;
use bramble::pb::etcdserverpb::response_op::Response;
use bramble::pb::etcdserverpb::{RequestOp, ResponseOp, TxnRequest, compare::TargetUnion};
use bramble::pb::mvccpb::{Event, KeyValue};
use bytes::Bytes;

use super::history::{Reply, Request};

/// Separates the name from the padding.
const END: u8 = b'#';
/// The padding repeats this, starting at an offset derived from the name.
const ALPHABET: &[u8] = b"abcdefghijklmnopqrstuvwxyz";

/// The name of a value with `length` bytes of padding. It is unique if the client never reuses
/// `number`.
pub fn name(client: usize, number: u64, length: usize) -> Bytes {
    format!("{client}.{number}:{length}").into()
}

/// Expands a name to the full value.
pub fn unfold(name: &mut Bytes) {
    *name = expand(name).expect("a name ends with a length").into();
}

/// Reduces a full value to its name, unless the padding is wrong.
pub fn fold(value: &mut Bytes) {
    let name = value.split(|byte| *byte == END).next().unwrap_or_default();
    if expand(name).is_some_and(|full| full == *value) {
        *value = Bytes::copy_from_slice(name);
    } else {
        *value = Bytes::copy_from_slice(value);
    }
}

fn expand(name: &[u8]) -> Option<Vec<u8>> {
    let length: usize =
        std::str::from_utf8(name.rsplit(|byte| *byte == b':').next()?).ok()?.parse().ok()?;
    let first = name
        .iter()
        .fold(0_usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(usize::from(*byte)))
        % ALPHABET.len();
    let mut padding = ALPHABET.repeat(length / ALPHABET.len() + 2);
    padding.truncate(first + length);
    Some([name, &[END], &padding[first..]].concat())
}

/// Expands the values in a request.
pub fn unfold_request(request: &mut Request) {
    match request {
        Request::Put(put) => unfold(&mut put.value),
        Request::Txn(txn) => unfold_txn(txn),
        Request::Range(_) | Request::DeleteRange(_) | Request::Compact(_) => {}
        Request::Grant(_) | Request::Revoke(_) | Request::TimeToLive(_) | Request::Leases(_) => {}
    }
}

fn unfold_txn(txn: &mut TxnRequest) {
    for compare in &mut txn.compare {
        if let Some(TargetUnion::Value(value)) = &mut compare.target_union {
            unfold(value);
        }
    }
    for RequestOp { request } in txn.success.iter_mut().chain(&mut txn.failure) {
        match request {
            Some(Op::RequestPut(put)) => unfold(&mut put.value),
            Some(Op::RequestTxn(txn)) => unfold_txn(txn),
            Some(Op::RequestRange(_) | Op::RequestDeleteRange(_)) | None => {}
        }
    }
}

/// Folds the values in a response.
pub fn fold_reply(reply: &mut Reply) {
    match reply {
        Reply::Range(range) => range.kvs.iter_mut().for_each(fold_pair),
        Reply::Put(put) => put.prev_kv.iter_mut().for_each(fold_pair),
        Reply::DeleteRange(delete) => delete.prev_kvs.iter_mut().for_each(fold_pair),
        Reply::Txn(txn) => txn.responses.iter_mut().for_each(fold_response),
        Reply::Compact(_)
        | Reply::Grant(_)
        | Reply::Revoke(_)
        | Reply::TimeToLive(_)
        | Reply::Leases(_)
        | Reply::Rejected(_) => {}
    }
}

fn fold_response(response: &mut ResponseOp) {
    match &mut response.response {
        Some(Response::ResponseRange(range)) => range.kvs.iter_mut().for_each(fold_pair),
        Some(Response::ResponsePut(put)) => put.prev_kv.iter_mut().for_each(fold_pair),
        Some(Response::ResponseDeleteRange(delete)) => {
            delete.prev_kvs.iter_mut().for_each(fold_pair)
        }
        Some(Response::ResponseTxn(txn)) => txn.responses.iter_mut().for_each(fold_response),
        None => {}
    }
}

/// Folds the values of an event.
pub fn fold_event(event: &mut Event) {
    event.kv.iter_mut().chain(&mut event.prev_kv).for_each(fold_pair);
}

/// Copies the key too, since a slice would keep the whole response buffer alive.
fn fold_pair(kv: &mut KeyValue) {
    kv.key = Bytes::copy_from_slice(&kv.key);
    fold(&mut kv.value);
}

#[test]
fn only_intact_values_fold() {
    let name = name(3, 17, 40);
    let mut value = name.clone();
    unfold(&mut value);
    assert_eq!(value.len(), name.len() + 41);
    let mut torn = value.slice(..value.len() - 1);
    fold(&mut value);
    fold(&mut torn);
    assert_eq!(value, name);
    assert_ne!(torn, name);
}
