//! Reads facts about the Kubernetes cluster from a store.

use std::time::Duration;

use super::keys::{API_SERVERS, LEASES, NODES, SYSTEM_NAMESPACE};
use super::objects::{Namespace, Node, NodeStatus, decode_object, lease_renewal};
use crate::error::Fault;
use crate::mvcc::{RowFields, Store};
use crate::pb::etcdserverpb::RangeRequest;

/// Most objects of one kind that are read from a store.
const MAX_OBJECTS: i64 = 500;

/// The lowest revision that kube-apiserver 1.31 to 1.36 cannot parse on a 32-bit system, because it
/// uses Go's `int`.
pub const REVISION_LIMIT_32_BIT: i64 = 1 << 31;

/// Whether an API server has renewed its lease in the last 15 seconds.
pub fn has_api_server(store: &Store) -> Result<bool, Fault> {
    Ok(max_under(store, API_SERVERS, |_| Some(()))?.is_some())
}

/// Whether an API server has ever used the store.
pub fn has_kubernetes(store: &Store) -> Result<bool, Fault> {
    Ok(max_under(store, SYSTEM_NAMESPACE, |_| Some(()))?.is_some())
}

/// The latest [`lease_renewal`] in `store`.
pub fn last_lease_renewal(store: &Store) -> Result<Option<Duration>, Fault> {
    max_under(store, LEASES, lease_renewal)
}

/// Whether a control plane node is subject to [`REVISION_LIMIT_32_BIT`]. `None` if `store` has no
/// such node.
pub fn has_revision_limit(store: &Store) -> Result<Option<bool>, Fault> {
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

/// The UID of the namespace `kube-system`, which identifies a Kubernetes cluster for its whole
/// life.
pub fn cluster_uid(store: &Store) -> Result<Option<String>, Fault> {
    max_under(store, SYSTEM_NAMESPACE, |row| {
        let uid = decode_object::<Namespace>(row.value)?.metadata.uid;
        (row.key == SYSTEM_NAMESPACE && !uid.is_empty()).then_some(uid)
    })
}

/// The greatest result of `read` for the keys under `prefix`.
pub(super) fn max_under<T: Ord>(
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
