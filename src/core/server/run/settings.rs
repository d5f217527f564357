//! The part of the configuration that the event loop uses.

use std::time::Duration;

use crate::config::OnCorruption;
use crate::server::storage::relaxed::RelaxedPolicy;

/// The event loop's settings, fixed at startup.
pub(crate) struct Settings {
    /// The Raft tick, which is also the heartbeat interval.
    pub tick: Duration,
    /// How long a proposal may take before its client gets a timeout, with the outcome unknown.
    pub request_timeout: Duration,
    pub thresholds: Thresholds,
    /// Committed entries are applied ahead of the WAL while fewer bytes than this are unsynced.
    pub apply_ahead_bytes: usize,
    /// Applying one batch of entries for longer than this logs a warning.
    pub warning_apply: Duration,
    pub election_timeout: Duration,
    /// Whether a silent leader is replaced before the election timeout.
    pub fast_failover: bool,
    /// How long shutdown waits for the WAL and checkpoint threads.
    pub shutdown_timeout: Duration,
    /// Which writes may be acknowledged before they are synced, and the longest delay of that sync.
    pub relaxed: Option<(RelaxedPolicy, Duration)>,
    /// The name and client URLs that this member publishes to the cluster.
    pub name: String,
    pub client_urls: Vec<String>,
    /// Applied entries that the Raft log keeps for lagging followers.
    pub catchup_entries: u64,
    /// The memory budget for those entries, in bytes.
    pub catchup_bytes: usize,
    /// `--strict-reconfig-check`: rejects membership changes that would risk the quorum.
    pub strict_reconfig_check: bool,
    /// `--max-learners`: the most learners that the cluster may have.
    pub max_learners: usize,
    /// This member starts empty in a running cluster, and may have voted before it lost its disk.
    pub may_have_voted: bool,
    /// `--auto-disarm-nospace`
    pub auto_disarm_nospace: bool,
    /// `--auto-defrag`
    pub auto_defrag: bool,
    pub checks: Checks,
}

/// A checkpoint is written when any of these is reached since the previous one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Thresholds {
    /// Bytes of rows that are only in memory.
    pub recent_bytes: u64,
    /// Bytes written to the WAL.
    pub wal_bytes: u64,
    /// Applied entries.
    pub entries: u64,
    /// Elapsed time, if there is anything to write.
    pub interval: Duration,
}

/// When a member looks for corruption, and how it responds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Checks {
    /// Whether to compare hashes before this member starts to serve.
    pub at_start: bool,
    /// Time between comparisons of hashes. Zero disables them.
    pub interval: Duration,
    /// Hashes are also compared after a compaction, but at least this long after the previous
    /// check. Zero disables it.
    pub after_compaction: Duration,
    /// Whether the operator has asked for the comparisons. Only then may one raise the CORRUPT
    /// alarm, which stops all members.
    pub may_raise_alarm: bool,
    /// Time between scrubs. Zero disables them.
    pub scrub_interval: Duration,
    /// Whether the first scrub starts at once.
    pub scrub_at_start: bool,
    pub on_corruption: OnCorruption,
}
