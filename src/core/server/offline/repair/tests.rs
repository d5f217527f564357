//! Repairs of the checkpoint of a real, stopped member.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use futures_lite::future::block_on;

use super::{MAX_REPLAYED_BYTES, repair_checkpoint};
use crate::backend::Backend;
use crate::config::{self, Command, Program};
use crate::host::Host;
use crate::pb::etcdserverpb::{CompactionRequest, PutRequest};
use crate::server::Server;
use crate::server::offline::StoppedMember;
use crate::server::storage::checkpoint::Stored;
use crate::wal::{NoObserver, Wal};

/// A stopped member, with its files as they were after its last and its previous run.
struct Sample {
    member: PathBuf,
    db: Vec<u8>,
    head: Vec<u8>,
    earlier_db: Vec<u8>,
    earlier_wal: Vec<u8>,
    state: (u32, i64),
    _dir: tempfile::TempDir,
}

impl Sample {
    /// With `has_whole_wal`, the WAL reaches back to index 1.
    fn new(has_whole_wal: bool) -> Sample {
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let member = dir.path().join("member");
        let mut sample = Sample {
            member,
            db: vec![],
            head: vec![],
            earlier_db: vec![],
            earlier_wal: vec![],
            state: (0, 0),
            _dir: dir,
        };
        sample.run(0..60);
        if !has_whole_wal {
            sample.restart_wal();
        }
        sample.run(40..45);
        sample.run(50..55);
        sample.earlier_db = fs::read(sample.path("snap/db")).unwrap();
        sample.earlier_wal = fs::read(sample.segment()).unwrap();
        sample.run(58..62);
        sample.db = fs::read(sample.path("snap/db")).unwrap();
        sample.head = fs::read(sample.path("snap/db.head")).unwrap();
        sample.state = sample.verified_state().unwrap();
        sample
    }

    fn path(&self, name: &str) -> PathBuf {
        self.member.join(name)
    }

    fn segment(&self) -> PathBuf {
        self.path("wal/0000000000000001.wal")
    }

    /// Writes some keys and compacts. The shutdown then writes one checkpoint.
    fn run(&self, keys: std::ops::Range<u8>) {
        let args = [format!("--data-dir={}", self.member.parent().unwrap().display())];
        let Ok(Command::Serve(config)) = config::read(Program::Bramble, &args, &[]) else {
            panic!("the flags are valid")
        };
        let server = Server::start(&config, Host::real(), Arc::new(NoObserver)).unwrap();
        let handle = server.handle();
        for n in keys {
            let value = vec![n; if n % 20 == 0 { 6000 } else { 500 }].into();
            block_on(handle.put(PutRequest {
                key: format!("key{n}").into(),
                value,
                ..PutRequest::default()
            }))
            .unwrap();
        }
        block_on(
            handle.compact(CompactionRequest { revision: handle.revision(), physical: false }),
        )
        .unwrap();
        server.stop();
        server.wait().unwrap();
    }

    /// Replaces the WAL by an empty one that starts at the checkpoint.
    fn restart_wal(&self) {
        let backend = Backend::open_read_only(&self.path("snap/db")).unwrap().unwrap();
        let stored = Stored::read(&backend).unwrap();
        drop(backend);
        fs::remove_dir_all(self.path("wal")).unwrap();
        Wal::create(
            &Host::real(),
            &self.path("wal"),
            stored.identity.unwrap(),
            stored.kept,
            crate::wal::Options::default(),
        )
        .unwrap();
    }

    /// A checksum of the rows and the revision, if the member is intact.
    fn verified_state(&self) -> Option<(u32, i64)> {
        let mut member = StoppedMember::staged(&self.member, &self.path("wal"));
        let mut verified = member.verify().ok()?;
        let mut crc = 0;
        while verified
            .view
            .keyspace
            .page(1 << 20, |_, row| crc = crc32c::crc32c_append(crc, row))
            .unwrap()
        {}
        Some((crc, verified.stats.current))
    }

    /// Damages the checkpoint and repairs it. Returns whether the member is intact afterwards, and
    /// asserts that it then has all its data, and that otherwise nothing was changed.
    fn survives(&self, has_head: bool, damage: impl FnOnce(&mut Vec<u8>)) -> bool {
        let mut db = self.db.clone();
        damage(&mut db);
        fs::write(self.path("snap/db"), &db).unwrap();
        fs::write(self.path("snap/db.head"), if has_head { &self.head[..] } else { &[] }).unwrap();
        let repair =
            || repair_checkpoint(&Host::real(), &self.member, &self.path("wal"), false).unwrap();
        let is_repaired = repair().is_some();
        assert_eq!(fs::read_dir(self.path("snap")).unwrap().count(), 2, "a temporary file remains");
        assert!(is_repaired || fs::read(self.path("snap/db")).unwrap() == db);
        assert_eq!(repair(), None);
        let state = self.verified_state();
        assert!(state == Some(self.state) || state.is_none() && !is_repaired, "{state:?}");
        state.is_some()
    }
}

fn page_bytes() -> usize {
    rustix::param::page_size()
}

#[test]
fn any_page_is_repaired_unless_it_has_the_only_copy_of_rows() {
    let sample = Sample::new(false);
    let mut unrepaired = 0;
    for (number, page) in sample.db.chunks(page_bytes()).enumerate() {
        let at = number * page_bytes();
        if !sample.survives(false, |db| db[at..at + page.len()].fill(0x55)) {
            let is_branch = page[size_of::<usize>() + 2] == 1;
            assert!(
                number >= 2
                    && !is_branch
                    && sample.earlier_db.get(at..at + page.len()) == Some(page),
                "page {number}"
            );
            unrepaired += 1;
        }
    }
    assert!(unrepaired > 0, "the WAL does not have the oldest rows");
}

#[test]
fn every_lost_write_of_the_last_commit_is_repaired() {
    let sample = Sample::new(false);
    for (number, page) in sample.earlier_db.chunks(page_bytes()).enumerate() {
        let revert =
            |db: &mut Vec<u8>| db[number * page_bytes()..][..page.len()].copy_from_slice(page);
        assert!(sample.survives(true, revert), "page {number}");
    }
}

#[test]
fn first_flash_page_is_restored_from_its_copy() {
    let sample = Sample::new(false);
    for (bytes, filler) in [(16 << 10, 0xff), (20 << 10, 0)] {
        assert!(sample.survives(true, |db| db[..bytes].fill(filler)));
    }
}

#[test]
fn leaves_are_enough_if_the_digest_proves_them() {
    let sample = Sample::new(false);
    let destroy_branches = |db: &mut Vec<u8>| {
        db.chunks_mut(page_bytes())
            .filter(|page| page[size_of::<usize>() + 2] == 1)
            .for_each(|page| page.fill(0));
    };
    assert!(sample.survives(false, destroy_branches));
    assert!(sample.survives(false, |db| db[..2 * page_bytes()].fill(0)));
}

#[test]
fn destroyed_file_is_rebuilt_only_from_a_whole_wal() {
    for has_whole_wal in [true, false] {
        assert_eq!(Sample::new(has_whole_wal).survives(false, |db| db.fill(0x55)), has_whole_wal);
    }
}

#[test]
fn repair_never_goes_back_in_time() {
    let sample = Sample::new(true);
    // Only the previous commit and the empty store are left to build on.
    let corrupt_last_row = |db: &mut Vec<u8>| {
        let at = db.windows(5).position(|window| window == b"key61").unwrap();
        db[at] ^= 1;
    };
    assert!(sample.survives(false, corrupt_last_row));
    fs::write(sample.segment(), &sample.earlier_wal).unwrap();
    assert!(!sample.survives(false, corrupt_last_row));
    assert!(!sample.survives(true, |db| db.fill(0x55)));
}

#[test]
fn long_wal_is_left_to_the_anchored_backup() {
    let sample = Sample::new(true);
    let ruin_rows = |db: &mut Vec<u8>| db[2 * page_bytes()..].fill(0xff);
    fs::File::create(sample.path("wal/00000000000000ff.spare"))
        .unwrap()
        .set_len(MAX_REPLAYED_BYTES)
        .unwrap();
    assert!(sample.survives(false, ruin_rows));
    fs::write(sample.path("anchor"), "").unwrap();
    assert!(!sample.survives(false, ruin_rows));
}
