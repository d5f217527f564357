//! A restored or forced member does not serve beside a majority of its former cluster, and does
//! that majority no harm.

use std::fs;
use std::path::Path;

use bramble::pb::etcdserverpb::{LeaseGrantRequest, MemberListRequest};

use crate::support::cluster::members::{Cluster, until_slowly};
use crate::support::cluster::net::Id;
use crate::support::corruption::store_files;
use crate::support::requests::{key, put};
use crate::support::{command, under_test};

const SECOND_CLUSTER: &str = "refusing to serve a second cluster";

/// Three members. Member 0 is stopped, and lacks the key `newer`.
fn cluster_with_stale_member(snapshot: &Path) -> Cluster {
    let mut cluster = Cluster::start(3);
    cluster.call_with_retry(0, &put("older", ""));
    cluster.wait_converged();
    save(&cluster, snapshot);
    cluster.terminate(0);
    cluster.call_with_retry(1, &put("newer", ""));
    cluster
}

/// Saves the store of member 0.
fn save(cluster: &Cluster, snapshot: &Path) {
    let endpoint = cluster.server(0).url();
    command::run(
        &under_test(),
        &["--endpoints", &endpoint, "snapshot", "save", snapshot.to_str().unwrap()],
    )
    .success();
}

/// Replaces the store of member 0 with `snapshot`.
fn restore(cluster: &mut Cluster, snapshot: &Path, flags: &[&str]) {
    restore_member(cluster, 0, snapshot, flags);
}

fn restore_member(cluster: &mut Cluster, member: Id, snapshot: &Path, flags: &[&str]) {
    cluster.wipe(member);
    let own = cluster.server(member).restore_flags();
    command::run(
        &under_test(),
        &[&["snapshot", "restore", snapshot.to_str().unwrap()], &own[..], flags].concat(),
    )
    .success();
}

/// Waits until member 0 exits with `message`, and asserts that the others serve their data.
#[track_caller]
fn assert_yields(cluster: &mut Cluster, message: &str) {
    cluster.wait_exited(0);
    let log = cluster.server(0).log();
    assert!(log.lines().last().unwrap().contains(message), "{log}");
    for member in [1, 2] {
        assert_eq!(cluster.call_with_retry(member, &key("newer")).count, 1);
        assert_eq!(
            cluster
                .call_with_retry(member, &MemberListRequest { linearizable: true })
                .members
                .len(),
            3
        );
        assert!(
            !cluster.server(member).log().contains("removed"),
            "{}",
            cluster.server(member).log()
        );
    }
}

/// Starts member 0, and asserts that it exits with `message` before it serves or changes its store.
#[track_caller]
fn assert_is_refused(cluster: &mut Cluster, message: &str) {
    let before = store_files(cluster.server(0).data_dir());
    cluster.spawn(0);
    assert_yields(cluster, message);
    assert!(before == store_files(cluster.server(0).data_dir()));
}

/// Member 0, without the key `lacked`, starts a cluster of its own while the others are down.
/// It yields once they are back, and keeps its writes.
fn check_majority_returns(cluster: &mut Cluster, lacked: &str) {
    cluster.running().into_iter().for_each(|member| cluster.kill(member));
    cluster.spawn(0);
    cluster.call_with_retry(0, &put("own", ""));
    cluster.spawn(1);
    until_slowly("the refusal", || {
        cluster.server(1).log().contains("cannot connect to peer, retrying: the peer").then_some(())
    });
    cluster.call_with_retry(0, &put("beside a minority", ""));
    cluster.spawn(2);
    assert_yields(cluster, SECOND_CLUSTER);

    // The end of that quorum is no choice of the operator, and neither is a flag that is still set.
    cluster.kill(2);
    cluster.spawn(0);
    let marker = cluster.server(0).data_dir().join("member/verdict.rival");
    cluster.server(0).wait_for_phase(&format!("stop the others, and delete {}", marker.display()));
    fs::remove_file(marker).unwrap();
    cluster.wait_exited(0);
    cluster.add_flag(0, "--force-new-cluster=false");
    cluster.spawn(0);
    assert_eq!(
        ["older", lacked, "own"].map(|name| cluster.call_with_retry(0, &key(name)).count),
        [1, 0, 1]
    );
}

#[test]
fn forced_member_yields_to_the_majority() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = cluster_with_stale_member(&dir.path().join("backup.db"));
    cluster.add_flag(0, "--force-new-cluster");
    assert_is_refused(&mut cluster, "refusing to force a new cluster");
    cluster.add_flag(0, "--force-new-cluster=false");
    cluster.spawn(0);
    assert_eq!(cluster.call_with_retry(0, &key("newer")).count, 1, "it is still a member");

    cluster.terminate(0);
    cluster.call_with_retry(1, &put("newest", ""));
    cluster.add_flag(0, "--force-new-cluster");
    check_majority_returns(&mut cluster, "newest");
}

#[test]
fn restored_member_yields_to_the_majority() {
    let dir = tempfile::tempdir().unwrap();
    let snapshot = dir.path().join("backup.db");
    let mut cluster = cluster_with_stale_member(&snapshot);
    let alone = format!("--initial-cluster=m1={}", cluster.peer_url(0));
    // The first two have the ids of the running cluster.
    let bump = ["--bump-revision=1000000000", "--mark-compacted"];
    for flags in [&[][..], &bump, &["--initial-cluster-token=new"], &[&alone]] {
        restore(&mut cluster, &snapshot, flags);
        assert_is_refused(&mut cluster, SECOND_CLUSTER);
    }
    fs::remove_file(cluster.server(0).data_dir().join("member/verdict.rival")).unwrap();
    check_majority_returns(&mut cluster, "newer");

    // With the old ids, it exits when the leader turns out to lack the restored index.
    cluster.running().into_iter().for_each(|member| cluster.kill(member));
    restore(&mut cluster, &snapshot, &bump);
    cluster.spawn(0);
    until_slowly("the start", || cluster.server(0).log().contains("starting member").then_some(()));
    [1, 2].into_iter().for_each(|member| cluster.spawn(member));
    // Raft or the search for a rival may notice first.
    assert_yields(&mut cluster, "continue with their data");
    let has_conflict = cluster.server(0).data_dir().join("member/verdict.conflict").exists();
    cluster.spawn(0);
    if has_conflict {
        cluster.server(0).wait_for_phase("committed writes that the other members lack");
    } else {
        assert_yields(&mut cluster, SECOND_CLUSTER);
    }
}

/// Member 0 is restored from a newer backup than the others. Their log passes its index, but their
/// revision does not.
#[test]
fn snapshot_with_a_lower_revision_is_a_conflict() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster::of(under_test(), 3, &["--snapshot-count=5", "--snapshot-catchup-entries=5"]);
    let snapshots = ["older.db", "newer.db"].map(|name| {
        (0..10).for_each(|_| _ = cluster.call_with_retry(0, &put(name, "")));
        let snapshot = dir.path().join(name);
        save(&cluster, &snapshot);
        snapshot
    });
    (0..3).for_each(|member| cluster.kill(member));
    for (member, snapshot) in [(0, &snapshots[1]), (1, &snapshots[0]), (2, &snapshots[0])] {
        restore_member(&mut cluster, member, snapshot, &[]);
    }
    [1, 2].into_iter().for_each(|member| cluster.spawn(member));
    cluster.call_with_retry(1, &put("newer", ""));
    (0..60).for_each(|_| _ = cluster.call_with_retry(1, &LeaseGrantRequest { id: 0, ttl: 600 }));
    // The leader's first append may still be queued for member 0, and would conflict before the
    // snapshot does. A restart empties that queue.
    [1, 2].into_iter().for_each(|member| cluster.kill(member));
    [1, 2].into_iter().for_each(|member| cluster.spawn(member));
    cluster.call_with_retry(1, &key("newer"));

    cluster.spawn(0);
    assert_yields(
        &mut cluster,
        "it holds committed writes that the other members lack. The leader's snapshot has revision",
    );
    assert!(cluster.server(0).data_dir().join("member/verdict.conflict").exists());
}
