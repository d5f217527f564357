//! The settings of the store and of the control plane, before and after a switch.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::store::Store;
use crate::support::kubernetes::control_plane::{self, ControlPlane};
use crate::support::measure::slow_volume::SlowVolume;
use crate::support::server::{Builder, KineDriver};
use crate::support::wait::until_within;
use crate::support::{Security, Server};
use crate::wear::{Instance, LONG_COMMIT, LOW_WEAR_ENV, NOATIME, variables};

const ELECTION_ENV: &str = include_str!("../../../../src/commands/board/model/k3s/election.env");
/// The defaults of k3s's own election, from `pkg/leader` of rancher/wrangler.
const DEFAULT_ELECTION_ENV: &str = "CATTLE_ELECTION_LEASE_DURATION=45s\nCATTLE_ELECTION_RENEW_DEADLINE=30s\nCATTLE_ELECTION_RETRY_PERIOD=2s";

/// The limit that a switch sets, so that every object that kine accepted still fits.
const MAX_REQUEST_BYTES: &str = "--max-request-bytes=2101248";

/// kine rewrites its whole SQLite database at each start.
const KINE_START_TIMEOUT: Duration = Duration::from_secs(600);

/// The configuration of a single k3s server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Setup {
    /// k3s's default: kine on SQLite.
    Before,
    /// The same with the mount option of low wear.
    BeforeWithLongCommit,
    /// k3s's embedded etcd.
    Etcd,
    /// kine on t4.
    T4,
    /// After `switch`, which syncs every write.
    Durable,
    /// After `switch --low-wear` on Linux 6.12.
    LowWear,
}

impl Setup {
    /// All setups, in the order of the table's columns.
    pub const ALL: [Setup; 6] = [
        Setup::Durable,
        Setup::LowWear,
        Setup::Before,
        Setup::BeforeWithLongCommit,
        Setup::Etcd,
        Setup::T4,
    ];

    /// The name of the load in the samples.
    pub fn load(self) -> &'static str {
        match self {
            Setup::Before => "before",
            Setup::BeforeWithLongCommit => "long-commit",
            Setup::Etcd => "etcd",
            Setup::T4 => "t4",
            Setup::LowWear => "low-wear",
            Setup::Durable => "durable",
        }
    }

    /// The setup's name in tables and charts.
    pub fn title(self) -> &'static str {
        match self {
            Setup::LowWear => "Bramble, low wear",
            Setup::BeforeWithLongCommit => "SQLite, commit=30",
            Setup::Before | Setup::Etcd | Setup::T4 | Setup::Durable => self.store().name(),
        }
    }

    /// The store that k3s uses.
    pub fn store(self) -> Store {
        match self {
            Setup::Before | Setup::BeforeWithLongCommit => Store::Kine,
            Setup::Etcd => Store::Etcd,
            Setup::T4 => Store::T4,
            Setup::LowWear | Setup::Durable => Store::Bramble,
        }
    }

    /// Whether k3s reaches the store through kine's socket.
    pub fn uses_kine(self) -> bool {
        matches!(self.store(), Store::Kine | Store::T4)
    }

    /// The options with which the card is mounted.
    pub fn mount_options(self) -> &'static str {
        if matches!(self, Setup::LowWear | Setup::BeforeWithLongCommit) {
            LONG_COMMIT
        } else {
            NOATIME
        }
    }

    /// Starts the store on a new device.
    pub(super) fn start_store(self) -> Instance {
        let device = SlowVolume::mount_with(self.mount_options())
            .expect("this benchmark needs root, FUSE and loop devices");
        let server = self.start_server(device.volume.path());
        Instance {
            store: self.store(),
            has_backups: self.store() == Store::Bramble,
            server,
            device,
        }
    }

    /// Starts a new store within `dir`.
    pub fn start_server(self, dir: &Path) -> Server {
        self.start_server_with(Server::builder(), dir)
    }

    /// Like [`Setup::start_server`], with the further settings of `builder`.
    pub fn start_server_with(self, builder: Builder, dir: &Path) -> Server {
        let builder = builder.binary(self.store().binary()).data_dir(dir.join("data"));
        match self {
            Setup::Before | Setup::BeforeWithLongCommit => {
                start_kine(builder, KineDriver::Sqlite("NORMAL"))
            }
            Setup::Etcd => {
                builder.security(Security::Mutual).flag("--snapshot-count=10000").start()
            }
            Setup::T4 => start_kine(builder, KineDriver::T4),
            Setup::LowWear => {
                let relaxed = variables(LOW_WEAR_ENV)
                    .fold(builder.installed(), |builder, (name, value)| builder.env(name, value));
                relaxed.security(Security::Mutual).flag(MAX_REQUEST_BYTES).start()
            }
            Setup::Durable => {
                builder.installed().security(Security::Mutual).flag(MAX_REQUEST_BYTES).start()
            }
        }
    }

    /// Starts a killed store again, and waits until it accepts clients.
    pub fn restart_server(self, server: &mut Server) {
        if self.uses_kine() {
            std::fs::remove_file(kine_socket(server)).unwrap();
            spawn_kine(server);
        } else {
            server.restart();
        }
    }

    /// The store as the apiserver reaches it.
    pub fn endpoint(self, server: &Server) -> control_plane::Store<'_> {
        if self.uses_kine() {
            control_plane::Store::without_tls(self.url(server))
        } else {
            server.into()
        }
    }

    /// The URL of the store that [`Setup::start_store`] started.
    pub(super) fn url(self, server: &Server) -> String {
        if self.uses_kine() {
            format!("unix://{}", kine_socket(server).display())
        } else {
            server.url()
        }
    }

    /// Starts the apiserver, the controller manager and the scheduler, and stand-ins for k3s's
    /// other elections.
    pub(super) fn start_control_plane(self, server: &Server) -> ControlPlane {
        let mut plane = ControlPlane::start_apiserver_only(&self.endpoint(server), &[]);
        match self {
            Setup::Before | Setup::BeforeWithLongCommit => {
                plane.start_controllers_without_election()
            }
            Setup::LowWear | Setup::Durable => {
                plane.start_controllers_without_election();
                plane.start_election("k3s", &election_flags(ELECTION_ENV));
            }
            Setup::Etcd | Setup::T4 => {
                plane.start_controllers();
                plane.start_election("k3s", &election_flags(DEFAULT_ELECTION_ENV));
                plane.start_election("k3s-cloud-controller-manager", &[]);
            }
        }
        plane
    }
}

/// Starts kine as k3s's `DefaultEndpointConfig` does: on a Unix socket without TLS, and compacted
/// by the apiserver.
fn start_kine(builder: Builder, driver: KineDriver) -> Server {
    let mut server = builder.kine(driver).prepare();
    server.add_flag(format!("--listen-address={}", Setup::Before.url(&server)));
    for flag in
        ["--server-cert-file=", "--server-key-file=", "--trusted-ca-file=", "--compact-interval=0s"]
    {
        server.add_flag(flag);
    }
    spawn_kine(&mut server);
    server
}

fn spawn_kine(server: &mut Server) {
    server.spawn();
    until_within("kine's socket", KINE_START_TIMEOUT, Duration::from_millis(10), || {
        kine_socket(server).exists().then_some(())
    });
}

fn kine_socket(server: &Server) -> PathBuf {
    server.data_dir().join("kine.sock")
}

/// Translates the variables of k3s's own election into the flags of a Kubernetes component.
fn election_flags(env_file: &str) -> Vec<String> {
    let flag = |(name, value): (&str, &str)| {
        let setting = name.strip_prefix("CATTLE_ELECTION_").expect("a variable of k3s's election");
        format!("--leader-elect-{}={value}", setting.to_lowercase().replace('_', "-"))
    };
    variables(env_file).map(flag).collect()
}
