//! Rounds of random, sometimes overlapping faults: `make soak SUITE=chaos SEED= N=`.
//!
//! Disk faults need root and clock jumps need libfaketime. Cluster setup reports a missing
//! prerequisite through [`crate::support::skipped`].

use crate::support::random::Random;
use crate::support::under_test;

use super::faults::{InjectedFault, Unsupported, describe};
use super::load::{Workload, under_load};
use crate::support::cluster::members::{Address, Cluster};

/// Size of each member's volume. etcd alone takes 128 MB of it.
const DISK_BYTES: u64 = 320 << 20;

/// Number of faults per round.
const FAULTS_PER_ROUND: usize = 8;

/// Runs one round and checks its history.
fn run_round(seed: u64) {
    let mut random = Random::from_seed(seed);
    let size = if random.below(3) == 0 { 5 } else { 3 };
    // With the smaller settings, a lagging member soon falls behind the Raft log and needs a
    // snapshot.
    let (count, catch_up) = [(10_000, 5_000), (100, 10), (20, 5)][random.below(3) as usize];
    let flags =
        [format!("--snapshot-count={count}"), format!("--snapshot-catchup-entries={catch_up}")];
    println!("chaos: replay with SEED={seed} N=1: {size} members, {flags:?}");
    // In half of the rounds, each member has its own volume.
    let disk = (random.below(2) == 0).then_some(DISK_BYTES);
    let addresses: Vec<Address> =
        (0..size).map(|_| Address { disk, fake_clock: true, ..Address::free() }).collect();
    let mut cluster = Cluster::at(&addresses, under_test(), &flags.each_ref().map(String::as_str));
    let workload = Workload { clients: 10, watchers: 5 };
    let record = under_load(&mut cluster, workload, random.fork(), |cluster, load, random| {
        let mut active_faults = 0;
        for _ in 0..FAULTS_PER_ROUND {
            load.wait_for(100 + random.below(400));
            let fault = InjectedFault::any(random);
            // Allow as many concurrent faults as a quorum survives, and occasionally one more.
            if fault.needs_healthy_cluster()
                || active_faults == size / 2 && random.below(6) > 0
                || cluster.running().len() < 2
            {
                if random.below(2) == 0 {
                    cluster.reset_connections();
                }
                load.settle(cluster);
                active_faults = 0;
            }
            println!("chaos: {fault:?}: {}", describe(cluster));
            if let Err(Unsupported { member }) = fault.inject(cluster, random) {
                // The schedule is drawn without regard to the round's volumes, so it can hold
                // faults that do not apply.
                println!(
                    "chaos: member {member} has no volume or fake clock for {fault:?}; pausing it instead"
                );
                cluster.pause(member);
            }
            active_faults += 1;
        }
        load.wait_for(100 + random.below(400));
    });
    record.check_best_effort(&format!("chaos-{seed}"));
}

/// Runs `N` rounds with consecutive seeds, starting at `SEED`.
#[test]
#[ignore = "soak test: make soak SUITE=chaos SEED= N="]
fn soak_linearizable_under_random_faults() {
    let number = |name: &str, default: u64| {
        std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
    };
    let first = number("SEED", 1);
    for seed in first..first + number("N", 5) {
        run_round(seed);
    }
}
