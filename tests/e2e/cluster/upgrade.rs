//! A rolling upgrade from each release, under load and with the history checked, and how the first
//! release and auth exclude each other.

// LMDB's layout depends on the word size, and the fixtures are from a 64-bit binary.
#[cfg(target_pointer_width = "64")]
mod cards;
mod forced;
mod repair;
mod space;
mod with_auth;

use std::path::PathBuf;

use bramble::pb::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthStatusRequest, MemberAddRequest,
};

use super::load::under_load;
use super::{OPERATIONS, WORKLOAD};
use crate::support::cluster::members::{Address, Cluster, name};
use crate::support::cluster::net::Id;
use crate::support::random::Random;
use crate::support::requests::{enable_auth, key, put, role_add};
use crate::support::wait::until;
use crate::support::{Code, Server, under_test};

/// The commits of the releases. The first has no auth.
const RELEASE_0_1: &str = "31b32ef";
const RELEASE_0_2: &str = "f171c9a";
const RELEASE_0_3: &str = "3f2e32f";
const RELEASE_0_4: &str = "b71f30b1";
const RELEASE_0_5: &str = "9bfe48e7";
const RELEASE_0_6: &str = "5cf61663";
const RELEASE_0_7: &str = "4e14aded";
const RELEASE_0_8: &str = "ee43edfb";
const RELEASE_0_9: &str = "26275405";

/// With so short a log, a restarted member needs a Raft snapshot.
const SHORT_LOG: &str = "--snapshot-catchup-entries=10";

/// The binary of a release, in the directory that `RELEASED_DIR` names.
fn released(commit: &str) -> PathBuf {
    let dir = std::env::var_os("RELEASED_DIR")
        .expect("set RELEASED_DIR, or run: make soak SUITE=upgrade");
    PathBuf::from(dir).join(format!("bramble-{commit}"))
}

/// One restart of a rolling upgrade.
struct Step {
    member: Id,
    /// The binary that the member runs afterwards.
    binary: PathBuf,
    /// The member that leads meanwhile, and sends the snapshot.
    leader: Id,
}

impl Step {
    /// Upgrades three members from a release. Snapshots travel in both directions between the
    /// versions.
    fn all(commit: &str) -> Vec<Step> {
        let mut steps = vec![Step { member: 0, binary: under_test(), leader: 1 }];
        // This makes the next step a rollback, which the first release does not support.
        if commit != RELEASE_0_1 {
            steps.push(Step { member: 1, binary: under_test(), leader: 0 });
        }
        steps.extend([
            Step { member: 1, binary: released(commit), leader: 0 },
            Step { member: 1, binary: under_test(), leader: 2 },
            Step { member: 2, binary: under_test(), leader: 0 },
        ]);
        steps
    }

    /// Stops the member, by SIGKILL if it is member 1, and calls `resume`. That must write more
    /// entries than the leader retains, start the member and wait for it to catch up.
    fn run(self, cluster: &mut Cluster, resume: impl FnOnce(&mut Cluster)) {
        let Step { member, binary, .. } = self;
        let before = installed_snapshots(cluster, member);
        if member == 1 {
            cluster.kill(member)
        } else {
            cluster.terminate(member)
        }
        cluster.set_binary(member, binary);
        resume(cluster);
        assert!(
            installed_snapshots(cluster, member) > before,
            "member {member} installed no snapshot"
        );
    }
}

/// Counts the log messages of every release for an installed snapshot.
fn installed_snapshots(cluster: &Cluster, member: Id) -> usize {
    let log = cluster.server(member).log();
    log.matches("installing snapshot").count()
        + log.matches("going on from a copy of the state").count()
}

fn upgrade_one_at_a_time(commit: &str) {
    let mut cluster = Cluster::of(released(commit), 3, &[SHORT_LOG]);
    let record = under_load(&mut cluster, WORKLOAD, Random::from_seed(1), |cluster, load, _| {
        if commit == RELEASE_0_2 {
            // The member that rolls back must hold no folded segment.
            cluster.add_flag(1, "--wal-page-size=16384");
        }
        for step in Step::all(commit) {
            cluster.move_leader(step.leader);
            step.run(cluster, |cluster| {
                (0..10).for_each(|_| load.wait_for(OPERATIONS));
                load.settle(cluster);
            });
            load.wait_for(OPERATIONS);
        }
    });
    // Each restart leaves requests with an unknown outcome, on which a complete search can exhaust
    // the memory.
    record.check_best_effort(&format!("cluster-upgrade-{commit}"));
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn members_upgrade_one_at_a_time_from_31b32ef() {
    upgrade_one_at_a_time(RELEASE_0_1);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn members_upgrade_one_at_a_time_from_f171c9a() {
    upgrade_one_at_a_time(RELEASE_0_2);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn members_upgrade_one_at_a_time_from_3f2e32f() {
    upgrade_one_at_a_time(RELEASE_0_3);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn members_upgrade_one_at_a_time_from_b71f30b1() {
    upgrade_one_at_a_time(RELEASE_0_4);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn members_upgrade_one_at_a_time_from_9bfe48e7() {
    upgrade_one_at_a_time(RELEASE_0_5);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn members_upgrade_one_at_a_time_from_5cf61663() {
    upgrade_one_at_a_time(RELEASE_0_6);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn members_upgrade_one_at_a_time_from_4e14aded() {
    upgrade_one_at_a_time(RELEASE_0_7);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn members_upgrade_one_at_a_time_from_ee43edfb() {
    upgrade_one_at_a_time(RELEASE_0_8);
}

#[test]
#[ignore = "builds the released binary: make test-upgrade"]
fn members_upgrade_one_at_a_time_from_26275405() {
    upgrade_one_at_a_time(RELEASE_0_9);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn linearizable_when_a_relay_target_dies_beside_9bfe48e7() {
    super::relay::check_relays_beside(&released(RELEASE_0_5));
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn linearizable_when_a_relay_target_dies_beside_5cf61663() {
    super::relay::check_relays_with(&released(RELEASE_0_6));
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn linearizable_when_a_relay_target_dies_beside_4e14aded() {
    super::relay::check_relays_with(&released(RELEASE_0_7));
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn linearizable_when_a_relay_target_dies_beside_ee43edfb() {
    super::relay::check_relays_with(&released(RELEASE_0_8));
}

#[test]
#[ignore = "builds the released binary: make test-upgrade"]
fn linearizable_when_a_relay_target_dies_beside_26275405() {
    super::relay::check_relays_with(&released(RELEASE_0_9));
}

/// Only upgraded members fail over early, and only they may send a forwarded proposal again.
#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn silent_leaders_are_replaced_during_an_upgrade_with_default_timeouts() {
    let mut cluster =
        Cluster::with_default_timeouts(&[(); 3].map(|()| Address::free()), released(RELEASE_0_1));
    let record = under_load(&mut cluster, WORKLOAD, Random::from_seed(2), |cluster, load, _| {
        // The silent leader is upgraded with released followers, released with upgraded ones, and
        // upgraded like them.
        for (member, leader) in [(0, 0), (1, 2), (2, 1)] {
            cluster.terminate(member);
            cluster.set_binary(member, under_test());
            load.settle(cluster);
            cluster.move_leader(leader);
            load.wait_for(OPERATIONS);
            cluster.pause(leader);
            assert_ne!(cluster.leader(), leader);
            load.settle(cluster);
            load.wait_for(OPERATIONS);
        }
    });
    record.check("cluster-upgrade-failover");
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn auth_waits_until_even_the_learners_are_upgraded() {
    let mut cluster = Cluster::of(under_test(), 1, &[]);
    let learner = cluster.prepare(Address::free());
    cluster.set_binary(learner, released(RELEASE_0_1));
    cluster.join(learner, true);
    let client = cluster.server(0).client();
    let refusal = until("the learner to respond", || {
        Some(client.fail(&role_add("r"))).filter(|s| !s.message.contains("unreachable"))
    });
    assert_eq!(refusal.code, Code::FailedPrecondition);
    assert!(
        refusal
            .message
            .contains(&format!("member {:x} runs a release without it", cluster.id(learner))),
        "{refusal:?}"
    );
    cluster.terminate(learner);
    cluster.set_binary(learner, under_test());
    cluster.spawn(learner);
    cluster.call_with_retry(0, &role_add("r"));
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn released_member_cannot_join_a_cluster_with_auth() {
    let mut cluster =
        Cluster::of(under_test(), 1, &["--bcrypt-cost=4", "--snapshot-catchup-entries=1"]);
    let root = enable_auth(&cluster.server(0).client());
    (0..20).for_each(|_| drop(root.call(&put("secret", "value"))));
    let old = cluster.prepare(Address::free());
    root.call(&MemberAddRequest {
        peer_ur_ls: vec![cluster.peer_url(old).to_owned()],
        is_learner: true,
    });
    let initial =
        [0, old].map(|member| format!("{}={}", name(member), cluster.peer_url(member))).join(",");
    cluster.add_flag(old, &format!("--initial-cluster={initial}"));
    cluster.add_flag(old, "--initial-cluster-state=existing");
    cluster.set_binary(old, released(RELEASE_0_1));
    cluster.spawn(old);
    until("the released member to reject the snapshot", || {
        cluster.server(old).log().contains("another version").then_some(())
    });
    let read = cluster.try_call(
        old,
        &bramble::pb::etcdserverpb::RangeRequest { serializable: true, ..key("secret") },
    );
    assert!(read.iter().all(|response| response.kvs.is_empty()), "{read:?}");
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn rollback_works_only_until_auth_is_used() {
    let mut server = Server::builder().env("ETCD_WAL_PAGE_SIZE", "0").start();
    let client = server.client();
    client.call(&put("k", "v"));
    client.call(&AuthStatusRequest {});
    client.call(&AuthDisableRequest {});
    client.fail(&AuthEnableRequest {});
    server.kill();
    server.set_binary(released(RELEASE_0_1));
    server.restart();
    assert_eq!(server.client().call(&key("k")).kvs[0].value, "v");
    server.terminate();

    server.set_binary(under_test());
    server.restart();
    server.client().call(&role_add("r"));
    // The role is first only in the WAL, and then in the checkpoint.
    server.kill();
    for complaint in ["newer", "format 2"] {
        server.set_binary(released(RELEASE_0_1));
        server.spawn();
        until("the released binary to exit", || server.has_exited().then_some(()));
        server.kill();
        assert!(server.log().contains(complaint), "{}", server.log());
        server.set_binary(under_test());
        server.restart();
        server.terminate();
    }
}
