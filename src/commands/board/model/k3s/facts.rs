//! Gathers the facts about k3s and the store that the decisions need. It changes nothing.

use bramble_core::backup::Attachments;
use bramble_core::config::{LOOPBACK_TLS_DIR, ListenAddr};
use bramble_core::data_dir::DataDir;
use bramble_core::pb::etcdserverpb::{RangeRequest, RangeResponse};
use bramble_core::server::{BOOTSTRAP, Bootstrap};

use super::config::ENDPOINT;
use super::datastore::{self, Datastore};
use super::elections;
use super::installation::{Activity, Installation, Role};
use super::record::K3sRecord;
use super::snapshots::Snapshots;
use super::token::{Fit, Tokens};
use crate::board::machine::store::Store;
use crate::board::model::journal::{Direction, SwitchRecord};
use crate::board::model::pki::kubernetes::OWN_MEMBER;
use crate::board::model::pki::roster::CLIENT_PORT;
use crate::board::model::remote::membership::{REQUEST_TIMEOUT, describe};
use crate::board::model::remote::probe;
use crate::board::model::service::Service;

/// Each running API server keeps one key with this prefix.
pub const API_SERVERS: &str = "/registry/masterleases/";
/// The most keys that are read with one prefix.
const MAX_KEYS: i64 = 10;

/// The state of the service's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// It is missing, or holds nothing.
    Empty,
    /// An interrupted command has made it from k3s's own datastore, or that datastore from it.
    Copy,
    Data,
    /// It belongs to a cluster of several members.
    Shared,
    Damaged,
}

/// The store's kind, bootstrap key and clients.
#[derive(Clone, Debug)]
pub struct StoreFacts {
    pub kind: StoreKind,
    /// The key of k3s's bootstrap data.
    pub bootstrap_key: Option<String>,
    /// The number of running API servers that use it. 0 if it does not respond.
    pub api_servers: i64,
}

/// The inputs of the decisions.
#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools)] // independent facts
pub struct K3sFacts {
    pub role: Role,
    pub datastore: Datastore,
    /// Why Bramble's drop-in cannot select the datastore, as a clause.
    pub obstacle: Option<String>,
    pub tokens: Tokens,
    pub store: StoreFacts,
    /// The command that was interrupted, or still runs.
    pub unfinished: Option<Direction>,
    pub is_serving: bool,
    /// Whether only programs on this board can connect to the service.
    pub is_local: bool,
    /// Whether they can without a certificate.
    pub is_open: bool,
    /// Whether the service has the settings of a switch.
    pub is_tuned: bool,
    /// Whether a `k3s.service` on this board or its predecessor has used the store.
    pub has_record: bool,
    /// Whether Bramble's drop-in has settings on which an agent exits.
    pub has_server_settings: bool,
    /// Whether another program has removed those settings. Bramble removes the drop-in of the unit
    /// first.
    pub has_lost_drop_in: bool,
    /// Whether k3s and the service disagree about TLS.
    pub is_misconnected: bool,
    /// Whether k3s knows only one member of a cluster, which does not relay it.
    pub lacks_second_endpoint: bool,
    /// Whether it connects to several, although this board's member could relay it.
    pub has_all_endpoints: bool,
    /// Whether it connects to other members, while this board's does not run, as after a removal.
    pub uses_other_members: bool,
    /// Whether the running k3s has its SQLite database open, whatever its settings say now.
    pub serves_sqlite: bool,
    /// Whether Bramble's drop-in turns the leader elections off.
    pub stops_elections: bool,
    /// Whether the owner's settings do.
    pub owner_stops_elections: bool,
    /// Whether the embedded etcd's snapshots had a place of the owner's choice, while the backups
    /// have the default one.
    pub has_lost_snapshot_place: bool,
    /// Whether k3s has an embedded etcd whose WAL is in another directory, so that `datastore` does
    /// not show it.
    pub has_separate_wal: bool,
}

impl StoreKind {
    /// The kind of the service's `store`.
    pub fn of(service: &Service, store: &Store, journal: Option<&SwitchRecord>) -> StoreKind {
        match store {
            _ if service.config.initial_cluster.len() > 1 => StoreKind::Shared,
            Store::Missing | Store::Unfinished => StoreKind::Empty,
            Store::Unreadable(_) | Store::Corrupt { .. } => StoreKind::Damaged,
            // The first start lists the member a moment after it has created the WAL.
            Store::Intact(store) if store.last_index == 0 && store.members.is_empty() => {
                StoreKind::Empty
            }
            Store::Intact(store) if !store.is_alone() => StoreKind::Shared,
            Store::Intact(store)
                if journal.is_some_and(|journal| journal.copy == Some(store.cluster_id)) =>
            {
                StoreKind::Copy
            }
            Store::Intact(store) if store.has_contents() => StoreKind::Data,
            Store::Intact(_) => StoreKind::Empty,
        }
    }
}

impl StoreFacts {
    /// The facts about a `store` that has been read in full.
    pub fn of(service: &Service, store: &Store, journal: Option<&SwitchRecord>) -> StoreFacts {
        StoreFacts {
            kind: StoreKind::of(service, store, journal),
            bootstrap_key: store.intact().and_then(|store| Some(store.bootstrap.clone()?.key)),
            api_servers: count(service, API_SERVERS).unwrap_or(0),
        }
    }

    /// Asks the service, and opens none of the store's files, so it cannot disturb a start. Without
    /// an answer, the store is taken to hold the cluster of the carried token, or that of a k3s
    /// that runs on it.
    pub fn ask(
        service: &Service,
        k3s: &Installation,
        journal: Option<&SwitchRecord>,
    ) -> StoreFacts {
        let has_id = |id: u64| {
            !service.is_running()
                || service
                    .local_status()
                    .is_ok_and(|status| status.header.unwrap_or_default().cluster_id == id)
        };
        let kind = |is_empty: bool| match service.config.initial_cluster.len() {
            2.. => StoreKind::Shared,
            _ if is_empty => StoreKind::Empty,
            _ if journal.and_then(|journal| journal.copy).is_some_and(has_id) => StoreKind::Copy,
            _ => StoreKind::Data,
        };
        if let Ok(bootstrap) = ask_for_bootstrap(service) {
            return StoreFacts {
                kind: kind(bootstrap.is_none() && count(service, "/") == Ok(0)),
                bootstrap_key: bootstrap.map(|data| data.key),
                api_servers: count(service, API_SERVERS).unwrap_or(0),
            };
        }
        let Tokens { file, carried, .. } = k3s.tokens(&carried_files(service));
        let exists = service.config.dirs().member.exists();
        let may_run = matches!(k3s.role, Role::Server(Activity::Running) | Role::OtherUnit(_))
            || carried.is_none();
        let is_client = may_run
            && service.found.is_running()
            && !k3s.datastore(service).is_own()
            && !k3s.serves_sqlite();
        let key = if is_client { file.or(carried) } else { carried }.map(|token| token.key);
        StoreFacts {
            kind: kind(!exists),
            bootstrap_key: if exists { key } else { None },
            api_servers: 0,
        }
    }
}

impl K3sFacts {
    /// Combines the facts about `k3s`, the `service` and its `store`.
    pub fn gather(
        k3s: &Installation,
        service: &Service,
        store: StoreFacts,
        journal: Option<&SwitchRecord>,
    ) -> K3sFacts {
        let Installation { settings, drop_in, .. } = k3s;
        let carried = carried_files(service);
        let listeners = &service.config.listen_client_urls;
        let value = |name: &str| settings.get(name).map_or("", |setting| &setting.value);
        let has_several = value(ENDPOINT).contains(',');
        let uses_tls = value(ENDPOINT).starts_with("https:");
        let names_other_member = service.boards.as_ref().is_some_and(|(_, this)| {
            value(ENDPOINT).split(',').any(|url| url != OWN_MEMBER && url != this.url(CLIENT_PORT))
        });
        let lacks_certificate = service.has_loopback_tls()
            && !(value("datastore-keyfile").starts_with(LOOPBACK_TLS_DIR)
                && service.tuning.has_its_keys());
        let etcd = DataDir::at(&settings.server_dir().join("db/etcd"));
        let datastore = k3s.datastore(service);
        let tokens = k3s.tokens(&carried);
        // A restored store still belongs to all the servers that have shared it.
        let was_shared = matches!(
            tokens.fit(store.bootstrap_key.as_deref(), true),
            Fit::Fits | Fit::Recoverable
        );
        let is_shared = store.kind == StoreKind::Shared
            || matches!(datastore, Datastore::Etcd(_))
            || was_shared;
        K3sFacts {
            role: k3s.role.clone(),
            datastore,
            obstacle: datastore::obstacle(settings, &drop_in.origin(), is_shared),
            tokens,
            unfinished: journal.map(|journal| journal.command),
            is_serving: service.found.is_running(),
            is_local: store.kind != StoreKind::Shared
                && listeners.iter().all(|url| !matches!(url.addr, ListenAddr::Tcp(address) if !address.ip().is_loopback())),
            is_open: listeners.iter().any(|url| !url.tls),
            is_tuned: service.tuning.is_from_switch(),
            has_record: K3sRecord::find(&carried).is_some(),
            has_server_settings: drop_in.has_server_settings(),
            has_lost_drop_in: !drop_in.texts.unit.is_empty() && !drop_in.has_server_settings(),
            is_misconnected: listeners.iter().all(|url| url.tls != uses_tls) || uses_tls && lacks_certificate,
            lacks_second_endpoint: service.config.initial_cluster.len() > 1 && !has_several && value(ENDPOINT) != OWN_MEMBER,
            has_all_endpoints: service.boards.is_some() && service.found.is_running() && has_several,
            uses_other_members: !service.found.is_running() && uses_tls && names_other_member,
            serves_sqlite: k3s.serves_sqlite(),
            has_lost_snapshot_place: etcd.root.exists() && service.has_default_backups() && Snapshots::of(settings).had_own_place,
            has_separate_wal: etcd.db.exists()
                && settings.list("etcd-arg", None).iter().any(|arg| arg.value.contains("wal-dir=")),
            stops_elections: drop_in.stops_elections(),
            owner_stops_elections: elections::are_off_by_hand(settings, &drop_in.origin()),
            store,
        }
    }

    /// The facts as far as the running service tells them.
    pub fn ask(k3s: &Installation, service: &Service) -> K3sFacts {
        let journal = SwitchRecord::read().ok().flatten();
        K3sFacts::gather(
            k3s,
            service,
            StoreFacts::ask(service, k3s, journal.as_ref()),
            journal.as_ref(),
        )
    }

    /// Whether `k3s.service` exists, and runs a server.
    pub fn is_installed(&self) -> bool {
        matches!(self.role, Role::Server(_))
    }

    /// Whether that server is ready.
    pub fn is_running(&self) -> bool {
        self.role == Role::Server(Activity::Running)
    }

    /// Whether k3s has started on the store, which proves that its CAs fit.
    pub fn runs_on_store(&self) -> bool {
        self.is_running() && self.datastore == Datastore::Bramble && !self.serves_sqlite
    }

    /// Whether no second server uses the store, or could.
    pub fn is_sole_server(&self) -> bool {
        self.is_local && self.store.api_servers <= 1
    }

    /// Whether the store holds a cluster that no API server uses, and this board has no server that
    /// belongs to it.
    pub fn has_deserted_store(&self) -> bool {
        let has_left = match (&self.role, &self.datastore) {
            (Role::Absent | Role::Agent, _) | (Role::Server(_), Datastore::Etcd(_)) => true,
            (Role::Server(_), Datastore::None | Datastore::Missing | Datastore::Sqlite(_)) => {
                self.fit() != Fit::Fits
            }
            _ => false,
        };
        has_left && self.fit() != Fit::NoCluster && self.store.api_servers == 0
    }

    /// Whether k3s can start on the store.
    pub fn fit(&self) -> Fit {
        self.tokens.fit(self.store.bootstrap_key.as_deref(), self.runs_on_store())
    }

    /// Whether backups are to carry k3s's present token, instead of the one that they have.
    pub fn carries_token(&self) -> bool {
        let is_unrelated = self.datastore.is_own() && self.fit() != Fit::Fits;
        !is_unrelated
            && self
                .tokens
                .replaces_carried(self.store.bootstrap_key.as_deref(), self.runs_on_store())
    }

    /// The same for k3s's settings. They replace earlier ones only while k3s runs on the store.
    pub fn carries_settings(&self) -> bool {
        let is_proven = self.is_running() || self.is_installed() && !self.has_record;
        is_proven
            && self.fit() == Fit::Fits
            && matches!(self.datastore, Datastore::Bramble | Datastore::External(_))
    }
}

/// The files that the service's backups carry. A damaged copy holds none.
pub fn carried_files(service: &Service) -> Attachments {
    Attachments::load(&service.config.dirs().carried_files()).unwrap_or_default()
}

/// The bootstrap data in the running service's store.
pub fn ask_for_bootstrap(service: &Service) -> Result<Option<Bootstrap>, String> {
    let found = list(service, BOOTSTRAP, RangeRequest::default())?;
    Ok(found
        .kvs
        .iter()
        .filter_map(|row| Bootstrap::parse(&row.key, &row.value, row.mod_revision))
        .max())
}

/// The first keys with `prefix` that the running service has written after `revision`, without that
/// prefix.
pub fn written_after(service: &Service, prefix: &str, revision: i64) -> Vec<String> {
    let newer =
        RangeRequest { min_mod_revision: revision + 1, keys_only: true, ..RangeRequest::default() };
    let found = list(service, prefix, newer).unwrap_or_default().kvs;
    found.iter().map(|row| String::from_utf8_lossy(&row.key[prefix.len()..]).into_owned()).collect()
}

/// The request for the first keys with `prefix`. It needs no quorum.
pub fn prefix_request(prefix: &str, options: RangeRequest) -> RangeRequest {
    let range_end = [prefix.as_bytes(), b"\xff"].concat().into();
    RangeRequest {
        key: prefix.to_owned().into(),
        range_end,
        limit: MAX_KEYS,
        serializable: true,
        ..options
    }
}

fn list(service: &Service, prefix: &str, options: RangeRequest) -> Result<RangeResponse, String> {
    range(service, &prefix_request(prefix, options))
}

fn range(service: &Service, request: &RangeRequest) -> Result<RangeResponse, String> {
    // While the service is down, k3s's embedded etcd may have its port.
    if !service.is_running() {
        return Err("bramble.service is not running".into());
    }
    let mut client = probe::connect(&service.local_target().url, &service.tls)?;
    client.call_blocking(request, REQUEST_TIMEOUT).map_err(describe)
}

/// The number of keys with `prefix` in the running service's store.
pub fn count(service: &Service, prefix: &str) -> Result<i64, String> {
    Ok(list(service, prefix, RangeRequest { count_only: true, ..RangeRequest::default() })?.count)
}

/// Whether the running service's store has any key.
pub fn has_keys(service: &Service) -> Result<bool, String> {
    let request = RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        count_only: true,
        serializable: true,
        ..RangeRequest::default()
    };
    Ok(range(service, &request)?.count > 0)
}

#[cfg(test)]
impl K3sFacts {
    /// A board whose service runs with the package's settings.
    pub fn sample(role: Role, datastore: Datastore, store: StoreFacts) -> K3sFacts {
        K3sFacts {
            has_server_settings: datastore == Datastore::Bramble,
            is_local: store.kind != StoreKind::Shared,
            role,
            datastore,
            store,
            obstacle: None,
            tokens: Tokens::default(),
            unfinished: None,
            is_serving: true,
            is_open: true,
            is_tuned: false,
            has_record: false,
            has_lost_drop_in: false,
            is_misconnected: false,
            lacks_second_endpoint: false,
            has_all_endpoints: false,
            uses_other_members: false,
            serves_sqlite: false,
            stops_elections: false,
            owner_stops_elections: false,
            has_lost_snapshot_place: false,
            has_separate_wal: false,
        }
    }
}
