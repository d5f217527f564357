//! The facts about this board that the plan of a cluster command needs.
//!
//! They come from public files, systemd and the status page, so any user can collect them, also
//! while the service is stopped or its settings are invalid. They include no key.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bramble_core::config::{CLUSTER_RECORD_FILES, Tls};
use bramble_core::server::K3sReport;
use bramble_core::status;
use serde::{Deserialize, Serialize};

use crate::board::machine::environment;
use crate::board::machine::folder::{self, CA_CERT, CLIENT_CERT, INSTALLED, MEMBER_CERT};
use crate::board::machine::paths::{CLUSTER_DROP_IN, OWNERS_VARIABLES};
use crate::board::model::backups::settings::has_kept_destination;
use crate::board::model::k3s::Handover;
use crate::board::model::pki::roster::CLIENT_PORT;
use crate::board::model::remote::probe::{self, Target};
use crate::board::model::service::tuning::{METRICS, Tuning};
use crate::board::model::service::{Unit, k3s};

/// A board at one moment.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inspection {
    pub service: ServiceState,
    /// The text of each public file in the installed folder, by name. It is empty outside a
    /// cluster.
    pub folder: BTreeMap<String, String>,
    /// It is empty unless the server responds.
    pub page: StatusPage,
    pub traits: Traits,
}

/// The state of `bramble.service`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceState {
    /// `systemctl` fails and the server does not respond. Without D-Bus, only root can use
    /// `systemctl`.
    #[default]
    Unknown,
    /// There is no such unit.
    Missing,
    /// The server serves no clients.
    Down,
    Running,
}

/// The fields of a status page that a plan needs.
#[derive(Default, Serialize, Deserialize)]
pub struct StatusPage {
    pub keys: u64,
    pub members: Vec<status::Member>,
}

/// The facts about k3s and the service's settings on a machine.
#[derive(Default, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools)] // independent facts
pub struct Traits {
    pub is_server: bool,
    pub is_agent: bool,
    /// Whether its service has variables from the owner or from a switch.
    pub has_settings: bool,
    /// Whether `backup` has been given a destination there.
    pub has_destination: bool,
    /// Whether it is in no cluster, and `k3s switch` has given it low wear.
    pub has_low_wear: bool,
    /// Whether its status knows volumes, on any board.
    pub knows_volumes: bool,
    /// The warning if its k3s would drop the elections' timings.
    pub discarded_timings: Option<String>,
    /// The record of an unfinished change of several servers.
    pub handover: Option<Handover>,
}

/// The service's settings, as far as every user can read them.
struct PublicSettings {
    is_member: bool,
    tuning: Tuning,
    /// The last value of each variable in the owner's file.
    owners_variables: BTreeMap<String, String>,
}

impl Inspection {
    /// Inspects this board. A file that is damaged or unreadable counts as missing, because an
    /// install must be able to replace it.
    pub fn take() -> Inspection {
        let settings = PublicSettings::read();
        let unit = Unit::query_any().ok();
        // While the server has no process, its port may belong to k3s's embedded etcd.
        let may_respond = unit.as_ref().is_none_or(|unit| unit.property("SubState") == "running");
        let page = if may_respond { status_page(settings.page_url()) } else { None };
        let page = page.unwrap_or_default();
        let service = match unit {
            Some(unit) if unit.property("LoadState") == "not-found" => ServiceState::Missing,
            Some(unit) if unit.is_running() => ServiceState::Running,
            Some(_) => ServiceState::Down,
            None if page.members.is_empty() => ServiceState::Unknown,
            None => ServiceState::Running,
        };
        let folder = if settings.is_member { public_files() } else { BTreeMap::new() };
        Inspection { service, folder, page, traits: Traits::read(&settings) }
    }
}

impl Traits {
    fn read(settings: &PublicSettings) -> Traits {
        let report = fs::read(K3sReport::PATH).unwrap_or_default();
        let report: K3sReport = serde_json::from_slice(&report).unwrap_or_default();
        let has_owners_settings =
            settings.owners_variables.keys().any(|name| name.starts_with("ETCD_"));
        Traits {
            is_server: k3s::has_unit("k3s"),
            is_agent: k3s::has_unit("k3s-agent"),
            has_settings: has_owners_settings || settings.tuning.is_from_switch(),
            has_destination: has_kept_destination(),
            has_low_wear: settings.tuning.low_wear && !settings.is_member,
            knows_volumes: report.volumes.is_some(),
            discarded_timings: report.discarded_timings,
            handover: Handover::read().unwrap_or_default(),
        }
    }
}

impl PublicSettings {
    fn read() -> PublicSettings {
        let owners_variables = environment::read_file(OWNERS_VARIABLES).unwrap_or_default();
        PublicSettings {
            is_member: Path::new(CLUSTER_DROP_IN).exists(),
            tuning: Tuning::read().unwrap_or_default(),
            owners_variables: owners_variables.into_iter().collect(),
        }
    }

    /// The URL at which the server shows its status page without a client certificate.
    fn page_url(&self) -> String {
        if !self.is_member && !self.tuning.tls {
            return format!("http://127.0.0.1:{CLIENT_PORT}");
        }
        let chosen = self.owners_variables.get(METRICS.0).or(self.tuning.variables.get(METRICS.0));
        let mut urls = chosen.into_iter().flat_map(|urls| urls.split(','));
        urls.find(|url| url.starts_with("http://")).unwrap_or(METRICS.1).to_owned()
    }
}

fn status_page(url: String) -> Option<StatusPage> {
    let target = Target { name: "this board".into(), url };
    let page = probe::status_pages(&[target], &Tls::default()).pop()??;
    Some(StatusPage { keys: page.keys, members: page.members })
}

/// The installed record and certificates.
fn public_files() -> BTreeMap<String, String> {
    let read =
        |name: &str| Some((name.into(), folder::read(Path::new(INSTALLED).join(name)).ok()?));
    let names = CLUSTER_RECORD_FILES.into_iter().chain([CA_CERT, MEMBER_CERT, CLIENT_CERT]);
    names.filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_of_a_closed_store_is_at_the_metrics_listener_in_force() {
        let metrics = |urls: Option<&str>| {
            BTreeMap::from_iter(urls.map(|urls| (METRICS.0.to_owned(), urls.to_owned())))
        };
        for (is_member, tls, inherited, owners, expected) in [
            (false, false, None, Some("http://a:1"), "http://127.0.0.1:2379"),
            (true, false, None, None, METRICS.1),
            (false, true, Some("http://a:1"), None, "http://a:1"),
            (true, false, Some("http://a:1"), Some("https://b:2,http://c:3"), "http://c:3"),
        ] {
            let tuning = Tuning { tls, variables: metrics(inherited), ..Tuning::default() };
            let settings = PublicSettings { is_member, tuning, owners_variables: metrics(owners) };
            assert_eq!(settings.page_url(), expected);
        }
    }
}
