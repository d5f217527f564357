//! A rolling upgrade from the first release, under load and with the history checked.

use super::load::under_load;
use super::{OPERATIONS, WORKLOAD};
use crate::support::cluster::members::Cluster;
use crate::support::random::Random;
use crate::support::{released, under_test};

#[test]
#[ignore = "builds the released binary: make soak SUITE=upgrade"]
fn members_upgrade_one_at_a_time() {
    // With so short a log, a restarted member needs a Raft snapshot.
    let mut cluster = Cluster::of(released(), 3, &["--snapshot-catchup-entries=10"]);
    let record = under_load(&mut cluster, WORKLOAD, Random::from_seed(1), |cluster, load, _| {
        // The second step restarts a released member under an upgraded leader, so snapshots travel in both directions.
        for (member, binary, leader) in [(0, under_test(), 1), (1, released(), 0), (1, under_test(), 2), (2, under_test(), 0)] {
            cluster.move_leader(leader);
            let snapshots = |cluster: &Cluster| {
                cluster
                    .server(member)
                    .log()
                    .replace("going on from a copy of the state", "installing snapshot")
                    .matches("installing snapshot")
                    .count()
            };
            let before = snapshots(cluster);
            if member == 1 {
                cluster.kill(member)
            } else {
                cluster.terminate(member)
            }
            (0..10).for_each(|_| load.wait_for(OPERATIONS));
            cluster.set_binary(member, binary);
            load.settle(cluster);
            assert!(snapshots(cluster) > before, "member {member} installed no snapshot");
            load.wait_for(OPERATIONS);
        }
    });
    record.check("cluster-upgrade");
}
