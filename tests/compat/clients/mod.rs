//! Third-party clients of etcd.
