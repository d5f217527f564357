//! Tells whether a repair that has failed is worth another attempt. Each one may write the whole
//! store to a failing card.
//!
//! A failed rebuild or roll-forward, and a failure to store a peer's state, are recorded in
//! `repair.json` with a checksum of the release, the boot id and the files' metadata. They are
//! repeated only when that changes or, after a lack of space, when 1 MiB more is free.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use super::context::Startup;
use crate::error::Fault;
use crate::host::crc32c::crc32c;
use crate::server::repair_log::{FailedRepair, RECENT_DAYS, is_recent};
use crate::server::storage::{WAL_NUMBERS, wal_dir};
use crate::wal::Wal;

/// The additional free space, in bytes, with which a repair that lacked space is tried again.
const FREED_BYTES: u64 = 1 << 20;

impl Startup<'_> {
    /// The record of a repair of `defect` that has just failed, with `error` unless the files allow
    /// none.
    pub fn failure(&self, defect: &Fault, error: Option<&Fault>) -> FailedRepair {
        FailedRepair {
            circumstances: self.circumstances(defect),
            free_bytes: error.is_some_and(Fault::is_no_space).then(|| self.free_bytes()),
            error: error.map(|error| error.cause().to_owned()),
        }
    }

    /// Whether nothing has changed since `failure`.
    pub fn would_fail_again(&self, failure: &FailedRepair, defect: &Fault) -> bool {
        failure.circumstances == self.circumstances(defect)
            && failure
                .free_bytes
                .is_none_or(|then| self.free_bytes() < then.saturating_add(FREED_BYTES))
    }

    /// The reason to refuse another repair, if the member has had `limit` recent ones.
    pub fn repaired_too_often(&self, limit: usize) -> Option<String> {
        let now = self.host.clock.unix_time();
        let mut record = self.repairs.record();
        record.replaced_at.retain(|time| is_recent(*time, now));
        let count = record.replaced_at.len();
        let why = format!(
            "this member was already rebuilt {count} times within {RECENT_DAYS} days, so its disk is failing"
        );
        (count >= limit).then_some(why)
    }

    fn circumstances(&self, defect: &Fault) -> u32 {
        let segments =
            WAL_NUMBERS.into_iter().map(|number| wal_dir(&self.dirs.wal, number)).flat_map(|dir| {
                let names = self.host.disk.list(&dir).unwrap_or_default();
                names
                    .into_iter()
                    .filter(|name| Wal::is_segment_name(name))
                    .map(move |name| dir.join(name))
            });
        let stamp = |path: PathBuf| {
            fs::metadata(path)
                .map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
                .ok()
        };
        let stamps: Vec<_> = segments.chain([self.dirs.db.clone()]).map(stamp).collect();
        // A card that has lost power or contact often works again after a reboot.
        crc32c(
            format!(
                "{:?}",
                (env!("CARGO_PKG_VERSION"), self.host.disk.boot_id(), defect.cause(), stamps)
            )
            .as_bytes(),
        )
    }

    fn free_bytes(&self) -> u64 {
        self.host.disk.free_bytes(&self.dirs.root).unwrap_or(0)
    }
}

impl FailedRepair {
    /// The error, and what makes the member try again.
    pub(super) fn describe(&self) -> Option<String> {
        let retry = if self.free_bytes.is_some() {
            "once you have freed some space"
        } else {
            "after a reboot"
        };
        self.error.as_ref().map(|error| format!("{error}; it is tried again {retry}"))
    }
}
