//! The services act with their caller's permissions.

use bramble::pb::authpb::permission::Type;
use bramble::pb::etcdserverpb::{AuthRoleDeleteRequest, LeaseLeasesRequest};

use super::*;
use crate::support::requests::{add_user_with_prefix, enable_auth, role_add};

const DENIED: &str = "etcdserver: permission denied";

/// Starts a server with auth on and the leases 1 to 3. Returns root and a user with `access` to
/// `a/`.
fn start_with_user(access: Type) -> (Server, Client, Client) {
    let server = Server::builder().flag("--bcrypt-cost=4").start();
    grant_leases(&server.client(), 3);
    let root = enable_auth(&server.client());
    add_user_with_prefix(&root, "user", access, "a/");
    let user = root.login("user", "user");
    (server, root, user)
}

#[test]
fn denied_calls_leave_nothing_behind() {
    let (_server, root, writer) = start_with_user(Type::Write);
    for name in ["a", "b"] {
        for lease in [0, 1] {
            assert_eq!(writer.fail(&lock(name, lease)), unknown(DENIED));
            assert_eq!(writer.fail(&campaign(name, lease, "")), unknown(DENIED));
        }
        assert_eq!(
            [writer.fail(&leader(name)), observe(&writer, name).end()],
            [unknown(DENIED), unknown(DENIED)]
        );
        assert!(keys(&root, name).is_empty());
    }
    assert_eq!(root.call(&LeaseLeasesRequest {}).leases.len(), 3);
    root.call(&lock("b", 1));
    assert_eq!(writer.fail(&unlock("b/1")), unknown(DENIED));
    assert_eq!(keys(&root, "b"), ["b/1"]);
}

#[test]
fn waiter_outlives_auth_changes_but_not_its_permission() {
    let (_server, root, user) = start_with_user(Type::Readwrite);
    root.call(&lock("a", 1));
    let mut first = enqueue(&user, &lock("a", 2), "a", 2);
    let mut second = enqueue(&user, &lock("a", 3), "a", 3);
    root.call(&role_add("unrelated"));
    root.call(&unlock("a/1"));
    assert_eq!(first.recv().key, "a/2");
    root.call(&AuthRoleDeleteRequest { role: "user".into() });
    root.call(&unlock("a/2"));
    assert_eq!(second.end(), unknown(DENIED));
    wait_for_keys(&root, "a", 0);
}

#[test]
fn observer_ends_when_its_permission_is_revoked() {
    let (_server, root, reader) = start_with_user(Type::Read);
    root.call(&campaign("a", 1, "public"));
    let mut observer = observe(&reader, "a");
    assert_eq!(observer.recv().kv.unwrap().value, "public");
    root.call(&AuthRoleDeleteRequest { role: "user".into() });
    root.call(&campaign("a", 1, "secret"));
    assert_eq!(observer.end(), unknown(DENIED));
}
