//! Scheduled backups of releases f171c9a and 3f2e32f, and format 1 of the backup log and of the
//! lineage.

use std::fs;
use std::path::Path;

use super::{add_user, assert_user_is_confined, describe_auth};
use crate::support::command::run;
use crate::support::dataset::{dump, populate};
use crate::support::requests::{delete, enable_auth, put};
use crate::support::server::Builder;
use crate::support::snapshot::Snapshot;
use crate::support::wait::until;
use crate::support::{Server, fixtures, under_test};

/// An archive of the backup, because its file name is part of the format.
const FIXTURE: &str = "f171c9a-scheduled-backup";
const ENCRYPTED: &str = "3f2e32f-encrypted-backup";
/// Each has a full backup and its log.
const LOGS: [&str; 7] = [
    "backup-log1",
    "b71f30b1-backup-log",
    "b71f30b1-encrypted-backup-log",
    "26275405-backup-log",
    "26275405-encrypted-backup-log",
    "fc0397bc-backup-log",
    "fc0397bc-encrypted-backup-log",
];
/// The paths and contents of the files that the encrypted backup carries.
const FILES: [(&str, &str); 2] = [
    ("etc/kubernetes/pki/ca.key", "not a key\n"),
    ("var/lib/rancher/k3s/server/token", "throwaway\n"),
];

/// The names of the finished backups, oldest first.
pub(super) fn backups(dir: &Path) -> Vec<String> {
    let entries =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> =
        entries.filter(|name| name.trim_end_matches(".age").ends_with(".db.gz")).collect();
    names.sort();
    names
}

/// Waits for the backup with this sequence number, and for the pruning that leaves at most three.
pub(super) fn wait_for_backup(dir: &Path, sequence: u32) -> Vec<String> {
    let prefix = format!("m1-{sequence:06}-");
    let is_done = |names: &Vec<String>| {
        names.len() <= 3 && names.last().is_some_and(|name| name.starts_with(&prefix))
    };
    until("the next backup", || Some(backups(dir)).filter(is_done))
}

fn identity_flag() -> String {
    format!("--identity={}", fixtures::path("age-identity.txt").display())
}

fn recipient_flag() -> String {
    let identity = fs::read_to_string(fixtures::path("age-identity.txt")).unwrap();
    format!(
        "--backup-recipient={}",
        identity.split_whitespace().find(|word| word.starts_with("age1")).unwrap()
    )
}

fn contents(server: &Server) -> String {
    let root = server.client().login("root", "root");
    dump(&root) + &describe_auth(&root)
}

#[test]
fn scheduled_backup_restores_intact() {
    let dir = tempfile::tempdir().unwrap();
    fixtures::unpack(FIXTURE, dir.path());
    let path = dir.path().join(&backups(dir.path())[0]).display().to_string();
    let mut server = Server::builder().prepare();
    Snapshot { path, dir }.restore_with(&under_test(), &server, &[]).success();
    server.restart();
    assert_eq!(contents(&server), fixtures::expected(FIXTURE));
    assert_user_is_confined(&server.client(), "early");
}

#[test]
fn scheduled_backup_is_listed_and_outlives_another_store() {
    let dir = tempfile::tempdir().unwrap();
    fixtures::unpack(FIXTURE, dir.path());
    let old = backups(dir.path()).remove(0);
    let builder = Server::builder().flag(format!("--backup-dir={}", dir.path().display()));
    let server = builder.flag("--backup-interval=1s").flag("--backup-retention=2").start();
    for sequence in 10_001..=10_003 {
        server.client().call(&put("a", "1"));
        assert_eq!(wait_for_backup(dir.path(), sequence)[0], old);
    }
    let listing = run(&under_test(), &["snapshot", "list", dir.path().to_str().unwrap()]).success();
    let first: Vec<&str> = listing.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!((&first[..2], first.last()), (&["m1", "1"][..], Some(&old.as_str())));
}

#[test]
fn encrypted_backup_restores_with_its_files() {
    let dir = tempfile::tempdir().unwrap();
    fixtures::unpack(ENCRYPTED, dir.path());
    let path = dir.path().join(&backups(dir.path())[0]).display().to_string();
    let identity = identity_flag();
    let extracted = dir.path().join("files");
    run(
        &under_test(),
        &["snapshot", "files", &path, &identity, "--extract", extracted.to_str().unwrap()],
    )
    .success();
    for (file, text) in FILES {
        assert_eq!(fs::read_to_string(extracted.join(file)).unwrap(), text);
    }
    let mut server = Server::builder().prepare();
    Snapshot { path, dir }.restore_with(&under_test(), &server, &[&identity]).success();
    server.restart();
    assert_eq!(contents(&server), fixtures::expected(ENCRYPTED));
}

#[test]
fn log_replays_intact() {
    let identity = identity_flag();
    for fixture in LOGS {
        let flags = if fixture.contains("encrypted") { &[identity.as_str()][..] } else { &[] };
        let dir = tempfile::tempdir().unwrap();
        fixtures::unpack(fixture, dir.path());
        let mut server = Server::builder().prepare();
        Snapshot { path: dir.path().display().to_string(), dir }
            .restore_with(&under_test(), &server, flags)
            .success();
        server.restart();
        assert_eq!(contents(&server), fixtures::expected(fixture), "{fixture}");
    }
}

#[test]
fn lineage_tells_a_restored_store_from_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    fixtures::unpack("lineage1", dir.path());
    let output =
        run(&under_test(), &["snapshot", "status", dir.path().join("bramble").to_str().unwrap()]);
    output.failure(1, "--history 3 (revision 2 of 2026-12-30T12:32:31Z; it began afresh)");
    output.failure(
        1,
        "--history 2 (revision 1003 of 2026-12-30T12:32:27Z; it was restored from revision 2)",
    );
    assert!(!output.text().contains("--history 1"), "{}", output.text());
}

#[test]
#[ignore = "writes fixtures: see tests/compat/fixtures/README.md"]
fn write_log_fixtures() {
    let release = fixtures::release_to_write();
    write_log(&format!("{release}-backup-log"), Server::builder());
    write_log(&format!("{release}-encrypted-backup-log"), Server::builder().flag(recipient_flag()));
}

fn write_log(fixture: &str, builder: Builder) {
    let mount = tempfile::tempdir().unwrap();
    let dir = mount.path().join("bramble");
    fs::create_dir(&dir).unwrap();
    let builder = builder.flag("--bcrypt-cost=4").flag("--backup-log-interval=1s");
    let mut server = builder.flag(format!("--backup-dir={}", dir.display())).start();
    let client = server.client();
    client.call(&put("kept", "1"));
    client.call(&put("dropped", "1"));
    wait_for_backup(&dir, 1);
    client.call(&delete("dropped"));
    populate(&client);
    until("a piece", || {
        crate::support::http::get(&server, "/status")
            .body
            .contains("would lose nothing")
            .then_some(())
    });
    client.call(&bramble::pb::etcdserverpb::LeaseRevokeRequest { id: 11 });
    add_user(&enable_auth(&client), "early");
    fixtures::set_expected(fixture, &contents(&server));
    server.terminate();
    fixtures::pack_entry(fixture, mount.path(), "bramble");
}
