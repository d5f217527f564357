//! Saves and restores snapshot files with the operator's commands.

use std::path::Path;

use tempfile::TempDir;

use super::command::{Output, run};
use super::{Etcdctl, Server, Version};

/// A snapshot file in a temporary directory.
pub struct Snapshot {
    pub path: String,
    pub dir: TempDir,
}

impl Snapshot {
    /// A path at which no file exists yet.
    pub fn unwritten() -> Snapshot {
        let dir = TempDir::new().unwrap();
        Snapshot { path: dir.path().join("snapshot.db").to_str().unwrap().to_owned(), dir }
    }

    /// Saves a running server with etcd's etcdctl.
    pub fn of(server: &Server) -> Snapshot {
        Snapshot::saved_with(Version::V37, server)
    }

    /// Saves a running server with Bramble's own client, which needs no Go.
    pub fn own(server: &Server) -> Snapshot {
        Snapshot::saved_with(Version::Own, server)
    }

    fn saved_with(client: Version, server: &Server) -> Snapshot {
        let snapshot = Snapshot::unwritten();
        Etcdctl::new(client, server).stdout(&["snapshot", "save", &snapshot.path]);
        snapshot
    }

    /// Runs `snapshot restore` of `tool` for `server`.
    pub fn restore_with(&self, tool: &Path, server: &Server, flags: &[&str]) -> Output {
        run(
            tool,
            &[&["snapshot", "restore", &self.path], &server.restore_flags()[..], flags].concat(),
        )
    }
}
