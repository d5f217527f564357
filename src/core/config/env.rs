//! Reads `ETCD_*` variables, such as `ETCD_SNAPSHOT_COUNT` for `--snapshot-count`.
//!
//! As in etcd, setting both a flag and its variable is an error. Otherwise an empty variable counts
//! as unset.

use std::path::Path;

use super::bucket::BucketSettings;
use super::flags::{Setting, setting};
use super::table::{Lookup, lookup, variable};
pub use super::variables::{Env, get};
use super::{Notice, lossless};
use crate::go::quote;

/// Why the environment cannot be used.
#[derive(Debug, PartialEq, Eq)]
pub enum EnvError {
    /// This variable and its flag are both set.
    Conflict(String),
    /// A value is malformed. Holds etcd's error text.
    Value(String),
}

/// Appends the settings from the environment to those from the command line.
pub fn read(
    env: &Env,
    settings: &mut Vec<Setting>,
    notices: &mut Vec<Notice>,
) -> Result<(), EnvError> {
    let from_flags: Vec<&str> = settings.iter().map(|setting| setting.flag.name).collect();
    let mut malformed = None;
    let mut sorted: Vec<&(String, String)> =
        env.iter().filter(|(key, _)| key.starts_with("ETCD_")).collect();
    sorted.sort_unstable();
    for (key, value) in sorted {
        if key == "ETCD_VERSION" {
            let notice = Notice::warn("cannot set special environment variable");
            notices.push(notice.with("key", key).with("value", value));
            continue;
        }
        // etcd requires this variable on 32-bit ARM. Bramble does not need it.
        if key == "ETCD_UNSUPPORTED_ARCH" {
            continue;
        }
        // `bramble backup` empties these variables to override an earlier environment file.
        if key.starts_with("ETCD_BACKUP_") && value.is_empty() {
            continue;
        }
        let Some((name, found)) = flag_of(key) else {
            notices.push(unrecognized(key, value));
            continue;
        };
        if let Lookup::Flag(flag) | Lookup::Deprecated(flag) = found
            && from_flags.contains(&flag.name)
        {
            return Err(EnvError::Conflict(key.clone()));
        }
        if value.is_empty() {
            notices.push(unrecognized(key, value));
            continue;
        }
        match setting(found, &name, &replace_invalid_utf8(found, value), notices) {
            Ok(Some(setting)) => {
                let notice = Notice::info("recognized and used environment variable");
                notices.push(
                    notice.with("variable-name", key).with("variable-value", redact(key, value)),
                );
                settings.push(setting);
            }
            Ok(None) => {}
            Err(why) => {
                malformed = Some(format!("invalid value {} for {key}: {why}", quote(value)))
            }
        }
    }
    malformed.map_or(Ok(()), |text| Err(EnvError::Value(text)))
}

/// Replaces the bytes that are not UTF-8 with U+FFFD, unless the value holds a path.
///
/// Earlier releases replaced them in paths too. A member that created its data directory under such
/// a name keeps using it, instead of starting empty.
fn replace_invalid_utf8(found: Lookup, value: &str) -> String {
    let lossy = lossless::lossy(value);
    let is_renamed = || !lossless::path(value).exists() && Path::new(&lossy).exists();
    if lossy != value && found.takes_paths() && !is_renamed() { value.to_owned() } else { lossy }
}

fn unrecognized(key: &str, value: &str) -> Notice {
    Notice::warn("unrecognized environment variable")
        .with("environment-variable", &format!("{key}={}", redact(key, value)))
}

/// Redacts passwords and secrets, which containers often receive in variables.
fn redact<'a>(key: &str, value: &'a str) -> &'a str {
    let is_secret = match key.strip_prefix("ETCD_BACKUP_") {
        // These are refused if they hold a secret, but the notices are logged before the refusal.
        Some("URL") => BucketSettings::parse(value, &[]).is_err(),
        Some("RECIPIENT") => value.to_ascii_uppercase().contains("SECRET-KEY"),
        Some(name) => ["KEY", "TOKEN", "IDENTITY", "S3"].iter().any(|word| name.contains(word)),
        None => false,
    };
    if is_secret || key.contains("PASSWORD") || key.contains("SECRET") { "***" } else { value }
}

/// The flag name that corresponds to a variable, and its lookup result.
fn flag_of(key: &str) -> Option<(String, Lookup)> {
    let name = key.strip_prefix("ETCD_")?.to_ascii_lowercase().replace('_', "-");
    lookup(&name).filter(|_| variable(&name) == key).map(|found| (name, found))
}
