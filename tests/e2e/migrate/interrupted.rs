//! Migrations that are killed.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::fixtures::{Fixture, edit};
use super::history::{assert_same, dump};
use super::{arguments, fingerprint, migrate};
use crate::support::wait::until;
use crate::support::{Server, under_test};

/// Starts a migration, and returns when it has announced `step`.
pub fn start_until(step: &str, from: &Path, server: &Server) -> Child {
    let mut command = Command::new(under_test());
    command
        .args(arguments(from, server, &[]))
        .env_clear()
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    assert!(
        BufReader::new(child.stderr.take().unwrap())
            .lines()
            .any(|line| line.unwrap().starts_with(step))
    );
    child
}

/// Kills a migration. Asserts that it had either committed, or keeps the server from starting.
/// Returns whether it had committed.
#[track_caller]
pub fn kill(mut migration: Child, server: &mut Server) -> bool {
    migration.kill().unwrap();
    migration.wait().unwrap();
    let is_committed = server.data_dir().join("member").exists();
    if !is_committed {
        assert_refuses_to_start(server);
    }
    is_committed
}

#[track_caller]
fn assert_refuses_to_start(server: &mut Server) {
    let earlier = server.log().len();
    server.spawn();
    until("the server to exit", || server.has_exited().then_some(()));
    server.kill();
    assert!(server.log()[earlier..].contains("has not finished"));
}

#[test]
fn a_second_run_completes_a_killed_one() {
    let fixture = Fixture::killed();
    let mut server = Server::builder().prepare();
    for step in ["Converting", "Comparing"] {
        if kill(start_until(step, &fixture.database, &server), &mut server) {
            break;
        }
    }
    migrate(&fixture.database, &server, &[]).success();
    server.restart();
    assert_same(&dump(&server.client()), &fixture.expected);
}

#[test]
fn killed_just_before_the_commit_with_a_separate_wal_dir() {
    let fixture = Fixture::killed();
    let wal_dir = tempfile::tempdir().unwrap();
    let mut server =
        Server::builder().flag(format!("--wal-dir={}", wal_dir.path().display())).prepare();
    migrate(&fixture.database, &server, &[]).success();
    fs::rename(server.data_dir().join("member"), server.data_dir().join("member.restoring"))
        .unwrap();
    assert_refuses_to_start(&mut server);

    // A second run that fails must not let the server start empty either.
    migrate(&fixture.database, &server, &["--quota-backend-bytes=1"])
        .failure(1, "exceeds the quota");
    assert_refuses_to_start(&mut server);

    migrate(&fixture.database, &server, &[]).success();
    server.restart();
    assert_same(&dump(&server.client()), &fixture.expected);
}

#[test]
fn killed_just_after_the_commit() {
    let fixture = Fixture::killed();
    let server = Server::builder().prepare();
    migrate(&fixture.database, &server, &[]).success();
    let before = fingerprint(server.data_dir());
    assert!(migrate(&fixture.database, &server, &[]).success().contains("Already migrated"));

    edit(&fixture.wal, Vec::clear);
    migrate(&fixture.database, &server, &[]).failure(1, "holds an earlier migration");
    assert_eq!(fingerprint(server.data_dir()), before);
}
