//! A data directory fixture for the targets to corrupt: the checkpoint file and a WAL on a
//! simulated disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use bramble_core::backend::{Backend, Options, Table};
use bramble_core::config::Config;
use bramble_core::error::Fault;
use bramble_core::host::sim::SimDisk;
use bramble_core::host::{BootClock, Disk, Host, OsRandom};
use bramble_core::pb::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest,
    RangeRequest, alarm_request::AlarmAction,
};
use bramble_core::raft::{Index, LogId};
use bramble_core::server::{Handle, Server};
use bramble_core::wal::{self, NoObserver, Wal};
use futures_lite::future::block_on;

use super::input::Input;
use super::{harness, messages};

const WAL: &str = "/wal";

/// The files that a real server left after a clean shutdown.
pub static FIXTURE: LazyLock<Fixture> = LazyLock::new(Fixture::generate);

pub struct Fixture {
    /// The contents of the checkpoint's LMDB file.
    pub db: Vec<u8>,
    /// The copy of that file's head.
    pub head: Vec<u8>,
    /// The result of [`contents`].
    pub contents: (i64, Vec<u8>),
    /// Holds the WAL, in [`WAL`].
    pub disk: SimDisk,
}

/// A temporary data directory that is reused for successive inputs.
pub struct DataDir {
    config: Config,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn generate() -> Fixture {
        let dir = DataDir::new();
        let disk = SimDisk::new(1);
        let server = dir.start(&disk).expect("an empty directory");
        populate(&server.handle());
        let contents = contents(&server.handle());
        server.stop();
        server.wait().expect("the server shuts down cleanly");
        // Only a backend that syncs writes the copy.
        let backend = Backend::open(&dir.db(), Options { map_bytes: 8 << 20, no_fsync: false })
            .expect("the fixture is valid");
        backend.load(Table::Row, |_, _| Ok(())).expect("the fixture is valid");
        let head = fs::read(dir.head()).expect("read the copy of the head");
        Fixture {
            db: fs::read(dir.db()).expect("read the checkpoint"),
            head,
            contents,
            disk: small(&dir.wal(), &disk),
        }
    }
}

/// Writes two checkpoints, so that the LMDB file retains a previous one. The data covers every
/// table, rows that fill pages, rows larger than a page, and free pages.
fn populate(server: &Handle) {
    let put = |key: String, value: usize, lease| {
        let value = vec![b'v'; value].into();
        block_on(server.put(PutRequest { key: key.into(), value, lease, ..PutRequest::default() }))
            .expect("a put");
    };
    block_on(server.lease_grant(LeaseGrantRequest { id: 7, ttl: 1000 })).expect("a lease");
    (0..40).for_each(|n| put(format!("key {n}"), 200, if n % 8 == 0 { 7 } else { 0 }));
    put("long".into(), 10_000, 0);
    let deletion = DeleteRangeRequest {
        key: "key 1".into(),
        range_end: "key 2".into(),
        ..DeleteRangeRequest::default()
    };
    block_on(server.delete_range(deletion)).expect("a delete");
    block_on(server.compact(CompactionRequest { revision: 20, physical: true }))
        .expect("a compaction");
    let alarm = AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id: 1,
        alarm: AlarmType::Nospace as i32,
    };
    block_on(server.alarm(alarm)).expect("an alarm");
    block_on(server.alarm(AlarmRequest { action: AlarmAction::Deactivate as i32, ..alarm }))
        .expect("no alarm");
    block_on(server.alarm(AlarmRequest { member_id: 2, alarm: AlarmType::None as i32, ..alarm }))
        .expect("an alarm");
    (0..10).for_each(|n| put(format!("late {n}"), 100, 0));
}

impl DataDir {
    pub fn new() -> DataDir {
        let dir = super::memory_dir();
        DataDir { config: harness::config_for(dir.path()), _dir: dir }
    }

    /// The checkpoint's path.
    pub fn db(&self) -> PathBuf {
        self.config.data_dir.join("member/snap/db")
    }

    /// The path of the copy of the checkpoint's head.
    pub fn head(&self) -> PathBuf {
        self.db().with_extension("head")
    }

    pub fn wal(&self) -> PathBuf {
        self.config.data_dir.join("member/wal")
    }

    /// Installs `db` as the checkpoint file, without a copy of its head.
    pub fn install_checkpoint(&self, db: &[u8]) {
        let path = self.db();
        fs::create_dir_all(path.parent().expect("the path has a parent"))
            .expect("create the checkpoint directory");
        fs::write(path, db).expect("write the checkpoint");
        // Most inputs leave no copy.
        let _ = fs::remove_file(self.head());
    }

    /// Starts a server on this directory, with its WAL on `disk`.
    pub fn start(&self, disk: &SimDisk) -> Result<Server, Fault> {
        Server::start(&self.config, host(disk), Arc::new(NoObserver))
    }

    /// Returns a new simulated disk with a copy of the fixture's WAL.
    pub fn disk(&self) -> SimDisk {
        let disk = SimDisk::new(1);
        disk.create_dir(&self.wal()).expect("an empty disk");
        for name in FIXTURE.disk.list(Path::new(WAL)).expect("list the fixture's WAL") {
            disk.set_bytes(
                &self.wal().join(&name),
                FIXTURE.disk.bytes(&Path::new(WAL).join(&name)),
            );
        }
        disk
    }
}

/// Rewrites the WAL with small segments, which are cheap to copy.
fn small(dir: &Path, disk: &SimDisk) -> SimDisk {
    let (_, log) = Wal::open(&host(disk), dir, None, Index(0), wal::Options::default())
        .expect("the fixture is valid");
    let small = SimDisk::new(1);
    let options = wal::Options { segment_bytes: 96 << 10, ..wal::Options::default() };
    let mut wal =
        Wal::create(&host(&small), Path::new(WAL), log.identity, LogId::default(), options)
            .expect("an empty disk");
    wal.append(Some(log.hard_state), &log.entries).expect("append to the WAL");
    small
}

pub fn host(disk: &SimDisk) -> Host {
    Host {
        disk: Arc::new(disk.clone()),
        clock: Arc::new(BootClock::new()),
        random: Arc::new(OsRandom::new()),
    }
}

/// The revision and the encoded rows of all keys.
pub fn contents(handle: &Handle) -> (i64, Vec<u8>) {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let mut bytes = Vec::new();
    let mut response = block_on(handle.range(&all)).expect("a range");
    let mut add = |row: &[u8]| {
        bytes.extend_from_slice(row);
        true
    };
    response.rows.take_while(&mut add).expect("the rows are readable");
    (handle.revision(), bytes)
}

/// Sends a few requests. Each must return, with or without an error, whatever the directory held.
pub fn serve(handle: &Handle) {
    if handle.members().len() > 1 {
        // The other members are absent, so each request would wait for a leader until it times out.
        return;
    }
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    for revision in [0, 25, i64::MAX] {
        if let Ok(mut response) = block_on(handle.range(&RangeRequest { revision, ..all.clone() }))
        {
            let _ = response.rows.take_while(|_| true);
        }
    }
    let put = PutRequest { key: "key 3".into(), lease: 7, prev_kv: true, ..PutRequest::default() };
    let _ = block_on(handle.put(put));
    let txn = messages::txn(&mut Input::new(&[1, 1, 1, 5, 0, 2, 0, 5, 7]), 3);
    let _ = block_on(handle.txn(txn));
    let _ = block_on(handle.lease_times(7, true));
    let _ = block_on(handle.lease_renew(7));
    let _ = block_on(handle.lease_revoke(7));
}
