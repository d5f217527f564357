//! kine on an SQLite file, as k3s runs it, on a loopback port.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::support::command::Running;
use crate::support::requests::key;
use crate::support::server::{Target, free_port};
use crate::support::wait::until;
use crate::support::{Client, oracle};

/// The key under which k3s stores its certificate authorities.
pub const BOOTSTRAP_KEY: &str = "/bootstrap/0123456789ab";

/// A kine process and its files. Dropping it kills the process and removes them.
pub struct Kine {
    running: Option<Running>,
    port: u16,
    dir: TempDir,
}

impl Kine {
    /// Starts kine on a new database, and waits until it serves.
    pub fn start() -> Kine {
        let mut kine = Kine {
            running: None,
            port: free_port(),
            dir: TempDir::with_prefix("bramble-kine-").unwrap(),
        };
        kine.restart();
        kine
    }

    /// Starts the stopped kine on its existing database.
    pub fn restart(&mut self) {
        let mut command = Command::new(oracle("kine"));
        // Without an endpoint, kine uses db/state.db with its default settings. It compacts only
        // when a client asks.
        command.env_clear().current_dir(self.dir.path());
        command.args([
            &format!("--listen-address={}", self.target().addr),
            "--metrics-bind-address=0",
            "--compact-min-retain=0",
        ]);
        self.running = Some(Running::start(command, ""));
        until("kine to serve", || {
            Client::connect(&self.target()).ok()?.try_call(&key("/registry/health")).ok()
        });
    }

    /// Sends SIGKILL, which leaves the newest transactions in `state.db-wal`.
    pub fn kill(&mut self) {
        self.running.take().expect("kine is running").kill();
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn terminate(&mut self) {
        self.running.take().expect("kine is running").terminate();
    }

    /// The directory that corresponds to k3s's `server`.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The path of `state.db`.
    pub fn database(&self) -> PathBuf {
        self.dir().join("db/state.db")
    }

    /// The client port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// A new gRPC connection.
    pub fn client(&self) -> Client {
        Client::connect(&self.target()).expect("kine accepts a connection")
    }

    fn target(&self) -> Target {
        Target { addr: SocketAddr::from(([127, 0, 0, 1], self.port)), tls: None }
    }
}
