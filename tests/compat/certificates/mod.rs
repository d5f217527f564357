//! Certificate chains get the same verdict as from etcd.
