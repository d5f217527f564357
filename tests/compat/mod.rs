//! Compatibility with etcd, etcdctl, Kubernetes and earlier releases.

mod differential;
mod etcdctl;
mod kubernetes;
mod kubernetes_load;
mod public_api;
pub mod released_formats;
