//! Inspects k3s, the service and its store. It changes nothing.

use std::path::Path;

use super::plan::{Facts, StoreKind, refused};
use crate::backup::check_stopped;
use crate::board::k3s::config::Settings;
use crate::board::k3s::datastore::{self, Datastore};
use crate::board::k3s::drop_in::DropIn;
use crate::board::k3s::journal::Journal;
use crate::board::k3s::names_a_board;
use crate::board::members::membership::{REQUEST_TIMEOUT, describe};
use crate::board::members::probe;
use crate::board::service::{Service, k3s};
use crate::board::store::Store;
use crate::config::{Tls, Url};
use crate::data_dir::DataDir;
use crate::migrate::EtcdMember;
use crate::pb::etcdserverpb::{RangeRequest, RangeResponse};
use crate::terminal::Exit;

/// The address at which the embedded etcd serves its own k3s.
const EMBEDDED_ETCD_URL: &str = "https://127.0.0.1:2379";
/// Directories that show that a board without `k3s.service` has another role, and the clause for each.
const OTHER_ROLES: [(&str, &str); 2] = [
    ("/var/lib/rancher/k3s/agent", "this board has no k3s.service, and seems to be a k3s agent. Run the command on the server"),
    ("/etc/kubernetes/manifests", "this board has no k3s.service, and seems to run kubeadm"),
];

/// The board as the command has found it. No second command can change it while this value exists.
pub struct Board {
    pub service: Service,
    pub settings: Settings,
    pub drop_in: DropIn,
    pub journal: Option<Journal>,
    pub facts: Facts,
    /// The cluster id of the store, if that is intact.
    pub store_id: Option<u64>,
}

impl Board {
    /// Reads the settings of both services, and the store.
    pub fn inspect() -> Result<Board, Exit> {
        let service = Service::open("k3s")?;
        service.check_uses_variables()?;
        service.check_disk_is_mounted()?;
        let unit = k3s::query();
        let settings = Settings::read(unit.as_ref())?;
        let drop_in = DropIn::read(&settings)?;
        let journal = Journal::read()?;
        let store = Store::inspect(&service.config)?;
        let other_role = OTHER_ROLES.iter().find(|(dir, _)| unit.is_none() && Path::new(dir).exists());
        let facts = Facts {
            datastore: detect(&service, &settings),
            obstacle: other_role
                .map(|(_, role)| (*role).to_owned())
                .or_else(|| datastore::obstacle(&settings, &drop_in.origin())),
            is_installed: unit.is_some(),
            store: classify(&service, &store, journal.as_ref()),
            is_serving: service.found.is_running(),
            is_resumed: journal.is_some(),
        };
        Ok(Board { service, settings, drop_in, journal, facts, store_id: store.intact().map(|store| store.cluster_id) })
    }

    /// The datastore that k3s would select now.
    pub fn datastore_now(&self) -> Result<Datastore, Exit> {
        Ok(detect(&self.service, &Settings::read(k3s::query().as_ref())?))
    }

    /// Fails unless k3s is stopped, and still has the datastore that the plan is based on.
    pub fn check_k3s_is_unchanged(&self) -> Result<(), Exit> {
        if k3s::query().is_some_and(|unit| !unit.is_stopped()) || self.datastore_now()? != self.facts.datastore {
            return Err(Exit::error("k3s has been started or changed meanwhile. Run this command again"));
        }
        Ok(())
    }

    /// The text of the drop-in that selects Bramble.
    pub fn text_for_bramble(&self) -> Result<String, Exit> {
        if self.service.boards.is_some() {
            return self.drop_in.with_folder();
        }
        match self.service.local_target().url.strip_prefix("http://") {
            // Kubernetes would otherwise try IPv6 too, and log each failure.
            Some(address) => Ok(self.drop_in.with_endpoint(&format!("http://{}", address.replace("localhost:", "127.0.0.1:")))),
            None => Err(refused("bramble.service has certificates or a socket that `bramble cluster` has not set up")),
        }
    }

    /// The number of members of the embedded etcd in `dir`, whether it runs or not.
    pub fn count_etcd_members(&self, dir: &Path) -> Result<usize, Exit> {
        if check_stopped(dir).is_ok() {
            return Ok(EtcdMember::open(&DataDir::at(dir).member, None, &self.service.config)?.member_count());
        }
        let file = |name: &str| Some(self.settings.server_dir().join("tls/etcd").join(name));
        let tls = Tls {
            trusted_ca_file: file("server-ca.crt"),
            cert_file: file("client.crt"),
            key_file: file("client.key"),
            ..Tls::default()
        };
        let target = probe::Target { name: "etcd".into(), url: EMBEDDED_ETCD_URL.into() };
        let unknown = |why| refused(&format!("k3s's embedded etcd does not list its members: {why}"));
        Ok(probe::one(&target, &tls).map_err(unknown)?.members.len())
    }

    /// Reads the keys of `request` from the running service, without their values.
    pub fn list(&self, request: RangeRequest) -> Result<RangeResponse, String> {
        let mut client = probe::connect(&self.service.local_target().url, &self.service.tls)?;
        client.call_blocking(&RangeRequest { keys_only: true, limit: 1, ..request }, REQUEST_TIMEOUT).map_err(describe)
    }
}

/// The kind of the service's `store`.
pub fn classify(service: &Service, store: &Store, journal: Option<&Journal>) -> StoreKind {
    match store {
        _ if service.config.initial_cluster.len() > 1 => StoreKind::Shared,
        Store::Missing => StoreKind::Empty,
        Store::Unreadable(_) | Store::Corrupt { .. } => StoreKind::Damaged,
        Store::Intact(store) if !store.is_alone() => StoreKind::Shared,
        Store::Intact(store) if journal.is_some_and(|journal| journal.copy == Some(store.cluster_id)) => StoreKind::Copy,
        Store::Intact(store) if store.has_contents() => StoreKind::Data,
        Store::Intact(_) => StoreKind::Empty,
    }
}

fn detect(service: &Service, settings: &Settings) -> Datastore {
    let address = |url: &str| Url::parse(url).ok().map(|url| url.host.replace("localhost:", "127.0.0.1:"));
    let own = address(&service.local_target().url);
    let boards = service.boards.iter().flat_map(|(roster, _)| &roster.boards).collect::<Vec<_>>();
    let is_bramble = |url: &str| {
        url.starts_with("http") && own.is_some() && address(url.trim_end_matches('/')) == own
            || !boards.is_empty() && names_a_board(url, &boards)
    };
    Datastore::detect(settings, &|endpoints| endpoints.split(',').any(is_bramble))
}
