//! etcd's protobuf messages, generated from the `.proto` files in this directory. This module has
//! no dependencies within the crate, so any module may use it.

/// Keys, values and events.
pub mod mvccpb {
    include!(concat!(env!("OUT_DIR"), "/mvccpb.rs"));
}

/// Requests and responses of the KV, Watch, Lease, Cluster and Maintenance services, Raft log
/// entries and peer requests.
pub mod etcdserverpb {
    include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));
}

/// `grpc.health.v1`.
pub mod health {
    include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
}
