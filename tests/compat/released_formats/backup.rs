//! A scheduled backup of release f171c9a.

use std::fs;
use std::path::Path;

use super::{add_user, assert_user_is_confined, describe_auth};
use crate::support::command::run;
use crate::support::dataset::{dump, populate};
use crate::support::requests::{enable_auth, put};
use crate::support::snapshot::Snapshot;
use crate::support::wait::until;
use crate::support::{Server, fixtures, released, under_test};

/// An archive of the backup, because its file name is part of the format.
const FIXTURE: &str = "f171c9a-scheduled-backup";

/// The names of the finished backups, oldest first.
fn backups(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = entries.filter(|name| name.ends_with(".db.gz")).collect();
    names.sort();
    names
}

/// Waits for the backup with this sequence number, and for the pruning that leaves at most three.
fn wait_for_backup(dir: &Path, sequence: u32) -> Vec<String> {
    let prefix = format!("m1-{sequence:06}-");
    let is_done = |names: &Vec<String>| names.len() <= 3 && names.last().is_some_and(|name| name.starts_with(&prefix));
    until("the next backup", || Some(backups(dir)).filter(is_done))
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
#[ignore = "writes a fixture: see tests/compat/fixtures/README.md"]
fn write_fixture() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Server::builder().binary(released()).flag("--bcrypt-cost=4").start();
    populate(&server.client());
    add_user(&enable_auth(&server.client()), "early");
    fixtures::set_expected(FIXTURE, &contents(&server));
    server.terminate();
    server.add_flag(format!("--backup-dir={}", dir.path().display()));
    server.restart();
    fixtures::pack_entry(FIXTURE, dir.path(), &wait_for_backup(dir.path(), 1)[0]);
}
