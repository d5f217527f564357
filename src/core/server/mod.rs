//! The server: joins Raft, the WAL, the store and the peer transport. This is the only module that
//! decides the order between disk writes, network messages and state changes.
//!
//! Callers on any thread use a [`Handle`]. One thread runs the event loop. The WAL and the
//! checkpoint each have their own thread, so a stalled disk stops neither reads nor watches. The
//! simulator runs the same code without threads through [`stepped`].
//!
//! # Invariants
//!
//! - A write is acknowledged only after its entry is durable on a majority (or written, under
//!   relaxed durability), committed and applied, and after its events have been published to the
//!   watch hub.
//! - A checkpoint holds the complete state at one applied index and is never ahead of the durable
//!   WAL.
//! - The WAL releases only entries that a durable checkpoint covers.
//!
//! # Layout
//!
//! A module may import only from the rows above it.
//!
//! | Module | Job |
//! |---|---|
//! | `state`, `peer`, `status` | Replicated state machine; peer request encoding; published Raft status |
//! | `progress`, `wal_progress` | The phase of startup; whether writes make progress |
//! | `verdict`, `waiting`, `entry_digest` | Why a member stops or waits, and how it compares logs meanwhile |
//! | `repair_log` | The record of corruption, repairs and power cuts |
//! | `kubernetes` | The few fields of Kubernetes's objects that the server reads |
//! | `health` | Measurements for the health checks |
//! | `availability` | Whether the member takes clients |
//! | `credentials` | Token keys, and the threads that hash passwords |
//! | `storage` | Checkpoint format, Raft snapshots, relaxed durability |
//! | `message`, `admission`, `offline` | Event loop inputs; resource limits; tools for stopped members |
//! | `inbox`, `io` | The event loop's input queue and its I/O traits |
//! | `shared` | The components that the event loop and its callers both use |
//! | `scrub` | Background verification of the files |
//! | `checkpointer`, `handle`, `run` | Checkpoint thread; request API; event loop |
//! | `health_poll` | Asks the other members for their health |
//! | `links` | Adapter to the peer transport |
//! | `startup` | Bootstrap, recovery, repair and thread start |
//! | `stepped` | A member without threads, for the simulator |
//!
//! # Log lines with etcd's texts
//!
//! These log lines have etcd's texts, for scripts that wait for them, such as those of Bitnami's
//! image:
//!
//! - `ready to serve client requests`: the member has a leader and accepts clients.
//! - `serving client traffic securely`, or `insecurely; this is strongly discouraged!`: just before
//!   that, for each client URL.
//! - `established TCP streaming connection with remote peer`: a peer has accepted this member's
//!   connection.
//! - `the member has been permanently removed from the cluster`: the member learns of its removal.
//!   It then exits.
//! - `ignored streaming request; ID mismatch`: a peer expects another member at this URL.
//! - `"error":"cluster ID mismatch"`, in the JSON log: a peer belongs to another cluster.
//!
//! A request to add a member that comes up to a second too early waits instead of failing. A
//! removed member that still runs creates no new files, so a directory that a script has emptied
//! stays empty.

mod admission;
mod availability;
mod checkpointer;
mod credentials;
mod entry_digest;
mod handle;
mod health;
mod health_poll;
mod inbox;
mod io;
mod kubernetes;
mod links;
mod message;
pub mod offline;
mod peer;
pub mod progress;
mod repair_log;
mod run;
mod scrub;
mod shared;
mod startup;
mod state;
mod status;
pub mod stepped;
mod storage;
#[cfg(test)]
mod tests;
mod verdict;
mod waiting;
mod wal_progress;

pub(crate) use availability::PATIENCE;
pub use handle::{Handle, LeaseTimes, RequestError, Status};
pub(crate) use handle::{Health, MAX_PEER_RESPONSE_BYTES, MemberHealth};
pub(crate) use health::{
    Contact, Exposure, Figures, HIGH_REVISION, Setup, SyncCounts, VolatileStore,
};
pub use health::{InstalledRoster, K3sReport, UNFINISHED_COMMANDS};
pub(crate) use kubernetes::lease_renewal;
pub use kubernetes::{BOOTSTRAP, Bootstrap, REVISION_LIMIT_32_BIT, bootstrap_key, decode_object};
pub use kubernetes::{NODES, is_ephemeral, node_without_status};
pub use peer::NoResponse;
#[cfg(test)]
pub(crate) use repair_log::{OffBoardBackups, PowerCut};
pub(crate) use startup::{BackupError, MAX_32_BIT_QUOTA, StartupBackups, StartupHooks};
pub use startup::{Server, Tuning};
pub(crate) use state::StateView;
pub(crate) use state::alarm::Alarms;
pub use state::apply::Response;
pub use state::membership::{Change, Member, member_id};
pub(crate) use state::membership::{Membership, cluster_id};
pub(crate) use state::skip::MAX_SKIPS;
pub use state::skip::Skip;
pub(crate) use state::tables::Tables;
pub(crate) use storage::anchor::Anchor;
pub(crate) use storage::relaxed::MAX_UNSYNCED;
pub(crate) use storage::restore_revision::RESTORE_MARGIN;
pub use storage::restore_revision::{DatedRevision, record_restore};
pub use storage::snapshot::{SnapshotReader, SnapshotReceiver};
pub(crate) use waiting::{RelayPeers, WaitState, WaitStatus};
