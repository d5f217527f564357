//! Decodes the few fields of Kubernetes's objects that the server uses.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::keys::LEASES;
use crate::kube_value::{self, PROTOBUF};
use crate::mvcc::RowFields;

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
pub struct Node {
    #[prost(message, required, tag = "1")]
    pub metadata: Metadata,
    #[prost(message, required, tag = "3")]
    pub status: NodeStatus,
}

/// The fields of a Node that a kubelet's status report leaves as they are.
#[derive(PartialEq, Message)]
pub struct NodeWithoutStatus {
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
pub struct Metadata {
    #[prost(btree_map = "string, string", tag = "11")]
    pub labels: BTreeMap<String, String>,
}

#[derive(Message)]
pub struct NodeStatus {
    #[prost(message, required, tag = "7")]
    pub info: NodeInfo,
}

#[derive(Message)]
pub struct NodeInfo {
    #[prost(string, tag = "7")]
    pub kubelet_version: String,
    #[prost(string, tag = "10")]
    pub architecture: String,
}

#[derive(Message)]
pub struct Namespace {
    #[prost(message, required, tag = "1")]
    pub metadata: UidMetadata,
}

#[derive(Message)]
pub struct UidMetadata {
    #[prost(string, tag = "5")]
    pub uid: String,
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

/// Decodes an object that Kubernetes has stored as protobuf, without encryption. `M` declares the needed fields.
pub fn decode_object<M: Message + Default>(stored: &[u8]) -> Option<M> {
    let value = kube_value::unwrap(stored, || None).ok()?;
    M::decode(Envelope::decode(value.strip_prefix(PROTOBUF)?).ok()?.raw).ok()
}

/// The stored Node `value` without the status that its kubelet reports. `None` if it is unreadable.
pub fn node_without_status(value: &[u8]) -> Option<Vec<u8>> {
    decode_object::<NodeWithoutStatus>(value).map(|node| node.encode_to_vec())
}

/// Whether the `stored` object has a deletion timestamp. An unreadable value may be any update, so
/// the result is false, and a full store refuses the write.
pub fn is_being_deleted(stored: &[u8]) -> bool {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_objects_are_read() {
        let pod = include_bytes!(
            "../../../../tests/compat/fixtures/kubernetes-1.38-values/pod.compressed"
        );
        let volume = include_bytes!(
            "../../../../tests/compat/fixtures/kubernetes-1.38-values/volume.compressed"
        );
        assert!(is_being_deleted(pod));
        assert!(!is_being_deleted(volume));
        assert_eq!(decode_object::<Namespace>(volume).unwrap().metadata.uid, "volume");
    }
}
