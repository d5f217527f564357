//! The keys and prefixes under which Kubernetes stores the objects that the server reads.

pub const LEASES: &[u8] = b"/registry/leases/";
/// The key that kube-apiserver writes before each compaction. Its value is a revision.
pub const COMPACTION_KEY: &[u8] = b"compact_rev_key";
pub const API_SERVERS: &[u8] = b"/registry/masterleases/";
/// The prefix of the Nodes.
pub const NODES: &[u8] = b"/registry/minions/";
pub const SYSTEM_NAMESPACE: &[u8] = b"/registry/namespaces/kube-system";
