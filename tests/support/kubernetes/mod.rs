//! A real Kubernetes control plane, and the resource types that it stores.

pub mod control_plane;
pub mod kubectl;
pub mod resources;
