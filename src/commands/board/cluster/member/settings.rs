//! The variables that `cluster install` gives to the service, and their conflicts with the
//! operator's own.

use std::fmt::Write as _;
use std::net::TcpListener;
use std::path::Path;

use crate::board::machine::folder::{INSTALLED, MEMBER_KEY, NOTICE, REVOKED};
use crate::board::machine::paths::{CLUSTER_DROP_IN, FOUNDING_SETTINGS};
use crate::board::model::pki::roster::{CLIENT_PORT, PEER_PORT, Roster, RosterEntry};
use crate::board::model::service::Unit;
use crate::board::model::service::tuning::{METRICS, REQUEST_LIMIT, certificate_variables};
use crate::terminal::{Result, failure};

/// The copy of the member's key that systemd makes when it starts the service.
pub const KEY_CREDENTIAL: &str = "/run/credentials/bramble.service/cluster.key";

/// Keeps client certificates off the peer port, where no role is checked. Every member certificate
/// that any release has issued is valid for this name, and no client certificate is.
const PEER_NAME: (&str, &str) = ("ETCD_PEER_CERT_ALLOWED_HOSTNAME", "localhost");
/// Dials from the address in the certificate. `ETCD_FEATURE_GATES` stays the operator's.
const LOCAL_ADDRESS: (&str, &str) = ("ETCD_DEFAULT_MEMBER_LOCAL_ADDR", "true");

/// Settings of an earlier setup that would bypass TLS or reject the new certificates. The operator
/// may add them later.
const LEFTOVER_VARIABLES: &[&str] = &[
    "ETCD_LISTEN_CLIENT_HTTP_URLS",
    "ETCD_CLIENT_CERT_FILE",
    "ETCD_CLIENT_CERT_ALLOWED_CN",
    "ETCD_CLIENT_CERT_ALLOWED_HOSTNAME",
    "ETCD_PEER_CLIENT_CERT_FILE",
    "ETCD_PEER_CERT_ALLOWED_CN",
    "ETCD_PEER_CERT_ALLOWED_HOSTNAME",
];

/// The settings of one board's service.
pub struct MemberSettings {
    /// The variables that override `/etc/default/bramble`.
    fixed: Vec<(String, String)>,
    /// The variables that `/etc/default/bramble` overrides.
    defaults: Vec<(&'static str, &'static str)>,
}

impl MemberSettings {
    /// The settings of `board`. They never found a cluster: a board that has lost its store must
    /// not serve an empty one.
    pub fn new(roster: &Roster, board: &RosterEntry) -> MemberSettings {
        let members = roster.join(",", &|board| format!("{}={}", board.name, board.url(PEER_PORT)));
        let general = [
            ("ETCD_NAME", board.name.clone()),
            ("ETCD_LISTEN_CLIENT_URLS", format!("https://0.0.0.0:{CLIENT_PORT}")),
            ("ETCD_ADVERTISE_CLIENT_URLS", board.url(CLIENT_PORT)),
            ("ETCD_LISTEN_PEER_URLS", format!("https://0.0.0.0:{PEER_PORT}")),
            ("ETCD_INITIAL_ADVERTISE_PEER_URLS", board.url(PEER_PORT)),
            ("ETCD_INITIAL_CLUSTER", members),
            ("ETCD_INITIAL_CLUSTER_STATE", "existing".into()),
            ("ETCD_DIAL_INITIAL_CLUSTER", "true".into()),
            ("ETCD_CLIENT_CRL_FILE", format!("{INSTALLED}/{REVOKED}")),
            ("ETCD_PEER_CRL_FILE", format!("{INSTALLED}/{REVOKED}")),
            (PEER_NAME.0, PEER_NAME.1.into()),
        ];
        let mut fixed: Vec<(String, String)> =
            general.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        fixed.extend(certificate_variables(INSTALLED, KEY_CREDENTIAL));
        MemberSettings { fixed, defaults: vec![METRICS, LOCAL_ADDRESS, REQUEST_LIMIT] }
    }

    /// Leaves out the settings for which the operator has made another choice. Fails if the service
    /// has settings that would defeat these, or that these would defeat.
    pub fn adapt_to(mut self, unit: &Unit) -> Result<MemberSettings> {
        let environment = unit.environment()?;
        let is_ours = |name: &str, value: &str| self.variables().any(|ours| ours == (name, value));
        let own_names: Vec<&str> = environment
            .iter()
            .filter(|(name, value)| !is_ours(name, value))
            .map(|(name, _)| name.as_str())
            .collect();
        check_conflicts(&own_names)?;
        // The server accepts only one restriction of its peers' names.
        if own_names.contains(&PEER_NAME.0) || own_names.contains(&"ETCD_PEER_CERT_ALLOWED_CN") {
            self.fixed.retain(|(name, _)| name != PEER_NAME.0);
        }
        self.defaults.retain(|(name, _)| !own_names.contains(name));
        let address = METRICS.1.trim_start_matches("http://");
        // The server would not start.
        if !environment.iter().any(|(name, _)| name == METRICS.0)
            && TcpListener::bind(address).is_err()
        {
            println_lossy!(
                "{address} is in use, so there is no status page. To get one, set {} to another URL.",
                METRICS.0
            );
            self.defaults.retain(|default| *default != METRICS);
        }
        Ok(self)
    }

    /// All names and values.
    pub fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        let fixed = self.fixed.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        fixed.chain(self.defaults.iter().copied())
    }

    /// The text of `bramble.env`.
    pub fn environment_file(&self) -> String {
        let mut text = format!("{NOTICE} Other settings go in /etc/default/bramble.\n");
        for (name, value) in &self.fixed {
            _ = writeln!(text, "{name}={value}");
        }
        text
    }

    /// The systemd drop-in. The key is a credential, which systemd copies at startup. The
    /// certificates are not, so that the server can reload them.
    pub fn drop_in(&self) -> String {
        let mut text = format!(
            "{NOTICE}\n[Service]\nLoadCredential=cluster.key:{INSTALLED}/{MEMBER_KEY}\n\
             EnvironmentFile={INSTALLED}/bramble.env\nEnvironmentFile=-{FOUNDING_SETTINGS}\n"
        );
        for (name, value) in &self.defaults {
            _ = writeln!(text, "Environment={name}={value}");
        }
        text
    }
}

/// Fails if one of the operator's own variables cannot be combined with the cluster's.
fn check_conflicts(own_names: &[&str]) -> Result<()> {
    let leftovers = if Path::new(CLUSTER_DROP_IN).exists() { &[] } else { LEFTOVER_VARIABLES };
    let mut overriding = ["ETCD_CONFIG_FILE", "ETCD_FORCE_NEW_CLUSTER"].iter().chain(leftovers);
    if let Some(name) = overriding.find(|name| own_names.contains(name)) {
        return Err(failure(format!(
            "bramble.service sets {name}, which overrides the cluster's settings"
        ))
        .hint("remove it"));
    }
    match ["ETCD_CLIENT_CRL_FILE", "ETCD_PEER_CRL_FILE"].iter().find(|name| own_names.contains(name)) {
        Some(name) => {
            Err(failure(format!("bramble.service sets {name}, and the cluster's own revocation list would replace that one"))
                .remedy("Revoke its certificates with `bramble cluster revoke`, remove the variable, and install the new folder"))
        }
        None => Ok(()),
    }
}
