//! Classifies Kubernetes's writes: the ephemeral ones, which a backup may defer, and those that
//! free space, which a full store admits.

use bytes::Bytes;

use super::keys::{API_SERVERS, COMPACTION_KEY, LEASES, NODES};
use super::objects::{NodeWithoutStatus, decode_object, is_being_deleted};
use crate::error::Fault;
use crate::mvcc::{RowFields, Store, StoreSnapshot};
use crate::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest};

const MAX_REVISION_DIGITS: usize = 19;
/// The largest Lease whose renewal counts as [`Cleanup`]. Those of Kubernetes's own components take
/// under 1 kB.
const MAX_LEASE_BYTES: usize = 4 << 10;
/// The size of the rows that are classified in one read.
const PAGE_BYTES: usize = 128 << 10;

/// Whether an idle Kubernetes keeps writing `key`, and loses nothing with its last writes.
pub fn is_ephemeral(key: &[u8]) -> bool {
    let prefixes = [LEASES, API_SERVERS, b"/registry/peerserverleases/", b"/registry/events/"];
    key == COMPACTION_KEY || prefixes.iter().any(|prefix| key.starts_with(prefix))
}

/// Whether the changes in `keyspace` after `revision` take at most `max_bytes`, and are all
/// *ephemeral*: Kubernetes's Leases and Events, and the status that a kubelet reports for its Node.
/// `store` supplies the earlier values of Nodes.
pub fn has_only_ephemeral_rows(
    store: &Store,
    keyspace: &mut StoreSnapshot,
    revision: i64,
    max_bytes: u64,
) -> Result<bool, Fault> {
    // A compaction may have removed a deletion.
    let mut can_wait = keyspace.compacted() <= revision;
    let mut bytes = 0;
    let mut has_more = true;
    keyspace.seek(revision + 1);
    while can_wait && has_more {
        let mut nodes = Vec::new();
        has_more = keyspace.page(PAGE_BYTES, |at, row| {
            bytes += row.len() as u64;
            match RowFields::parse(row) {
                Some(row) if is_ephemeral(row.key) => {}
                Some(row) if row.key.starts_with(NODES) => {
                    nodes.push((Bytes::copy_from_slice(row.key), at.main, row.value.to_vec()))
                }
                _ => can_wait = false,
            }
        })?;
        can_wait &= bytes <= max_bytes;
        for (key, written_at, value) in nodes {
            can_wait = can_wait && is_status_report(store, key, written_at, &value)?;
        }
    }
    Ok(can_wait)
}

/// Whether `value`, which was written to the Node `key` at `revision`, has changed at most its
/// status. That is unknown for an encrypted Node, and once the previous value is compacted.
fn is_status_report(store: &Store, key: Bytes, revision: i64, value: &[u8]) -> Result<bool, Fault> {
    let request = RangeRequest { key, revision: revision - 1, ..RangeRequest::default() };
    let Ok(mut result) = store.range(&request)? else { return Ok(false) };
    let node = decode_object::<NodeWithoutStatus>(value);
    let mut is_same = false;
    result.rows.take_while(|row| {
        is_same = RowFields::parse(row).is_some_and(|previous| {
            previous.value == value || node.is_some() && node == decode_object(previous.value)
        });
        true
    })?;
    Ok(is_same)
}

/// A put that Kubernetes needs in order to free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    /// The put of [`COMPACTION_KEY`] that precedes a compaction.
    Compaction,
    /// An update of an object that is being deleted, such as a Pod in its grace period.
    Deletion,
    /// The renewal of a Lease. The controllers that delete dependent objects exit when they lose
    /// their Lease, and so does k3s.
    Renewal,
}

impl Cleanup {
    /// Classifies a transaction. Only a [`Cleanup::Compaction`] can create a key.
    pub fn of(txn: &TxnRequest) -> Option<Cleanup> {
        let [RequestOp { request: Some(Request::RequestPut(put)) }] = &txn.success[..] else {
            return None;
        };
        if put.ignore_value
            || !txn.failure.iter().all(|op| matches!(op.request, Some(Request::RequestRange(_))))
        {
            return None;
        }
        if put.key == COMPACTION_KEY {
            return (put.value.len() <= MAX_REVISION_DIGITS).then_some(Cleanup::Compaction);
        }
        let proves_existence = |compare: &Compare| {
            compare.key == put.key
                && compare.range_end.is_empty()
                && compare.result == CompareResult::Equal as i32
                && compare.target == CompareTarget::Mod as i32
                && matches!(compare.target_union, Some(TargetUnion::ModRevision(1..)))
        };
        if !txn.compare.iter().any(proves_existence) {
            None
        } else if put.key.starts_with(LEASES) && put.value.len() <= MAX_LEASE_BYTES {
            Some(Cleanup::Renewal)
        } else {
            is_being_deleted(&put.value).then_some(Cleanup::Deletion)
        }
    }
}
