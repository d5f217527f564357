//! The command line that installs a recorded k3s. It has no secret, but reads each from a file that
//! only root can read.

use std::path::{Path, PathBuf};

use bramble_core::escape::shell_argument;

use super::config::{setting_of_variable, split_flag};
use super::record::{K3sRecord, is_passed_on};
use crate::board::machine::folder;
use crate::board::machine::paths::RESTORE_DIR;
use crate::terminal::Result;

/// The settings that must not reach a terminal or a log.
const SECRET: [&str; 6] = [
    "token",
    "agent-token",
    "etcd-s3-access-key",
    "etcd-s3-secret-key",
    "etcd-s3-session-token",
    "vpn-auth",
];

/// The command that installs the same k3s.
pub fn line(record: &K3sRecord) -> String {
    let secrets = secrets(record);
    let masked = |name: &str, value: &str| {
        let (path, _) = secrets.iter().find(|(_, secret)| *secret == value)?;
        let is_stored = folder::read_bytes(path)
            .is_ok_and(|stored| stored.as_deref() == Some(value.as_bytes()));
        // A shell fails at the placeholder, whereas a missing file would give k3s an empty value.
        let word = if is_stored {
            format!("\"$(sudo cat {})\"", path.display())
        } else {
            "<SECRET>".to_owned()
        };
        Some(format!("{}={word}", shell_argument(name)))
    };
    let assignment = |(name, value): (&str, &str)| {
        masked(name, value).unwrap_or_else(|| format!("{name}={}", shell_argument(value)))
    };
    let flag = |flag: &String| {
        flag.split_once('=')
            .and_then(|(name, value)| masked(name, value))
            .unwrap_or_else(|| shell_argument(flag))
    };
    let version =
        record.k3s_version.iter().map(|version| ("INSTALL_K3S_VERSION", version.as_str()));
    let mut words = vec!["curl -sfL https://get.k3s.io |".to_owned()];
    words.extend(version.chain(variables(record)).map(assignment));
    words.push("sh -s - server".to_owned());
    words.extend(record.flags.iter().map(flag));
    words.join(" ")
}

/// Whether the installer would do the same for both.
pub fn is_same(one: &K3sRecord, other: &K3sRecord) -> bool {
    one.k3s_version == other.k3s_version
        && one.flags == other.flags
        && variables(one).eq(variables(other))
}

/// Writes the files that [`line()`] reads.
pub fn store_secrets(record: &K3sRecord) -> Result<()> {
    for (path, secret) in secrets(record) {
        folder::create_dir(RESTORE_DIR, 0o700)?;
        folder::write_private(&path, secret)?;
    }
    Ok(())
}

fn variables(record: &K3sRecord) -> impl Iterator<Item = (&str, &str)> {
    record
        .variables
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .filter(|(name, _)| is_passed_on(name))
}

/// Each secret value, with the path of its file.
fn secrets(record: &K3sRecord) -> Vec<(PathBuf, &str)> {
    let variables = variables(record)
        .map(|(name, value)| (setting_of_variable(name).unwrap_or(name.to_lowercase()), value));
    let flags = record
        .flags
        .iter()
        .map(|flag| split_flag(flag))
        .map(|(name, value)| (name.to_owned(), value));
    let has_login = |name: &str, value: &str| {
        value.contains('@') && (name.ends_with("proxy") || value.contains("://"))
    };
    let secrets = variables
        .chain(flags)
        .filter(|(name, value)| SECRET.contains(&name.as_str()) || has_login(name, value));
    (1..)
        .zip(secrets)
        .map(|(number, (_, value))| {
            (Path::new(RESTORE_DIR).join(format!("secret-{number}")), value)
        })
        .collect()
}
