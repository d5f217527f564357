//! The anchor of release b71f30b1, which joins a member's WAL to its last backup.

use std::fs;

use super::backup::wait_for_backup;
use super::describe;
use crate::support::corruption::{db_path, ruin};
use crate::support::dataset::populate;
use crate::support::requests::put;
use crate::support::snapshot::Snapshot;
use crate::support::wait::until;
use crate::support::{Server, fixtures, released};

/// A restored member, with its backup in `backups`. Its WAL lacks the first key, and the backup
/// lacks the others.
const FIXTURE: &str = "b71f30b1-64bit-anchored";

#[test]
fn checkpoint_is_rebuilt_from_the_anchored_backup() {
    let mut server = Server::builder().prepare();
    fixtures::unpack(FIXTURE, server.data_dir());
    server.add_flag(format!("--backup-dir={}", server.data_dir().join("backups").display()));
    ruin(&db_path(server.data_dir()));
    server.restart();
    assert_eq!(describe(&server.client()), fixtures::expected(FIXTURE));
    assert!(
        server.log().contains("rebuilding the checkpoint from the last backup"),
        "{}",
        server.log()
    );
}

#[test]
#[ignore = "writes a fixture: see tests/compat/fixtures/README.md"]
fn write_fixture() {
    let source = Server::builder().binary(released()).start();
    // A short value would also be in `db.head`.
    source.client().call(&put("old", "only in the checkpoint and the backup".repeat(2000)));
    let backups = tempfile::tempdir().unwrap();
    let mut server = Server::builder()
        .binary(released())
        .flag(format!("--backup-dir={}", backups.path().display()))
        .prepare();
    Snapshot::of(&source).restore_with(&released(), &server, &[]).success();
    server.restart();
    wait_for_backup(backups.path(), 1);
    until("the anchor", || server.data_dir().join("member/anchor").exists().then_some(()));
    populate(&server.client());
    fixtures::set_expected(FIXTURE, &describe(&server.client()));
    server.terminate();
    fs::rename(backups.keep(), server.data_dir().join("backups")).unwrap();
    fixtures::pack_entry(FIXTURE, server.data_dir(), ".");
}
