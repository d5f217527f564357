//! Minimal objects in the encoding that kube-apiserver stores.

use std::time::UNIX_EPOCH;

use prost::encoding::{bytes, uint64};

/// A Lease with only `spec.renewTime`.
pub fn lease_renewed_days_ago(days: u64) -> Vec<u8> {
    let mut time = Vec::new();
    uint64::encode(1, &(UNIX_EPOCH.elapsed().unwrap().as_secs() - days * 86_400), &mut time);
    object(field(2, field(4, time)))
}

/// A Node with only the label of its role, and its architecture and kubelet version.
pub fn node(role: &str, architecture: &str, version: &str) -> Vec<u8> {
    let metadata = field(11, field(1, format!("node-role.kubernetes.io/{role}")));
    let status = field(7, [field(7, version), field(10, architecture)].concat());
    object([field(1, metadata), field(3, status)].concat())
}

fn object(raw: Vec<u8>) -> Vec<u8> {
    [b"k8s\0".to_vec(), field(2, raw)].concat()
}

/// Encodes a length-delimited protobuf field.
pub fn field(tag: u32, value: impl Into<Vec<u8>>) -> Vec<u8> {
    let mut encoded = Vec::new();
    bytes::encode(tag, &value.into(), &mut encoded);
    encoded
}
