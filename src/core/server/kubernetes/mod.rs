//! Decodes and classifies Kubernetes's data in the server. The server has no encryption keys, so it
//! cannot read the fields of an encrypted object, nor those of a malformed one.
//!
//! | Module | Job |
//! |---|---|
//! | `keys` | The keys and prefixes that Kubernetes uses |
//! | `objects` | Decodes the few fields that the server reads |
//! | `writes` | Classifies writes: those that a backup may defer, and those that a full store admits |
//! | `cluster` | Reads facts about the Kubernetes cluster from a store |
//! | `bootstrap` | Finds k3s's bootstrap data, and the key that a token decrypts |

mod bootstrap;
mod cluster;
mod keys;
mod objects;
mod writes;

pub(super) use bootstrap::stored_bootstrap;
pub use bootstrap::{BOOTSTRAP, Bootstrap, bootstrap_key};
pub use cluster::REVISION_LIMIT_32_BIT;
pub(super) use cluster::{
    cluster_uid, has_api_server, has_kubernetes, has_revision_limit, last_lease_renewal,
};
pub(super) use keys::COMPACTION_KEY;
pub use keys::NODES;
pub(crate) use objects::lease_renewal;
pub use objects::{decode_object, node_without_status};
pub use writes::is_ephemeral;
pub(super) use writes::{Cleanup, has_only_ephemeral_rows};
