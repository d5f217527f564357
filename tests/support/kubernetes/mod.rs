//! A real Kubernetes control plane, k3s's datastore, and the resource types that it stores.

#[allow(dead_code, reason = "used only by the benchmarks")]
pub mod api;
pub mod control_plane;
pub mod kine;
pub mod kubectl;
pub mod objects;
pub mod resources;
