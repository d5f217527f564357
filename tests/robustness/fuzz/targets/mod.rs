//! Fuzz targets for the code that parses untrusted input. Each target accepts arbitrary bytes and
//! panics if an invariant is violated.
//!
//! Two runners use them: `tests/robustness/fuzz/mod.rs` replays and mutates the corpus with a fixed
//! seed, and the `fuzz/` crate runs libFuzzer.

mod backup_log;
mod backup_pieces;
mod calls;
pub mod certificates;
mod checkpoint;
mod data_dir;
mod dns;
mod environment;
mod etcd_directory;
pub mod etcd_files;
mod flags;
mod frames;
mod gateway;
mod harness;
mod http1;
mod http2;
mod input;
mod log;
mod members;
mod messages;
mod mounts;
mod pipe;
mod registry;
mod requests;
mod restic_settings;
mod roster;
mod snapshot;
mod sqlite;
mod stored_value;
mod tls;
mod volume_tags;
mod wal;
mod yaml;

use tempfile::TempDir;

/// A fuzz target.
pub struct Target {
    /// The value of `TARGET=` and the name of the corpus directory.
    pub name: &'static str,
    /// Runs one input.
    pub run: fn(&[u8]),
}

/// All fuzz targets.
pub const TARGETS: &[Target] = &[
    Target { name: "backup_log", run: backup_log::run },
    Target { name: "calls", run: calls::run },
    Target { name: "certificates", run: certificates::run },
    Target { name: "checkpoint", run: checkpoint::run },
    Target { name: "dns", run: dns::run },
    Target { name: "environment", run: environment::run },
    Target { name: "etcd_directory", run: etcd_directory::run },
    Target { name: "flags", run: flags::run },
    Target { name: "frames", run: frames::run },
    Target { name: "gateway", run: gateway::run },
    Target { name: "http1", run: http1::run },
    Target { name: "http2", run: http2::run },
    Target { name: "log", run: log::run },
    Target { name: "members", run: members::run },
    Target { name: "mounts", run: mounts::run },
    Target { name: "registry", run: registry::run },
    Target { name: "requests", run: requests::run },
    Target { name: "restic_settings", run: restic_settings::run },
    Target { name: "roster", run: roster::run },
    Target { name: "snapshot", run: snapshot::run },
    Target { name: "sqlite", run: sqlite::run },
    Target { name: "stored_value", run: stored_value::run },
    Target { name: "tls", run: tls::run },
    Target { name: "volume_tags", run: volume_tags::run },
    Target { name: "wal", run: wal::run },
    Target { name: "yaml", run: yaml::run },
];

/// Finds a target by name.
pub fn named(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

/// Creates a temporary directory, on tmpfs if available, to avoid disk writes.
fn memory_dir() -> TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .expect("create a temporary directory")
}
