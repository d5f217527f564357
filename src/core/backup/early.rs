//! Decides when the WAL since a single member's last backup calls for an early one.
//!
//! A backup rewrites the whole store, and competes with the clients for the disk. It therefore
//! waits until the WAL is as large as the store, and for the end of a burst, unless the member
//! would lose its ability to repair itself or the room for the backup.
//!
//! A member without a backup log, or with that of the default directory, takes one in these cases:
//!
//! - The pinned WAL has 48 MiB, and the size of the store. The backup starts once the WAL has grown
//!   by less than 8 MiB in 10 s.
//! - It has 48 MiB, and the disk lacks the store's size plus 512 MiB beyond the backups' reserve.
//!   The backup starts at once.
//! - It has reached three quarters of its limit in bytes or in files (`server/storage/anchor.rs`).
//!   The backup starts at once.
//!
//! In the first two cases, a segment that waits to be folded (`docs/internals/formats.md`) counts
//! as a quarter of its size.

use std::time::Duration;

/// A smaller WAL causes no backup by its size.
const MIN_WAL_BYTES: u64 = 48 << 20;
/// A burst lasts while the WAL grows by this much in each `BURST_PERIOD`.
const BURST_BYTES: u64 = 8 << 20;
const BURST_PERIOD: Duration = Duration::from_secs(10);
/// The free space that a waiting backup needs beyond its own size, for the writes that arrive while
/// it runs.
const HEADROOM_BYTES: u64 = 512 << 20;

/// The sizes that the decision depends on.
#[derive(Clone, Copy)]
pub struct Backlog {
    /// The WAL since the last backup.
    pub wal_bytes: u64,
    /// Whether the WAL will soon cease to reach back to that backup.
    pub is_nearly_full: bool,
    pub store_bytes: u64,
}

/// Follows the growth of the WAL since one backup.
#[derive(Default)]
pub struct EarlyBackup {
    /// The WAL's size at the last sign of a burst, and the time of that sign.
    burst_bytes: u64,
    burst_at: Duration,
}

impl EarlyBackup {
    /// Whether a backup should start `now`. `has_space` tells whether the store's disk can spare a
    /// number of bytes.
    pub fn is_due(
        &mut self,
        now: Duration,
        backlog: Backlog,
        has_space: impl FnOnce(u64) -> bool,
    ) -> bool {
        let Backlog { wal_bytes, is_nearly_full, store_bytes } = backlog;
        if wal_bytes >= self.burst_bytes + BURST_BYTES {
            self.burst_bytes = wal_bytes;
            self.burst_at = now;
        }
        if is_nearly_full {
            return true;
        }
        let is_convenient = wal_bytes >= store_bytes && now >= self.burst_at + BURST_PERIOD;
        wal_bytes >= MIN_WAL_BYTES && (is_convenient || !has_space(store_bytes + HEADROOM_BYTES))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which the backup is due, if the WAL grows by 4 MiB a second up to `wal_mib`.
    fn due_at(wal_mib: u64, store_mib: u64, has_space: bool) -> Option<u64> {
        let mut early = EarlyBackup::default();
        (0..1000).find(|second| {
            let mib = wal_mib.min(4 * second);
            let backlog = Backlog {
                wal_bytes: mib << 20,
                is_nearly_full: mib >= 384,
                store_bytes: store_mib << 20,
            };
            early.is_due(Duration::from_secs(*second), backlog, |_| has_space)
        })
    }

    #[test]
    fn waits_for_the_end_of_a_burst_and_for_a_wal_of_the_store_s_size() {
        assert_eq!(due_at(200, 40, true), Some(60));
        assert_eq!(due_at(200, 300, true), None);
        assert_eq!(due_at(40, 10, false), None);
    }

    #[test]
    fn does_not_wait_at_the_limit_of_the_pin_or_of_the_disk() {
        assert_eq!(due_at(1000, 900, true), Some(96));
        assert_eq!(due_at(1000, 900, false), Some(12));
    }
}
