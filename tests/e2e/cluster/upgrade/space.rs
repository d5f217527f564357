//! A full store, or a bad card, in a cluster that still has a member of an earlier release.

use super::{
    RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, RELEASE_0_8, RELEASE_0_9,
    released,
};
use crate::e2e::cluster::faults::InjectedFault::{
    DiskFull, DiskStall, KillAllDuringStall, TransferLeadership,
};
use crate::e2e::cluster::faults::Role::{Follower, Leader};
use crate::e2e::cluster::{DISK_BYTES, check_faults_on};
use crate::e2e::serving::cleanup::{COMPACTION_KEY, is_admitted, update};
use crate::e2e::serving::nospace::{AUTO_DISARM, QUOTA, exceed_quota};
use crate::support::cluster::members::{Address, Cluster, until_slowly};
use crate::support::requests::{delete_range, put};
use crate::support::under_test;

/// `admits_cleanup` says whether the release can apply Kubernetes's cleanup under the alarm.
fn assert_full_store_recovers(commit: &str, admits_cleanup: bool) {
    let mut cluster = Cluster::of(released(commit), 3, &[QUOTA, AUTO_DISARM]);
    for member in [0, 1] {
        cluster.terminate(member);
        cluster.set_binary(member, under_test());
        cluster.spawn(member);
        cluster.wait_ready();
    }
    cluster.move_leader(0);
    let client = cluster.server(0).client();
    client.call(&put(COMPACTION_KEY, "0"));
    exceed_quota(&client);
    let try_cleanup = || is_admitted(&client, &update(&client, COMPACTION_KEY, "1"));
    if admits_cleanup {
        until_slowly("the members to report their releases", || try_cleanup().then_some(()));
    } else {
        assert!(!try_cleanup());
    }
    client.call(&delete_range("key", "key999"));
    until_slowly("writes to resume", || {
        cluster.move_leader(0);
        client
            .try_call(&update(&client, COMPACTION_KEY, "1"))
            .and_then(|_| client.try_call(&put("new", "1")))
            .ok()
    });
    cluster.wait_converged();
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn full_store_recovers_without_new_entries_beside_3f2e32f() {
    assert_full_store_recovers(RELEASE_0_3, false);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn full_store_admits_cleanup_beside_b71f30b1() {
    assert_full_store_recovers(RELEASE_0_4, true);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn full_store_admits_cleanup_beside_9bfe48e7() {
    assert_full_store_recovers(RELEASE_0_5, true);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn full_store_admits_cleanup_beside_5cf61663() {
    assert_full_store_recovers(RELEASE_0_6, true);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn full_store_admits_cleanup_beside_4e14aded() {
    assert_full_store_recovers(RELEASE_0_7, true);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn full_store_admits_cleanup_beside_ee43edfb() {
    assert_full_store_recovers(RELEASE_0_8, true);
}

#[test]
#[ignore = "builds the released binary: make test-upgrade"]
fn full_store_admits_cleanup_beside_26275405() {
    assert_full_store_recovers(RELEASE_0_9, true);
}

fn assert_linearizable_under_disk_faults(commit: &str) {
    let addresses = [(); 3].map(|()| Address { disk: Some(DISK_BYTES), ..Address::free() });
    let mut cluster = Cluster::at(&addresses, under_test(), &[]);
    cluster.terminate(0);
    cluster.set_binary(0, released(commit));
    cluster.spawn(0);
    cluster.wait_ready();
    cluster.move_leader(0);
    let faults = [
        DiskStall(Follower),
        DiskFull(Follower),
        TransferLeadership,
        KillAllDuringStall(Leader),
        KillAllDuringStall(Follower),
    ];
    check_faults_on(&format!("mixed-cards-{commit}"), cluster, &faults);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn linearizable_under_disk_faults_beside_b71f30b1() {
    assert_linearizable_under_disk_faults(RELEASE_0_4);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn linearizable_under_disk_faults_beside_9bfe48e7() {
    assert_linearizable_under_disk_faults(RELEASE_0_5);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn linearizable_under_disk_faults_beside_5cf61663() {
    assert_linearizable_under_disk_faults(RELEASE_0_6);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn linearizable_under_disk_faults_beside_4e14aded() {
    assert_linearizable_under_disk_faults(RELEASE_0_7);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn linearizable_under_disk_faults_beside_ee43edfb() {
    assert_linearizable_under_disk_faults(RELEASE_0_8);
}

#[test]
#[ignore = "builds the released binary: make test-upgrade"]
fn linearizable_under_disk_faults_beside_26275405() {
    assert_linearizable_under_disk_faults(RELEASE_0_9);
}
