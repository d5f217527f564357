//! Fault-injection tests for clusters of real processes on a test-controlled network.
//!
//! While members are killed, paused, partitioned and replaced, the responses that clients receive
//! must form a linearizable history. The checker is [`crate::durability::linearizability`].
//!
//! `BRAMBLE_BIN=tests/oracle/bin/etcd` validates the tests themselves against real etcd members.
//! `make soak SUITE=chaos SEED=1 N=20` runs rounds of random faults. A seed replays the requests
//! and the faults, but not their timing.
//!
//! The processes and the network are in [`crate::support::cluster`].

mod chaos;
mod faults;
mod hashes;
mod load;
mod membership;
mod relay;
mod repair;
mod scenarios;
mod second_cluster;
mod second_fault;
pub mod setup;
mod start_scripts;
mod upgrade;

use bramble::pb::etcdserverpb::{MemberListRequest, RangeRequest};

use crate::support::cluster::members::{self, Address, Cluster};
use crate::support::random::Random;
use crate::support::requests::{key, put};
use crate::support::{skipped, under_test};
use faults::InjectedFault::{
    self, ClockJump, DiskFull, DiskStall, DropInbound, DropOutbound, Isolate, Kill, KillAll,
    KillAllDuringStall, Pause, Replace, Restart,
};
use faults::Role::{Follower, Leader};
use load::{Workload, under_load};

const WORKLOAD: Workload = Workload { clients: 8, watchers: 4 };
/// Number of client operations between two faults, and during each fault.
const OPERATIONS: u64 = 400;

/// Size of each member's volume: small, so that it fills quickly.
const DISK_BYTES: u64 = 96 << 20;

/// Runs [`check_faults_on`] on a new three-member cluster.
fn check_faults(name: &str, faults: &[InjectedFault]) {
    check_faults_on(name, Cluster::start(3), faults);
}

/// Injects `faults` one at a time under load, heals the cluster after each, and checks the history.
fn check_faults_on(name: &str, mut cluster: Cluster, faults: &[InjectedFault]) {
    let record = under_load(
        &mut cluster,
        WORKLOAD,
        Random::from_seed(1),
        |cluster, load, random| {
            for fault in faults {
                load.wait_for(OPERATIONS);
                println!("{name}: {fault:?}: {}", faults::describe(cluster));
                if fault.inject(cluster, random).is_err() {
                    skipped(&format!(
                        "cannot inject {fault:?}: disk faults need root, and clock jumps need libfaketime"
                    ));
                    continue;
                }
                load.wait_for(OPERATIONS);
                load.settle(cluster);
            }
        },
    );
    record.check(&format!("cluster-{name}"));
}

#[test]
fn every_member_serves_reads_and_writes() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    for member in 0..3 {
        let text = format!("by {}", members::name(member));
        cluster.call_with_retry(member, &put("a", &text));
        for reader in 0..3 {
            let response = cluster.call_with_retry(reader, &key("a"));
            assert_eq!(response.kvs[0].value, text.as_bytes(), "at {}", members::name(reader));
        }
    }
    let lists: Vec<_> = (0..3)
        .map(|member| {
            cluster.call_with_retry(member, &MemberListRequest { linearizable: true }).members
        })
        .collect();
    assert!(lists[0].len() == 3 && lists.windows(2).all(|two| two[0] == two[1]), "{lists:?}");
    assert!(
        lists[0].iter().all(|member| !member.name.is_empty() && !member.client_ur_ls.is_empty()),
        "{lists:?}"
    );
    cluster.wait_converged();
    let local = cluster.call_with_retry(leader, &RangeRequest { serializable: true, ..key("a") });
    assert_eq!(local.count, 1);
}

#[test]
fn linearizable_under_kills_pauses_and_restarts() {
    check_faults("leaders", &[Kill(Leader), Pause(Leader), Restart(Leader), Kill(Follower)]);
}

#[test]
fn linearizable_under_partitions() {
    check_faults(
        "partitions",
        &[Isolate(Leader), DropOutbound(Leader), DropInbound(Leader), Isolate(Follower)],
    );
}

#[test]
fn linearizable_under_member_replacement() {
    check_faults("replacements", &[Replace(Follower, true), Replace(Leader, false)]);
}

#[test]
fn system_linearizable_under_disk_faults_and_clock_jumps() {
    let addresses =
        [(); 3].map(|()| Address { disk: Some(DISK_BYTES), fake_clock: true, ..Address::free() });
    let faults = [
        DiskFull(Leader),
        DiskStall(Leader),
        ClockJump(Leader),
        DiskFull(Follower),
        ClockJump(Follower),
        KillAllDuringStall(Leader),
        KillAllDuringStall(Follower),
    ];
    check_faults_on("surroundings", Cluster::at(&addresses, under_test(), &[]), &faults);
}

#[test]
fn linearizable_when_all_members_are_killed() {
    check_faults("power", &[KillAll, KillAll, KillAll]);
}
