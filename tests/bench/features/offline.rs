//! The rows of the commands that need no server. A server is started on each directory that one of
//! them creates, to check it.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use age::secrecy::ExposeSecret as _;
use age::x25519::Identity;
use serde_json::Value;
use tempfile::TempDir;

use super::fixture::{Fixture, builder, client, restore, tool};
use super::meter::{self, Finished, command, file_size};
use super::{CPU, READ, Row};
use crate::support::measure::{Figures, Side};
use crate::targets::RESTORE_FACTOR;

pub const ROWS: &[Row] = &[
    Row::new("`snapshot restore`", "etcdutl", restore_plain).at_most(CPU, RESTORE_FACTOR),
    Row::new("Encrypted restore", "age, gzip, etcdutl", restore_encrypted),
    Row::new("Restore, a day's log", "gzip, etcdutl", restore_log),
    Row::new("`snapshot status`", "etcdutl", status),
    Row::new("`hashkv`", "etcdutl", hash_kv),
    Row::new("`verify`", "etcdutl status", verify),
    Row::new("`snapshot export`", "`.dump`", export),
    Row::new("`migrate` SQLite", "`VACUUM INTO`", migrate_sqlite),
    Row::new("`migrate` etcd", "etcdutl restore", migrate_etcd),
];

/// Restores `source`, and checks that the result has the input's keys at `revision`.
fn checked_restore(
    fixture: &Fixture,
    side: Side,
    source: &Path,
    identity: Option<&Path>,
    revision: i64,
) -> Finished {
    let mut target = builder(side).prepare();
    let mut command = restore(side, source, &target);
    if let Some(identity) = identity {
        command.arg("--identity").arg(identity);
    }
    let finished = meter::run(&command);
    target.restart();
    assert!(fixture.assert_is_complete(&target) >= revision);
    finished
}

fn restore_snapshot(fixture: &Fixture, side: Side) -> Finished {
    checked_restore(fixture, side, &fixture.snapshot(side), None, fixture.input.revision())
}

fn restore_plain(fixture: &Fixture, side: Side) -> Figures {
    restore_snapshot(fixture, side).figures()
}

/// A compressed and encrypted snapshot of the side's server, and the file with its key.
#[allow(deprecated, reason = "this is the kind of key that age-keygen makes")]
fn encrypted(fixture: &Fixture, side: Side) -> (PathBuf, PathBuf) {
    let key = fixture.file("key.txt", |path| {
        fs::write(path, Identity::generate().to_string().expose_secret()).unwrap();
    });
    let snapshot = fixture.file(&format!("{side:?}.db.gz.age"), |path| {
        let identity: Identity = fs::read_to_string(&key).unwrap().parse().unwrap();
        let words = format!("snapshot save --recipient={}", identity.to_public());
        meter::run(client(Side::Bramble, fixture.loaded(side), &words).arg(path));
    });
    (snapshot, key)
}

fn restore_encrypted(fixture: &Fixture, side: Side) -> Figures {
    let (snapshot, key) = encrypted(fixture, side);
    let revision = fixture.input.revision();
    if side == Side::Bramble {
        return checked_restore(fixture, side, &snapshot, Some(&key), revision).figures();
    }
    let age = meter::run(command("age", "--decrypt --identity").arg(key).arg(snapshot));
    let gzip = meter::run(command("gzip", "--decompress --stdout").arg(age.stdout_path()));
    let etcdutl = checked_restore(fixture, side, &gzip.stdout_path(), None, revision);
    meter::total(&[age, gzip, etcdutl])
}

/// The peer decompresses the same files, but restores only a snapshot without the log's writes.
fn restore_log(fixture: &Fixture, side: Side) -> Figures {
    let (backups, revision) = fixture.backups();
    if side == Side::Bramble {
        return checked_restore(fixture, side, &backups, None, revision).figures();
    }
    let gzip = meter::run(command("gzip", "--decompress --stdout --recursive").arg(backups));
    assert!(file_size(&gzip.stdout_path()) > fixture.input.bytes);
    meter::total(&[gzip, restore_snapshot(fixture, side)])
}

/// Runs one of etcdutl's commands on a copy of the snapshot, because etcd's may write to it.
/// Returns its output.
fn inspect(fixture: &Fixture, side: Side, words: &str) -> (Value, Figures) {
    let dir = TempDir::new().unwrap();
    let copy = dir.path().join("snapshot.db");
    fs::copy(fixture.snapshot(side), &copy).unwrap();
    // Bramble has `hashkv` only under this name.
    let etcdutl = dir.path().join("etcdutl");
    symlink(tool(side, "").get_program(), &etcdutl).unwrap();
    let finished = meter::run(command(etcdutl, words).arg("--write-out=json").arg(copy));
    (serde_json::from_str(&finished.stdout()).unwrap(), finished.figures())
}

fn status(fixture: &Fixture, side: Side) -> Figures {
    let (status, figures) = inspect(fixture, side, "snapshot status");
    assert_eq!(status["totalKey"], fixture.input.puts.len(), "{status}");
    figures
}

fn hash_kv(fixture: &Fixture, side: Side) -> Figures {
    let (hash, figures) = inspect(fixture, side, "hashkv");
    assert_eq!(hash["hashRevision"], fixture.input.revision(), "{hash}");
    figures
}

fn verify(fixture: &Fixture, side: Side) -> Figures {
    if side == Side::Etcd {
        return status(fixture, side);
    }
    let member = fixture.restored(side);
    let verify = meter::run(tool(side, "verify --data-dir").arg(member.data_dir()));
    verify.assert_printed(0, &format!("Store: {} keys", fixture.input.puts.len()));
    verify.figures()
}

/// Both print the values in hexadecimal.
fn export(fixture: &Fixture, side: Side) -> Figures {
    let export = match side {
        Side::Bramble => {
            meter::run(tool(side, "snapshot export --format=kine-sql").arg(fixture.snapshot(side)))
        }
        Side::Etcd => meter::run(command("sqlite3", "").arg(fixture.sqlite()).arg(".dump")),
    };
    export.assert_printed(fixture.input.bytes * 3 / 2, "COMMIT;");
    export.figures()
}

/// Also reports all that the command reads, its own result included, as a multiple of the size of
/// the source's `database` file.
fn migrate(fixture: &Fixture, source: &Path, database: &Path) -> Figures {
    let mut target = builder(Side::Bramble).prepare();
    let mut command = tool(Side::Bramble, "migrate --from");
    let migrate = meter::run(command.arg(source).args(target.restore_flags()));
    target.restart();
    fixture.assert_is_complete(&target);
    let mut figures = migrate.figures();
    figures.insert(READ.to_owned(), migrate.read as f64 / file_size(database) as f64);
    figures
}

fn migrate_sqlite(fixture: &Fixture, side: Side) -> Figures {
    let database = fixture.sqlite();
    if side == Side::Bramble {
        return migrate(fixture, &database, &database);
    }
    let dir = TempDir::new().unwrap();
    let copy = dir.path().join("state.db");
    let statement = format!("VACUUM INTO '{}'", copy.display());
    let vacuum = meter::run(command("sqlite3", "").arg(database).arg(statement));
    assert!(file_size(&copy) > fixture.input.bytes);
    vacuum.figures()
}

fn migrate_etcd(fixture: &Fixture, side: Side) -> Figures {
    if side == Side::Etcd {
        return restore_plain(fixture, side);
    }
    let source = fixture.etcd_directory();
    migrate(fixture, source, &source.join("member/snap/db"))
}
