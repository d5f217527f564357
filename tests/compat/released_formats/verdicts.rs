//! The verdicts of release b71f30b1. An upgrade must not return a stopped member to service.

use std::fs;

use crate::support::requests::key;
use crate::support::wait::until;
use crate::support::{Server, fixtures};

/// One of three members. It was forced into a cluster of its own, and stopped when the other two
/// returned.
const FIXTURE: &str = "b71f30b1-64bit-rival";
const MARKER: &str = "member/verdict.rival";
const READY: &str = "ready to serve client requests";

#[test]
fn rival_serves_only_after_the_operator_chooses_it() {
    let mut server = Server::builder().prepare();
    fixtures::unpack(FIXTURE, server.data_dir());
    server.spawn();
    server.wait_for_phase("its former cluster has had a quorum since");
    assert!(!server.log().contains(READY));
    server.kill();
    fs::remove_file(server.data_dir().join(MARKER)).unwrap();
    server.restart();
    assert_eq!(["shared", "own"].map(|name| server.client().call(&key(name)).count), [1, 1]);
}

/// A marker is empty, so the other verdicts differ only in its name.
#[test]
fn every_released_name_keeps_its_meaning() {
    for (name, reason) in [
        ("second-cluster", "has started without its data"),
        ("conflict", "holds committed writes that the other members lack"),
        ("clone", "is a copy of that of a member"),
        ("diverged", "differs from the majority's"),
        ("outdated", "older than the writes that it has acknowledged"),
    ] {
        let mut server = Server::builder().prepare();
        fixtures::unpack(FIXTURE, server.data_dir());
        let marker = server.data_dir().join(MARKER);
        fs::rename(&marker, marker.with_extension(name)).unwrap();
        server.spawn();
        // A member without peers cannot be repaired, so it exits on the last two verdicts.
        until("the member to wait or exit", || {
            (server.has_exited() || server.log().contains("this member waits")).then_some(())
        });
        assert!(server.log().contains(reason) && !server.log().contains(READY), "{name}");
        server.kill();
    }
}
