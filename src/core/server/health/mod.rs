//! The measurements behind the health checks, which are in `api/http/findings`.
//!
//! They are kept where a reader needs neither the event loop nor the disk, because they matter most
//! when those are stuck.

mod commits;
mod growth;
mod k3s;
mod kept_files;
mod members;
mod off_board;
mod protection;
mod roster;
mod sampled;
mod setup;
mod syncs;
mod unfinished;

use std::path::PathBuf;
use std::sync::atomic::AtomicI32;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use super::repair_log::{History, PowerCut};
use crate::metrics::WriteStats;
use crate::mvcc::{Stats, Usage};
use crate::status::VolumeReport;

use commits::CommitTracker;
pub(super) use growth::{Footprint, Growth};
pub use k3s::K3sReport;
pub(super) use kept_files::{KeptFiles, kept_files};
pub(crate) use members::Contact;
pub(super) use members::MemberTracker;
pub(super) use off_board::{MemberBackups, next_record};
pub use roster::InstalledRoster;
pub(crate) use roster::MovedBoard;
pub(super) use sampled::Sampled;
pub(crate) use setup::{Exposure, Setup, VolatileStore};
pub(super) use syncs::RecentSyncs;
pub(crate) use syncs::SyncCounts;
pub use unfinished::UNFINISHED_COMMANDS;
pub(crate) use unfinished::unfinished_commands;

/// The revision from which status reports the approach of 2^31. An idle Kubernetes takes over a
/// year for the rest.
pub(crate) const HIGH_REVISION: i64 = 2_000_000_000;

/// One member's measurements.
pub(super) struct HealthState {
    pub setup: Setup,
    /// The power cut that this start found, and the monotonic time of the start.
    pub power_cut: Option<(PowerCut, Duration)>,
    pub members: MemberTracker,
    pub commits: CommitTracker,
    pub syncs: RecentSyncs,
    pub growth: Growth,
    pub figures: Sampled<Figures>,
    /// The space by key prefix, and the figures from before it was measured.
    pub usage: Sampled<(Usage, Figures)>,
    /// This member's [`DefragPhase`](crate::pb::peerpb::DefragPhase).
    pub defrag: AtomicI32,
    scrubs: Mutex<ScrubResults>,
}

/// The outcome of the scrubs so far.
#[derive(Clone, Debug, Default)]
pub(super) struct ScrubResults {
    /// When a scrub last passed, in Unix seconds.
    pub last_passed: Option<u64>,
    /// Why the last scrub could not run.
    pub error: Option<String>,
}

/// The figures whose collection can block on the disk, directly or through the store's lock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Figures {
    pub store: Stats,
    /// Size of the checkpoint file plus the rows not yet written to it.
    pub db_bytes: u64,
    /// The part of `db_bytes` that counts towards the quota.
    pub db_in_use_bytes: u64,
    /// 0 if there is no quota.
    pub quota_bytes: u64,
    pub wal_bytes: u64,
    /// The errors of the Status RPC.
    pub errors: Vec<String>,
    /// The file system with the least free space, of the checkpoint's and the WAL's.
    pub disk: Option<FreeSpace>,
    /// Whether writes are rejected for lack of disk space.
    pub is_disk_full: bool,
    /// Whether writes are rejected because of `--memory-limit`.
    pub is_memory_full: bool,
    /// Present while a writer is filling the store.
    pub filling: Option<Filling>,
    /// Measured only while the disk is low.
    pub kept_files: Vec<KeptFiles>,
    pub written: WriteStats,
    /// The backups lack nothing but Kubernetes's Leases and Events.
    pub is_work_saved: bool,
    /// A Kubernetes API server uses the store at present.
    pub has_api_server: bool,
    /// The store holds a Kubernetes cluster, of any distribution.
    pub has_kubernetes: bool,
    pub is_auth_enabled: bool,
    /// Whether Kubernetes's control plane fails from revision 2^31 on. `None` if that is unknown,
    /// or still far away.
    pub has_revision_limit: Option<bool>,
    /// The key of k3s's bootstrap data, if the store has one.
    pub bootstrap_key: Option<String>,
    /// Present for the packaged service on a board with k3s.
    pub k3s: Option<K3sReport>,
    /// The commands that have not finished on this board.
    pub unfinished: Vec<crate::finding::Finding>,
    /// Present if `bramble cluster` set the member up.
    pub roster: Option<InstalledRoster>,
    pub moved: Option<MovedBoard>,
}

/// A forecast from the recent [`Growth`].
#[derive(Clone, Debug)]
pub(crate) struct Filling {
    pub bytes_per_sec: u64,
    /// The name of the limit that is reached first.
    pub limit: &'static str,
    pub time_left: Duration,
    /// The key or the directory that receives most of the writes.
    pub writer: Option<String>,
}

/// The space in the file system of a directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct FreeSpace {
    pub dir: PathBuf,
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl HealthState {
    pub fn new(
        setup: Setup,
        history: &History,
        power_cut: Option<PowerCut>,
        now: Duration,
    ) -> HealthState {
        HealthState {
            setup,
            power_cut: power_cut.map(|power_cut| (power_cut, now)),
            members: MemberTracker::default(),
            commits: CommitTracker::default(),
            syncs: RecentSyncs::default(),
            growth: Growth::default(),
            figures: Sampled::default(),
            usage: Sampled::default(),
            defrag: AtomicI32::default(),
            scrubs: Mutex::new(ScrubResults { last_passed: history.last_scrub, error: None }),
        }
    }

    pub fn scrubs(&self) -> MutexGuard<'_, ScrubResults> {
        self.scrubs.lock().expect("a panic aborts the process")
    }
}

impl Figures {
    /// The comparison of the volumes with their backups, if the board has published one.
    pub fn volumes(&self) -> Option<&VolumeReport> {
        self.k3s.as_ref()?.volumes.as_ref()
    }

    /// The part of the quota that is in use, in percent; 0 without a quota.
    pub fn quota_percent(&self) -> u64 {
        self.db_in_use_bytes.saturating_mul(100).checked_div(self.quota_bytes).unwrap_or(0)
    }

    /// Whether 80% of the quota are in use, as for the alert `BrambleNearQuota`.
    pub fn is_near_quota(&self) -> bool {
        self.quota_percent() >= 80
    }

    /// Whether less than a twentieth of the disk is free. That margin is at least 64 MiB and at
    /// most 1 GiB.
    pub fn is_disk_low(&self) -> bool {
        let is_low =
            |disk: &FreeSpace| disk.free_bytes < (disk.total_bytes / 20).clamp(64 << 20, 1 << 30);
        self.is_disk_full || self.disk.as_ref().is_some_and(is_low)
    }
}

impl FreeSpace {
    /// `None` if the file system does not report its size.
    pub fn of(dir: PathBuf) -> Option<FreeSpace> {
        let stat = rustix::fs::statvfs(&dir).ok().filter(|stat| stat.f_blocks > 0)?;
        let free_bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
        Some(FreeSpace {
            dir,
            free_bytes,
            total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
        })
    }
}
