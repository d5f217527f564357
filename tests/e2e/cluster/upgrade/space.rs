//! A full store, or a bad card, in a cluster that still has a member of the last release.

use super::released;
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

#[test]
#[ignore = "needs the last release's binary: make test-upgrade"]
fn full_store_admits_cleanup() {
    let mut cluster = Cluster::of(released(), 3, &[QUOTA, AUTO_DISARM]);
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
    until_slowly("the cleanup to be admitted", || {
        is_admitted(&client, &update(&client, COMPACTION_KEY, "1")).then_some(())
    });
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
#[ignore = "needs the last release's binary: make test-upgrade"]
fn linearizable_under_disk_faults() {
    let addresses = [(); 3].map(|()| Address { disk: Some(DISK_BYTES), ..Address::free() });
    let mut cluster = Cluster::at(&addresses, under_test(), &[]);
    cluster.terminate(0);
    cluster.set_binary(0, released());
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
    check_faults_on("mixed-cards", cluster, &faults);
}
