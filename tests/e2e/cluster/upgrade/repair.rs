//! A corrupt member heals from peers that run another release, under load and with the history
//! checked.

use std::path::{Path, PathBuf};

use super::{
    OPERATIONS, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, RELEASE_0_8,
    RELEASE_0_9, SHORT_LOG, WORKLOAD, installed_snapshots, released, under_load,
};
use crate::support::cluster::members::Cluster;
use crate::support::cluster::net::Id;
use crate::support::corruption::{db_path, ruin, ruin_wal};
use crate::support::http::get;
use crate::support::random::Random;
use crate::support::under_test;
use crate::support::wait::until;

const DAMAGED: Id = 2;
const DAMAGES: [fn(&Path); 2] =
    [|dir| ruin(&db_path(dir)), |dir| ruin_wal(&dir.join("member/wal"))];

fn assert_heals(binary: PathBuf, peers_binary: PathBuf, name: &str) {
    let mut cluster = Cluster::of(peers_binary, 3, &[SHORT_LOG]);
    let record = under_load(&mut cluster, WORKLOAD, Random::from_seed(3), |cluster, load, _| {
        cluster.set_binary(DAMAGED, binary.clone());
        // After a Raft snapshot, the member's WAL alone cannot rebuild its checkpoint.
        let before = installed_snapshots(cluster, DAMAGED);
        while installed_snapshots(cluster, DAMAGED) == before {
            cluster.terminate(DAMAGED);
            (0..10).for_each(|_| load.wait_for(OPERATIONS));
            load.settle(cluster);
        }
        for (count, damage) in (1..).zip(DAMAGES) {
            cluster.kill(DAMAGED);
            damage(cluster.server(DAMAGED).data_dir());
            cluster.spawn(DAMAGED);
            cluster.wait_ready();
            cluster.learn_ids();
            load.wait_for(OPERATIONS);
            load.settle(cluster);
            assert_eq!(cluster.current_members().len(), 3);
            let is_repaired =
                |metrics: &String| metrics.contains("\nbramble_corruption_unrepaired 0\n");
            let metrics = until("the repair", || {
                Some(get(cluster.server(DAMAGED), "/metrics").body).filter(is_repaired)
            });
            assert!(
                metrics.contains(&format!("\nbramble_corruptions_total {count}\n")),
                "{metrics}"
            );
        }
        // Writes now need the healed member's vote.
        cluster.kill(0);
        load.wait_for(OPERATIONS);
    });
    record.check_best_effort(name);
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn upgraded_member_heals_among_members_of_3f2e32f() {
    assert_heals(under_test(), released(RELEASE_0_3), "cluster-repair-upgraded");
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn member_of_3f2e32f_heals_among_upgraded_members() {
    assert_heals(released(RELEASE_0_3), under_test(), "cluster-repair-released");
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn upgraded_member_heals_among_members_of_b71f30b1() {
    assert_heals(under_test(), released(RELEASE_0_4), "cluster-repair-upgraded-b71f30b1");
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn member_of_b71f30b1_heals_among_upgraded_members() {
    assert_heals(released(RELEASE_0_4), under_test(), "cluster-repair-released-b71f30b1");
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn upgraded_member_heals_among_members_of_9bfe48e7() {
    assert_heals(under_test(), released(RELEASE_0_5), "cluster-repair-upgraded-9bfe48e7");
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn upgraded_member_heals_among_members_of_5cf61663() {
    assert_heals(under_test(), released(RELEASE_0_6), "cluster-repair-upgraded-5cf61663");
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn upgraded_member_heals_among_members_of_4e14aded() {
    assert_heals(under_test(), released(RELEASE_0_7), "cluster-repair-upgraded-4e14aded");
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn upgraded_member_heals_among_members_of_ee43edfb() {
    assert_heals(under_test(), released(RELEASE_0_8), "cluster-repair-upgraded-ee43edfb");
}

#[test]
#[ignore = "builds the released binary: make test-upgrade"]
fn upgraded_member_heals_among_members_of_26275405() {
    assert_heals(under_test(), released(RELEASE_0_9), "cluster-repair-upgraded-26275405");
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn member_of_9bfe48e7_heals_among_upgraded_members() {
    assert_heals(released(RELEASE_0_5), under_test(), "cluster-repair-released-9bfe48e7");
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn member_of_5cf61663_heals_among_upgraded_members() {
    assert_heals(released(RELEASE_0_6), under_test(), "cluster-repair-released-5cf61663");
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn member_of_4e14aded_heals_among_upgraded_members() {
    assert_heals(released(RELEASE_0_7), under_test(), "cluster-repair-released-4e14aded");
}

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn member_of_ee43edfb_heals_among_upgraded_members() {
    assert_heals(released(RELEASE_0_8), under_test(), "cluster-repair-released-ee43edfb");
}

#[test]
#[ignore = "builds the released binary: make test-upgrade"]
fn member_of_26275405_heals_among_upgraded_members() {
    assert_heals(released(RELEASE_0_9), under_test(), "cluster-repair-released-26275405");
}
