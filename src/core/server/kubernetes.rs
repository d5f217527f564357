//! Reads the few fields of Kubernetes's objects that the server itself uses. The server has no keys,
//! so the facts in an encrypted or malformed object stay unknown.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use prost::Message;
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::error::Fault;
use crate::host::crc32c::crc32c;
use crate::kube_value::{self, PROTOBUF};
use crate::mvcc::{RowFields, Store, StoreSnapshot};
use crate::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest};

const LEASES: &[u8] = b"/registry/leases/";
/// The key that kube-apiserver writes before each compaction. Its value is a revision.
pub(super) const COMPACTION_KEY: &[u8] = b"compact_rev_key";
const MAX_REVISION_DIGITS: usize = 19;
/// The largest Lease whose renewal counts as [`Cleanup`]. Those of Kubernetes's own components take
/// under 1 kB.
const MAX_LEASE_BYTES: usize = 4 << 10;
const API_SERVERS: &[u8] = b"/registry/masterleases/";
/// The prefix of the Nodes.
pub const NODES: &[u8] = b"/registry/minions/";
const SYSTEM_NAMESPACE: &[u8] = b"/registry/namespaces/kube-system";
/// The directory in which k3s keeps its CAs, encrypted with its token.
pub const BOOTSTRAP: &str = "/bootstrap/";
/// The hexadecimal digits of the token's hash that name the key there.
const BOOTSTRAP_DIGITS: usize = 12;
/// Most objects of one kind that are read from a store.
const MAX_OBJECTS: i64 = 500;
/// The size of the rows that are classified in one read.
const PAGE_BYTES: usize = 128 << 10;

/// The lowest revision that kube-apiserver 1.31 to 1.36 cannot parse on a 32-bit system, because it
/// uses Go's `int`.
pub const REVISION_LIMIT_32_BIT: i64 = 1 << 31;

/// Whether an idle Kubernetes keeps writing `key`, and loses nothing with its last writes.
pub fn is_ephemeral(key: &[u8]) -> bool {
    let prefixes = [LEASES, API_SERVERS, b"/registry/peerserverleases/", b"/registry/events/"];
    key == COMPACTION_KEY || prefixes.iter().any(|prefix| key.starts_with(prefix))
}

/// Whether the changes in `keyspace` after `revision` take at most `max_bytes`, and are all
/// *ephemeral*: Kubernetes's Leases and Events, and the status that a kubelet reports for its Node.
/// `store` supplies the earlier values of Nodes.
pub(super) fn has_only_ephemeral_rows(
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

/// The stored Node `value` without the status that its kubelet reports. `None` if it is unreadable.
pub fn node_without_status(value: &[u8]) -> Option<Vec<u8>> {
    decode_object::<NodeWithoutStatus>(value).map(|node| node.encode_to_vec())
}

/// Whether an API server has renewed its lease in the last 15 seconds.
pub(super) fn has_api_server(store: &Store) -> Result<bool, Fault> {
    Ok(max_under(store, API_SERVERS, |_| Some(()))?.is_some())
}

/// Whether an API server has ever used the store.
pub(super) fn has_kubernetes(store: &Store) -> Result<bool, Fault> {
    Ok(max_under(store, SYSTEM_NAMESPACE, |_| Some(()))?.is_some())
}

/// `runtime.Unknown`, which wraps each object.
#[derive(Message)]
struct Envelope {
    #[prost(bytes = "bytes", tag = "2")]
    raw: Bytes,
}

#[derive(Message)]
struct Lease {
    #[prost(message, required, tag = "2")]
    spec: LeaseSpec,
}

#[derive(Message)]
struct LeaseSpec {
    #[prost(message, tag = "4")]
    renew_time: Option<Time>,
}

#[derive(Message)]
struct Time {
    #[prost(int64, tag = "1")]
    seconds: i64,
}

#[derive(Message)]
struct Node {
    #[prost(message, required, tag = "1")]
    metadata: Metadata,
    #[prost(message, required, tag = "3")]
    status: NodeStatus,
}

/// The fields of a Node that a kubelet's status report leaves as they are.
#[derive(PartialEq, Message)]
struct NodeWithoutStatus {
    #[prost(message, required, tag = "1")]
    metadata: MetadataWithoutManagers,
    #[prost(bytes = "bytes", tag = "2")]
    spec: Bytes,
}

/// The mutable fields of `ObjectMeta`, apart from `managedFields`, which dates each report.
#[derive(PartialEq, Message)]
struct MetadataWithoutManagers {
    #[prost(bytes = "bytes", tag = "9")]
    deletion_timestamp: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "11")]
    labels: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "12")]
    annotations: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "13")]
    owner_references: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "14")]
    finalizers: Vec<Bytes>,
}

#[derive(Message)]
struct Metadata {
    #[prost(btree_map = "string, string", tag = "11")]
    labels: BTreeMap<String, String>,
}

#[derive(Message)]
struct NodeStatus {
    #[prost(message, required, tag = "7")]
    info: NodeInfo,
}

#[derive(Message)]
struct NodeInfo {
    #[prost(string, tag = "7")]
    kubelet_version: String,
    #[prost(string, tag = "10")]
    architecture: String,
}

#[derive(Message)]
struct Namespace {
    #[prost(message, required, tag = "1")]
    metadata: UidMetadata,
}

#[derive(Message)]
struct UidMetadata {
    #[prost(string, tag = "5")]
    uid: String,
}

/// Any built-in object.
#[derive(Message)]
struct Object {
    #[prost(message, required, tag = "1")]
    metadata: DeletionMetadata,
}

#[derive(Message)]
struct DeletionMetadata {
    #[prost(message, tag = "9")]
    deletion_timestamp: Option<Time>,
}

/// A custom resource, which is stored as JSON.
#[derive(Deserialize)]
struct CustomObject {
    metadata: CustomMetadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CustomMetadata {
    deletion_timestamp: Option<IgnoredAny>,
}

/// A put that Kubernetes needs in order to free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cleanup {
    /// It precedes a compaction.
    Compaction,
    /// It updates an object that is being deleted, such as a Pod in its grace period.
    Deletion,
    /// It renews a Lease. The controllers that delete dependent objects exit without theirs, and so
    /// does k3s.
    Renewal,
}

impl Cleanup {
    /// Classifies a transaction. Only that of the compaction can create a key.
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

/// A full store refuses an unreadable value, because it may be any update.
fn is_being_deleted(stored: &[u8]) -> bool {
    let Ok(value) = kube_value::unwrap(stored, || None) else { return false };
    match decode_object::<Object>(&value) {
        Some(object) => object.metadata.deletion_timestamp.is_some(),
        None => serde_json::from_slice::<CustomObject>(&value)
            .is_ok_and(|object| object.metadata.deletion_timestamp.is_some()),
    }
}

/// The Unix time at which the Lease in `row` was renewed. `None` for any other row.
///
/// Kubernetes renews Leases every few seconds, so the last renewal dates a state, however its files
/// were copied.
pub(crate) fn lease_renewal(row: &RowFields<'_>) -> Option<Duration> {
    let lease: Lease = row.key.starts_with(LEASES).then(|| decode_object(row.value))??;
    lease.spec.renew_time?.seconds.try_into().ok().map(Duration::from_secs)
}

/// The latest [`lease_renewal`] in `store`.
pub(super) fn last_lease_renewal(store: &Store) -> Result<Option<Duration>, Fault> {
    max_under(store, LEASES, lease_renewal)
}

/// Whether a control plane node is subject to [`REVISION_LIMIT_32_BIT`]. `None` if `store` has no
/// such node.
pub(super) fn has_revision_limit(store: &Store) -> Result<Option<bool>, Fault> {
    max_under(store, NODES, |row| {
        let Node { metadata, status: NodeStatus { info } } = decode_object(row.value)?;
        // The API server's version is not stored. Its node's kubelet has the same, except during an
        // upgrade.
        let minor: u32 = info.kubelet_version.split('.').nth(1)?.parse().ok()?;
        let has_limit =
            matches!(info.architecture.as_str(), "arm" | "386") && (31..=36).contains(&minor);
        metadata.labels.contains_key("node-role.kubernetes.io/control-plane").then_some(has_limit)
    })
}

/// The key whose value k3s can decrypt with `token`, which is `K10HASH::USER:PASSWORD` or only the
/// password.
pub fn bootstrap_key(token: &[u8]) -> String {
    let token = String::from_utf8_lossy(token.trim_ascii());
    let credentials = token
        .strip_prefix("K10")
        .map(|rest| rest.split_once("::").map_or(rest, |(_, credentials)| credentials));
    let password =
        credentials.and_then(|text| text.split_once(':')).map_or(&*token, |(_, password)| password);
    let hash = digest(&SHA256, password.as_bytes());
    let digits = HEXLOWER.encode(&hash.as_ref()[..BOOTSTRAP_DIGITS / 2]);
    format!("{BOOTSTRAP}{digits}")
}

/// k3s's bootstrap data: its CAs, passwords and encryption keys. Of several, the greatest is the
/// one that was written last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bootstrap {
    pub mod_revision: i64,
    /// The [`bootstrap_key`] of the token that decrypts it.
    pub key: String,
    /// The CRC of the encrypted value.
    pub checksum: u32,
}

impl Bootstrap {
    /// `None` for any other key.
    pub fn parse(key: &[u8], value: &[u8], mod_revision: i64) -> Option<Bootstrap> {
        let digits = key.strip_prefix(BOOTSTRAP.as_bytes())?;
        let is_of_k3s =
            digits.len() == BOOTSTRAP_DIGITS && digits.iter().all(u8::is_ascii_hexdigit);
        is_of_k3s.then(|| Bootstrap {
            mod_revision,
            key: String::from_utf8_lossy(key).into_owned(),
            checksum: crc32c(value),
        })
    }
}

/// The bootstrap data in `store`, if k3s uses the store.
pub(super) fn stored_bootstrap(store: &Store) -> Result<Option<Bootstrap>, Fault> {
    max_under(store, BOOTSTRAP.as_bytes(), |row| {
        Bootstrap::parse(row.key, row.value, row.mod_revision)
    })
}

/// The UID of the namespace `kube-system`, which identifies a Kubernetes cluster for its whole
/// life.
pub(super) fn cluster_uid(store: &Store) -> Result<Option<String>, Fault> {
    max_under(store, SYSTEM_NAMESPACE, |row| {
        let uid = decode_object::<Namespace>(row.value)?.metadata.uid;
        (row.key == SYSTEM_NAMESPACE && !uid.is_empty()).then_some(uid)
    })
}

/// Decodes an object that Kubernetes has stored as protobuf, without encryption. `M` declares the needed fields.
pub fn decode_object<M: Message + Default>(stored: &[u8]) -> Option<M> {
    let value = kube_value::unwrap(stored, || None).ok()?;
    M::decode(Envelope::decode(value.strip_prefix(PROTOBUF)?).ok()?.raw).ok()
}

/// The greatest result of `read` for the keys under `prefix`.
fn max_under<T: Ord>(
    store: &Store,
    prefix: &'static [u8],
    read: fn(&RowFields<'_>) -> Option<T>,
) -> Result<Option<T>, Fault> {
    let range_end = [prefix, b"\xff"].concat().into();
    let request = RangeRequest {
        key: prefix.into(),
        range_end,
        limit: MAX_OBJECTS,
        ..RangeRequest::default()
    };
    let Ok(mut result) = store.range(&request)? else { return Ok(None) };
    let mut max = None;
    result.rows.take_while(|row| {
        max = max.take().max(RowFields::parse(row).as_ref().and_then(read));
        true
    })?;
    Ok(max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_objects_are_read() {
        let pod =
            include_bytes!("../../../tests/compat/fixtures/kubernetes-1.38-values/pod.compressed");
        let volume = include_bytes!(
            "../../../tests/compat/fixtures/kubernetes-1.38-values/volume.compressed"
        );
        assert!(is_being_deleted(pod));
        assert!(!is_being_deleted(volume));
        assert_eq!(decode_object::<Namespace>(volume).unwrap().metadata.uid, "volume");
    }

    #[test]
    fn bootstrap_key_depends_only_on_the_password() {
        for token in ["abc", "abc\r\n", "K10f00d::server:abc\n", "K10server:abc"] {
            assert_eq!(bootstrap_key(token.as_bytes()), "/bootstrap/ba7816bf8f01", "{token:?}");
        }
        assert_eq!(bootstrap_key(b"K10f00d::server:a::b:c"), bootstrap_key(b"a::b:c"));
    }
}
