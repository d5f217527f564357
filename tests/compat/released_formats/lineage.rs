//! One backup directory with three histories of release 9bfe48e7: a first store, one restored from
//! it, and a new one.

use crate::support::command::run;
use crate::support::requests::key;
use crate::support::snapshot::Snapshot;
use crate::support::{Server, fixtures, under_test};

const FIXTURE: &str = "9bfe48e7-lineage";
/// The key that each history has added.
const KEYS: [&str; 3] = ["first", "restored", "new"];

fn unpack() -> Snapshot {
    let dir = tempfile::tempdir().unwrap();
    fixtures::unpack(FIXTURE, dir.path());
    Snapshot { path: dir.path().join("bramble").display().to_string(), dir }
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
