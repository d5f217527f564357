//! Auth with several members. One voter and its learners need no elections, so nothing is retried
//! there.

use bramble::pb::etcdserverpb::AuthUserListRequest;

use super::*;
use crate::support::cluster::members::{Address, Cluster, name, until_slowly};
use crate::support::{Status, under_test};

/// The outcome of a request, which is repeated while leadership changes.
#[track_caller]
fn settled<R: Unary>(client: &Client, request: &R) -> Result<R::Response, Status> {
    let is_transient = |status: &Status| status.code == Code::Unavailable;
    until_slowly(R::PATH, || {
        Some(client.try_call(request)).filter(|outcome| !outcome.as_ref().is_err_and(is_transient))
    })
}

/// Applies a change. An attempt that timed out may have applied it already.
#[track_caller]
fn ensure<R: Unary>(client: &Client, request: &R) {
    assert_eq!(
        settled(client, request).err().filter(|status| !status.message.ends_with("already exists")),
        None
    );
}

#[test]
fn new_member_gets_auth_from_a_raft_snapshot_and_keeps_it() {
    let mut cluster =
        Cluster::of(under_test(), 1, &["--bcrypt-cost=4", "--snapshot-catchup-entries=1"]);
    let root = set_up(cluster.server(0));
    let new = cluster.prepare(Address::free());
    root.call(&MemberAddRequest {
        peer_ur_ls: vec![cluster.peer_url(new).to_owned()],
        is_learner: true,
    });
    let mut app = root.login("app", "app");
    (0..20).for_each(|_| drop(root.call(&put("filler", "v"))));
    let initial =
        [0, new].map(|member| format!("{}={}", name(member), cluster.peer_url(member))).join(",");
    cluster.add_flag(new, &format!("--initial-cluster={initial}"));
    cluster.add_flag(new, "--initial-cluster-state=existing");
    let serializable = |name: &str| RangeRequest { serializable: true, ..key(name) };
    for is_restart in [false, true] {
        cluster.spawn(new);
        until_slowly("the learner to have the state", || {
            cluster
                .try_call(new, &serializable("app/k"))
                .err()
                .filter(|status| status.message == USER_EMPTY)
        });
        let at_learner = |client: &Client| cluster.server(new).client().with_token(client.token());
        if is_restart {
            // A member forgets its tokens when it stops.
            app = until_slowly("the learner to know a token", || {
                Some(root.login("app", "app"))
                    .filter(|app| at_learner(app).try_call(&serializable("app/k")).is_ok())
            });
        }
        at_learner(&app).call(&serializable("app/k"));
        assert_eq!(at_learner(&app).fail(&serializable("secret")).code, Code::PermissionDenied);
        assert!(cluster.server(new).log().contains("installing snapshot"));
        cluster.terminate(new);
    }
}

#[test]
fn first_user_is_added_while_a_member_is_down() {
    let mut cluster = Cluster::of(under_test(), 3, &["--bcrypt-cost=4"]);
    let absent = cluster.follower();
    cluster.kill(absent);
    let client = cluster.server(cluster.leader()).client();
    ensure(&client, &user_add("first", "secret"));
    cluster.spawn(absent);
    let listed = cluster.call_with_retry(absent, &AuthUserListRequest {});
    assert_eq!(listed.users, ["first"]);
}

#[test]
fn every_member_accepts_a_token_and_enforces_its_permissions() {
    let cluster = Cluster::of(under_test(), 3, &["--bcrypt-cost=4"]);
    let follower = cluster.server(cluster.follower()).client();
    for user in ["root", "app"] {
        ensure(&follower, &user_add(user, user));
        ensure(&follower, &role_add(user));
        ensure(&follower, &grant_role(user, user));
    }
    ensure(&follower, &grant_permission("app", Type::Readwrite, "app/", "app0"));
    for (lease, name) in [(1, "app/k"), (2, "secret")] {
        ensure(&follower, &grant(3600, lease));
        ensure(&follower, &put_leased(name, "v", lease));
    }
    // A repeated attempt is denied if the first one succeeded.
    let _ = settled(&follower, &AuthEnableRequest {});
    let [root, app] =
        ["root", "app"].map(|user| settled(&follower, &authenticate(user, user)).unwrap().token);

    for member in 0..3 {
        let [root, app] =
            [&root, &app].map(|token| cluster.server(member).client().with_token(Some(token)));
        let unknown_member = MemberPromoteRequest { id: 1 };
        // The read also makes this member apply everything so far.
        let mut denials = vec![settled(&app, &key("secret")).err()];
        denials.extend([
            settled(&app, &put("secret", "stolen")).err(),
            settled(&app, &put_leased("app/k", "v", 2)).err(),
            settled(&app, &LeaseRevokeRequest { id: 2 }).err(),
            settled(&app, &LeaseTimeToLiveRequest { id: 2, keys: true }).err(),
            settled(&app, &compact(1)).err(),
            settled(&app, &unknown_member).err(),
            renew(&app, 2).err(),
        ]);
        assert!(
            denials
                .iter()
                .all(|denial| denial.as_ref().is_some_and(|s| s.code == Code::PermissionDenied)),
            "{denials:?}"
        );
        settled(&app, &put_leased("app/k", "v", 1)).unwrap();
        assert_eq!(renew(&app, 1), Ok(3600));
        assert_eq!(settled(&root, &unknown_member).unwrap_err().code, Code::NotFound);
        assert_eq!(settled(&root, &key("secret")).unwrap().kvs[0].value, "v");
    }
}

fn renew(client: &Client, id: i64) -> Result<i64, Status> {
    until_slowly("a keepalive response", || {
        let mut stream = keep_alive(client);
        let outcome =
            stream.try_send(&LeaseKeepAliveRequest { id }).and_then(|()| stream.try_recv());
        Some(outcome.map(|response| response.ttl))
            .filter(|outcome| !outcome.as_ref().is_err_and(|s| s.code == Code::Unavailable))
    })
}
