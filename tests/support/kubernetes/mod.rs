//! A real Kubernetes control plane, k3s's datastore, and the resource types that it stores.

#[allow(dead_code, reason = "used only by the benchmarks")]
pub mod api;
pub mod control_plane;
pub mod kine;
pub mod kubectl;
pub mod objects;
pub mod resources;

use serde_json::json;

/// The directory of the values that `tests/oracle/kube/values` has written.
pub const STORED_VALUES: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/compat/fixtures/kubernetes-1.38-values");

/// One of the [`STORED_VALUES`].
pub fn stored_value(name: &str) -> Vec<u8> {
    std::fs::read(format!("{STORED_VALUES}/{name}")).unwrap()
}

/// A configuration that encrypts every resource with `provider`, and the key of [`STORED_VALUES`].
pub fn encryption_of_all(provider: &str) -> String {
    let key = json!({"name": "one", "secret": "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="});
    let resources = [json!({"resources": ["*.*"], "providers": [{provider: {"keys": [key]}}]})];
    json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources}).to_string()
}
