//! The inputs that every step of a start shares, including its access to the other members.

use std::time::Duration;

use bytes::Bytes;

use super::bootstrap::{Discovery, FindMembers};
use crate::backend;
use crate::config::Config;
use crate::data_dir::{DataDir, Marker};
use crate::error::{Fault, Verdict};
use crate::host::Host;
use crate::lease;
use crate::pb::peerpb::ClusterState;
use crate::server::offline::RolledForward;
use crate::server::repair_log::RepairLog;
use crate::server::state::membership::Member;
use crate::server::storage::anchor::Anchor;
use crate::server::waiting::RelayPeers;
use crate::server::waiting::{WaitReport, WaitStatus};
use crate::transport::{DiscoveryFailure, TransportContext};
use crate::wal::{self, Identity};

/// The network of a member that has no transport yet. Every method may block.
pub(crate) trait StartupIo {
    /// Collects the views of the members at `urls`, up to the first that `suffices`. After `limit`,
    /// it returns none.
    fn views(
        &self,
        urls: &[String],
        suffices: &dyn Fn(&ClusterState) -> bool,
        limit: Option<Duration>,
    ) -> (Vec<ClusterState>, DiscoveryFailure);
    /// Sends a peer request to each of `to` as the member `from`, and returns the responses in that
    /// order.
    fn broadcast(&self, from: Identity, to: &[Member], body: Bytes) -> Vec<Result<Bytes, String>>;
    /// Whether a peer has dialed this process as `identity`, which shows that it is at that
    /// member's peer URL.
    fn is_dialed(&self, identity: Identity) -> bool;
    /// Waits before the next attempt. Returns false instead if the caller should give up.
    fn pause(&self, delay: Duration) -> bool;

    fn request(&self, from: Identity, to: &Member, body: Bytes) -> Result<Bytes, String> {
        self.broadcast(from, std::slice::from_ref(to), body)
            .pop()
            .expect("each member has a result")
    }
}

/// The scheduled backups of a starting member. Every method may block.
pub(crate) trait StartupBackups {
    /// Reads the anchored backup, and replays the WAL onto it in a staged checkpoint.
    fn roll_forward(&self, anchor: &Anchor) -> Result<RolledForward, BackupError>;
    /// Writes the member's newest state to its checkpoint and a new WAL, with a revision bump.
    fn restore_newest(&self) -> Result<(), BackupError>;
}

/// Why a start cannot use the backups.
pub(crate) enum BackupError {
    /// The cause may pass, as with a late mount or network.
    Unavailable(Fault),
    /// Another attempt would only repeat the download and the writes.
    Failed(Fault),
}

impl From<Fault> for BackupError {
    fn from(fault: Fault) -> BackupError {
        BackupError::Failed(fault)
    }
}

/// A starting member's access to the other members.
#[derive(Clone, Copy)]
pub(crate) struct ClusterAccess<'a> {
    pub discovery: Discovery<'a>,
    /// `None` if the member has no network, and so can neither be repaired from its peers nor look
    /// for a rival.
    pub io: Option<&'a dyn StartupIo>,
    /// Runs the search for a rival after the start, unless the caller does that itself.
    pub transport: Option<&'a TransportContext>,
    pub hooks: StartupHooks<'a>,
}

/// The parts of a start that only the binary provides.
#[derive(Clone, Copy, Default)]
pub(crate) struct StartupHooks<'a> {
    /// Present if the `--discovery-*` flags replace `--initial-cluster`.
    pub find_members: Option<FindMembers<'a>>,
    /// Present if the peer listeners run during the start.
    pub status: Option<&'a WaitStatus>,
    /// Present if backups are scheduled.
    pub backups: Option<&'a dyn StartupBackups>,
}

impl<'a> From<Discovery<'a>> for ClusterAccess<'a> {
    fn from(discovery: Discovery<'a>) -> ClusterAccess<'a> {
        ClusterAccess { discovery, io: None, transport: None, hooks: StartupHooks::default() }
    }
}

/// One start of a member whose data directory is locked.
pub(super) struct Startup<'a> {
    pub config: &'a Config,
    /// `None` unless backups are scheduled.
    pub anchor: Option<Anchor>,
    pub pin: &'a wal::Pin,
    pub host: &'a Host,
    pub dirs: &'a DataDir,
    pub repairs: &'a RepairLog,
    pub cluster: ClusterAccess<'a>,
    pub db_options: backend::Options,
    pub wal_layout: wal::Layout,
    pub lease_config: lease::Config,
}

impl Startup<'_> {
    /// Tells the peers and the service manager that the member waits, or no longer does.
    pub fn publish(&self, report: Option<WaitReport>) {
        if let Some(status) = self.cluster.hooks.status {
            status.set_report(report);
        }
    }

    /// Names the members that may take this one's clients.
    pub fn publish_relay_peers(&self, identity: Identity) {
        if let Some((status, peers)) =
            self.cluster.hooks.status.zip(relay_peers(self.config, self.repairs, identity))
        {
            status.set_relay_peers(peers);
        }
    }

    /// Forgets all verdicts, once the files that they apply to are superseded or the operator has
    /// overruled them.
    pub fn clear_verdicts(&self) -> Result<(), Fault> {
        self.repairs.record().is_diverged = false;
        Verdict::ALL.into_iter().try_for_each(|verdict| self.dirs.clear(Marker::Verdict(verdict)))
    }

    /// The peer URLs at which other members may be found. Empty for a single member.
    pub fn peer_urls(&self) -> Vec<String> {
        peer_urls(self.config, self.repairs)
    }
}

/// The members that may take the clients of this one. A restored or forced member has none, because
/// its former peers may have the same cluster id and another history.
pub(super) fn relay_peers(
    config: &Config,
    repairs: &RepairLog,
    Identity { cluster_id, member_id }: Identity,
) -> Option<RelayPeers> {
    let dirs = config.dirs();
    let is_guarded = repairs.record().is_guarded;
    let starts_anew =
        config.force_new_cluster || dirs.has(Marker::Recover) || dirs.has(Marker::Restored);
    (cluster_id != 0 && !is_guarded && !starts_anew).then(|| RelayPeers {
        cluster_id,
        member_id,
        peer_urls: peer_urls(config, repairs),
    })
}

fn peer_urls(config: &Config, repairs: &RepairLog) -> Vec<String> {
    let record = repairs.record();
    // The flags may be outdated, so they count only if they cannot make a single member wait for
    // peers.
    if record.member_id != 0 && record.peer_urls.is_empty() {
        return Vec::new();
    }
    let others = config.initial_cluster.iter().filter(|(name, _)| *name != config.name);
    let mut urls: Vec<String> =
        others.flat_map(|(_, urls)| urls).chain(&record.peer_urls).cloned().collect();
    urls.sort_unstable();
    urls.dedup();
    urls
}
