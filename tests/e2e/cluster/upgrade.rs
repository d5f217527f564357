//! A rolling upgrade from the last release, under load and with the history checked.

// LMDB's layout depends on the word size, and the fixtures are from a 64-bit binary.
#[cfg(target_pointer_width = "64")]
mod cards;
mod repair;
mod space;
mod with_auth;

use std::path::PathBuf;

use super::load::under_load;
use super::{OPERATIONS, WORKLOAD};
use crate::e2e::health::{expect, expect_cleared};
use crate::support::cluster::members::Cluster;
use crate::support::cluster::net::Id;
use crate::support::random::Random;
use crate::support::under_test;

/// With so short a log, a restarted member needs a Raft snapshot.
const SHORT_LOG: &str = "--snapshot-catchup-entries=10";

/// The binary of the last release, which `RELEASED_BIN` names.
fn released() -> PathBuf {
    std::env::var_os("RELEASED_BIN").expect("set RELEASED_BIN, or run: make test-upgrade").into()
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
    /// Upgrades three members, and rolls one back on the way. Snapshots travel in both directions
    /// between the versions.
    fn all() -> [Step; 5] {
        [
            Step { member: 0, binary: under_test(), leader: 1 },
            Step { member: 1, binary: under_test(), leader: 0 },
            Step { member: 1, binary: released(), leader: 0 },
            Step { member: 1, binary: under_test(), leader: 2 },
            Step { member: 2, binary: under_test(), leader: 0 },
        ]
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

/// Counts the Raft snapshots that a member has installed, according to its log.
fn installed_snapshots(cluster: &Cluster, member: Id) -> usize {
    cluster.server(member).log().matches("installing snapshot").count()
}

#[test]
#[ignore = "needs the last release's binary: make test-upgrade"]
fn members_upgrade_one_at_a_time() {
    let mut cluster = Cluster::of(released(), 3, &[SHORT_LOG]);
    let record = under_load(&mut cluster, WORKLOAD, Random::from_seed(1), |cluster, load, _| {
        for (number, step) in Step::all().into_iter().enumerate() {
            if number > 0 {
                expect(cluster.server(0), "mixed-versions", "warning", "one board at a time");
            }
            cluster.move_leader(step.leader);
            step.run(cluster, |cluster| {
                (0..10).for_each(|_| load.wait_for(OPERATIONS));
                load.settle(cluster);
            });
            load.wait_for(OPERATIONS);
        }
        expect_cleared(cluster.server(0), "mixed-versions");
    });
    // Each restart leaves requests with an unknown outcome, on which a complete search can exhaust
    // the memory.
    record.check_best_effort("cluster-upgrade");
}

#[test]
#[ignore = "needs the last release's binary: make test-upgrade"]
fn linearizable_when_a_relay_target_dies() {
    super::relay::check_relays_with(&released());
}
