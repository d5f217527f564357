//! The auth state on disk: restarts, backups, and what must never be stored.

use std::path::Path;

use super::*;
use crate::support::command::run;
use crate::support::snapshot::Snapshot;
use crate::support::{Etcdctl, Version, oracle, under_test};

fn backup_of(server: &Server) -> Snapshot {
    let snapshot = Snapshot::unwritten();
    Etcdctl::new(Version::V37, server).stdout(&[
        "--user=root:root",
        "snapshot",
        "save",
        &snapshot.path,
    ]);
    snapshot
}

fn restored(snapshot: &Snapshot, tool: &Path, builder: Builder) -> Server {
    let mut server = builder.prepare();
    snapshot.restore_with(tool, &server, &[]).success();
    server.restart();
    server
}

fn auth_revision(server: &Server) -> u64 {
    server.client().call(&AuthStatusRequest {}).auth_revision
}

#[test]
fn state_survives_kills_and_restarts_but_simple_tokens_do_not() {
    let mut server = builder().start();
    let token = set_up(&server).token().unwrap().to_owned();
    let revision = auth_revision(&server);
    // The second clean shutdown writes a checkpoint in which the auth state is unchanged.
    for is_clean in [false, true, true, false] {
        assert_protected(&server);
        if is_clean {
            _ = server.terminate()
        } else {
            server.kill()
        }
        server.restart();
        assert_eq!(auth_revision(&server), revision);
        assert_eq!(
            server.client().with_token(Some(&token)).fail(&key("secret")).code,
            Code::Unauthenticated
        );
    }
    assert_protected(&server);
}

#[test]
fn backups_carry_auth_between_bramble_and_etcd() {
    let etcd = || builder().binary(oracle("etcd"));
    let source = etcd().start();
    set_up(&source);
    let from_etcd = backup_of(&source);
    assert_protected(&restored(&from_etcd, &oracle("etcdutl"), builder()));
    let bramble = restored(&from_etcd, &under_test(), builder());
    assert_protected(&bramble);
    // Bramble hashes this password, and etcd has to verify it.
    let change = AuthUserChangePasswordRequest {
        name: "app".into(),
        password: "app".into(),
        ..Default::default()
    };
    bramble.client().login("root", "root").call(&change);
    let back = restored(&backup_of(&bramble), &oracle("etcdutl"), etcd());
    assert_protected(&back);
    assert_eq!(auth_revision(&back), auth_revision(&source) + 1);
}

#[test]
fn backup_of_a_killed_member_has_the_auth_entries_of_its_wal() {
    let mut server = builder().start();
    set_up(&server);
    assert_protected(&server);
    server.kill();
    let snapshot = Snapshot::unwritten();
    run(
        &under_test(),
        &["snapshot", "save", "--data-dir", server.data_dir().to_str().unwrap(), &snapshot.path],
    )
    .success();
    assert_protected(&restored(&snapshot, &under_test(), builder()));
}

#[test]
fn hash_covers_users_and_roles() {
    let server = builder().start();
    let root = set_up(&server);
    let before = root.call(&HashRequest {}).hash;
    root.call(&role_add("another"));
    assert_ne!(root.call(&HashRequest {}).hash, before);
}

#[test]
fn passwords_and_tokens_reach_neither_the_log_nor_the_disk() {
    let flags = [
        "--log-level=debug",
        "--warning-apply-duration=1ns",
        "--warning-unary-request-duration=1ns",
    ];
    let mut server = flags.into_iter().fold(builder(), Builder::flag).start();
    let root = set_up(&server);
    root.call(&user_add("visible-name", "hunter-first"));
    let options = Some(bramble::pb::authpb::UserAddOptions { no_password: true });
    root.call(&AuthUserAddRequest { options, ..user_add("certificate", "hunter-unused") });
    root.call(&AuthUserChangePasswordRequest {
        name: "visible-name".into(),
        password: "hunter-second".into(),
        ..Default::default()
    });
    root.fail(&user_add("visible-name", "hunter-duplicate"));
    root.fail(&authenticate("visible-name", "hunter-wrong"));
    root.fail(&authenticate("hunter-in-the-wrong-field", "x"));
    root.with_token(Some("hunter-bad-token")).fail(&key("k"));
    let user = server.client().login("visible-name", "hunter-second");
    user.fail(&put("k", "v"));
    server.kill();

    let occurs = |text: &str| {
        let data_dir = server.data_dir().to_str().unwrap();
        let on_disk = std::process::Command::new("grep")
            .args(["-rqaF", text, data_dir])
            .status()
            .unwrap()
            .success();
        (server.log().contains(text), on_disk)
    };
    assert_eq!(occurs("visible-name"), (true, true));
    for secret in ["hunter", &root.token().unwrap()[..16], &user.token().unwrap()[..16]] {
        assert_eq!(occurs(secret), (false, false), "{secret}");
    }
}
