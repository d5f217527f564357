//! The reserve from which a full store admits Kubernetes's [`Cleanup`] puts.
//!
//! Kubernetes needs some puts in order to free space. With `--auto-disarm-nospace`, a full store
//! therefore still admits updates of objects that are being deleted, renewals of existing Leases,
//! and the put that precedes the API server's compaction.
//!
//! - These writes get 4 MiB between two compactions. They may exceed the quota by a tenth or
//!   16 MiB, whichever is more, and may use 12 MiB of the disk reserve (`server/admission.rs`).
//! - Bramble cannot recognise an update of an object that is encrypted at rest. Deletions without a
//!   grace period or finalizer need no update.
//! - Under the `NOSPACE` alarm, they need their own type of log entry
//!   (`docs/internals/formats.md`).

use std::sync::atomic::Ordering;

use super::{Admission, RESERVED_BYTES};
use crate::error::Error;
use crate::server::kubernetes::Cleanup;

/// Most bytes of [`Cleanup`] puts that a full store admits between two compactions.
const CLEANUP_BYTES: u64 = 4 << 20;
/// They may take the store above its quota by a tenth, or by this many bytes if that is more.
const MIN_QUOTA_RESERVE_BYTES: u64 = 16 << 20;

impl Admission {
    pub fn admits_cleanup(&self) -> bool {
        self.limits.admits_cleanup
    }

    /// Charges a put of `cost` bytes, which a full store would reject, to the reserve. It adds no
    /// key, so it needs no memory.
    ///
    /// # Errors
    /// `NoSpace` if the reserve is exhausted too, `TooManyRequests` if checkpoints are behind.
    pub fn charge_cleanup(
        &self,
        cleanup: Cleanup,
        cost: u64,
        is_leader: bool,
    ) -> Result<(), Error> {
        let ceiling = self
            .limits
            .quota_bytes
            .map(|quota| quota.saturating_add((quota / 10).max(MIN_QUOTA_RESERVE_BYTES)));
        let lacks_disk = || {
            self.is_checkpoint_full()
                || self.is_disk_low() && self.unclaimed_disk_bytes() < RESERVED_BYTES / 4 + cost
        };
        if ceiling.is_some_and(|ceiling| self.used_bytes() + cost > ceiling)
            || self.disk.wal_full.load(Ordering::Relaxed)
            || is_leader && lacks_disk()
        {
            return Err(Error::NoSpace);
        }
        self.check_checkpoint(cost, is_leader)?;
        // The other puts must leave room for the one that renews the allowance.
        let allowed = if cleanup == Cleanup::Compaction {
            CLEANUP_BYTES
        } else {
            CLEANUP_BYTES - CLEANUP_BYTES / 64
        };
        let charge = |used: u64| Some(used + cost).filter(|used| *used <= allowed);
        self.cleanup_bytes
            .try_update(Ordering::Relaxed, Ordering::Relaxed, charge)
            .map(drop)
            .map_err(|_| Error::NoSpace)
    }

    /// Renews the allowance for [`Cleanup`] puts.
    pub fn on_compacted(&self) {
        self.cleanup_bytes.store(0, Ordering::Relaxed);
    }
}
