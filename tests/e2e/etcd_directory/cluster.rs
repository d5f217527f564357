//! Clusters of etcd whose members are all stopped and then started as Bramble.

use bramble::pb::etcdserverpb::HashKvRequest;

use super::load::write_until_stopped;
use super::*;
use crate::support::cluster::members::{Address, Cluster};
use crate::support::dataset::dump;
use crate::support::requests::*;

fn populated_cluster(etcd: &str, size: usize, flags: &[&str]) -> Cluster {
    // An unplanned election would fail a request of `populate` or `dump`, which do not retry.
    let cluster = Cluster::of(oracle(etcd), size, &[&["--election-timeout=3000"], flags].concat());
    populate(&cluster.server(cluster.leader()).client());
    cluster.wait_converged();
    cluster
}

fn spawn_bramble(cluster: &mut Cluster, member: usize) {
    cluster.set_binary(member, under_test());
    cluster.spawn(member);
}

/// Stops all members under load. Each must then have what etcd has after a restart, up to the last
/// acknowledged revision. The election decides about later entries.
fn assert_converts(etcd: &str, size: usize, stop: Stop, flags: &[&str]) {
    let mut cluster = populated_cluster(etcd, size, flags);
    let writers = (0..size).map(|member| cluster.server(member).client()).collect();
    let acknowledged = write_until_stopped(writers, false, || match stop {
        Stop::Terminate => (0..size).for_each(|member| cluster.terminate(member)),
        Stop::Kill => {
            (0..size).for_each(|member| cluster.pause(member));
            (0..size).for_each(|member| cluster.kill(member));
        }
    });
    let describe = |cluster: &Cluster, member| {
        let hash =
            cluster.call_with_retry(member, &HashKvRequest { revision: acknowledged.revision() });
        (identity(&cluster.server(member).client()), hash.hash, hash.compact_revision)
    };
    let copies = tempfile::tempdir().unwrap();
    let copy = |member: usize| copies.path().join(member.to_string());
    (0..size).for_each(|member| copy_dir(cluster.server(member).data_dir(), &copy(member)));
    (0..size).for_each(|member| cluster.spawn(member));
    cluster.wait_ready();
    let expected: Vec<_> = (0..size).map(|member| describe(&cluster, member)).collect();
    (0..size).for_each(|member| cluster.kill(member));
    for member in 0..size {
        copy_dir(&copy(member), cluster.server(member).data_dir());
        spawn_bramble(&mut cluster, member);
    }
    cluster.wait_ready();
    for (member, expected) in expected.iter().enumerate() {
        assert_eq!(describe(&cluster, member), *expected, "{etcd}");
        assert!(cluster.server(member).log().contains("hash check after the conversion passed"));
    }
    acknowledged.assert_present(&cluster.server(0).client());
    cluster.call_with_retry(1, &put("later", "write"));
    cluster.wait_converged();
}

#[test]
fn three_members_killed_under_load() {
    assert_converts("etcd", 3, Stop::Kill, &[]);
}

#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_five_members() {
    assert_converts("etcd", 5, Stop::Kill, &RARE_COMMITS);
    assert_converts("etcd", 5, Stop::Terminate, &[]);
}

#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_three_members_of_older_releases() {
    for etcd in OLDER_ETCDS {
        assert_converts(etcd, 3, Stop::Kill, &["--snapshot-count=20"]);
        assert_converts(etcd, 3, Stop::Terminate, &[]);
    }
}

#[test]
#[ignore = "soak test: make soak SUITE=migrate"]
fn soak_changed_membership_is_kept() {
    for etcd in [&OLDER_ETCDS[..], &["etcd"]].concat() {
        let mut cluster =
            populated_cluster(etcd, 3, &["--snapshot-count=10", "--strict-reconfig-check=false"]);
        let voter = cluster.prepare(Address::free());
        let learner = cluster.prepare(Address::free());
        cluster.join(voter, true);
        cluster.promote(voter);
        cluster.remove(0);
        cluster.kill(0);
        cluster.join(learner, true);
        let revision = cluster.call_with_retry(1, &put("last", "write")).revision();
        until("the learner to catch up", || {
            cluster.status(learner)?.header.filter(|header| header.revision >= revision)
        });
        let expected = (identity(&cluster.server(1).client()), dump(&cluster.server(1).client()));
        (1..5).for_each(|member| cluster.terminate(member));
        (1..5).for_each(|member| spawn_bramble(&mut cluster, member));
        let has_passed = |member| {
            cluster.server(member).log().contains("hash check after the conversion passed")
        };
        until("every member to pass the hash check", || (1..5).all(has_passed).then_some(()));
        assert_eq!(
            (identity(&cluster.server(1).client()), dump(&cluster.server(1).client())),
            expected,
            "{etcd}"
        );
    }
}

#[test]
fn running_etcd_is_reported_and_a_lagging_member_catches_up_later() {
    let mut cluster = populated_cluster("etcd", 3, &[]);
    cluster.terminate(2);
    let before = fingerprint(cluster.server(2).data_dir());
    spawn_bramble(&mut cluster, 2);
    cluster.wait_exited(2);
    assert!(cluster.server(2).log().contains("etcd is still running on another member"));
    assert_eq!(fingerprint(cluster.server(2).data_dir()), before);

    (0..20).for_each(|n| drop(cluster.call_with_retry(0, &put("missed", n.to_string()))));
    let expected = dump(&cluster.server(0).client());
    (0..2).for_each(|member| cluster.kill(member));
    // The lagging member waits alone, and must still compare hashes after a restart.
    spawn_bramble(&mut cluster, 2);
    until("the conversion", || {
        cluster.server(2).log().contains("waiting for a majority").then_some(())
    });
    cluster.kill(2);
    [2, 0].into_iter().for_each(|member| spawn_bramble(&mut cluster, member));
    cluster.wait_ready();
    spawn_bramble(&mut cluster, 1);
    cluster.wait_ready();
    (0..3).for_each(|member| assert_eq!(dump(&cluster.server(member).client()), expected));
    let log = cluster.server(2).log();
    assert!(
        log.contains("hash check after the conversion passed")
            && !log.contains("installing snapshot")
    );
}

#[test]
fn member_with_other_data_does_not_serve() {
    let mut cluster = populated_cluster("etcd", 3, &[]);
    cluster.call_with_retry(0, &put("key", "original value"));
    cluster.wait_converged();
    // A clean shutdown commits the database. Its pages have no checksums.
    cluster.terminate(0);
    (1..3).for_each(|member| cluster.kill(member));
    let path = cluster.server(0).data_dir().join("member/snap/db");
    let mut db = fs::read(&path).unwrap();
    let found: Vec<usize> =
        (0..db.len()).filter(|at| db[*at..].starts_with(b"original value")).collect();
    found.into_iter().for_each(|at| db[at] = b'O');
    fs::write(path, db).unwrap();
    (0..3).for_each(|member| spawn_bramble(&mut cluster, member));
    cluster.wait_exited(0);
    assert!(
        cluster
            .server(0)
            .log()
            .contains("found data inconsistency with peers after its conversion")
    );
    cluster.wait_ready();
    assert_eq!(cluster.call_with_retry(1, &key("key")).kvs[0].value, "original value");
}

#[test]
fn force_new_cluster_keeps_the_last_acknowledged_write() {
    let mut cluster = populated_cluster("etcd", 3, &RARE_COMMITS);
    cluster.call_with_retry(0, &put("last", "write"));
    let expected = dump(&cluster.server(0).client());
    (0..3).for_each(|member| cluster.kill(member));
    let survivor = Server::builder()
        .data_dir(cluster.server(0).data_dir().to_owned())
        .flag("--force-new-cluster")
        .start();
    assert_eq!(dump(&survivor.client()), expected);
    let members = survivor.client().call(&MemberListRequest { linearizable: true }).members;
    assert_eq!(members.iter().map(|member| member.id).collect::<Vec<_>>(), [cluster.id(0)]);
}
