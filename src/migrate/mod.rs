//! Converts the data of etcd and of k3s's SQLite datastore.

mod etcd;
mod kine;
