//! The servers and the files that the rows of one shape share. Each is created at its first use, so
//! a run of a single row prepares only what that row needs.

use std::cell::OnceCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use bramble::pb::etcdserverpb::{PutRequest, RangeRequest};
use bramble::pb::mvccpb::KeyValue;
use tempfile::TempDir;

use super::input::{self, BATCH, Input};
use super::meter::{self, command};
use crate::backup_log::{back_up, extend_by_log};
use crate::support::measure::Side;
use crate::support::requests::*;
use crate::support::server::Builder;
use crate::support::{Server, oracle, under_test};

/// A day's log has a piece every 10 s, each with the writes of an idle Kubernetes.
const LOG_SECS: i64 = 24 * 3600;
const LOG_INTERVAL_SECS: i64 = 10;
const WRITES_PER_PIECE: i64 = 17;

/// The input in all the forms that the rows start from.
pub struct Fixture<'a> {
    pub input: &'a Input,
    loaded: [OnceCell<Server>; 2],
    writable: [OnceCell<Server>; 2],
    after_mistake: OnceCell<Server>,
    stopped_etcd: OnceCell<Server>,
    log_end: OnceCell<i64>,
    dir: TempDir,
}

impl Fixture<'_> {
    pub fn new(input: &Input) -> Fixture<'_> {
        Fixture {
            input,
            loaded: Default::default(),
            writable: Default::default(),
            after_mistake: OnceCell::new(),
            stopped_etcd: OnceCell::new(),
            log_end: OnceCell::new(),
            dir: TempDir::new().unwrap(),
        }
    }

    /// A server that has loaded the input. No row may write to it.
    pub fn loaded(&self, side: Side) -> &Server {
        self.loaded[side as usize].get_or_init(|| self.load(side))
    }

    fn load(&self, side: Side) -> Server {
        let server = builder(side).start();
        let client = server.client();
        for batch in self.input.puts.chunks(BATCH) {
            client.call(&then(batch.iter().cloned().map(PutRequest::op).collect()));
        }
        server
    }

    /// A server for the rows that write, but leave the input's keys in place.
    pub fn writable(&self, side: Side) -> &Server {
        self.writable[side as usize].get_or_init(|| self.copy(side))
    }

    /// A new server with the input and its history.
    pub fn copy(&self, side: Side) -> Server {
        let mut server = self.restored(side);
        server.restart();
        server
    }

    /// Like [`Fixture::copy`], before the server's first start.
    pub fn restored(&self, side: Side) -> Server {
        let server = builder(side).prepare();
        meter::run(&restore(side, &self.snapshot(side), &server));
        server
    }

    /// A Bramble in which [`input::NAMESPACE`] has been deleted.
    pub fn after_mistake(&self) -> &Server {
        self.after_mistake.get_or_init(|| {
            let server = self.copy(Side::Bramble);
            let client = server.client();
            let namespace = input::namespace(0, true);
            client.call(&namespace);
            for batch in self.input.in_namespace().chunks(BATCH) {
                client.call(&then(batch.iter().map(|put| delete(&put.key).op()).collect()));
            }
            client.call(&delete(&namespace.key));
            server
        })
    }

    /// The data directory of an etcd that has loaded the input, and has then been shut down.
    pub fn etcd_directory(&self) -> &Path {
        let server = self.stopped_etcd.get_or_init(|| {
            let mut server = self.load(Side::Etcd);
            server.terminate();
            server
        });
        server.data_dir()
    }

    /// The path of a shared file or directory, which `create` writes if it is missing.
    pub fn file(&self, name: &str, create: impl FnOnce(&Path)) -> PathBuf {
        let path = self.dir.path().join(name);
        if !path.exists() {
            create(&path);
        }
        path
    }

    /// A snapshot of the loaded server.
    pub fn snapshot(&self, side: Side) -> PathBuf {
        self.file(&format!("{side:?}.db"), |path| {
            meter::run(client(side, self.loaded(side), "snapshot save").arg(path));
        })
    }

    /// The input as kine's SQLite file, without history.
    pub fn sqlite(&self) -> PathBuf {
        self.file("state.db", |path| {
            let mut export = command(under_test(), "snapshot export --format=kine-sql");
            let sql = meter::run(export.arg(self.snapshot(Side::Bramble)));
            let read = format!(".read '{}'", sql.stdout_path().display());
            meter::run(command("sqlite3", "-bail").arg(path).arg(read));
        })
    }

    /// A directory with a full backup and a day's log, and the revision at which that ends.
    pub fn backups(&self) -> (PathBuf, i64) {
        let dir = self.dir.path().join("backups");
        let end = self.log_end.get_or_init(|| {
            fs::create_dir(&dir).unwrap();
            let mut server = self.restored(Side::Bramble);
            server.add_flag(format!("--backup-dir={}", dir.display()));
            server.add_flag("--backup-log-interval=0s");
            server.restart();
            back_up(&server);
            let leases: Vec<KeyValue> = server.client().call(&prefix("/registry/leases/")).kvs;
            server.terminate();
            let full = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).max();
            extend_by_log(&full.unwrap(), LOG_SECS, LOG_INTERVAL_SECS, WRITES_PER_PIECE, &leases).1
        });
        (dir, *end)
    }

    /// Asserts that `server` has as many keys as the input, and returns its revision.
    #[track_caller]
    pub fn assert_is_complete(&self, server: &Server) -> i64 {
        let response = server.client().call(&RangeRequest { count_only: true, ..prefix("/") });
        assert_eq!(response.count as usize, self.input.puts.len());
        response.revision()
    }
}

/// The configuration of every server.
pub fn builder(side: Side) -> Builder {
    Server::builder().binary(side.binary())
}

/// A command of Bramble's client or of etcdctl, for `server`.
pub fn client(side: Side, server: &Server, words: &str) -> Command {
    let program = if side == Side::Etcd { oracle("etcdctl") } else { under_test() };
    command(program, &format!("--endpoints={} --command-timeout=5m {words}", server.url()))
}

/// An offline command of Bramble or of etcdutl.
pub fn tool(side: Side, words: &str) -> Command {
    command(if side == Side::Etcd { oracle("etcdutl") } else { under_test() }, words)
}

/// The command that creates the directories of `target` from `source`.
pub fn restore(side: Side, source: &Path, target: &Server) -> Command {
    let mut command = tool(side, "snapshot restore");
    command.arg(source).args(target.restore_flags());
    command
}
