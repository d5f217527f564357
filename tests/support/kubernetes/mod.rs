//! A real Kubernetes control plane, k3s's datastore, and the resource types that it stores.

pub mod control_plane;
pub mod kine;
pub mod kubectl;
pub mod objects;
pub mod resources;
