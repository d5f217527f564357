//! etcd's protobuf messages, which `make bless` generates from the `.proto` files in this
//! directory. This module has no dependencies within the crate, so any module may use it.

pub(crate) mod field;

/// The encoded `FileDescriptorSet` of all messages, without source info.
pub(crate) const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

/// Keys, values and events.
pub mod mvccpb {
    include!("generated/mvccpb.rs");
}

/// Requests and responses of the KV, Watch, Lease, Cluster, Maintenance and Auth services, and
/// Raft log entries.
pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
}

/// The requests between members, and their responses.
pub mod peerpb {
    include!("generated/peerpb.rs");
}

/// Users, roles and permissions.
pub mod authpb {
    include!("generated/authpb.rs");
}

/// Requests and responses of the Lock service.
pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}

/// Requests and responses of the Election service.
pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}

/// `grpc.health.v1`.
pub mod health {
    include!("generated/grpc.health.v1.rs");
}
