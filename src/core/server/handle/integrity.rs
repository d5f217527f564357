//! Reports corruption and repairs, for the status page and the metrics.

use super::Handle;
use crate::error::Fault;
use crate::mvcc::StoreSnapshot;
use crate::server::kubernetes::{cluster_uid, has_only_ephemeral_rows};
use crate::server::repair_log::{RECENT_DAYS, is_recent};
use crate::server::state::StateView;
use crate::server::state::skip::Skip;
use crate::server::storage::anchor::Anchor;
use crate::wal::Pinned;

/// The corruption that a member has found.
#[derive(Clone, Debug, Default)]
pub(crate) struct Integrity {
    /// Incidents since the data directory was created.
    pub incidents: u64,
    /// When the latest was found, in Unix seconds; 0 without one.
    pub last_found: u64,
    /// How the latest was repaired, if it was.
    pub last_repair: Option<String>,
    /// The incidents of the last 30 days that were repaired.
    pub recent_repairs: usize,
    /// One sentence for each problem that persists.
    pub errors: Vec<String>,
    /// The members whose hashes stay incomparable with this one's.
    pub incomparable: Vec<u64>,
    /// One sentence about the recent repairs, if there were any.
    pub warning: Option<String>,
}

impl Handle {
    /// Stops the member if `fault`, from a read of a [`StateView`], is corruption. Returns it for
    /// the caller's own error.
    pub(crate) fn on_read_fault(&self, fault: Fault) -> Fault {
        self.shared.on_read_fault(fault)
    }

    /// Starts to keep the WAL for a backup of `view`. Returns `None` if the member has peers.
    pub(crate) fn begin_anchor(&self, view: &StateView) -> Option<Anchor> {
        self.shared.storage.begin_anchor(view.applied, &view.tables.membership)
    }

    /// Records the backup from which this member can repair itself. Blocks on the disk.
    pub(crate) fn set_anchor(&self, anchor: Option<&Anchor>) -> Result<(), Fault> {
        self.shared.storage.set_anchor(anchor)
    }

    /// The WAL that this member keeps to repair itself from its last backup.
    pub(crate) fn pinned_wal(&self) -> Pinned {
        self.shared.storage.pinned_wal()
    }

    /// The jumps in revisions that this process has applied.
    pub(crate) fn skips(&self) -> Vec<Skip> {
        self.shared.state.skips()
    }

    /// The identity of the Kubernetes cluster that uses the store, if one does.
    pub(crate) fn kubernetes_uid(&self) -> Result<Option<String>, Fault> {
        cluster_uid(&self.shared.state.store).map_err(|fault| self.shared.on_read_fault(fault))
    }

    /// Whether the changes in `keyspace` after `revision` take at most `max_bytes`, and are all
    /// Kubernetes's Leases, Events and Node status.
    pub(crate) fn has_only_ephemeral_rows(
        &self,
        keyspace: &mut StoreSnapshot,
        revision: i64,
        max_bytes: u64,
    ) -> Result<bool, Fault> {
        has_only_ephemeral_rows(&self.shared.state.store, keyspace, revision, max_bytes)
    }

    /// Summarises the repair log and the last comparison of hashes.
    pub(crate) fn integrity(&self) -> Integrity {
        let now = self.shared.host.clock.unix_time();
        let record = self.shared.repairs.record().clone();
        let unrepaired = record
            .unrepaired()
            .map(|incident| format!("corrupt data is not repaired yet: {}", incident.cause));
        let recent = record.incidents.iter().filter(|incident| is_recent(incident.time, now));
        let repaired: Vec<_> = recent
            .filter_map(|incident| Some((&incident.cause, incident.repair.as_ref()?)))
            .collect();
        let warning = repaired.last().map(|(cause, repair)| {
            let advice = match repaired.len() {
                1 => "If it happens again, replace the disk".to_owned(),
                count => {
                    format!("It happened {count} times within {RECENT_DAYS} days: replace the disk")
                }
            };
            format!("corrupt data was repaired ({cause}; {repair}). {advice}")
        });
        Integrity {
            incidents: record.incident_count,
            last_found: record.incidents.last().map_or(0, |incident| incident.time),
            last_repair: record.incidents.last().and_then(|incident| incident.repair.clone()),
            recent_repairs: repaired.len(),
            errors: unrepaired.into_iter().chain(self.shared.lifecycle.hash_mismatch()).collect(),
            incomparable: self
                .shared
                .lifecycle
                .incomparable()
                .iter()
                .map(|member| member.0)
                .collect(),
            warning,
        }
    }
}
