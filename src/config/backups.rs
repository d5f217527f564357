//! The settings of scheduled backups.

use std::path::PathBuf;
use std::time::Duration;

use super::Notice;
use super::check::path;
use super::table::RawArgs;
use super::value::{Nanos, format_duration};

// The defaults are those of k3s's scheduled snapshots.
const DEFAULT_INTERVAL: Nanos = Nanos(12 * 3600 * 1_000_000_000);
const DEFAULT_RETENTION: u64 = 5;

/// Where and how often a member backs itself up.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backups {
    /// `--backup-dir`
    pub dir: PathBuf,
    /// `--backup-interval`
    pub interval: Duration,
    /// `--backup-retention`: the number of backups to keep, at least 1.
    pub retention: usize,
}

impl Backups {
    /// Validates the flags without touching the directory, whose mount may hang.
    pub(super) fn from_flags(raw: &RawArgs, notices: &mut Vec<Notice>) -> Result<Option<Backups>, String> {
        let interval = raw.backup_interval.unwrap_or(DEFAULT_INTERVAL);
        if interval.to_duration() < Duration::from_secs(1) {
            return Err(format!("--backup-interval must be at least 1s (set to {})", format_duration(interval)));
        }
        let retention = raw.backup_retention.unwrap_or(DEFAULT_RETENTION);
        if retention == 0 {
            return Err("--backup-retention must be at least 1 (set to 0)".to_owned());
        }
        let dir = path(&raw.backup_dir);
        if dir.is_none() && (interval != DEFAULT_INTERVAL || retention != DEFAULT_RETENTION) {
            notices.push(Notice::warn("no backups are taken: --backup-interval and --backup-retention need --backup-dir"));
        }
        Ok(dir.map(|dir| Backups {
            dir,
            interval: interval.to_duration(),
            retention: usize::try_from(retention).unwrap_or(usize::MAX),
        }))
    }
}
