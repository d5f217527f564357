//! The settings of scheduled backups.

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use super::bucket::BucketSettings;
use super::env::{self, Env};
use super::table::RawArgs;
use super::value::{List, path};
use super::{Notice, PACKAGED_BACKUP_DIR, lossless};
use crate::go::{Nanos, format_duration, quote};

// The defaults are those of k3s's scheduled snapshots.
const DEFAULT_INTERVAL: Nanos = Nanos(12 * 3600 * 1_000_000_000);
const DEFAULT_RETENTION: u64 = 5;
/// The interval of the default directory's log. That log dies with the card, so it serves only to
/// undo and to rewind, and each piece wears the card. Kubernetes compacts only revisions that are
/// five minutes old, so a change stays in the key history until a piece has it, even if one fails.
pub const DEFAULT_LOG_INTERVAL: Duration = Duration::from_mins(2);

/// Where and how often a member backs itself up.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backups {
    /// `--backup-dir`, or else `--backup-default-dir`. Empty with `--backup-url`.
    pub dir: PathBuf,
    /// `--backup-interval`
    pub interval: Duration,
    /// `--backup-retention`: the number of backups to keep, at least 1.
    pub retention: usize,
    /// `--backup-log-interval`, unless it is 0. The default directory has a log without the flag.
    #[doc(hidden)]
    pub log_interval: Option<Duration>,
    /// Whether `dir` comes from `--backup-default-dir`, or names the package's default.
    pub(crate) is_default_dir: bool,
    /// `--backup-url`
    pub(crate) bucket: Option<BucketSettings>,
    /// `--backup-keep-hourly`, `--backup-keep-daily` and `--backup-keep-weekly`
    pub(crate) periods: KeptPeriods,
    /// `--backup-recipient`: age's public keys, not yet decoded.
    pub(crate) recipients: Vec<String>,
    /// `--backup-no-encryption`
    #[doc(hidden)]
    pub no_encryption: bool,
    /// `--backup-include`
    #[doc(hidden)]
    pub includes: Vec<Include>,
}

/// For how many hours, days and weeks the last backup is kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeptPeriods {
    pub hours: usize,
    pub days: usize,
    pub weeks: usize,
}

/// A file or directory that each backup carries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Include {
    /// The absolute path under which the backup records it.
    pub path: PathBuf,
    /// Where the server reads it.
    pub source: PathBuf,
}

impl Backups {
    /// Whether the log follows the WAL closely enough for a repair to bridge any gap in the WAL.
    /// That of the default directory can be hours behind an idle Kubernetes.
    pub(crate) fn log_bridges_wal(&self) -> bool {
        self.log_interval.is_some() && !self.is_default_dir
    }

    /// Validates the flags without touching the directory, whose mount may hang.
    pub(super) fn from_flags(
        raw: &RawArgs,
        env: &Env,
        notices: &mut Vec<Notice>,
    ) -> Result<Option<Backups>, String> {
        let interval = raw.backup_interval.map_or(DEFAULT_INTERVAL, |interval| interval.0);
        if interval.to_duration() < Duration::from_secs(1) {
            return Err(format!(
                "--backup-interval must be at least 1s (set to {})",
                format_duration(interval)
            ));
        }
        let log_interval =
            raw.backup_log_interval.map(|interval| interval.0).filter(|interval| interval.0 != 0);
        if let Some(short) =
            log_interval.filter(|interval| interval.to_duration() < Duration::from_secs(1))
        {
            return Err(format!(
                "--backup-log-interval must be 0 or at least 1s (set to {})",
                format_duration(short)
            ));
        }
        let retention = raw.backup_retention.unwrap_or(DEFAULT_RETENTION);
        if retention == 0 {
            return Err("--backup-retention must be at least 1 (set to 0)".to_owned());
        }
        let url = raw.backup_url.as_deref().filter(|url| !url.is_empty());
        let bucket = url.map(|url| BucketSettings::parse(url, env)).transpose();
        let bucket = bucket.map_err(|why| format!("invalid --backup-url: {why}"))?;
        let given_dir = path(&raw.backup_dir);
        if bucket.is_some() && given_dir.is_some() {
            notices
                .push(Notice::warn("--backup-dir is not used, because --backup-url replaces it"));
        }
        let is_default_dir = bucket.is_none()
            && given_dir.as_ref().is_none_or(|dir| dir == Path::new(PACKAGED_BACKUP_DIR));
        let backups = Backups {
            is_default_dir,
            dir: given_dir
                .or_else(|| path(&raw.backup_default_dir))
                .filter(|_| bucket.is_none())
                .unwrap_or_default(),
            bucket,
            interval: interval.to_duration(),
            log_interval: match raw.backup_log_interval {
                None if is_default_dir => Some(DEFAULT_LOG_INTERVAL),
                _ => log_interval.map(Nanos::to_duration),
            },
            retention: count(Some(retention)),
            periods: KeptPeriods {
                hours: count(raw.backup_keep_hourly),
                days: count(raw.backup_keep_daily),
                weeks: count(raw.backup_keep_weekly),
            },
            recipients: items(&raw.backup_recipient).map(recipient).collect::<Result<_, _>>()?,
            no_encryption: raw.backup_no_encryption.unwrap_or(false),
            includes: items(&raw.backup_include)
                .map(|text| include(text, env))
                .collect::<Result<_, _>>()?,
        };
        if backups.bucket.is_some() || !backups.dir.is_empty() {
            return Ok(Some(backups));
        }
        let has_contents = !backups.recipients.is_empty() || !backups.includes.is_empty();
        let has_schedule = interval != DEFAULT_INTERVAL
            || retention != DEFAULT_RETENTION
            || log_interval.is_some();
        if has_contents || has_schedule || backups.periods != KeptPeriods::default() {
            notices.push(Notice::warn(
                "no backups are taken: the other --backup flags need --backup-dir or --backup-url",
            ));
        }
        Ok(None)
    }
}

fn count(flag: Option<u64>) -> usize {
    usize::try_from(flag.unwrap_or(0)).unwrap_or(usize::MAX)
}

fn items(flag: &Option<List>) -> impl Iterator<Item = &str> {
    flag.iter().flat_map(|List(items)| items).map(|item| item.trim())
}

/// The error does not repeat `text`, which may be a secret key.
fn recipient(text: &str) -> Result<String, String> {
    if text.starts_with("age1") && text.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return Ok(text.to_owned());
    }
    Err("--backup-recipient takes public keys, which start with age1: `age-keygen -y FILE` prints that of a secret key".into())
}

/// Parses `PATH` or `PATH=SOURCE`.
fn include(text: &str, env: &Env) -> Result<Include, String> {
    let invalid = |why: &str| format!("invalid --backup-include {}: {why}", quote(text));
    let (path, source) = text.split_once('=').unwrap_or((text, text));
    let path = PathBuf::from(path);
    if !path.is_absolute() || path.components().any(|component| component == Component::ParentDir) {
        return Err(invalid("the path must be absolute, without .."));
    }
    if source.starts_with('/') {
        return Ok(Include { path, source: source.into() });
    }
    // A command that reads the service's settings lacks the variable, so its absence is reported
    // only when the file is read.
    let credentials = env::get(env, "CREDENTIALS_DIRECTORY").unwrap_or("$CREDENTIALS_DIRECTORY");
    match source {
        "" => Err(invalid("a file or the name of a systemd credential must follow =")),
        name => Ok(Include { path, source: lossless::path(credentials).join(name) }),
    }
}
