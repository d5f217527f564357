//! The servers that the benchmarks compare.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::backup_log::back_up;
use crate::support::measure::Side;
use crate::support::requests::put;
use crate::support::server::{Builder, KineDriver, free_port};
use crate::support::{Server, oracle};

/// The timeouts that k3s gives its embedded etcd.
pub const K3S_ETCD_TIMEOUTS: [&str; 2] = ["--heartbeat-interval=500", "--election-timeout=5000"];

/// A server binary and its configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Store {
    /// The binary under test, with the package's settings.
    Bramble,
    /// The same without backups.
    NoBackups,
    Etcd,
    /// etcd with `--listen-client-http-urls`. It is faster over TLS if gRPC has a port of its own.
    EtcdGrpcOnly,
    /// kine on SQLite with its default settings, which do not sync a commit.
    Kine,
    /// kine with `_synchronous=FULL`, which syncs every commit.
    KineFull,
    /// kine on t4, which syncs every commit.
    T4,
}

impl From<Side> for Store {
    fn from(side: Side) -> Store {
        match side {
            Side::Bramble => Store::Bramble,
            Side::Etcd => Store::Etcd,
        }
    }
}

impl Store {
    /// The store's name in tables and charts.
    pub fn name(self) -> &'static str {
        match self {
            Store::Bramble => "Bramble",
            Store::NoBackups => "Bramble, no backups",
            Store::Etcd => "etcd",
            Store::EtcdGrpcOnly => "etcd, own gRPC port",
            Store::Kine => "SQLite",
            Store::KineFull => "SQLite, synced",
            Store::T4 => "t4",
        }
    }

    /// The path of the server's binary.
    pub fn binary(self) -> PathBuf {
        match self {
            Store::Bramble | Store::NoBackups => Side::Bramble.binary(),
            Store::Etcd | Store::EtcdGrpcOnly => Side::Etcd.binary(),
            Store::Kine | Store::KineFull | Store::T4 => oracle("kine"),
        }
    }

    /// Gives a store with backups its first one, from which on it keeps its WAL.
    pub fn take_first_backup(self, server: &Server) {
        if self == Store::Bramble {
            server.client().call(&put("first", ""));
            back_up(server);
        }
    }

    /// The configuration for a Kubernetes control plane, with mutual TLS.
    pub fn for_kubernetes(self) -> Builder {
        let builder = Server::builder().binary(self.binary());
        match self {
            Store::Bramble => builder.kubeadm().installed(),
            Store::NoBackups => builder.kubeadm().packaged(),
            Store::Etcd => builder.kubeadm(),
            Store::EtcdGrpcOnly => builder
                .kubeadm()
                .flag(format!("--listen-client-http-urls=https://127.0.0.1:{}", free_port())),
            Store::Kine => builder.kine(KineDriver::Sqlite("NORMAL")),
            Store::KineFull => builder.kine(KineDriver::Sqlite("FULL")),
            Store::T4 => builder.kine(KineDriver::T4),
        }
    }
}

/// Yields `(round, store)` for all stores in each round. Each round starts with the next store.
pub fn interleaved<T: Copy>(stores: &[T], rounds: usize) -> impl Iterator<Item = (usize, T)> {
    (0..rounds).flat_map(move |round| {
        (0..stores.len()).map(move |turn| (round, stores[(round + turn) % stores.len()]))
    })
}
