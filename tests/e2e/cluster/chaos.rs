//! Rounds of random troubles, some of them at the same time: `make chaos SEED= N=`.

use crate::support::random::Random;
use crate::support::under_test;

use super::load::{Crowd, under_load};
use super::trouble::{Trouble, describe};
use crate::support::cluster::members::{Address, Cluster};

/// etcd alone takes 128 MB of it.
const DISK_BYTES: u64 = 320 << 20;

/// Troubles of a round.
const TROUBLES: usize = 8;

/// Plays a round and judges it.
fn play(seed: u64) {
    let mut random = Random::from_seed(seed);
    let size = if random.below(3) == 0 { 5 } else { 3 };
    // Some members are so far behind in so short a time that the log does not reach back to them.
    let (count, catch_up) = [(10_000, 5_000), (100, 10), (20, 5)][random.below(3) as usize];
    let flags = [format!("--snapshot-count={count}"), format!("--snapshot-catchup-entries={catch_up}")];
    println!("chaos: replay with SEED={seed} N=1: {size} members, {flags:?}");
    // As root, some rounds have a disk for each member.
    let disk = (random.below(2) == 0 && rustix::process::geteuid().is_root()).then_some(DISK_BYTES);
    let addresses: Vec<Address> = (0..size).map(|_| Address { disk, jumps: true, ..Address::free() }).collect();
    let mut cluster = Cluster::at(&addresses, under_test(), &flags.each_ref().map(String::as_str));
    let crowd = Crowd { clients: 10, watchers: 5 };
    let record = under_load(&mut cluster, crowd, random.fork(), |cluster, load, random| {
        let mut troubles = 0;
        for _ in 0..TROUBLES {
            load.wait_for(100 + random.below(400));
            let trouble = Trouble::any(random);
            // As many at once as a majority may survive, and now and then one more.
            if trouble.needs_health() || troubles == size / 2 && random.below(6) > 0 || cluster.running().len() < 2 {
                if random.below(2) == 0 {
                    cluster.tear();
                }
                load.settle(cluster);
                troubles = 0;
            }
            println!("chaos: {trouble:?}: {}", describe(cluster));
            trouble.begin(cluster, random);
            troubles += 1;
        }
        load.wait_for(100 + random.below(400));
    });
    record.prove_if_it_ends(&format!("chaos-{seed}"));
}

/// `SEED` is the first round's; `N` rounds.
#[test]
#[ignore = "as long as one likes: make chaos SEED= N="]
fn whatever_happens_to_members_clients_see_one_history() {
    let number = |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let first = number("SEED", 1);
    for seed in first..first + number("N", 5) {
        play(seed);
    }
}
