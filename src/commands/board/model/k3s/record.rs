//! How k3s was installed: its version, flags and variables, and the service's settings for it.
//! Backups carry this as a file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use bramble_core::backup::Attachment;
use serde::{Deserialize, Serialize};

use super::config::Settings;
use super::files::{CONFIG_DIR, is_private_dir};
use super::installation::{Installation, host_name};
use super::{additions, drop_in, storage};
use crate::board::machine::program;
use crate::board::model::service::Service;
use crate::board::model::service::tuning::Tuning;
use crate::terminal::{Result, failure};

/// The path under which backups carry the record. No such file exists on a board.
pub const PATH: &str = "/var/lib/rancher/k3s/server/bramble-installation.json";
const FORMAT_VERSION: u32 = 1;

/// The record. One from a backup is untrusted, and may lack the fields that have a default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct K3sRecord {
    version: u32,
    /// As `v1.34.1+k3s1`.
    pub k3s_version: Option<String>,
    /// The unit's flags, each in one word.
    pub flags: Vec<String>,
    pub variables: BTreeMap<String, String>,
    pub server_dir: PathBuf,
    /// Whether the store has no other member, so that any board that restores it succeeds this one.
    pub is_single: bool,
    pub tuning: Tuning,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_name: Option<String>,
    /// The names of the unit's other variables, and the paths of the files that backups do not
    /// carry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
    /// The `.skip` files, relative to `server/manifests`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skip_markers: Vec<String>,
    /// The mount points that hold k3s's data and its local volumes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub mounts: BTreeSet<PathBuf>,
    /// Whether other users cannot enter `/etc/rancher/k3s`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_config_private: bool,
    /// The symbolic links that lead to k3s's data and volumes, with their targets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub links: BTreeMap<PathBuf, PathBuf>,
}

impl K3sRecord {
    /// Describes an installed server. It leaves out the datastore and the token, which a restore
    /// and a switch provide.
    pub fn of(k3s: &Installation, service: &Service) -> K3sRecord {
        let command = &k3s.settings.command;
        let is_provided = |flag: &str| {
            ["datastore-", "token=", "token-file=", "t="]
                .iter()
                .any(|start| flag.trim_start_matches('-').starts_with(start))
        };
        let own = drop_in::unit_variables().unwrap_or_default();
        let variables = k3s.settings.environment.iter().filter(|variable| !own.contains(variable));
        let (variables, others): (Vec<_>, Vec<_>) =
            variables.cloned().partition(|(name, _)| is_passed_on(name));
        // The flags already have the value of a variable in the command line.
        let is_expanded = |name: &str| {
            k3s.unit.as_ref().is_some_and(|unit| unit.property("ExecStart").contains(name))
        };
        K3sRecord {
            version: FORMAT_VERSION,
            k3s_version: k3s.settings.program().ok().and_then(version_of),
            flags: command
                .iter()
                .filter(|word| word.starts_with('-') && !is_provided(word))
                .cloned()
                .collect(),
            variables: variables.into_iter().collect(),
            server_dir: k3s.settings.server_dir(),
            is_single: service.config.initial_cluster.len() <= 1,
            // A cluster's store stays closed on a new card too, until the board has its folder
            // again.
            tuning: Tuning {
                tls: service.tuning.tls || service.boards.is_some(),
                ..service.tuning.clone()
            },
            host_name: Some(host_name()),
            skip_markers: additions::skip_markers(&k3s.settings.server_dir()),
            mounts: storage::mounts(&k3s.settings),
            links: storage::links(&k3s.settings),
            is_config_private: is_private_dir(Path::new(CONFIG_DIR)),
            left_out: others
                .into_iter()
                .map(|(name, _)| name)
                .filter(|name| !name.starts_with("K3S_") && !is_expanded(name))
                .collect(),
        }
    }

    /// Describes this board's server, if it has a unit and its settings can be read.
    pub fn installed(k3s: Option<&Installation>, service: &Service) -> Option<K3sRecord> {
        k3s.filter(|k3s| k3s.unit.is_some()).map(|k3s| K3sRecord::of(k3s, service))
    }

    /// The record among `files`, if there is one of this format.
    pub fn find(files: &[Attachment]) -> Option<K3sRecord> {
        let file = files.iter().find(|file| file.path() == Path::new(PATH))?;
        serde_json::from_slice(file.contents())
            .ok()
            .filter(|record: &K3sRecord| record.version == FORMAT_VERSION)
    }

    /// The settings of the recorded server, whose configuration is among `files`.
    pub fn settings(&self, files: &[Attachment]) -> Result<Settings> {
        Settings::of_files(&self.flags, &Vec::from_iter(self.variables.clone()), files)
    }

    /// The settings of the recorded server, with this card's configuration files.
    pub fn settings_here(&self) -> Result<Settings> {
        Settings::of(&self.flags.join(" "), &Vec::from_iter(self.variables.clone()))
    }

    /// The record as a carried file.
    pub fn to_file(&self) -> Result<Attachment> {
        let json = serde_json::to_vec(self)
            .map_err(|error| failure(format!("cannot record k3s's settings: {error}")))?;
        Ok(Attachment::new(Path::new(PATH), 0o600, json)?)
    }
}

/// Whether k3s's installer writes this variable to the unit's file, and the record needs it.
pub(super) fn is_passed_on(name: &str) -> bool {
    let is_known = name.starts_with("K3S_")
        || name.starts_with("CONTAINERD_")
        || name.to_ascii_uppercase().ends_with("_PROXY");
    let is_provided = name.starts_with("K3S_DATASTORE_") || name.starts_with("K3S_TOKEN");
    is_known
        && !is_provided
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// The program prints `k3s version v1.34.1+k3s1 (COMMIT)`.
pub fn version_of(program: &str) -> Option<String> {
    program::output(Command::new("timeout").args(["20", program, "--version"]))
        .ok()?
        .split_whitespace()
        .nth(2)
        .filter(|word| word.starts_with('v'))
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &str = concat!(
        r#"{"version":1,"k3s_version":"v1.34.1+k3s1","flags":["--secrets-encryption","--node-label=a=$(b c)"],"#,
        r#""variables":{"K3S_KUBECONFIG_MODE":"644","K3S_X;reboot":"1","LD_PRELOAD":"/x"},"server_dir":"/ssd/server","is_single":true,"#,
        r#""tuning":{"tls":true,"low_wear":false,"variables":{"ETCD_MAX_REQUEST_BYTES":"2101248"}}}"#
    );

    fn parse(text: &str) -> Option<K3sRecord> {
        K3sRecord::find(&[Attachment::new(Path::new(PATH), 0o600, text.into()).unwrap()])
    }

    #[test]
    fn format_1_is_read_and_written() {
        assert_eq!(parse(FORMAT_1).unwrap().to_file().unwrap().contents(), FORMAT_1.as_bytes());
        assert_eq!(parse(&FORMAT_1.replace(":1,", ":2,")), None);
        let extended = FORMAT_1.replace("}}}", r#"}},"host_name":"pi1","left_out":["GOGC"]}"#);
        assert_eq!(parse(&extended).unwrap().to_file().unwrap().contents(), extended.as_bytes());
        let latest = extended.replace(
            "]}",
            r#"],"skip_markers":["a.yaml.skip"],"mounts":["/ssd"],"is_config_private":true}"#,
        );
        assert_eq!(parse(&latest).unwrap().to_file().unwrap().contents(), latest.as_bytes());
        let linked =
            latest.replace("true}", r#"true,"links":{"/var/lib/rancher":"/ssd/rancher"}}"#);
        assert_eq!(parse(&linked).unwrap().to_file().unwrap().contents(), linked.as_bytes());
    }

    #[test]
    fn installer_line_keeps_the_records_text_from_the_shell() {
        let expected = "curl -sfL https://get.k3s.io | INSTALL_K3S_VERSION='v1.34.1+k3s1' K3S_KUBECONFIG_MODE=644 \
                        sh -s - server --secrets-encryption '--node-label=a=$(b c)'";
        assert_eq!(super::super::installer::line(&parse(FORMAT_1).unwrap()), expected);
    }
}
