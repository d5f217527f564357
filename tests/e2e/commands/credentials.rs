//! The commands' credentials: where they come from, and the renewal of tokens.

use bramble::pb::authpb::permission::Type;
use bramble::pb::etcdserverpb::{AuthUserChangePasswordRequest, LeaseRevokeRequest};

use super::bramble;
use crate::support::command::Running;
use crate::support::requests::{add_user_with_prefix, enable_auth, grant, prefix, put};
use crate::support::wait::DEADLINE;
use crate::support::{Client, Etcdctl, Server, Version};

fn start() -> Server {
    Server::builder().flag("--bcrypt-cost=4").start()
}

/// Makes all of the user's tokens invalid, as their expiry would. The password stays the same.
fn invalidate_tokens(root: &Client, user: &str) {
    root.call(&AuthUserChangePasswordRequest {
        name: user.into(),
        password: user.into(),
        ..Default::default()
    });
}

#[track_caller]
fn wait_for(command: &mut Running, text: &str) {
    assert!(
        command.wait_for(DEADLINE, |stdout| stdout.contains(text)),
        "expected {text:?}: {:?}",
        command.output_so_far()
    );
}

#[test]
fn commands_log_in_with_auth_off_and_on() {
    let server = start();
    let dir = tempfile::tempdir().unwrap();
    server.client().call(&put("/registry/pods/a/web", "x"));
    server.client().call(&put("/sessions/secret/a", "x"));
    let url = server.url();
    let env = [
        ("ETCDCTL_ENDPOINTS", &*url),
        ("ETCDCTL_COMMAND_TIMEOUT", "60s"),
        ("ETCDCTL_DIAL_TIMEOUT", "60s"),
    ];
    let root = [env[0], env[1], env[2], ("ETCDCTL_USER", "root"), ("ETCDCTL_PASSWORD", "root")];
    let save = format!("snapshot save {}", dir.path().join("saved.db").display());
    let run_all = || {
        // The status page shows this prefix only to a caller who may read it.
        for (args, expected) in
            [("status", "/sessions/"), ("registry ls pods", "web"), (&*save, "Snapshot saved")]
        {
            let text = bramble(args, &root).success();
            assert!(text.contains(expected), "{args}: {text}");
        }
    };
    run_all();
    let token = enable_auth(&server.client()).token().unwrap().to_owned();
    run_all();
    assert!(
        bramble(&format!("registry ls pods --auth-jwt-token={token}"), &env)
            .success()
            .contains("web")
    );
    assert!(!bramble("status", &env).text().contains("/sessions/"));
    bramble("registry ls pods", &env).failure(1, "user name is empty");
    bramble("registry ls pods --user=root:wrong", &env).failure(2, "authentication failed");
}

#[test]
fn watch_renews_its_token_and_misses_no_event() {
    let server = start();
    add_user_with_prefix(&server.client(), "ann", Type::Read, "app/");
    server.client().call(&put("app/a", "first"));
    let mut watch = Etcdctl::new(Version::Own, &server)
        .spawn(&["--user=ann:ann", "watch", "-i"], "watch app/a --rev=1\n");
    wait_for(&mut watch, "first");

    // The stream was opened without a token, so the server rejects another watch on it.
    let root = enable_auth(&server.client());
    root.call(&put("app/b", "second"));
    watch.write("watch app/b --rev=1\n");
    wait_for(&mut watch, "second");

    invalidate_tokens(&root, "ann");
    root.call(&put("app/c", "third"));
    watch.write("watch app/c --rev=1\n");
    wait_for(&mut watch, "third");
    root.call(&put("app/a", "last"));
    wait_for(&mut watch, "last\n");
    assert_eq!(
        watch.kill().text(),
        "PUT\napp/a\nfirst\nPUT\napp/b\nsecond\nPUT\napp/c\nthird\nPUT\napp/a\nlast\n"
    );
}

#[test]
fn keep_alive_renews_its_token() {
    let server = start();
    let root = enable_auth(&server.client());
    add_user_with_prefix(&root, "ann", Type::Readwrite, "app/");
    // The next renewal is due after a third of the TTL.
    let id = root.call(&grant(30, 0)).id;
    let mut keep_alive = Etcdctl::new(Version::Own, &server)
        .spawn(&["--user=ann:ann", "lease", "keep-alive", &format!("{id:x}")], "");
    wait_for(&mut keep_alive, "keepalived");
    invalidate_tokens(&root, "ann");
    root.call(&LeaseRevokeRequest { id });
    // Only a request with a valid token learns that the lease is gone.
    assert!(keep_alive.finish().success().ends_with("expired or revoked.\n"));
}

#[test]
fn mirror_logs_in_to_both_clusters_and_renews_its_token() {
    let source = start();
    let destination = start();
    let [from, to] = [&source, &destination].map(|server| enable_auth(&server.client()));
    add_user_with_prefix(&from, "reader", Type::Read, "app/");
    add_user_with_prefix(&to, "writer", Type::Write, "app/");
    from.call(&put("app/a", "copied"));
    let args =
        ["make-mirror", &destination.url(), "--prefix=app/", "--user=reader", "--dest-user=writer"];
    let mirror = Etcdctl::new(Version::Own, &source).spawn(&args, "writer\nreader\n");
    let mut watch = Etcdctl::new(Version::Own, &destination)
        .spawn(&["--user=root:root", "watch", "app/a", "--rev=1"], "");
    wait_for(&mut watch, "copied");
    invalidate_tokens(&to, "writer");
    from.call(&put("app/a", "followed"));
    wait_for(&mut watch, "followed");
    assert_eq!(mirror.kill().text(), "Destination Password: \nPassword: \n");
    assert_eq!(to.call(&prefix("app/")).kvs[0].version, 2, "a rejected write was applied");
}
