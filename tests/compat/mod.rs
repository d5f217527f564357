//! Compatibility with etcd, etcdctl, Kubernetes and earlier releases.

mod certificates;
mod clients;
mod differential;
mod etcdctl;
mod gateway;
mod kubernetes;
mod kubernetes_load;
mod permissions;
mod public_api;
pub mod released_formats;
