//! Members that are dead, slow or stuck.

use std::time::Duration;

use bramble::pb::etcdserverpb::{MemberAddRequest, PutRequest};
use bramble_core::backend::{Backend, Options, Table};
use bramble_core::mvcc::{Revision, RowFields, encode_row};

use super::{assert_metric, expect, expect_cleared, expect_healthy, run_remedy, status, text};
use crate::support::cluster::members::{Address, Cluster, name, until_slowly};
use crate::support::cluster::net::{Id, LinkConditions};
use crate::support::corruption::db_path;
use crate::support::requests::put;
use crate::support::under_test;

/// The leader and the two followers.
fn roles(cluster: &Cluster) -> [Id; 3] {
    let leader = cluster.leader();
    [leader, (leader + 1) % 3, (leader + 2) % 3]
}

#[test]
fn dead_member_is_seen_by_all_and_can_be_removed() {
    let mut cluster = Cluster::start(3);
    let [leader, follower, dead] = roles(&cluster);
    expect_healthy(cluster.server(follower));
    assert_metric(cluster.server(follower), "bramble_failure_tolerance 1");
    let row = |cluster: &Cluster| {
        let members = status(cluster.server(follower))["members"].take();
        members
            .as_array()
            .unwrap()
            .iter()
            .find(|member| member["name"] == name(dead))
            .unwrap()
            .clone()
    };
    until_slowly("the followers to meet", || (row(&cluster)["lagEntries"] == 0).then_some(()));

    cluster.kill(dead);
    let sentence = format!("Member {} has been unreachable for ", name(dead));
    expect(cluster.server(leader), "member-down", "warning", &sentence);
    let server = cluster.server(follower);
    let finding = expect(server, "member-down", "warning", "no other member may fail");
    assert!(
        row(&cluster)["isReachable"] == false
            && row(&cluster)["lastContactSeconds"].as_u64() >= Some(5)
    );
    let page = text(server);
    assert!(page.contains(&format!("\nhealth    degraded\nwarning   {sentence}")), "{page}");
    assert!(page.contains("\nquorum    2 of 3 voters working; none may fail\n"), "{page}");
    assert_metric(server, "bramble_health_status 1");
    assert_metric(server, r#"bramble_health_findings{id="member-down",severity="warning"} 1"#);
    run_remedy(server, &finding);
    expect_healthy(server);
    expect(server, "no-fault-tolerance", "note", "two voters");

    cluster.kill(leader);
    expect(cluster.server(follower), "no-leader", "critical", "1 of 2 voters");
    assert_eq!(status(cluster.server(follower))["health"], "failing");
    assert!(
        expect(cluster.server(follower), "member-down", "warning", "check its power")["command"]
            .is_null()
    );
    cluster.spawn(leader);
    expect_healthy(cluster.server(follower));
}

#[test]
fn member_that_never_starts_can_be_removed() {
    let cluster = Cluster::start(1);
    let unused = format!("http://127.0.0.1:{}", Address::direct().ports.peer);
    cluster.call_with_retry(0, &MemberAddRequest { peer_ur_ls: vec![unused], is_learner: true });
    let server = cluster.server(0);
    run_remedy(server, &expect(server, "member-not-started", "warning", "has not started"));
    expect_healthy(server);
}

#[test]
fn follower_behind_a_slow_link_lags() {
    let cluster = Cluster::start(3);
    let [leader, follower, slow] = roles(&cluster);
    cluster.set_link(
        leader,
        slow,
        LinkConditions { bytes_per_sec: Some(20_000), ..LinkConditions::HEALTHY },
    );
    cluster.call_with_retry::<PutRequest>(leader, &put("large", vec![7; 1 << 20]));
    expect(
        cluster.server(follower),
        "member-lagging",
        "warning",
        &format!("Member {} is ", name(slow)),
    );
    cluster.set_all_links(LinkConditions::HEALTHY);
    cluster.reset_connections();
    expect_healthy(cluster.server(follower));
}

#[test]
fn system_hung_and_full_disks_are_seen_by_all() {
    let addresses =
        [Address::free(), Address::free(), Address { disk: Some(128 << 20), ..Address::free() }];
    let mut cluster = Cluster::at(&addresses, under_test(), &[]);
    cluster.move_leader(0);
    if !cluster.stall_disk(2, Duration::from_secs(11)) {
        return;
    }
    cluster.call_with_retry(0, &put("key", "value"));
    expect(cluster.server(2), "sync-pending", "critical", "so writes depend on the other members");
    let finding = expect(
        cluster.server(1),
        "member-failing",
        "warning",
        "hangs, and no other member may fail",
    );
    assert!(
        run_remedy(cluster.server(2), &finding)
            .contains("health    failing\ncritical  The disk has completed no write")
    );
    cluster.heal();
    expect_healthy(cluster.server(1));
    expect_healthy(cluster.server(2));

    assert!(cluster.fill_disk(2));
    expect(cluster.server(1), "member-failing", "warning", "is full");
    cluster.heal();
    expect_healthy(cluster.server(1));
}

/// Neither of two members has a majority, so neither repairs itself.
#[test]
fn members_whose_data_differs_are_failing_until_one_leaves() {
    let mut cluster = Cluster::of(under_test(), 2, &["--corrupt-check-time=1s"]);
    cluster.call_with_retry(1, &put("k", "right"));
    cluster.terminate(1);
    let backend = Backend::open(
        &db_path(cluster.server(1).data_dir()),
        Options { map_bytes: 1 << 20, no_fsync: false },
    )
    .unwrap();
    let row = RowFields {
        key: b"k",
        create_revision: 2,
        mod_revision: 2,
        version: 1,
        value: b"wrong",
        lease: 0,
    };
    backend
        .write(|writer| writer.put(Table::Row, &Revision::first_of(2).to_key(), &encode_row(&row)))
        .unwrap();
    drop(backend);
    cluster.spawn(1);
    expect(cluster.server(0), "corruption", "critical", "the members' data differs");
    let hashes = run_remedy(
        cluster.server(0),
        &expect(cluster.server(0), "alarm-corrupt", "critical", "compare"),
    );
    assert_eq!(hashes.lines().count(), 2, "{hashes}");
    cluster.remove(1);
    run_remedy(
        cluster.server(0),
        &expect(cluster.server(0), "alarm-corrupt", "critical", "clear it"),
    );
    expect_healthy(cluster.server(0));
}

#[test]
fn no_member_is_healthy_while_a_write_cannot_commit() {
    let mut cluster = Cluster::of(under_test(), 3, &["--election-timeout=5000"]);
    cluster.move_leader(0);
    for follower in [1, 2] {
        cluster.set_link(
            0,
            follower,
            LinkConditions { drops_full_packets: true, ..LinkConditions::HEALTHY },
        );
    }
    cluster.try_call(0, &put("large", vec![1; 8000])).unwrap_err();
    for member in 0..3 {
        let finding =
            expect(cluster.server(member), "quorum-failing", "critical", "MTU").to_string();
        assert!(finding.contains("m2 or m3") || finding.contains("m3 or m2"), "{finding}");
    }
    cluster.heal();
    for member in 0..3 {
        expect_cleared(cluster.server(member), "quorum-failing");
    }
}
