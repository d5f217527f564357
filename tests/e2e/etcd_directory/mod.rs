//! Startup on a data directory that etcd wrote.
