//! One backup directory with three histories of release 9bfe48e7: a first store, one restored from
//! it, and a new one.

use std::fs;
use std::path::Path;

use super::backup::wait_for_backup;
use crate::support::command::run;
use crate::support::requests::{key, put};
use crate::support::snapshot::Snapshot;
use crate::support::{Server, fixtures, released, under_test};

const FIXTURE: &str = "9bfe48e7-lineage";
/// The key that each history has added.
const KEYS: [&str; 3] = ["first", "restored", "new"];

fn backups_in(dir: tempfile::TempDir) -> Snapshot {
    Snapshot { path: dir.path().join("bramble").display().to_string(), dir }
}

fn unpack() -> Snapshot {
    let dir = tempfile::tempdir().unwrap();
    fixtures::unpack(FIXTURE, dir.path());
    backups_in(dir)
}

/// Only the lineage says that the second history supersedes the first, and that the third
/// supersedes neither.
#[test]
fn superseded_history_is_not_offered() {
    let backups = unpack();
    let output = run(&under_test(), &["snapshot", "status", &backups.path]);
    output.failure(1, "--history 2");
    output.failure(1, "--history 3");
    assert!(!output.stderr.contains("--history 1"), "{output:?}");
}

#[test]
fn each_history_restores_its_own_keys() {
    let backups = unpack();
    for (history, expected) in [("1", &KEYS[..1]), ("2", &KEYS[..2]), ("3", &KEYS[2..])] {
        let mut server = Server::builder().prepare();
        backups.restore_with(&under_test(), &server, &["--history", history]).success();
        server.restart();
        let client = server.client();
        let found =
            Vec::from_iter(KEYS.into_iter().filter(|name| client.call(&key(*name)).count == 1));
        assert_eq!(found, expected, "history {history}");
    }
}

#[test]
#[ignore = "writes a fixture: see tests/compat/fixtures/README.md"]
fn write_fixture() {
    let backups = backups_in(tempfile::tempdir().unwrap());
    fs::create_dir(&backups.path).unwrap();
    for (name, sequence) in KEYS.into_iter().zip([1, 10_001, 20_001]) {
        let mut server = Server::builder().binary(released()).prepare();
        if name == "restored" {
            backups
                .restore_with(&released(), &server, &["--bump-revision=1000", "--mark-compacted"])
                .success();
        }
        server.restart();
        server.client().call(&put(name, "1"));
        server.terminate();
        server.add_flag(format!("--backup-dir={}", backups.path));
        server.restart();
        wait_for_backup(Path::new(&backups.path), sequence);
        server.terminate();
    }
    fixtures::pack_entry(FIXTURE, backups.dir.path(), "bramble");
}
