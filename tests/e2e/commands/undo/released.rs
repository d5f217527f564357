//! The default directory of release fc0397bc, whose log has deferred the writes of an idle
//! Kubernetes before a piece, and before a full backup.

use tempfile::TempDir;

use super::default_directory::{await_log, idle, start};
use super::*;
use crate::e2e::backup::scheduled::request;
use crate::support::command::run;
use crate::support::dataset::dump;
use crate::support::fixtures;

const FIXTURE: &str = "fc0397bc-deferred-log";

#[test]
fn deferred_log_restores_intact_and_has_no_gap() {
    let dir = TempDir::new().unwrap();
    fixtures::unpack(FIXTURE, dir.path());
    let place = dir.path().join("bramble").display().to_string();
    let mut server = Server::builder().prepare();
    let restore = ["snapshot", "restore", &place];
    run(&under_test(), &[&restore, &server.restore_flags()[..]].concat()).success();
    server.restart();
    assert_eq!(dump(&server.client()), fixtures::expected(FIXTURE));

    let store = Store::on(server);
    let text = store.undo(&format!("secret shop/db --backup {place}"), "secrets/shop/db");
    assert!(!text.contains("no backup log has"), "{text}");
    assert_eq!(store.get("secrets/shop/db")["data"]["password"], "second");
}

#[test]
#[ignore = "writes a fixture: see tests/compat/fixtures/README.md"]
fn write_deferred_log() {
    let fixture = format!("{}-deferred-log", fixtures::release_to_write());
    let mount = TempDir::new().unwrap();
    let dir = mount.path().join("bramble");
    std::fs::create_dir(&dir).unwrap();
    let mut store = start(&dir, &["--backup-log-interval=1s"]);
    idle(&store);
    request(&store.server).unwrap();
    idle(&store);
    store.put("secrets/shop/db", json!({"data": {"password": "second"}}));
    store.delete("secrets/shop/db");
    await_log(&store);
    idle(&store);
    fixtures::set_expected(&fixture, &dump(&store.server.client()));
    store.server.terminate();
    fixtures::pack_entry(&fixture, mount.path(), "bramble");
}
