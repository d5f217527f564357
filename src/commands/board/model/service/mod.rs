//! The installed service. Only this module runs `systemctl`.

pub mod encryption;
pub mod k3s;
pub mod remount;
pub mod tuning;
mod unit;

use std::path::Path;
use std::thread::sleep;
use std::time::Instant;

use bramble_core::config::server_config::server_config;
use bramble_core::config::{Config, LOOPBACK_TLS_DIR, Tls, has_default_listener};
use bramble_core::error::IoContext as _;
use bramble_core::host::{OsRandom, Random as _};
use bramble_core::pb::etcdserverpb::StatusResponse;

use super::pki::certificates;
use super::pki::roster::{CLIENT_PORT, Roster, RosterEntry, RosterFile};
use super::remote::probe::{self, Probe, Target};
use crate::board::machine::folder::{
    CLIENT_CERT, CLIENT_KEY, INSTALLED, MEMBER_CERT, MEMBER_KEY, ROSTER,
};
use crate::board::machine::paths::{
    CLUSTER_DROP_IN, DEFAULT_BACKUP_DIR, DEFAULT_DATA_DIR, DISK_VARIABLES,
};
use crate::board::{CHANGE_TIMEOUT, RETRY_DELAY, SEE_LOG};
use crate::terminal::{Result, failure};
use tuning::{CLIENT_LISTENER, Tuning};
use unit::systemctl;

pub use unit::{Unit, UnitState, enable_timer, reload_units, start_job, turn_off};

/// `bramble.service`. Only a command that holds the board's lock may change it.
#[derive(Clone)]
pub struct Service {
    /// The state in which the command has found the service.
    pub found: Unit,
    /// The configuration that the server derives from `environment`.
    pub config: Box<Config>,
    /// The service's variables, each with its last value.
    pub environment: Vec<(String, String)>,
    /// The cluster's boards and this one, if `cluster install` has run here.
    pub boards: Option<(Roster, RosterEntry)>,
    /// The board's client certificate, if it has one.
    pub tls: Tls,
    /// The settings of `close` and `k3s switch`.
    pub tuning: Tuning,
}

impl Service {
    /// Reads the settings of the unit that was `found`.
    pub(super) fn of(found: Unit) -> Result<Service> {
        let mut service = Service::read(found, |_| true)?;
        let dir = Path::new(INSTALLED);
        // An interrupted `cluster install` may have copied the folder without configuring the
        // service.
        if dir.join(ROSTER).exists() && Path::new(CLUSTER_DROP_IN).exists() {
            let RosterFile { roster, this, .. } = RosterFile::read(dir)?;
            service.boards = this.map(|this| (roster, this));
            service.tls = certificates::tls(dir, CLIENT_CERT, CLIENT_KEY);
        } else if service.has_loopback_tls() {
            service.tls = certificates::tls(Path::new(LOOPBACK_TLS_DIR), CLIENT_CERT, CLIENT_KEY);
        }
        Ok(service)
    }

    /// Reads the settings again, after the command has changed them.
    pub fn reread(&mut self) -> Result<()> {
        let mut changed = Service::of(Unit::query()?)?;
        std::mem::swap(&mut changed.found, &mut self.found);
        *self = changed;
        Ok(())
    }

    /// Like [`Service::of`], but it parses only the variables for the directories.
    pub(super) fn directories_of(found: Unit) -> Result<Service> {
        Service::read(found, |name| ["ETCD_DATA_DIR", "ETCD_WAL_DIR"].contains(&name))
    }

    fn read(found: Unit, is_parsed: fn(&str) -> bool) -> Result<Service> {
        if found.has_flags() {
            return Err(failure("bramble.service has flags in ExecStart")
                .hint("make them ETCD_* variables in /etc/default/bramble"));
        }
        let environment = found.environment()?;
        let parsed: Vec<(String, String)> =
            environment.iter().filter(|(name, _)| is_parsed(name)).cloned().collect();
        let invalid = |why| {
            failure(format!("the settings of bramble.service are invalid: {why}"))
                .remedy("Correct /etc/default/bramble")
        };
        let config = server_config(&[], &parsed).map_err(invalid)?;
        if !config.data_dir.is_absolute()
            || config.wal_dir.as_ref().is_some_and(|dir| !dir.is_absolute())
        {
            return Err(failure(
                "bramble.service must set ETCD_DATA_DIR, and any ETCD_WAL_DIR, to an absolute path",
            ));
        }
        Ok(Service {
            found,
            config,
            environment,
            boards: None,
            tls: Tls::default(),
            tuning: Tuning::read()?,
        })
    }

    /// Whether clients connect with the certificates for loopback.
    pub fn has_loopback_tls(&self) -> bool {
        self.variable(CLIENT_LISTENER).is_some_and(|urls| urls.contains("https://"))
            && self
                .variable("ETCD_TRUSTED_CA_FILE")
                .is_some_and(|file| Path::new(file).starts_with(LOOPBACK_TLS_DIR))
    }

    /// Whether clients need no certificate, although the owner has not chosen that.
    pub fn is_open_by_default(&self) -> bool {
        has_default_listener(&self.config, self.variable(CLIENT_LISTENER))
    }

    /// The non-empty value of one of the service's variables.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.environment.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Whether the owner has neither chosen a destination nor turned backups off.
    pub fn has_default_backups(&self) -> bool {
        let is_set = |name| self.variable(name).is_some();
        is_set("ETCD_BACKUP_DEFAULT_DIR")
            && !is_set("ETCD_BACKUP_DIR")
            && !is_set("ETCD_BACKUP_URL")
    }

    /// Whether backups go to a place other than the default directory.
    pub fn has_other_destination(&self) -> bool {
        self.variable("ETCD_BACKUP_URL")
            .or(self.variable("ETCD_BACKUP_DIR"))
            .is_some_and(|place| place != DEFAULT_BACKUP_DIR)
    }

    /// Fails if the server ignores the variables that commands set.
    pub fn check_uses_variables(&self) -> Result<()> {
        match self.variable("ETCD_CONFIG_FILE") {
            Some(_) => {
                Err(failure("bramble.service sets ETCD_CONFIG_FILE, so it ignores variables")
                    .hint("make the change in that file"))
            }
            None => Ok(()),
        }
    }

    /// Fails if the disk that `bramble disk` has chosen is missing. A new store would then land
    /// below its mount point.
    pub fn check_disk_is_mounted(&self) -> Result<()> {
        let dir = &self.config.data_dir;
        if dir.exists() || dir == Path::new(DEFAULT_DATA_DIR) || !Path::new(DISK_VARIABLES).exists()
        {
            return Ok(());
        }
        Err(failure(format!("the store's directory {} is missing", dir.display())).hint(format!(
            "mount its disk. If that disk is lost, run `sudo bramble disk {DEFAULT_DATA_DIR}`"
        )))
    }

    /// Links the default data directory as the service's first start does, if a purge has left the
    /// link's target. systemd refuses to start if a command has created a directory in the link's
    /// place.
    pub fn link_data_dir(&self) -> Result<()> {
        let dir = Path::new(DEFAULT_DATA_DIR);
        let target = Path::new("private/bramble");
        if self.config.data_dir != dir
            || dir.symlink_metadata().is_ok()
            || !dir.with_file_name(target).exists()
        {
            return Ok(());
        }
        Ok(std::os::unix::fs::symlink(target, dir).at("create", dir)?)
    }

    /// Whether the service serves clients now.
    pub fn is_running(&self) -> bool {
        Unit::query().is_ok_and(|unit| unit.is_running())
    }

    /// Stops the service, and returns when the server has exited.
    pub fn stop(&self) -> Result<()> {
        systemctl("stop bramble").map(drop)
    }

    /// Restarts the service in one job of systemd, which completes even if this process is killed.
    /// The caller has considered the quorum.
    pub fn restart_regardless(&self) -> Result<()> {
        systemctl("restart bramble")
            .map(drop)
            .map_err(|_| failure("bramble.service does not start").hint(SEE_LOG))
    }

    /// Starts the service without waiting for it.
    pub fn start_in_background(&self) -> Result<()> {
        systemctl("start --no-block bramble").map(drop)
    }

    /// Starts the service again after a refusal, unless the command has found it stopped.
    pub fn undo_stop(&self) {
        if !self.found.is_stopped() {
            // The refusal is the error to report.
            _ = self.start_in_background();
        }
    }

    /// Makes the service start at boot.
    pub fn enable(&self) -> Result<()> {
        systemctl("enable bramble").map(drop)
    }

    /// Keeps the service from starting at boot.
    pub fn disable(&self) -> Result<()> {
        systemctl("disable bramble").map(drop)
    }

    /// The status of the running member.
    pub fn local_status(&self) -> Result<StatusResponse, String> {
        probe::status(&self.local_target(), &self.tls)
    }

    /// The configuration with which to restore a backup: a new cluster of this member alone. The
    /// random token gives it ids that no member of an earlier cluster accepts.
    pub fn restore_config(&self) -> Config {
        let mut config = Config::clone(&self.config);
        config.initial_cluster =
            vec![(config.name.clone(), config.initial_advertise_peer_urls.clone())];
        config.initial_cluster_token = format!("{:x}", OsRandom::new().next_u64());
        config.join_existing = false;
        config
    }

    /// Fails while other boards run a cluster that has a quorum, or is about to.
    pub fn check_others_are_down(&self) -> Result<()> {
        let others = self.probe_others();
        if !probe::include_quorum(&others) {
            return Ok(());
        }
        Err(failure(format!("the cluster still runs with a quorum on {}", probe::names(&others))).remedy(
            "To give this board that cluster's data, run `sudo bramble cluster rejoin`. To take the whole cluster back in \
             time, first run `sudo systemctl stop bramble` on the other boards",
        ))
    }

    /// Fails if the service would force a new cluster at every start.
    pub fn check_is_not_forced(&self) -> Result<()> {
        match self.config.force_new_cluster {
            true => Err(failure(
                "bramble.service sets ETCD_FORCE_NEW_CLUSTER, which acts at every start",
            )
            .hint("remove it")),
            false => Ok(()),
        }
    }

    /// The certificate that the members' peer listeners accept.
    pub fn peer_tls(&self) -> Tls {
        match self.boards {
            Some(_) => certificates::tls(Path::new(INSTALLED), MEMBER_CERT, MEMBER_KEY),
            None => self.config.peer_tls.clone(),
        }
    }

    /// The service's state once a start has ended. A member with a verdict may wait for ever, so
    /// its start is not awaited.
    pub fn settled_unit(&self) -> Result<Unit> {
        let start = Instant::now();
        loop {
            let unit = Unit::query()?;
            if !unit.is_starting()
                || self.config.dirs().verdict().is_some()
                || start.elapsed() > CHANGE_TIMEOUT
            {
                return Ok(unit);
            }
            sleep(RETRY_DELAY);
        }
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
