//! Sources, targets and flags that `migrate` refuses.

use std::cell::Cell;
use std::fs::{self, File};
use std::path::Path;

use bramble::config::{self, Command, Program};
use bramble_core::backup::Identities;
use bramble_core::migrate::{History, Options};
use rustix::fs::{FlockOperation, fcntl_lock};

use super::fixtures::{Fixture, edit};
use super::{assert_refused, fingerprint, migrate};
use crate::support::command::run;
use crate::support::requests::put;
use crate::support::snapshot::Snapshot;
use crate::support::{Server, under_test};

const PAGE_BYTES: usize = 4096;
/// The offset of page 2, the interior page at the root of the table `kine`.
const ROOT: usize = PAGE_BYTES;

/// A change to a file, and the error that it must cause.
type Defect = (fn(&mut Vec<u8>), &'static str);

/// The offset of the root's last child, which is a leaf.
fn last_leaf(file: &[u8]) -> usize {
    (u32::from_be_bytes(file[ROOT + 8..ROOT + 12].try_into().unwrap()) as usize - 1) * PAGE_BYTES
}

/// Replaces `old` with `new`, which has the same length. Unused parts of pages may hold stale
/// copies, so it replaces all.
fn replace(file: &mut [u8], old: &[u8], new: &[u8]) {
    for offset in 0..file.len() {
        if file[offset..].starts_with(old) {
            file[offset..offset + new.len()].copy_from_slice(new);
        }
    }
}

#[test]
fn corrupt_or_unknown_database() {
    let defects: [Defect; 13] = [
        (|file| file.truncate(file.len() - PAGE_BYTES), "corrupt: it is truncated"),
        (|file| file.truncate(file.len() - 1), "corrupt: it is truncated"),
        (|file| file.truncate(50), "is truncated"),
        (|file| file[16] = 3, "its page size is invalid"),
        (|file| file[19] = 3, "unknown SQLite format version 3"),
        (
            |file| file[ROOT + 8..ROOT + 12].copy_from_slice(&2_u32.to_be_bytes()),
            "2nd reference to page 2",
        ),
        (|file| file[ROOT + 8] = 0xff, "invalid page number"),
        (|file| file[ROOT..ROOT + PAGE_BYTES].fill(0), "the database is corrupt"),
        // One cell fewer would silently drop rows.
        (|file| file[ROOT + 4] -= 1, "the database is corrupt"),
        (|file| file[ROOT + 12..ROOT + 16].rotate_left(2), "out of order"),
        (
            |file| replace(file, b"\x15\x01kine", b"\x15\x0fkine"),
            "sqlite_sequence has a value that kine does not write",
        ),
        (|file| replace(file, b"kine", b"kind"), "without the table `kine`"),
        (|file| replace(file, b"created INTEGER", b"changed INTEGER"), "has an unknown schema"),
    ];
    for (change, cause) in defects {
        let fixture = Fixture::clean();
        edit(&fixture.database, change);
        assert_refused(&fixture.database, &[], cause);
    }
    let fixture = Fixture::clean();
    edit(&fixture.database, |file| {
        let leaf = last_leaf(file);
        let cell = leaf + usize::from(u16::from_be_bytes([file[leaf + 8], file[leaf + 9]]));
        // A record of 2^64 - 1 bytes.
        file[cell..cell + 9].fill(0xff);
    });
    assert_refused(&fixture.database, &[], "the database is corrupt");
}

#[test]
fn row_that_differs_from_its_indexes() {
    let fixture = Fixture::clean();
    edit(&fixture.database, |file| {
        let leaf = last_leaf(file);
        let cell = leaf + usize::from(u16::from_be_bytes([file[leaf + 8], file[leaf + 9]]));
        let name = file[cell..].iter().position(|byte| *byte == b'/').unwrap();
        file[cell + name + 1] ^= 1;
    });
    assert_refused(&fixture.database, &[], "missing from index");
}

#[test]
fn corrupt_wal() {
    let defects: [Defect; 3] = [
        (|wal| wal[20] ^= 1, "its header is invalid"),
        (
            |wal| wal[32 + 24 + 500] ^= 1,
            "committed transactions follow the invalid frame at byte 32",
        ),
        (|wal| wal[32 + 8] ^= 1, "committed transactions follow the invalid frame at byte 32"),
    ];
    for (change, cause) in defects {
        let fixture = Fixture::killed();
        edit(&fixture.wal, change);
        assert_refused(&fixture.database, &[], cause);
    }
}

/// SQLite would read the pages that neither file has as zeros.
#[test]
fn truncated_database_with_a_wal() {
    let fixture = Fixture::killed();
    edit(&fixture.database, |file| file.truncate(PAGE_BYTES));
    assert_refused(&fixture.database, &[], "it is truncated, and lacks page");
}

#[test]
fn hot_rollback_journal() {
    let fixture = Fixture::clean();
    let journal = fixture.database.with_extension("db-journal");
    fs::write(&journal, b"\xd9\xd5\x05\xf9\x20\xa1\x63\xd7").unwrap();
    assert_refused(&fixture.database, &[], "hot rollback journal");
    fs::write(&journal, [0; 28]).unwrap();
    migrate(&fixture.database, &Server::builder().prepare(), &["--dry-run"]).success();
}

#[test]
fn database_in_use() {
    let fixture = Fixture::killed();
    let connection = File::open(&fixture.database).unwrap();
    fcntl_lock(&connection, FlockOperation::LockShared).unwrap();
    assert_refused(
        &fixture.database,
        &[],
        &format!("in use by process {}. Stop k3s", std::process::id()),
    );
}

/// Migrates `from`, calls `change` once the conversion has begun, and returns the refusal.
fn interfere(from: &Path, change: impl FnOnce()) -> String {
    let server = Server::builder().prepare();
    let args = [format!("--data-dir={}", server.data_dir().display())];
    let Ok(Command::Serve(config)) = config::read(Program::Bramble, &args, &[]) else {
        panic!("the flags are valid")
    };
    let options = Options { from: from.to_owned(), ..Options::default() };
    let change = Cell::new(Some(change));
    let progress = |step, _, _| {
        if step == "Converting"
            && let Some(change) = change.take()
        {
            change();
        }
    };
    let identities = Identities::default();
    let result =
        bramble_core::migrate::migrate(&options, &identities, History::Keep, &config, &progress);
    assert!(!server.data_dir().exists());
    result.unwrap_err().to_string()
}

#[test]
fn database_that_changes_during_the_migration() {
    let Fixture { database, wal, dir: _dir, .. } = Fixture::clean();
    let cause = interfere(&database, || fs::write(&wal, "").unwrap());
    assert!(cause.contains("it changed while it was read"), "{cause}");
    // Within the value of the bootstrap key.
    let alter = |file: &mut Vec<u8>| replace(file, &[200, 201, 202, 203], &[0; 4]);
    let cause = interfere(&database, || edit(&database, alter));
    assert!(cause.contains("it changed while it was read"), "{cause}");
}

#[test]
fn result_that_differs_from_the_source() {
    let server = Server::start();
    // The first row fills the pages that have been read when the file changes.
    server.client().call(&put("first", "x".repeat(100_000)));
    server.client().call(&put("second", "as it was saved"));
    let snapshot = Snapshot::own(&server);
    let path = Path::new(&snapshot.path);
    let alter = |file: &mut Vec<u8>| replace(file, b"as it was saved", b"as it was found");
    let cause = interfere(path, || edit(path, alter));
    assert!(cause.contains("differs from the source in its key-values"), "{cause}");
}

#[test]
fn unknown_source() {
    let fixture = Fixture::killed();
    let dir = fixture.dir.path();
    assert_refused(&dir.join("missing"), &[], "no such file or directory");
    assert_refused(&fixture.wal, &[], "not an etcd snapshot");
    fs::create_dir_all(dir.join("db/etcd/member/snap")).unwrap();
    assert_refused(dir, &[], "it holds both");
    assert_refused(
        &dir.join("db/etcd/member/snap"),
        &[],
        "holds neither etcd's member/snap nor k3s's state.db",
    );
}

#[test]
fn data_above_the_quota() {
    assert_refused(
        &Fixture::clean().database,
        &["--quota-backend-bytes=50000"],
        "exceeds the quota of 50 kB",
    );
}

#[test]
fn target_with_data() {
    let fixture = Fixture::clean();
    let mut server = Server::start();
    server.terminate();
    let before = fingerprint(server.data_dir());
    for flags in [&["--dry-run"][..], &[]] {
        migrate(&fixture.database, &server, flags).failure(1, "it contains \"member\"");
    }
    migrate(server.data_dir(), &server, &[]).failure(1, "--data-dir is the source itself");
    assert_eq!(fingerprint(server.data_dir()), before);
}

#[test]
fn bad_flags() {
    let fixture = Fixture::clean();
    run(&under_test(), &["migrate", "state.db"])
        .failure(128, "requires --from PATH and --data-dir DIR");
    assert_refused(&fixture.database, &["--name=other"], "couldn't find local name");
    assert_refused(
        &fixture.database,
        &["--from-wal-dir=wal"],
        "applies only to a data directory of etcd",
    );
}
