//! How k3s was installed: its version, flags and variables, and the service's settings for it. Backups carry this as a file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use super::config::{Origin, Settings};
use super::drop_in;
use super::installation::Installation;
use crate::backup::Attachment;
use crate::board::machine::service::Service;
use crate::board::machine::service::tuning::Tuning;
use crate::escape::shell_argument;
use crate::terminal::{Result, failure};

/// The path under which backups carry the record. No such file exists on a board.
pub const PATH: &str = "/var/lib/rancher/k3s/server/bramble-installation.json";
const FORMAT_VERSION: u32 = 1;
/// The settings that another server must not copy. A star matches any ending.
const PER_NODE: &str =
    "advertise-address bind-address cluster-init config* data-dir datastore-* etcd-* flannel-iface i node-* server token* url";
/// The shared settings that must not reach a terminal.
const SECRET: [&str; 2] = ["agent-token", "vpn-auth"];

/// The record. One from a backup is untrusted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct K3sRecord {
    version: u32,
    /// As `v1.34.1+k3s1`.
    k3s_version: Option<String>,
    /// The unit's flags, each in one word.
    flags: Vec<String>,
    variables: BTreeMap<String, String>,
    pub server_dir: PathBuf,
    /// Whether the store has no other member, so that any board that restores it succeeds this one.
    pub is_single: bool,
    pub tuning: Tuning,
}

impl K3sRecord {
    /// Describes an installed server. It leaves out the datastore and the token, which a restore and a switch provide.
    pub fn of(k3s: &Installation, service: &Service) -> K3sRecord {
        let command = &k3s.settings.command;
        let is_provided = |flag: &str| {
            ["datastore-", "token=", "token-file=", "t="].iter().any(|start| flag.trim_start_matches('-').starts_with(start))
        };
        let own = drop_in::unit_variables().unwrap_or_default();
        let variables = k3s.settings.environment.iter().filter(|variable| is_passed_on(&variable.0) && !own.contains(variable));
        K3sRecord {
            version: FORMAT_VERSION,
            k3s_version: k3s.settings.program().ok().and_then(version_of),
            flags: command.iter().filter(|word| word.starts_with('-') && !is_provided(word)).cloned().collect(),
            variables: variables.cloned().collect(),
            server_dir: k3s.settings.server_dir(),
            is_single: service.config.initial_cluster.len() <= 1,
            // A cluster's store stays closed on a new card too, until the board has its folder again.
            tuning: Tuning { tls: service.tuning.tls || service.boards.is_some(), ..service.tuning.clone() },
        }
    }

    /// The record among `files`, if there is one of this format.
    pub fn find(files: &[Attachment]) -> Option<K3sRecord> {
        let file = files.iter().find(|file| file.path() == Path::new(PATH))?;
        serde_json::from_slice(file.contents()).ok().filter(|record: &K3sRecord| record.version == FORMAT_VERSION)
    }

    /// Splits the `settings` that other servers share into a record without secrets, and a configuration file with the rest. The keys
    /// of files stay in a file, because k3s tolerates unknown ones only there.
    pub fn for_further_server(mut self, settings: &Settings) -> (K3sRecord, String) {
        let mut file = String::new();
        self.flags.clear();
        let mut names = settings.flag_names();
        names.extend(SECRET);
        for name in names.into_iter().filter(|name| is_shared(name)) {
            let list = settings.list(name, None);
            let values = Vec::from_iter(list.iter().map(|setting| setting.value.as_str()));
            if list.iter().all(|setting| setting.origin == Origin::Flag && !SECRET.contains(&name)) {
                self.flags.extend(values.iter().map(|value| format!("--{name}={value}")));
            } else {
                let quoted = Vec::from_iter(values.iter().map(crate::json::to_string));
                let value = if let [only] = &quoted[..] { only.clone() } else { format!("[{}]", quoted.join(", ")) };
                file += &format!("{name}: {value}\n");
            }
        }
        self.variables.retain(|variable, _| {
            let name = variable.strip_prefix("K3S_").map(|name| name.to_lowercase().replace('_', "-"));
            name.is_none_or(|name| is_shared(&name) && !SECRET.contains(&name.as_str()))
        });
        for (_, url) in self.variables.iter_mut().filter(|(name, _)| name.to_ascii_uppercase().ends_with("_PROXY")) {
            if let Some(end) = url.rfind('@') {
                url.replace_range(url[..end].find("//").map_or(0, |at| at + 2)..end, "USER:PASSWORD");
            }
        }
        (self, file)
    }

    /// The record as a carried file.
    pub fn to_file(&self) -> Result<Attachment> {
        let json = serde_json::to_vec(self).map_err(|error| failure(format!("cannot record k3s's settings: {error}")))?;
        Ok(Attachment::new(Path::new(PATH), 0o600, json)?)
    }

    /// The command that installs the same k3s. It may hold secrets, such as the agents' token.
    pub fn installer_line(&self) -> String {
        let version = self.k3s_version.iter().map(|version| ("INSTALL_K3S_VERSION", version));
        let variables = self.variables.iter().map(|(name, value)| (name.as_str(), value)).filter(|(name, _)| is_passed_on(name));
        let assignments: String =
            version.chain(variables).map(|(name, value)| format!("{name}={} ", shell_argument(value))).collect();
        let flags: String = self.flags.iter().map(|flag| format!(" {}", shell_argument(flag))).collect();
        format!("curl -sfL https://get.k3s.io | {assignments}sh -s - server{flags}")
    }
}

fn is_shared(name: &str) -> bool {
    !PER_NODE.split(' ').any(|own| own.strip_suffix('*').map_or(name == own, |start| name.starts_with(start)))
}

/// Whether k3s's installer writes this variable to the unit's file, and the record needs it.
fn is_passed_on(name: &str) -> bool {
    let is_known = name.starts_with("K3S_") || name.starts_with("CONTAINERD_") || name.to_ascii_uppercase().ends_with("_PROXY");
    let is_provided = name.starts_with("K3S_DATASTORE_") || name.starts_with("K3S_TOKEN");
    is_known && !is_provided && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// The program prints `k3s version v1.34.1+k3s1 (COMMIT)`.
fn version_of(program: &str) -> Option<String> {
    let output = Command::new("timeout").args(["20", program, "--version"]).stdin(Stdio::null()).output().ok()?;
    String::from_utf8_lossy(&output.stdout).split_whitespace().nth(2).filter(|word| word.starts_with('v')).map(str::to_owned)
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
    }

    #[test]
    fn further_server_gets_secrets_and_the_keys_of_files_in_a_file() {
        let main = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&main, "disable: [a, b]\nnode-name: pi1").unwrap();
        let variables = [("K3S_AGENT_TOKEN", "hush"), ("HTTP_PROXY", "http://me:hush@proxy")].map(|(a, b)| (a.into(), b.into()));
        let command = format!("/k3s server -c {} -i 10.0.0.1 --vpn-auth hush --tls-san x", main.path().display());
        let settings = Settings::of(&command, &variables).unwrap();
        let (record, file) = K3sRecord { variables: variables.into(), ..parse(FORMAT_1).unwrap() }.for_further_server(&settings);
        assert_eq!(record.flags, ["--tls-san=x"]);
        assert_eq!(Vec::from_iter(record.variables.values()), ["http://USER:PASSWORD@proxy"]);
        assert_eq!(file, "agent-token: \"hush\"\ndisable: [\"a\", \"b\"]\nvpn-auth: \"hush\"\n");
    }

    #[test]
    fn installer_line_keeps_the_records_text_from_the_shell() {
        let expected = "curl -sfL https://get.k3s.io | INSTALL_K3S_VERSION='v1.34.1+k3s1' K3S_KUBECONFIG_MODE=644 \
                        sh -s - server --secrets-encryption '--node-label=a=$(b c)'";
        assert_eq!(parse(FORMAT_1).unwrap().installer_line(), expected);
    }
}
