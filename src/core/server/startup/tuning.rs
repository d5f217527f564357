//! Parameters that have no flag.

use std::time::Duration;

use crate::wal;

/// Parameters that have no flag. Tests use small values.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    /// A checkpoint is due when this many bytes of rows are only in memory.
    pub checkpoint_recent_bytes: u64,
    /// A checkpoint is due when this many bytes have been written to the WAL.
    pub checkpoint_wal_bytes: u64,
    /// A checkpoint is due after this long, if anything has changed.
    pub checkpoint_interval: Duration,
    /// Size of a WAL segment in bytes.
    pub wal_segment_bytes: u64,
    /// How long shutdown waits for the disk.
    pub leave_wait: Duration,
    /// How long startup waits for a leader in a cluster of several members (etcd's value).
    pub ready_wait: Duration,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning {
            checkpoint_recent_bytes: 2 << 20,
            checkpoint_wal_bytes: 12 << 20,
            // A long interval reduces flash wear: a row that is compacted first is never written,
            // and an idle Kubernetes compacts all but the last minutes. The byte limits above keep
            // recovery short.
            checkpoint_interval: Duration::from_secs(3600),
            wal_segment_bytes: wal::Options::default().segment_bytes,
            leave_wait: Duration::from_secs(10),
            ready_wait: Duration::from_secs(5),
        }
    }
}
