//! The markers and JSON files in data directories of release 3f2e32f, and the 16-digit revision of
//! a store that it has restored.

use std::fs;

use bramble::pb::etcdserverpb::MemberListRequest;

use super::backup::{backups, wait_for_backup};
use crate::support::dataset::dump;
use crate::support::http::get;
use crate::support::requests::{Revision as _, key, put};
use crate::support::{Server, fixtures};

/// A member that has repaired its checkpoint, was restored, and has taken a backup. The archive has
/// that in `backups`.
const RESTORED: &str = "3f2e32f-64bit-restored";
/// A member that lost its power after a restore, so that only its WAL has the 16-digit revision.
const RESTORED_KILLED: &str = "3f2e32f-64bit-restored-killed";
/// One of two members, with the marker of an interrupted `cluster recover`.
const RECOVERING: &str = "3f2e32f-64bit-recovering";

fn unpack(fixture: &str) -> Server {
    let server = Server::builder().prepare();
    fixtures::unpack(fixture, server.data_dir());
    server
}

fn restart_as_restored(server: &mut Server) {
    fs::write(server.data_dir().join("restored"), "").unwrap();
    server.restart();
}

#[test]
fn restored_store_keeps_its_revision_its_repairs_and_its_backups() {
    let mut server = unpack(RESTORED);
    let dir = server.data_dir().join("backups");
    let old = backups(&dir).remove(0);
    server.add_flag(format!("--backup-dir={}", dir.display()));
    server.add_flag("--backup-interval=1s");
    server.restart();
    assert_eq!(dump(&server.client()), fixtures::expected(RESTORED));
    assert!(get(&server, "/metrics").body.contains("\nbramble_corruptions_total 1\n"));
    server.client().call(&put("new", "value"));
    // Without `backups.json`, the next number would be 10,001.
    assert_eq!(wait_for_backup(&dir, 2)[0], old);
}

#[test]
fn sixteen_digit_revision_rises_in_the_next_restore() {
    for fixture in [RESTORED, RESTORED_KILLED] {
        let seen: i64 =
            fixtures::expected(fixture).split_whitespace().nth(1).unwrap().parse().unwrap();
        let mut server = unpack(fixture);
        restart_as_restored(&mut server);
        let response = server.client().call(&key("a"));
        assert_eq!(response.kvs[0].value, "3");
        assert!(seen > 10_i64.pow(15) && response.revision() >= seen + 20_000_000, "{fixture}");
        let record = fs::read_to_string(server.data_dir().join("member.revision")).unwrap();
        assert_eq!(record.trim(), response.revision().to_string(), "{fixture}");
    }
}

#[test]
fn interrupted_recovery_is_completed() {
    let mut server = unpack(RECOVERING);
    server.restart();
    let response = server.client().call(&key("a"));
    assert_eq!(response.kvs[0].value, "3");
    assert!((20_000_000..1 << 31).contains(&response.revision()));
    assert_eq!(server.client().call(&MemberListRequest::default()).members.len(), 1);
    assert!(!server.data_dir().join("member/recover").exists());
}
