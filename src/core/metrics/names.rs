//! The process-wide metrics, with etcd's buckets. `families` exports them.

use super::day::DailyWrites;
use super::kinds::{Counter, Gauge, Histogram, Scale};
use super::peers;
use super::text::{Label, Text};

// Disk.

/// Latency of WAL syncs.
pub(crate) static WAL_FSYNC: Histogram = Histogram::new(Scale::seconds(1000, 14));
/// Latency of WAL writes, excluding the sync. A segment's first write is omitted: it is part of
/// segment creation.
pub(crate) static WAL_WRITE: Histogram = Histogram::new(Scale::seconds(1000, 14));
/// Bytes written to the WAL, padding included.
pub(crate) static WAL_BYTES: Counter = Counter::new();
/// 1 if startup found that the end of the WAL may have been lost.
pub(crate) static WAL_TAIL_SUSPECT: Gauge = Gauge::new();
/// Bytes that scrubs have read.
pub(crate) static SCRUB_BYTES: Counter = Counter::new();
/// When the last scrub passed, in Unix seconds.
pub(crate) static SCRUB_LAST_PASSED: Gauge = Gauge::new();
/// Latency of checkpoint commits to LMDB.
pub(crate) static BACKEND_COMMIT: Histogram = Histogram::new(Scale::seconds(1000, 14));
/// Write statistics for the last 24 hours.
pub(crate) static DAILY_WRITES: DailyWrites = DailyWrites::new();
/// Duration of defragmentations.
pub static DEFRAG: Histogram = Histogram::new(Scale::seconds(100_000, 13));
/// Exports of a snapshot, for a client or a scheduled backup.
pub(crate) static SNAPSHOT_EXPORT: Histogram = Histogram::new(Scale::seconds(10_000, 17));
/// Duration of checkpoints, which take the place of etcd's periodic Raft snapshots.
pub(crate) static CHECKPOINT_TOTAL: Histogram = Histogram::new(Scale::seconds(1000, 14));
/// The part of a checkpoint that fills the LMDB transaction.
pub(crate) static CHECKPOINT_ENCODE: Histogram = Histogram::new(Scale::seconds(1000, 14));
/// The part of a checkpoint that commits and syncs the LMDB transaction.
pub(crate) static CHECKPOINT_SYNC: Histogram = Histogram::new(Scale::seconds(1000, 14));
/// Duration of receiving and saving a Raft snapshot.
pub(crate) static SNAPSHOT_SAVE: Histogram = Histogram::new(Scale::seconds(100_000, 10));
/// Latency of the final sync of a received Raft snapshot.
pub(crate) static SNAPSHOT_SYNC: Histogram = Histogram::new(Scale::seconds(1000, 14));
/// Defragmentations in progress.
pub(crate) static DEFRAGS_INFLIGHT: Gauge = Gauge::new();
/// Open read transactions of LMDB.
pub(crate) static READ_TRANSACTIONS: Gauge = Gauge::new();

// The event loop.

/// Leader changes seen, including the first leader.
pub(crate) static LEADER_CHANGES: Counter = Counter::new();
/// Heartbeats that this member sent late as leader.
pub(crate) static LATE_HEARTBEATS: Counter = Counter::new();
/// Learners promoted to voter while this member was leader.
pub(crate) static LEARNERS_PROMOTED: Counter = Counter::new();
/// 1 while a snapshot is being installed.
pub(crate) static SNAPSHOTS_INSTALLING: Gauge = Gauge::new();
/// Client proposals that await their result.
pub(crate) static PROPOSALS_PENDING: Gauge = Gauge::new();
/// Proposals that Raft dropped, or whose outcome is unknown.
pub(crate) static PROPOSALS_FAILED: Counter = Counter::new();
/// Applies that took longer than `--warning-apply-duration`.
pub(crate) static SLOW_APPLY: Counter = Counter::new();
/// Linearizable reads that were not confirmed in time.
pub(crate) static SLOW_READ_INDEXES: Counter = Counter::new();
/// Linearizable reads that failed.
pub(crate) static READ_INDEXES_FAILED: Counter = Counter::new();
/// Latency of applying a command, by operation and success.
pub(crate) static APPLY: ByOutcome<{ Op::ALL.len() }> = ByOutcome::new(Scale::seconds(100, 20));

// mvcc.

/// Puts, in transactions too.
pub(crate) static MVCC_PUTS: Counter = Counter::new();
/// Range deletions, in transactions too.
pub(crate) static MVCC_DELETES: Counter = Counter::new();
/// Ranges, in transactions too.
pub(crate) static MVCC_RANGES: Counter = Counter::new();
/// Transactions of more than one operation.
pub(crate) static MVCC_TXNS: Counter = Counter::new();
/// Bytes of keys and values put.
pub(crate) static MVCC_PUT_BYTES: Counter = Counter::new();
/// Duration of hashing the whole store.
pub static HASH: Histogram = Histogram::new(Scale::seconds(10_000, 15));
/// Duration of hashing up to a revision.
pub(crate) static HASH_REV: Histogram = Histogram::new(Scale::seconds(10_000, 15));
/// Revisions that compactions removed.
pub(crate) static COMPACTED_KEYS: Counter = Counter::new();
/// Unix time of the last compaction, in seconds. 0 if there was none since startup.
pub(crate) static COMPACTION_LAST: Gauge = Gauge::new();
/// Total duration of pruning the index after a compaction.
pub(crate) static COMPACTION_TOTAL: Histogram = Histogram::new(Scale::millis(100_000, 14));
/// Time for which each pruning step holds the store's lock.
pub(crate) static INDEX_COMPACTION_PAUSE: Histogram = Histogram::new(Scale::millis(500, 14));
/// Duration of each checkpoint that deletes compacted rows.
pub(crate) static DB_COMPACTION_PAUSE: Histogram = Histogram::new(Scale::millis(1000, 13));

// Leases.

/// Leases granted.
pub(crate) static LEASES_GRANTED: Counter = Counter::new();
/// Lease renewals requested by clients.
pub(crate) static LEASES_RENEWED: Counter = Counter::new();
/// Leases revoked, expired ones included.
pub(crate) static LEASES_REVOKED: Counter = Counter::new();
/// Leases found expired.
pub(crate) static LEASES_EXPIRED: Counter = Counter::new();
/// TTLs of granted leases, in seconds.
pub(crate) static LEASE_TTL: Histogram = Histogram::new(Scale::powers_of_two(24));

/// The kind of an applied command, for the `op` label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Put,
    DeleteRange,
    Txn,
    Compaction,
    LeaseGrant,
    LeaseRevoke,
    LeaseCheckpoint,
    Alarm,
    ClusterVersionSet,
    ClusterMemberAttrSet,
    MemberUpdate,
    SkipRevisions,
}

impl Op {
    /// All operations, indexed by their discriminant.
    pub const ALL: [Op; 12] = [
        Op::Put,
        Op::DeleteRange,
        Op::Txn,
        Op::Compaction,
        Op::LeaseGrant,
        Op::LeaseRevoke,
        Op::LeaseCheckpoint,
        Op::Alarm,
        Op::ClusterVersionSet,
        Op::ClusterMemberAttrSet,
        Op::MemberUpdate,
        Op::SkipRevisions,
    ];

    /// The value of the label `op`.
    pub fn name(self) -> &'static str {
        match self {
            Op::Put => "Put",
            Op::DeleteRange => "DeleteRange",
            Op::Txn => "Txn",
            Op::Compaction => "Compaction",
            Op::LeaseGrant => "LeaseGrant",
            Op::LeaseRevoke => "LeaseRevoke",
            Op::LeaseCheckpoint => "LeaseCheckpoint",
            Op::Alarm => "Alarm",
            Op::ClusterVersionSet => "ClusterVersionSet",
            Op::ClusterMemberAttrSet => "ClusterMemberAttrSet",
            Op::MemberUpdate => "MemberUpdate",
            Op::SkipRevisions => "SkipRevisions",
        }
    }
}

/// `N` pairs of histograms, selected by an index and by success.
#[derive(Debug)]
pub struct ByOutcome<const N: usize> {
    failed: [Histogram; N],
    succeeded: [Histogram; N],
}

impl<const N: usize> ByOutcome<N> {
    /// Creates empty histograms.
    pub const fn new(scale: Scale) -> ByOutcome<N> {
        ByOutcome { failed: Histogram::array(scale), succeeded: Histogram::array(scale) }
    }

    /// The histogram for an index and an outcome.
    pub fn of(&self, index: usize, success: bool) -> &Histogram {
        if success { &self.succeeded[index] } else { &self.failed[index] }
    }

    /// The non-empty histograms, each with its index and its value of the `success` label.
    pub fn used(&self) -> impl Iterator<Item = (usize, &'static str, &Histogram)> {
        let failed =
            self.failed.iter().enumerate().map(|(index, histogram)| (index, "false", histogram));
        let succeeded =
            self.succeeded.iter().enumerate().map(|(index, histogram)| (index, "true", histogram));
        failed.chain(succeeded).filter(|(.., histogram)| !histogram.is_empty())
    }
}

/// Writes the process-wide, per-peer, backup and rejection metric families.
pub(crate) fn families(text: &mut Text) {
    disk(text);
    snapshots(text);
    server(text);
    mvcc(text);
    leases(text);
    peers::families(text);
    super::backups::families(text);
    super::rejections::families(text);
}

fn disk(text: &mut Text) {
    text.histogram(
        "etcd_disk_backend_snapshot_duration_seconds",
        "Time taken to export a snapshot.",
        &SNAPSHOT_EXPORT,
    );
    text.histogram("etcd_disk_wal_fsync_duration_seconds", "Latency of WAL syncs.", &WAL_FSYNC);
    text.histogram(
        "etcd_disk_wal_write_duration_seconds",
        "Latency of WAL writes, excluding the sync.",
        &WAL_WRITE,
    );
    text.value(
        "etcd_disk_wal_write_bytes_total",
        "Bytes written to the WAL.",
        WAL_BYTES.get() as f64,
    );
    text.gauge(
        "bramble_wal_tail_suspect",
        "1 if a power cut or disk fault before this start may have destroyed the last writes in the WAL, else 0.",
        &WAL_TAIL_SUSPECT,
    );
    text.counter(
        "bramble_scrub_read_bytes_total",
        "Bytes that scrubs have read from the device.",
        &SCRUB_BYTES,
    );
    let help = "When the last scrub found the files intact, in Unix time; 0 before the first one since startup.";
    text.gauge("bramble_scrub_last_passed_timestamp_seconds", help, &SCRUB_LAST_PASSED);
    text.histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "Latency of checkpoint commits to the backend.",
        &BACKEND_COMMIT,
    );
    text.histogram(
        "etcd_disk_backend_defrag_duration_seconds",
        "Time taken to defragment the backend.",
        &DEFRAG,
    );
    text.gauge(
        "etcd_disk_defrag_inflight",
        "1 while the backend is being defragmented, else 0.",
        &DEFRAGS_INFLIGHT,
    );
    text.gauge(
        "etcd_mvcc_db_open_read_transactions",
        "Open backend read transactions.",
        &READ_TRANSACTIONS,
    );
}

fn snapshots(text: &mut Text) {
    text.histogram(
        "etcd_debugging_snap_save_total_duration_seconds",
        "Time taken to write a checkpoint.",
        &CHECKPOINT_TOTAL,
    );
    let help = "Time taken to prepare a checkpoint's transaction.";
    text.histogram(
        "etcd_debugging_snap_save_marshalling_duration_seconds",
        help,
        &CHECKPOINT_ENCODE,
    );
    text.histogram(
        "etcd_snap_fsync_duration_seconds",
        "Time taken to commit and sync a checkpoint.",
        &CHECKPOINT_SYNC,
    );
    text.histogram(
        "etcd_snap_db_save_total_duration_seconds",
        "Time taken to receive and save a Raft snapshot.",
        &SNAPSHOT_SAVE,
    );
    text.histogram(
        "etcd_snap_db_fsync_duration_seconds",
        "Time taken to sync a received Raft snapshot.",
        &SNAPSHOT_SYNC,
    );
}

fn server(text: &mut Text) {
    text.counter(
        "etcd_server_leader_changes_seen_total",
        "Leader changes seen by this member.",
        &LEADER_CHANGES,
    );
    text.counter(
        "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that this member sent late as leader.",
        &LATE_HEARTBEATS,
    );
    text.counter(
        "etcd_server_learner_promote_successes",
        "Learners promoted while this member was leader.",
        &LEARNERS_PROMOTED,
    );
    text.gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "1 while a snapshot is being installed, else 0.",
        &SNAPSHOTS_INSTALLING,
    );
    text.gauge(
        "etcd_server_proposals_pending",
        "Proposals waiting to be committed and applied.",
        &PROPOSALS_PENDING,
    );
    text.counter("etcd_server_proposals_failed_total", "Proposals that failed.", &PROPOSALS_FAILED);
    text.counter(
        "etcd_server_slow_apply_total",
        "Applies that took longer than --warning-apply-duration.",
        &SLOW_APPLY,
    );
    text.counter(
        "etcd_server_slow_read_indexes_total",
        "Linearizable reads that were not confirmed in time.",
        &SLOW_READ_INDEXES,
    );
    text.counter(
        "etcd_server_read_indexes_failed_total",
        "Linearizable reads that failed.",
        &READ_INDEXES_FAILED,
    );
    let used: Vec<_> = APPLY
        .used()
        .map(|(op, success, histogram)| {
            ([("op", Op::ALL[op].name()), ("success", success), ("version", "v3")], histogram)
        })
        .collect();
    text.histograms(
        "etcd_server_apply_duration_seconds",
        "Latency of applying a command.",
        used.iter().map(|(labels, histogram): &([Label<'_>; 3], _)| (&labels[..], *histogram)),
    );
}

fn mvcc(text: &mut Text) {
    text.counter("etcd_mvcc_put_total", "Puts applied by this member.", &MVCC_PUTS);
    text.counter(
        "etcd_mvcc_delete_total",
        "Range deletions applied by this member.",
        &MVCC_DELETES,
    );
    text.counter("etcd_mvcc_range_total", "Ranges read by this member.", &MVCC_RANGES);
    text.counter(
        "etcd_mvcc_txn_total",
        "Transactions of more than one operation run by this member.",
        &MVCC_TXNS,
    );
    text.value(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Bytes of keys and values put at this member.",
        MVCC_PUT_BYTES.get() as f64,
    );
    text.histogram("etcd_mvcc_hash_duration_seconds", "Time taken to hash the store.", &HASH);
    text.histogram(
        "etcd_mvcc_hash_rev_duration_seconds",
        "Time taken to hash the store up to a revision.",
        &HASH_REV,
    );
    text.counter(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "Revisions that compactions removed.",
        &COMPACTED_KEYS,
    );
    text.gauge(
        "etcd_debugging_mvcc_db_compaction_last",
        "Unix time of the last compaction; 0 if there was none since startup.",
        &COMPACTION_LAST,
    );
    text.histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Time taken to prune the index after a compaction.",
        &COMPACTION_TOTAL,
    );
    text.histogram(
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        "Time for which an index compaction step blocks other requests.",
        &INDEX_COMPACTION_PAUSE,
    );
    text.histogram(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Time taken by a checkpoint that deletes compacted rows.",
        &DB_COMPACTION_PAUSE,
    );
}

fn leases(text: &mut Text) {
    text.counter("etcd_debugging_lease_granted_total", "Leases granted.", &LEASES_GRANTED);
    text.counter(
        "etcd_debugging_lease_renewed_total",
        "Leases renewed at the leader.",
        &LEASES_RENEWED,
    );
    text.counter("etcd_debugging_lease_revoked_total", "Leases revoked.", &LEASES_REVOKED);
    text.counter(
        "etcd_debugging_server_lease_expired_total",
        "Leases that expired.",
        &LEASES_EXPIRED,
    );
    text.histogram(
        "etcd_debugging_lease_ttl_total",
        "TTLs of granted leases, in seconds.",
        &LEASE_TTL,
    );
}
