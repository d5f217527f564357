//! Stateless validation of KV requests.
//!
//! Each function returns the first error in etcd's order of checks, which clients can observe.

use std::collections::{BTreeMap, HashSet};

use prost::decode_length_delimiter;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};

use crate::error::Error;
use crate::mvcc::KeyRange;
use crate::pb::etcdserverpb::compare::CompareTarget;
use crate::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

/// Deepest nesting of transactions. etcd is bounded only by its operation limit (128 by default).
/// Here prost's recursion limit of 100 messages, two per level, comes first, and an accepted
/// request must also decode inside a Raft entry.
const MAX_NESTED: usize = 32;

/// Validates a `Range` request.
pub fn range(request: &RangeRequest) -> Result<(), Error> {
    key(&request.key)?;
    if SortOrder::try_from(request.sort_order).is_err()
        || SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(Error::InvalidSortOption);
    }
    Ok(())
}

/// Validates a `RangeStream` request. As in etcd, a sort target is accepted only without an order.
pub fn range_stream(request: &RangeRequest) -> Result<(), Error> {
    range(request)?;
    if !matches!(
        (request.sort_target(), request.sort_order()),
        (_, SortOrder::None) | (SortTarget::Key, SortOrder::Ascend)
    ) {
        return Err(Error::StreamSort);
    }
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if filters != [0; 4] {
        return Err(Error::StreamRevisionFilter);
    }
    Ok(())
}

/// Validates a `Put` request.
pub fn put(request: &PutRequest) -> Result<(), Error> {
    key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

/// Validates a `DeleteRange` request.
pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), Error> {
    key(&request.key)
}

/// Validates a `Txn` request. Each list may have `max_ops` entries, less the longest list of every
/// enclosing transaction. Each operation must be valid on its own, and no key may be written twice.
pub fn txn(request: &TxnRequest, max_ops: usize) -> Result<(), Error> {
    operations(request, max_ops, MAX_NESTED)?;
    // These come after the size checks, which bound their cost.
    written_once(&request.success)?;
    written_once(&request.failure)
}

/// Why a transaction is rejected before it is decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrecheckError {
    /// It has too many entries, including nested ones, or nests too deeply.
    TooManyOps,
    /// Its entries cannot be counted. The decoder cannot be left to reject it, because it decodes a
    /// field that overruns its message in full before it fails.
    Malformed,
}

/// Bounds the entries of an encoded transaction. An entry can take two bytes on the wire and a
/// hundred once decoded.
pub fn encoded_txn(txn: &[u8], max_ops: usize) -> Result<(), PrecheckError> {
    // Far more than any real nested transaction has.
    let mut left = max_ops.saturating_mul(512);
    if txn.len() / 2 > left { count(txn, &mut left, MAX_NESTED) } else { Ok(()) }
}

/// Subtracts the number of entries in `txn` from `left`.
fn count(mut txn: &[u8], left: &mut usize, max_nested: usize) -> Result<(), PrecheckError> {
    const SUCCESS: u32 = 2;
    const FAILURE: u32 = 3;
    const REQUEST_TXN: u32 = 4;
    while let Some((list, mut entry)) = next_message(&mut txn)? {
        *left = left.checked_sub(1).ok_or(PrecheckError::TooManyOps)?;
        while matches!(list, SUCCESS | FAILURE)
            && let Some((request, nested)) = next_message(&mut entry)?
        {
            if request == REQUEST_TXN {
                count(nested, left, max_nested.checked_sub(1).ok_or(PrecheckError::TooManyOps)?)?;
            }
        }
    }
    Ok(())
}

/// Returns the number and contents of the next length-delimited field.
fn next_message<'b>(bytes: &mut &'b [u8]) -> Result<Option<(u32, &'b [u8])>, PrecheckError> {
    while !bytes.is_empty() {
        let (field, kind) = decode_key(bytes).or(Err(PrecheckError::Malformed))?;
        if kind == WireType::LengthDelimited {
            let length = decode_length_delimiter(&mut *bytes).or(Err(PrecheckError::Malformed))?;
            return Ok(Some((field, bytes.split_off(..length).ok_or(PrecheckError::Malformed)?)));
        }
        skip_field(kind, field, bytes, DecodeContext::default())
            .or(Err(PrecheckError::Malformed))?;
    }
    Ok(None)
}

/// Checks that `list` writes no key twice.
fn written_once(list: &[RequestOp]) -> Result<(), Error> {
    match list {
        // Most transactions write one key, which needs no sets.
        [
            RequestOp {
                request:
                    Some(
                        Request::RequestPut(_)
                        | Request::RequestRange(_)
                        | Request::RequestDeleteRange(_),
                    ),
            },
        ] => Ok(()),
        _ => Writes::of(list).map(drop),
    }
}

/// Whether both branches only read, so that the transaction can bypass the Raft log.
pub fn is_read_only(request: &TxnRequest) -> bool {
    ops(request).all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// Whether rows must be read to decide which are returned and in what order. The index has no
/// values, and has creation revisions only for the current revision. Reading rows can mean many
/// page faults on a slow SD card.
pub fn reads_rows_to_select(request: &RangeRequest) -> bool {
    let by_creation = matches!(request.sort_target(), SortTarget::Create | SortTarget::Version)
        || request.min_create_revision != 0
        || request.max_create_revision != 0;
    request.sort_target() == SortTarget::Value || request.revision > 0 && by_creation
}

/// Whether a transaction may return many keys, or read many to select its result.
pub fn may_return_many(request: &TxnRequest) -> bool {
    ops(request).any(|op| match &op.request {
        Some(Request::RequestRange(range)) => {
            !range.range_end.is_empty()
                && !range.count_only
                && (range.limit != 1 || reads_rows_to_select(range))
        }
        Some(Request::RequestDeleteRange(delete)) => !delete.range_end.is_empty() && delete.prev_kv,
        Some(Request::RequestTxn(inner)) => may_return_many(inner),
        _ => false,
    })
}

/// Whether the comparisons may read the values of many keys.
pub fn compares_many(request: &TxnRequest) -> bool {
    let of_rows = |target| {
        matches!(CompareTarget::try_from(target), Ok(CompareTarget::Value | CompareTarget::Lease))
    };
    request.compare.iter().any(|compare| !compare.range_end.is_empty() && of_rows(compare.target))
}

/// Whether every operation is a serializable read.
pub fn is_serializable(request: &TxnRequest) -> bool {
    ops(request)
        .all(|op| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable))
}

fn ops(request: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    request.success.iter().chain(&request.failure)
}

fn key(key: &[u8]) -> Result<(), Error> {
    if key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

fn operations(request: &TxnRequest, max_ops: usize, max_nested: usize) -> Result<(), Error> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = max_ops.checked_sub(longest).ok_or(Error::TooManyOps)?;
    request.compare.iter().try_for_each(|compare| key(&compare.key))?;
    ops(request).try_for_each(|op| match &op.request {
        Some(Request::RequestRange(request)) => range(request),
        Some(Request::RequestPut(request)) => put(request),
        Some(Request::RequestDeleteRange(request)) => delete_range(request),
        Some(Request::RequestTxn(request)) => {
            operations(request, left, max_nested.checked_sub(1).ok_or(Error::TooManyOps)?)
        }
        None => Err(Error::KeyNotFound),
    })
}

/// The keys that a list of operations may write, over all nested branches.
#[derive(Default)]
struct Writes<'r> {
    puts: HashSet<&'r [u8]>,
    deletes: Deletes<'r>,
}

impl<'r> Writes<'r> {
    /// Collects the writes of a list in etcd's order: its deletes, its nested transactions, then
    /// its puts. A put of a key that was already put or deleted is rejected. As in etcd, a delete
    /// in a later nested transaction may therefore cover an earlier one's put.
    fn of(list: &'r [RequestOp]) -> Result<Writes<'r>, Error> {
        let mut all = Writes { puts: HashSet::with_capacity(list.len()), ..Writes::default() };
        for op in list {
            if let Some(Request::RequestDeleteRange(delete)) = &op.request {
                all.deletes.add(delete);
            }
        }
        for op in list {
            if let Some(Request::RequestTxn(nested)) = &op.request {
                let then = Writes::of(&nested.success)?;
                let otherwise = Writes::of(&nested.failure)?;
                // Only one branch runs, so a key that both put is written once.
                let only_otherwise = otherwise.puts.difference(&then.puts).copied().collect();
                all.put_all(then.puts)?;
                all.put_all(only_otherwise)?;
                all.deletes.merge(then.deletes);
                all.deletes.merge(otherwise.deletes);
            }
        }
        for op in list {
            if let Some(Request::RequestPut(put)) = &op.request {
                all.put(&put.key)?;
            }
        }
        Ok(all)
    }

    fn put(&mut self, key: &'r [u8]) -> Result<(), Error> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(Error::DuplicateKey);
        }
        Ok(())
    }

    fn put_all(&mut self, mut keys: HashSet<&'r [u8]>) -> Result<(), Error> {
        if keys.iter().any(|key| self.deletes.contains(key)) {
            return Err(Error::DuplicateKey);
        }
        // Merge the smaller set into the larger, so that deep nesting costs no more than wide.
        if keys.len() > self.puts.len() {
            std::mem::swap(&mut keys, &mut self.puts);
        }
        for key in keys {
            if !self.puts.insert(key) {
                return Err(Error::DuplicateKey);
            }
        }
        Ok(())
    }
}

/// A set of single keys and disjoint half-open intervals, keyed by their start.
#[derive(Default)]
struct Deletes<'r> {
    keys: HashSet<&'r [u8]>,
    intervals: BTreeMap<&'r [u8], &'r [u8]>,
}

impl<'r> Deletes<'r> {
    fn add(&mut self, delete: &'r DeleteRangeRequest) {
        match KeyRange::new(&delete.key, &delete.range_end) {
            KeyRange::One(key) => {
                self.keys.insert(key);
            }
            // etcd 3.7.3 treats the end "\0" as a literal key here, so the interval is empty and
            // conflicts with no put.
            KeyRange::From(_) => {}
            KeyRange::Between(start, end) => self.cover(start, end),
        }
    }

    fn cover(&mut self, mut start: &'r [u8], mut end: &'r [u8]) {
        if end <= start {
            return;
        }
        if let Some((&before, &until)) = self.intervals.range(..=start).next_back()
            && until >= start
        {
            start = before;
        }
        // Absorb every interval that touches the new one, including the one found above.
        while let Some((&next, &until)) = self.intervals.range(start..=end).next() {
            self.intervals.remove(next);
            end = end.max(until);
        }
        self.intervals.insert(start, end);
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains(key)
            || self.intervals.range(..=key).next_back().is_some_and(|(_, end)| key < *end)
    }

    fn merge(&mut self, mut other: Deletes<'r>) {
        if other.keys.len() > self.keys.len() {
            std::mem::swap(&mut self.keys, &mut other.keys);
        }
        if other.intervals.len() > self.intervals.len() {
            std::mem::swap(&mut self.intervals, &mut other.intervals);
        }
        self.keys.extend(other.keys);
        for (start, end) in other.intervals {
            self.cover(start, end);
        }
    }
}

#[cfg(test)]
mod tests;
