//! The log of the package's default directory: it has every change to an object, and no piece for
//! what an idle Kubernetes writes.

use std::fs;
use std::path::{Path, PathBuf};

use bramble::pb::etcdserverpb::CompactionRequest;
use tempfile::TempDir;

use super::*;
use crate::e2e::backup::scheduled::request;
use crate::support::command::run;
use crate::support::dataset::dump;
use crate::support::http;
use crate::support::measure::usage::number;
use crate::support::wait::until;

/// A store with a Secret and a Node in its first full backup.
pub(super) fn start(dir: &Path, flags: &[&str]) -> Store {
    let builder = Server::builder().env("ETCD_BACKUP_DEFAULT_DIR", dir);
    let store = Store::on(flags.iter().fold(builder, |builder, flag| builder.flag(*flag)).start());
    store.put("secrets/shop/db", json!({"data": {"password": "first"}}));
    store.put_bytes("minions/pi1", node("a", 0));
    request(&store.server).unwrap();
    store
}

/// A Node in Kubernetes's protobuf. Each `report` has its own status and managed fields.
fn node(label: &str, report: i64) -> Vec<u8> {
    let field = |tag: &[u8], bytes: &[u8]| [tag, &[bytes.len() as u8], bytes].concat();
    let report = field(b"\x0a", report.to_string().as_bytes());
    let label = field(b"\x5a", &field(b"\x0a", label.as_bytes()));
    let metadata = [field(b"\x0a", b"pi1"), label, field(b"\x8a\x01", &report)].concat();
    let node = [field(b"\x0a", &metadata), field(b"\x1a", &field(b"\x22", &report))].concat();
    [b"k8s\0".to_vec(), field(b"\x12", &node)].concat()
}

fn backups(store: &Store) -> Value {
    let status: Value = serde_json::from_str(&store.run("status -w json").text()).unwrap();
    status["backups"].clone()
}

/// Waits until the log has sent or deferred every write, and returns the revision.
pub(super) fn await_log(store: &Store) -> i64 {
    let revision = store.server.client().call(&key("none")).revision();
    until("the log", || (backups(store)["logDeferred"]["through"] == revision).then_some(revision))
}

/// Writes what an idle Kubernetes does, and compacts it once the log has seen it.
pub(super) fn idle(store: &Store) {
    let client = store.server.client();
    let revision = store.pause();
    let lease = client.call(&grant(600, 0)).id;
    client.call(&put_leased("/registry/masterleases/10.0.0.1", "1", lease));
    store.put_bytes("events/shop/a", "1");
    store.delete("events/shop/a");
    store.put_bytes("minions/pi1", node("a", revision));
    client.call(&put("compact_rev_key", revision.to_string()));
    client.call(&compact(await_log(store)));
}

/// The full backups and the pieces.
fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files = Vec::from_iter(
        paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }),
    );
    files.sort();
    files
}

#[test]
fn idle_kubernetes_writes_no_piece_and_the_chain_continues() {
    let dir = TempDir::new().unwrap();
    let mut store = start(dir.path(), &["--backup-log-interval=1s"]);
    await_log(&store);
    let before = files(dir.path());
    // Elsewhere, Leases are sent after twelve intervals.
    (0..14).for_each(|_| idle(&store));
    assert_eq!(files(dir.path()), before);
    let status = http::get(&store.server, "/status").body;
    assert!(
        !status.contains("The backup log is") && !status.contains("lose the changes"),
        "{status}"
    );

    store.put_bytes("minions/pi1", node("relabelled", 0));
    await_log(&store);
    assert_eq!(files(dir.path()).len(), before.len() + 1, "a label is no status report");
    store.server.client().call(&compact(store.server.client().call(&key("none")).revision()));
    store.pause();
    store.server.client().call(&compact(await_log(&store)));
    let expected = dump(&store.server.client());
    store.server.terminate();
    store.server.restart();
    await_log(&store);
    assert_eq!(files(dir.path()).len(), before.len() + 2, "only the shutdown has written a file");

    let mut restored = Server::builder().prepare();
    let restore = ["snapshot", "restore", dir.path().to_str().unwrap()];
    run(&under_test(), &[&restore, &restored.restore_flags()[..]].concat()).success();
    restored.restart();
    assert_eq!(dump(&restored.client()), expected);
}

/// The piece lists the rows that have survived the compaction, which the key index knows.
#[test]
fn change_after_an_idle_span_does_not_read_the_store() {
    const VALUE_BYTES: usize = 500_000;
    let dir = TempDir::new().unwrap();
    let mut store = start(dir.path(), &["--backup-log-interval=1s"]);
    for n in 0..8 {
        store.put_bytes(&format!("configmaps/shop/{n}"), vec![b'x'; VALUE_BYTES]);
    }
    let all = CompactionRequest { physical: true, ..compact(await_log(&store)) };
    store.server.client().call(&all);
    request(&store.server).unwrap();
    // Only the checkpoint has the values now.
    store.server.terminate();
    store.server.restart();
    (0..2).for_each(|_| idle(&store));
    let io = format!("/proc/{}/io", store.server.pid());
    let bytes_read = || number(&fs::read_to_string(&io).unwrap(), "rchar:");
    let before = bytes_read();
    store.put("secrets/shop/db", json!({"data": {"password": "second"}}));
    await_log(&store);
    let read = bytes_read() - before;
    assert!(read < VALUE_BYTES as u64, "{read} bytes");
}

#[test]
fn undo_returns_the_last_value_across_idle_spans() {
    let dir = TempDir::new().unwrap();
    let store = start(dir.path(), &["--backup-log-interval=1s"]);
    let place = dir.path().display();
    for (password, has_full_backup) in [("second", false), ("third", true)] {
        idle(&store);
        if has_full_backup {
            request(&store.server).unwrap();
        }
        store.put("secrets/shop/db", json!({"data": {"password": password}}));
        store.delete("secrets/shop/db");
        await_log(&store);
        idle(&store);
        let listing = store.run(&format!("undo -w json --backup {place}"));
        assert!(!listing.stderr.contains("no backup log has"), "{}", listing.stderr);
        let text = store.undo(&format!("secret shop/db --backup {place}"), "secrets/shop/db");
        assert!(!text.contains("no backup log has"), "{text}");
        assert_eq!(store.get("secrets/shop/db")["data"]["password"], password);
        await_log(&store);
    }
}

#[test]
fn log_is_on_without_a_flag_and_undo_does_not_wait_for_it() {
    let dir = TempDir::new().unwrap();
    let store = start(dir.path(), &[]);
    assert_eq!(backups(&store)["logIntervalSeconds"], 120);
    store.put("secrets/shop/db", json!({"data": {"password": "second"}}));
    store.delete("secrets/shop/db");
    store.undo(&format!("secret shop/db --backup {}", dir.path().display()), "secrets/shop/db");
    assert_eq!(store.get("secrets/shop/db")["data"]["password"], "second");
}

#[test]
fn change_that_is_compacted_before_the_log_sees_it_leaves_a_named_gap() {
    let dir = TempDir::new().unwrap();
    let mut store = start(dir.path(), &["--backup-log-interval=1h"]);
    await_log(&store);
    store.delete("secrets/shop/db");
    store.server.client().call(&compact(store.pause()));
    store.server.terminate();
    store.server.restart();
    let listing = store.run(&format!("undo -w json --backup {}", dir.path().display()));
    assert_says(&listing.stderr, &["no backup log has"]);
}
