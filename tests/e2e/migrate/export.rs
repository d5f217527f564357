//! `snapshot export`, which takes a store back to kine's SQLite file.

use std::fs;
use std::path::Path;
use std::process::Command;

use bramble::pb::etcdserverpb::{RangeRequest, WatchCreateRequest};
use bramble::pb::mvccpb::KeyValue;
use tempfile::TempDir;

use super::migrated;
use crate::support::command::{Output, Running, run};
use crate::support::kubernetes::kine::Kine;
use crate::support::requests::*;
use crate::support::snapshot::Snapshot;
use crate::support::{Client, Code, Server, skipped, under_test};

/// A key that would end an SQL string and start a command of the `sqlite3` program.
const AWKWARD_KEY: &[u8] = b"/'); --\n.shell\n\xff";

fn export(path: &str) -> Output {
    run(&under_test(), &["snapshot", "export", "--format=kine-sql", path])
}

fn sqlite3(database: &Path, sql: &str) -> Output {
    let mut command = Command::new("sqlite3");
    command.arg(database);
    Running::start(command, sql).finish()
}

/// A store at revision 10, whose last write is a deletion.
fn populated() -> Server {
    let server = Server::builder().start();
    let client = server.client();
    client.call(&grant(3660, 7));
    client.call(&put("/updated", "old"));
    client.call(&put("/deleted", ""));
    client.call(&put_leased("/event", "e", 7));
    client.call(&put("/updated", "new"));
    client.call(&put(AWKWARD_KEY, (0..=255).cycle().take(100_000).collect::<Vec<u8>>()));
    client.call(&put("compact_rev_key", "3"));
    client.call(&put("/123", ""));
    client.call(&put("/recreated", ""));
    client.call(&delete("/deleted"));
    server
}

/// The keys as kine shows them: without versions, and with the TTL as the lease.
fn as_in_kine(client: &Client) -> Vec<KeyValue> {
    let convert = |kv: KeyValue| KeyValue {
        version: 0,
        lease: if kv.lease == 7 { 3660 } else { kv.lease },
        ..kv
    };
    client
        .call(&prefix("/"))
        .kvs
        .into_iter()
        .filter(|kv| kv.key != "/registry/health")
        .map(convert)
        .collect()
}

#[test]
fn export_has_the_current_rows_and_the_revision() {
    let server = populated();
    server.client().call(&delete(AWKWARD_KEY));
    server.client().call(&then(vec![put("/x", "1").op(), put("/y", "2").op()]));
    let output = export(&Snapshot::of(&server).path);
    let sql = output.success();
    let rows: Vec<&str> =
        sql.lines().filter_map(|line| line.strip_prefix("INSERT INTO kine VALUES ")).collect();
    let expected = [
        "(4, CAST(X'2f6576656e74' AS TEXT), 1, 0, 0, 0, 3660, X'65', NULL);",
        "(5, CAST(X'2f75706461746564' AS TEXT), 0, 0, 2, 0, 0, X'6e6577', NULL);",
        "(8, CAST(X'2f313233' AS TEXT), 1, 0, 0, 0, 0, X'', NULL);",
        "(9, CAST(X'2f726563726561746564' AS TEXT), 1, 0, 0, 0, 0, X'', NULL);",
        "(12, CAST(X'2f78' AS TEXT), 1, 0, 0, 0, 0, X'31', NULL);",
        "(13, CAST(X'2f79' AS TEXT), 0, 0, 12, 0, 0, X'32', NULL);",
        "(14, 'compact_rev_key', 1, 0, 0, 14, 0, X'', NULL);",
    ];
    assert_eq!(rows, expected);
    assert!(
        output.stderr.contains("1 key will get a newer revision")
            && output.stderr.contains("6 keys at revision 14")
    );
}

#[test]
fn export_refuses_bad_input_without_output() {
    let server = populated();
    let snapshot = Snapshot::of(&server);
    run(&under_test(), &["snapshot", "export", &snapshot.path]).failure(128, "--format=kine-sql");
    let running = export(server.data_dir().to_str().unwrap());
    running.failure(1, "in use by a running member");
    let bytes = fs::read(&snapshot.path).unwrap();
    fs::write(&snapshot.path, &bytes[..bytes.len() / 2]).unwrap();
    let truncated = export(&snapshot.path);
    truncated.failure(1, "cannot read snapshot");
    assert!(running.stdout.is_empty() && truncated.stdout.is_empty());
}

#[test]
fn system_exported_sql_creates_a_database_only_if_it_is_complete() {
    if Command::new("sqlite3").arg("-version").output().is_err() {
        return skipped("needs sqlite3");
    }
    let mut server = populated();
    let expected = as_in_kine(&server.client());
    server.kill();
    let sql = export(server.data_dir().to_str().unwrap()).success();
    let dir = TempDir::new().unwrap();
    let database = dir.path().join("state.db");
    sqlite3(&database, sql.strip_suffix("COMMIT;\n").unwrap());
    assert_eq!(sqlite3(&database, ".tables").success(), "");
    sqlite3(&database, &sql).success();
    sqlite3(&database, &sql.replace("(11,", "(99,")).failure(1, "already exists");
    let returned = migrated(&database);
    assert_eq!(as_in_kine(&returned.client()), expected);
    assert_eq!(returned.client().call(&key("a")).revision(), 11);
}

#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_kine_serves_an_export() {
    let server = populated();
    let mut kine = Kine::start();
    kine.terminate();
    fs::remove_file(kine.database()).unwrap();
    sqlite3(&kine.database(), &export(&Snapshot::of(&server).path).success()).success();
    kine.restart();
    let client = kine.client();
    assert_eq!(as_in_kine(&client), as_in_kine(&server.client()));

    // A client that has seen revision 10 continues. One that lacks the deletion at revision 10 must
    // list again.
    let mut current = Watch::open(&client);
    current.create(WatchCreateRequest { start_revision: 11, ..watch_prefix("/up") });
    let revision = client.call(&put("/updated", "newer")).revision();
    assert_eq!(
        current.events().events[0].kv.as_ref().map(|kv| (kv.create_revision, kv.mod_revision)),
        Some((2, revision))
    );
    let mut behind = Watch::open(&client);
    behind.create(WatchCreateRequest { start_revision: 10, ..watch_prefix("/") });
    assert_eq!(behind.recv().compact_revision, 11);

    client.call(&compact(revision));
    let old = RangeRequest { revision: revision - 1, ..key("/updated") };
    assert_eq!(client.try_call(&old).unwrap_err().code, Code::OutOfRange);
}
