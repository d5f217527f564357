//! The settings that the package's installation and `k3s switch` give the service: mutual TLS on
//! loopback, low wear, and the limits that k3s had.
//!
//! They are one drop-in, so they change in one step. `/etc/default/bramble` and the settings of
//! `cluster install` override them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use bramble_core::config::server_config::server_config;
use bramble_core::config::{DEFAULT_CLIENT_URL, LOOPBACK_TLS_DIR};
use serde::{Deserialize, Serialize};

use super::{Service, reload_units};
use crate::board::machine::environment;
use crate::board::machine::folder::{self, CA_CERT, MEMBER_CERT, MEMBER_KEY};
use crate::board::machine::paths::{OWNERS_VARIABLES, TUNING_DROP_IN};
use crate::board::model::pki::certificates;
use crate::terminal::Result;

/// The line of [`TUNING_DROP_IN`] that shows mutual TLS starts with this.
const TLS_DIRECTIVE: &str = "LoadCredential=loopback.key:";
/// The variable that overrides the listener with TLS.
pub const CLIENT_LISTENER: &str = "ETCD_LISTEN_CLIENT_URLS";
/// The peer listener of a closed store, which no other member can reach.
pub const PEER_LISTENER: (&str, &str) = ("ETCD_LISTEN_PEER_URLS", "https://127.0.0.1:2380");
/// kube-apiserver sends up to 2 MiB, and kine accepts that. The rest is for the header of the log
/// entry.
pub const REQUEST_LIMIT: (&str, &str) = ("ETCD_MAX_REQUEST_BYTES", "2101248");
/// Serves the status page, which a browser cannot get from the client port without a certificate.
pub const METRICS: (&str, &str) = ("ETCD_LISTEN_METRICS_URLS", "http://127.0.0.1:2381");

/// The consequence of a second member for a board with low wear.
pub const LOW_WEAR_ENDS: &str =
    "low wear ends, because a cluster syncs every write and k3s holds leader elections in it";

const NOTICE: &str =
    "# Written by `bramble k3s`, which overwrites changes. /etc/default/bramble overrides it.";
/// The record of `--no-tls`. The server takes a listener that a variable names for the owner's
/// choice.
const OPEN_VARIABLES: [(&str, &str); 2] =
    [(CLIENT_LISTENER, DEFAULT_CLIENT_URL), ("ETCD_ADVERTISE_CLIENT_URLS", DEFAULT_CLIENT_URL)];
/// The variables that a switch can take over from the embedded etcd.
const INHERITABLE: [&str; 7] = [
    REQUEST_LIMIT.0,
    METRICS.0,
    "ETCD_QUOTA_BACKEND_BYTES",
    "ETCD_MAX_TXN_OPS",
    "ETCD_METRICS",
    "ETCD_BACKUP_INTERVAL",
    "ETCD_BACKUP_RETENTION",
];
const LOW_WEAR: &str = include_str!("low_wear.env");
/// The WAL looks at the mount options when it opens a file, so the remount comes first.
pub const LAZYTIME: &str =
    "[Unit]\nWants=bramble-lazytime.service\nAfter=bramble-lazytime.service\n";
/// Follows [`LAZYTIME`], in its section.
const LONG_COMMIT: &str = "Wants=bramble-commit.service\n";

/// The contents of the drop-in. The default stands for a service without one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools)] // the fields of a stored record
pub struct Tuning {
    /// Only root has a key with which to connect.
    pub tls: bool,
    /// Whether the owner has declined that with `--no-tls`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_tls: bool,
    /// Relaxed durability for Events and Kubernetes's heartbeats, and `lazytime` where that helps.
    pub low_wear: bool,
    /// Whether the owner has agreed to `commit=30` as a part of low wear.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub long_commit: bool,
    /// The limits, the metrics listener and the schedule of backups.
    pub variables: BTreeMap<String, String>,
}

/// A variable's name for a message, such as `backup interval`.
pub fn setting_name(variable: &str) -> String {
    match variable.trim_start_matches("ETCD_") {
        "QUOTA_BACKEND_BYTES" => "quota".to_owned(),
        "MAX_REQUEST_BYTES" => "request limit".to_owned(),
        "LISTEN_METRICS_URLS" => "metrics address".to_owned(),
        name => name.to_lowercase().replace('_', " "),
    }
}

impl Tuning {
    /// Reads the drop-in.
    pub fn read() -> Result<Tuning> {
        Ok(Tuning::parse(&folder::read_if_exists(TUNING_DROP_IN)?.unwrap_or_default()))
    }

    /// The settings of a new installation.
    pub fn packaged() -> Tuning {
        Tuning::default().closed()
    }

    /// These settings with mutual TLS. The status page then needs a listener of its own.
    pub fn closed(mut self) -> Tuning {
        if !self.tls {
            self.variables.entry(METRICS.0.into()).or_insert(METRICS.1.into());
        }
        Tuning { tls: true, no_tls: false, ..self }
    }

    /// The settings that remain on a member of a cluster, which has its own certificates and
    /// metrics listener.
    pub fn for_member(&self) -> Tuning {
        if self.is_from_switch() {
            Tuning { tls: false, no_tls: false, long_commit: false, ..self.clone() }
        } else {
            Tuning::default()
        }
    }

    /// The settings of a service that k3s has left. It is closed, like a new installation's, and
    /// gains no listener whose port another program may have.
    pub fn without_switch(&self) -> Tuning {
        let mut tuning = Tuning::packaged();
        tuning.variables.retain(|name, _| self.variables.contains_key(name));
        tuning
    }

    /// Whether a switch has set more than a new installation has.
    pub fn is_from_switch(&self) -> bool {
        let is_packaged =
            |(name, value): (&String, &String)| (name.as_str(), value.as_str()) == METRICS;
        self.low_wear || self.no_tls || !self.variables.iter().all(is_packaged)
    }

    /// Whether the drop-in has exactly these settings. Low wear may have had other prefixes when it
    /// was written.
    pub fn is_written(&self) -> bool {
        folder::read(TUNING_DROP_IN).is_ok_and(|text| text == self.text())
    }

    /// Whether the drop-in can hold this variable, and the server would start with it. The value
    /// may come from a backup.
    pub fn accepts(name: &str, value: &str) -> bool {
        INHERITABLE.contains(&name)
            && value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/.-:,".contains(&byte))
            && (name != METRICS.0 || value.split(',').all(|url| url.starts_with("http://")))
            && server_config(&[], &[(name.to_owned(), value.to_owned())]).is_ok()
    }

    /// The name of a variable of the operator's that would defeat mutual TLS.
    pub fn tls_conflict(service: &Service) -> Option<&str> {
        if has_plain_listener() {
            return Some(CLIENT_LISTENER);
        }
        let mut own = tls_variables();
        if service.tuning.no_tls {
            own.extend(OPEN_VARIABLES.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
        let is_listener_setting = |name: &str| {
            own.iter().any(|(own, _)| own == name)
                || ["_CLIENT_HTTP_URLS", "_CERT_", "_CRL_", "_AUTO_TLS", "_CONFIG_FILE"]
                    .iter()
                    .any(|part| name.contains(part))
        };
        let mut others = service
            .environment
            .iter()
            .filter(|variable| variable.0.starts_with("ETCD_") && !own.contains(variable));
        others.find(|(name, _)| is_listener_setting(name)).map(|(name, _)| name.as_str())
    }

    /// Whether the keys that these settings need are intact.
    pub fn has_its_keys(&self) -> bool {
        !self.tls || certificates::check(Path::new(LOOPBACK_TLS_DIR)).is_ok()
    }

    /// Makes these the settings of the service's next start. Intact keys are kept, and unused ones
    /// are deleted.
    pub fn write(&self) -> Result<()> {
        self.save()?;
        reload_units()?;
        if self.tls { Ok(()) } else { folder::remove_tree(Path::new(LOOPBACK_TLS_DIR)) }
    }

    /// Writes the keys and the drop-in, and does not tell systemd.
    pub fn save(&self) -> Result<()> {
        let keys = Path::new(LOOPBACK_TLS_DIR);
        if !self.has_its_keys() {
            folder::remove_tree(keys)?;
            folder::create_dir(keys, 0o755)?;
            certificates::issue_for_loopback(keys)?;
        }
        if *self == Tuning::default() {
            folder::remove(TUNING_DROP_IN)
        } else {
            folder::write(TUNING_DROP_IN, &self.text())
        }
    }

    fn parse(text: &str) -> Tuning {
        let variables = environment::in_unit(text);
        let no_tls = variables
            .iter()
            .any(|(name, value)| (name.as_str(), value.as_str()) == OPEN_VARIABLES[0]);
        let inherited =
            variables.into_iter().filter(|(name, _)| INHERITABLE.contains(&name.as_str()));
        Tuning {
            tls: text.contains(TLS_DIRECTIVE),
            no_tls,
            low_wear: text.contains(LAZYTIME),
            long_commit: text.contains(LONG_COMMIT),
            variables: inherited.collect(),
        }
    }

    fn text(&self) -> String {
        let lazytime = if self.low_wear { LAZYTIME } else { "" };
        let long_commit = if self.low_wear && self.long_commit { LONG_COMMIT } else { "" };
        let mut text = format!("{NOTICE}\n{lazytime}{long_commit}[Service]\n");
        for (name, value) in
            self.variables.iter().filter(|(name, value)| Tuning::accepts(name, value))
        {
            _ = writeln!(text, "Environment={name}={value}");
        }
        if self.low_wear {
            text.extend(LOW_WEAR.lines().map(|line| format!("Environment={line}\n")));
        }
        if self.tls {
            _ = writeln!(text, "{TLS_DIRECTIVE}{LOOPBACK_TLS_DIR}/{MEMBER_KEY}");
            text.extend(
                tls_variables().iter().map(|(name, value)| format!("Environment={name}={value}\n")),
            );
        } else if self.no_tls {
            text.extend(
                OPEN_VARIABLES.map(|(name, value)| format!("Environment={name}={value}\n")),
            );
        }
        text
    }
}

/// Whether the owner's variables replace the client listener by one without TLS. A file that this
/// user cannot read does not.
pub fn has_plain_listener() -> bool {
    let variables = environment::read_file(OWNERS_VARIABLES).unwrap_or_default();
    let urls = variables.into_iter().rfind(|(name, _)| name == CLIENT_LISTENER);
    urls.is_some_and(|(_, urls)| !urls.contains("https://"))
}

/// The peer port needs a certificate too, because a peer can read and write everything.
fn tls_variables() -> Vec<(String, String)> {
    let client_url = "https://127.0.0.1:2379";
    let urls =
        [(CLIENT_LISTENER, client_url), ("ETCD_ADVERTISE_CLIENT_URLS", client_url), PEER_LISTENER];
    let mut variables = Vec::from(urls.map(|(name, url)| (name.to_owned(), url.to_owned())));
    variables.extend(certificate_variables(
        LOOPBACK_TLS_DIR,
        "/run/credentials/bramble.service/loopback.key",
    ));
    variables
}

/// The variables for mutual TLS on both ports, with the certificates in `dir`.
pub fn certificate_variables(dir: &str, key_file: &str) -> Vec<(String, String)> {
    let of_port = |prefix| {
        [
            (format!("{prefix}_CERT_FILE"), format!("{dir}/{MEMBER_CERT}")),
            (format!("{prefix}_KEY_FILE"), key_file.to_owned()),
            (format!("{prefix}_TRUSTED_CA_FILE"), format!("{dir}/{CA_CERT}")),
            (format!("{prefix}_CLIENT_CERT_AUTH"), "true".to_owned()),
        ]
    };
    ["ETCD", "ETCD_PEER"].map(of_port).concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_in_is_read_back_and_is_valid_for_the_server() {
        for (tls, no_tls, low_wear, long_commit) in [
            (false, false, false, false),
            (false, true, true, true),
            (true, false, false, false),
            (true, false, true, false),
        ] {
            let variables = [REQUEST_LIMIT, METRICS]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into();
            let tuning = Tuning { tls, no_tls, low_wear, long_commit, variables };
            let text = tuning.text();
            assert_eq!(Tuning::parse(&text), tuning);
            let config = server_config(&[], &environment::in_unit(&text)).unwrap();
            assert_eq!(config.relaxed.is_some(), low_wear);
            assert_eq!(
                [config.client_tls.client_cert_auth, config.peer_tls.client_cert_auth],
                [tls; 2]
            );
            assert!(config.max_request_bytes > 2 << 20);
        }
    }

    #[test]
    fn new_installation_is_closed_and_leaves_nothing_to_a_member() {
        let packaged = Tuning::packaged();
        assert!(packaged.tls && !packaged.low_wear && !packaged.is_from_switch());
        assert_eq!(packaged.for_member(), Tuning::default());
        let mut switched = Tuning { no_tls: true, ..Tuning::default() };
        switched.variables.insert(REQUEST_LIMIT.0.into(), REQUEST_LIMIT.1.into());
        assert_eq!(switched.for_member(), Tuning { no_tls: false, ..switched });
    }

    #[test]
    fn foreign_text_stays_out_of_the_drop_in() {
        for (name, value) in [
            ("LD_PRELOAD", "/x"),
            ("ETCD_METRICS", "basic\nUser=root"),
            (REQUEST_LIMIT.0, "many"),
            (METRICS.0, "https://0.0.0.0:1"),
        ] {
            let tuning = Tuning {
                variables: [(name.to_owned(), value.to_owned())].into(),
                ..Tuning::default()
            };
            assert_eq!(tuning.text(), Tuning::default().text());
        }
    }
}
