//! A corrupt member heals from peers that run another release, under load and with the history
//! checked.

use std::path::{Path, PathBuf};

use super::{OPERATIONS, SHORT_LOG, WORKLOAD, installed_snapshots, released, under_load};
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
#[ignore = "needs the last release's binary: make test-upgrade"]
fn upgraded_member_heals_among_released_members() {
    assert_heals(under_test(), released(), "cluster-repair-upgraded");
}

#[test]
#[ignore = "needs the last release's binary: make test-upgrade"]
fn released_member_heals_among_upgraded_members() {
    assert_heals(released(), under_test(), "cluster-repair-released");
}
