//! Revisions that are too large for some clients.

use super::{expect, expect_cleared, expect_healthy, find};
use crate::support::kubernetes::objects::node;
use crate::support::requests::put;
use crate::support::snapshot::Snapshot;
use crate::support::{Server, under_test};

fn server_at(revision: i64) -> Server {
    let mut server = Server::builder().prepare();
    let bump = format!("--bump-revision={}", revision - 1);
    Snapshot::own(&Server::start())
        .restore_with(&under_test(), &server, &[&bump, "--mark-compacted"])
        .success();
    server.restart();
    server
}

#[test]
fn high_revision_degrades_only_an_affected_control_plane() {
    let server = server_at(1_999_999_998);
    let set_node =
        |name: &str, node| server.client().call(&put(format!("/registry/minions/{name}"), node));
    set_node("pi1", node("control-plane", "arm", "v1.35.1+k3s1"));
    assert_eq!(find(&server, "revision-32-bit"), None);
    set_node("pi2", node("control-plane", "arm64", "v1.35.1+k3s1"));
    expect(&server, "revision-32-bit", "warning", "is near 2^31");
    set_node("pi1", node("control-plane", "arm", "v1.37.0"));
    set_node("pi3", node("worker", "arm", "v1.36.0"));
    expect_cleared(&server, "revision-32-bit");
    assert_eq!(find(&server, "revision-digits"), None);
}

#[test]
#[cfg(target_pointer_width = "64")]
fn sixteen_digits_are_explained_and_leave_the_member_healthy() {
    let server = server_at(1_798_432_540_716_661);
    expect(&server, "revision-32-bit", "note", "--watch-cache=false");
    expect(&server, "revision-digits", "note", "Lua");
    expect_healthy(&server);
}
