//! Compatibility with etcd, etcdctl, Kubernetes and earlier releases.

mod certificates;
mod clients;
mod differential;
mod embed;
mod etcdctl;
mod gateway;
mod kubernetes;
mod kubernetes_load;
mod permissions;
pub mod released_formats;
