//! The store's size and the progress of WAL writes. These methods wait for neither the disk nor the
//! event loop.

use std::time::Duration;

use super::Handle;

impl Handle {
    /// The bytes that count towards the quota.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.shared.admission.used_bytes()
    }

    /// How long the current WAL write or sync has been pending. Zero if there is none, or if the
    /// disk is full.
    pub(crate) fn sync_pending_for(&self) -> Duration {
        self.shared.wal_progress.pending_for()
    }

    /// Like [`Handle::sync_pending_for`], but only once that has reached the request timeout, so
    /// that writes fail.
    pub(crate) fn disk_stall(&self) -> Option<Duration> {
        self.shared.wal_progress.stall()
    }

    /// Whether writes time out although there is a leader, as they do when the disks of a majority
    /// stall.
    pub(crate) fn is_commit_stalled(&self) -> bool {
        self.shared.wal_progress.is_commit_stalled()
    }
}
