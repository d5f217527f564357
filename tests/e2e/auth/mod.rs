//! Auth across restarts, snapshots and backups, with each kind of credential.

mod cluster;
mod persistence;
mod tokens;

use bramble::pb::authpb::permission::Type;
use bramble::pb::etcdserverpb::*;

use crate::support::requests::*;
use crate::support::server::Builder;
use crate::support::wait::until;
use crate::support::{Client, Code, Server};

const USER_EMPTY: &str = "etcdserver: user name is empty";

fn builder() -> Builder {
    Server::builder().flag("--bcrypt-cost=4")
}

/// Enables auth, adds the user `app` for the prefix `app/`, and writes `app/k` and `secret`.
/// Returns root's client.
#[track_caller]
fn set_up(server: &Server) -> Client {
    let client = server.client();
    add_user_with_prefix(&client, "app", Type::Readwrite, "app/");
    client.call(&put("app/k", "v"));
    client.call(&put("secret", "v"));
    enable_auth(&client)
}

/// Asserts that `server` enforces what [`set_up`] has configured.
#[track_caller]
fn assert_protected(server: &Server) {
    assert_eq!(server.client().fail(&key("app/k")).message, USER_EMPTY);
    assert_eq!(server.client().fail(&authenticate("app", "wrong")).code, Code::InvalidArgument);
    let app = server.client().login("app", "app");
    assert_eq!(app.fail(&key("secret")).code, Code::PermissionDenied);
    assert_eq!(app.fail(&put("secret", "stolen")).code, Code::PermissionDenied);
    app.call(&put("app/k", "v"));
    assert_eq!(server.client().login("root", "root").call(&key("secret")).kvs[0].value, "v");
}

#[test]
fn watch_from_before_auth_was_enabled_gets_no_later_events() {
    let server = builder().start();
    let mut stranger = Watch::open(&server.client());
    stranger.create(watch("secret"));
    enable_auth(&server.client()).call(&put("secret", "v"));
    assert_eq!(stranger.stream.end().code, Code::Unavailable);
}

#[test]
fn denied_watches_keep_their_place_among_the_responses() {
    let server = builder().start();
    set_up(&server);
    let mut stream = Watch::open(&server.client().login("app", "app"));
    let negative = WatchCreateRequest { start_revision: -1, ..watch("app/k") };
    [watch("app/k"), watch("secret"), negative, watch_prefix("app")]
        .into_iter()
        .for_each(|request| stream.send_create(request));
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let expected = ["", denied, "etcdserver: mvcc: required revision has been compacted", denied];
    assert_eq!(expected.map(|_| stream.recv().cancel_reason), expected);
}

#[test]
fn probes_need_no_credentials() {
    let server = builder().start();
    set_up(&server);
    for path in ["/health", "/livez", "/readyz", "/version", "/metrics"] {
        assert_eq!(server.client().get(path).0, 200, "{path}");
    }
}

#[test]
fn anonymous_writes_do_not_reach_the_log() {
    let server = builder().start();
    let root = set_up(&server);
    let before = root.call(&StatusRequest {}).raft_index;
    assert_eq!(server.client().fail(&put("app/k", "v")).message, USER_EMPTY);
    assert_eq!(server.client().fail(&then(vec![delete("app/k").op()])).message, USER_EMPTY);
    let keyless = TxnRequest::default();
    assert_eq!(server.client().fail(&keyless).message, USER_EMPTY);
    assert_eq!(server.client().fail(&then(vec![keyless.op()])).message, USER_EMPTY);
    assert_eq!(root.call(&StatusRequest {}).raft_index, before);
}

#[test]
fn anonymous_writes_over_the_quota_raise_no_alarm() {
    let server = builder().flag("--quota-backend-bytes=1000000").start();
    let root = set_up(&server);
    let before = root.call(&StatusRequest {}).raft_index;
    let value = "v".repeat(1_200_000);
    for (key, message) in [("app/k", USER_EMPTY), ("", "etcdserver: key is not provided")] {
        assert_eq!(server.client().fail(&put(key, &value)).message, message);
        assert_eq!(server.client().fail(&then(vec![put(key, &value).op()])).message, message);
    }
    let status = root.call(&StatusRequest {});
    assert_eq!((status.raft_index, status.errors), (before, Vec::new()));
    assert_eq!(root.fail(&put("", &value)).message, "etcdserver: mvcc: database space exceeded");
}

#[test]
fn transaction_limit_reveals_no_keys() {
    let server = builder().start();
    for batch in 0..30 {
        server
            .client()
            .call(&then((0..100).map(|n| put(format!("hidden/{batch}-{n}"), "v").op()).collect()));
    }
    let root = set_up(&server);
    let app = server.client().login("app", "app");
    for with_put in [false, true] {
        let scan = |name: &str| {
            then(
                (0..64)
                    .map(|_| prefix(name).op())
                    .chain(with_put.then(|| put("app/k", "v").op()))
                    .collect(),
            )
        };
        assert_eq!(
            root.fail(&scan("hidden/")).message,
            "etcdserver: too many operations in txn request"
        );
        for name in ["hidden/", "unused/"] {
            assert_eq!(server.client().fail(&scan(name)).message, USER_EMPTY);
            assert_eq!(app.fail(&scan(name)).code, Code::PermissionDenied);
        }
    }
}

#[test]
fn leases_expire_with_auth_enabled() {
    let server = builder().flag("--heartbeat-interval=20").flag("--election-timeout=200").start();
    let root = set_up(&server);
    until("a put before its lease expires", || {
        root.try_call(&put_leased("leased", "v", root.call(&grant(1, 0)).id)).ok()
    });
    until("the lease to expire", || root.call(&key("leased")).kvs.is_empty().then_some(()));
}
