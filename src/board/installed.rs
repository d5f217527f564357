//! The installed service, for the commands that stop it and change its store.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::aside;
use super::folder::{self, CLIENT_CERT, CLIENT_KEY, INSTALLED, MEMBER_CERT, MEMBER_KEY, ROSTER};
use super::service::{self, Service, systemctl};
use super::store::Store;
use crate::board::members::probe::{self, Probe, Target};
use crate::board::pki::certificates;
use crate::board::pki::roster::{Board, CLIENT_PORT, Roster};
use crate::config::server_config::server_config;
use crate::config::{Config, Tls};
use crate::host::{OsRandom, Random as _};
use crate::pb::etcdserverpb::StatusResponse;
use crate::terminal::Exit;

/// The settings of `bramble.service`. No second command can change the service while this value exists.
pub struct Installed {
    /// The configuration that the server derives from `environment`.
    pub config: Box<Config>,
    /// The service's variables, each with its last value.
    pub environment: Vec<(String, String)>,
    /// The cluster's boards and this one, if `cluster install` has run here.
    pub boards: Option<(Roster, Board)>,
    /// The board's client certificate, if it has one.
    pub tls: Tls,
    _lock: File,
}

impl Installed {
    /// Reads the settings on behalf of `command`, which needs root.
    pub fn open(command: &str) -> Result<Installed, Exit> {
        let (service, lock) = Service::lock(command)?;
        let environment = service.environment()?;
        let invalid =
            |why| Exit::error(format!("the settings of bramble.service are invalid: {why}. Correct /etc/default/bramble"));
        let config = server_config(&[], &environment).map_err(invalid)?;
        if !config.data_dir.is_absolute() || config.wal_dir.as_ref().is_some_and(|dir| !dir.is_absolute()) {
            return Err(Exit::error("bramble.service must set ETCD_DATA_DIR, and any ETCD_WAL_DIR, to an absolute path"));
        }
        let dir = Path::new(INSTALLED);
        let mut installed = Installed { config, environment, boards: None, tls: Tls::default(), _lock: lock };
        // An interrupted `cluster install` may have copied the folder without configuring the service.
        if dir.join(ROSTER).exists() && Path::new(folder::DROP_IN).exists() {
            let (roster, this) = Roster::read(dir)?;
            installed.boards = this.map(|this| (roster, this));
            installed.tls = certificates::tls(dir, CLIENT_CERT, CLIENT_KEY);
        }
        Ok(installed)
    }

    /// Whether the service is stopped now. It is not while it starts, or exits and restarts.
    pub fn is_stopped(&self) -> Result<bool, Exit> {
        Ok(Service::query()?.is_stopped())
    }

    /// Stops the service, and returns when the server has exited.
    pub fn stop(&self) -> Result<(), Exit> {
        systemctl("stop bramble").map(drop)
    }

    /// Starts the service, and returns when it is ready. Fails if the server exits.
    pub fn start(&self) -> Result<(), Exit> {
        service::start(&|| Ok(()))
    }

    /// The status of the running member.
    pub fn local_status(&self) -> Result<StatusResponse, String> {
        probe::status(&self.local_target(), &self.tls)
    }

    /// Moves the stopped service's store aside. Returns the data directory that now holds it, if there was one.
    pub fn move_store_aside(&self) -> Result<Option<PathBuf>, Exit> {
        Ok(aside::move_store(&self.config.data_dir, self.config.wal_dir.as_deref())?)
    }

    /// The configuration with which to restore a backup: a new cluster of this member alone. The random token gives it ids
    /// that no member of an earlier cluster accepts.
    pub fn restore_config(&self) -> Config {
        Config {
            initial_cluster: vec![(self.config.name.clone(), self.config.initial_advertise_peer_urls.clone())],
            initial_cluster_token: format!("{:x}", OsRandom::new().next_u64()),
            join_existing: false,
            ..Config::clone(&self.config)
        }
    }

    /// Fails while other boards run a cluster that has a quorum, or is about to.
    pub fn check_others_are_down(&self) -> Result<(), Exit> {
        let others = self.probe_others();
        if !probe::include_quorum(&others) {
            return Ok(());
        }
        Err(Exit::error(format!(
            "the cluster still runs with a quorum on {}. Nothing was changed. To give this board that cluster's data, run \
             `sudo bramble cluster rejoin`. To take the whole cluster back in time, first run `sudo systemctl stop bramble` \
             on the other boards",
            probe::names(&others)
        )))
    }

    /// The highest revision among the running members of the other boards.
    pub fn highest_peer_revision(&self) -> Option<i64> {
        self.probe_others().iter().map(|other| other.revision).max()
    }

    /// Tells the operator how the other boards, if there are any, join this one's new cluster.
    pub fn print_rejoin_step(&self) {
        let names: Vec<String> = self.other_boards().into_iter().map(|board| board.name).collect();
        if !names.is_empty() {
            println_lossy!("Next, on {}: sudo bramble cluster rejoin {}", names.join(" and "), self.config.name);
        }
    }

    /// Fails if the service would force a new cluster at every start.
    pub fn check_is_not_forced(&self) -> Result<(), Exit> {
        match self.config.force_new_cluster {
            true => Err(Exit::error("bramble.service sets ETCD_FORCE_NEW_CLUSTER, which acts at every start: remove it")),
            false => Ok(()),
        }
    }

    /// Locks and reads the store of the stopped service.
    pub fn inspect_store(&self) -> Result<Store, Exit> {
        Store::inspect_at(self.config.data_dir.clone(), self.config.wal_dir.clone())
    }

    /// The certificate that the members' peer listeners accept.
    pub fn peer_tls(&self) -> Tls {
        match self.boards {
            Some(_) => certificates::tls(Path::new(INSTALLED), MEMBER_CERT, MEMBER_KEY),
            None => self.config.peer_tls.clone(),
        }
    }

    /// The service's state once a start has ended. A member with a verdict may wait for ever, so its start is not awaited.
    pub fn settled_service(&self) -> Result<Service, Exit> {
        if self.config.dirs().verdict().is_some() { Service::query() } else { Service::query_after_start() }
    }

    /// The member on this board.
    pub fn local_target(&self) -> Target {
        let url = match &self.boards {
            Some(_) => format!("https://127.0.0.1:{CLIENT_PORT}"),
            None => self.config.advertise_client_urls.first().cloned().unwrap_or_default(),
        };
        Target { name: self.config.name.clone(), url }
    }

    /// The other boards of the installed folder.
    pub fn other_boards(&self) -> Vec<Target> {
        let Some((roster, this)) = &self.boards else { return Vec::new() };
        let others = roster.boards.iter().filter(|board| board.name != this.name);
        others.map(Target::of).collect()
    }

    /// The members that respond on the other boards.
    pub fn probe_others(&self) -> Vec<Probe> {
        probe::all(&self.other_boards(), &self.tls).into_iter().flatten().collect()
    }
}
