//! The JSON gateway, compared with etcd's.
