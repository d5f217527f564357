//! `/version`.

use bytes::Bytes;
use http::{Response, StatusCode};
use serde::Serialize;

use crate::api::STORAGE_VERSION;
use crate::config::ETCD_VERSION;
use crate::json;

#[derive(Serialize)]
struct Versions<'a> {
    etcdserver: &'static str,
    etcdcluster: &'a str,
    storage: &'static str,
}

/// Builds the response. `cluster` is `None` until the members have agreed on a version.
pub fn respond(cluster: Option<&str>) -> Response<Bytes> {
    let versions = Versions {
        etcdserver: ETCD_VERSION,
        etcdcluster: cluster.unwrap_or("not_decided"),
        storage: STORAGE_VERSION,
    };
    super::respond(StatusCode::OK, Some("application/json"), json::to_string(&versions))
}
