//! Kills the server with SIGKILL at random moments. Every acknowledged write must survive at its
//! revision, and no request may be partly applied or rolled back.
//!
//! [`load`] generates the requests, [`ledger`] records their outcomes, and [`verify`] compares that
//! record with the store after a restart. The soak test reads `SEED` and the number of kills `N`
//! from the environment. The seed determines the requests, but not the exact moment of a kill.

pub mod campaign;
pub mod ledger;
pub mod load;
pub mod relaxed;
pub mod rows;
pub mod verify;

use std::sync::atomic::Ordering;
use std::time::Duration;

use bramble::pb::etcdserverpb::LeaseRevokeRequest;

use crate::support::Server;
use crate::support::random::Random;
use crate::support::requests::{Revision, everything, grant, put_leased};
use crate::support::wait::{until, until_within};
use campaign::Campaign;
use ledger::Observations;
use load::{Load, Progress};
use relaxed::Relaxed;

/// A whole request, including its key, is limited to 1.5 MiB.
const LOAD: Load = Load { writers: 5, longest_value: 1_572_864 - 512 };

/// Time allowed for hundreds of writes on a slow disk.
const LOAD_TIMEOUT: Duration = Duration::from_secs(300);

/// When to kill the server. The sleeps only vary the moment; no assertion depends on their length.
#[derive(Clone, Copy, Debug)]
enum Moment {
    /// After this many acknowledged writes.
    Writes(u64),
    /// After this many microseconds, whether or not the server is ready.
    Time(u64),
    /// This many microseconds after a defragmentation request.
    Defragmentation(u64),
    /// This many microseconds after a compaction request.
    Compaction(u64),
}

impl Moment {
    fn random(random: &mut Random) -> Moment {
        match random.below(8) {
            0 => Moment::Time(random.below(60_000)),
            1 => Moment::Defragmentation(random.below(30_000)),
            2 => Moment::Compaction(random.below(15_000)),
            3..5 => Moment::Writes(random.below(40)),
            _ => Moment::Writes(random.below(500)),
        }
    }

    /// Waits for the moment and kills the server. Returns the outcome of any request that it sent
    /// itself.
    fn kill(self, server: &mut Server, random: &mut Random, progress: &Progress) -> Observations {
        let pause = |micros| std::thread::sleep(Duration::from_micros(micros));
        let client = server.client();
        match self {
            Moment::Writes(count) => {
                until_within("the load", LOAD_TIMEOUT, Duration::from_millis(3), || {
                    (progress.acknowledged.load(Ordering::Relaxed) >= count).then_some(())
                });
                server.kill();
                Observations::default()
            }
            Moment::Time(micros) => {
                pause(micros);
                server.kill();
                Observations::default()
            }
            Moment::Defragmentation(micros) | Moment::Compaction(micros) => {
                std::thread::scope(|scope| {
                    until("some load", || {
                        (progress.acknowledged.load(Ordering::Relaxed) >= 60).then_some(())
                    });
                    let requester = scope.spawn(|| {
                        let mut log = Observations::default();
                        match self {
                            Moment::Compaction(_) => {
                                load::compact(&client, random, progress, &mut log);
                            }
                            _ => drop(load::defragment(&client, &mut log)),
                        }
                        log
                    });
                    pause(micros);
                    server.kill();
                    requester.join().unwrap()
                })
            }
        }
    }
}

/// Kills the server `count` times under load, and sometimes while idle or starting. Verifies after
/// each restart.
fn kills(count: u64, random: &mut Random, relaxed: Relaxed) {
    // Checkpoint every ten writes, so that most kills interrupt one.
    let server = Server::builder()
        .flag("--snapshot-count=1")
        .flag("--heartbeat-interval=20")
        .flag("--election-timeout=200");
    let server = relaxed.flags().into_iter().fold(server, |server, flag| server.flag(flag));
    let mut campaign = Campaign::new(server.start(), random.fork());
    campaign.ledger.relaxed = relaxed;
    for _ in 0..count {
        let moment = Moment::random(random);
        campaign.run_load(LOAD, |server, random, progress| moment.kill(server, random, progress));
        // Sometimes kill it again during startup.
        for _ in 0..random.below(6).saturating_sub(3) {
            campaign.server.spawn();
            std::thread::sleep(Duration::from_micros(random.below(60_000)));
            campaign.server.kill();
            campaign.ledger.tally.kills += 1;
        }
        campaign.restart();
        if random.below(4) == 0 {
            campaign.kill_idle();
        }
        if random.below(10) == 0 {
            campaign.await_lease_expiry();
        }
    }
    campaign.await_lease_expiry();
    campaign.print_report();
}

#[test]
fn acknowledged_writes_survive_sigkill() {
    kills(6, &mut Random::from_seed(4), Relaxed::default());
}

/// Unsynced writes are in the page cache, so only a power cut can lose them.
#[test]
fn relaxed_writes_survive_sigkill() {
    kills(4, &mut Random::from_seed(5), Relaxed::of(&["k0/", "k1/", "k2/", "k3/", "k4/", "k5/"]));
}

#[test]
#[ignore = "hundreds of kills: make soak SUITE=crash"]
fn soak_acknowledged_writes_survive_sigkill() {
    let count = std::env::var("N").map_or(500, |count| count.parse().expect("N is a number"));
    let mut random = Random::from_env();
    kills(count, &mut random, Relaxed::default());
    kills(count / 2, &mut random, Relaxed::of(&["k0/", "k1/", "k2/", "k3/", "k4/", "k5/"]));
}

#[test]
fn lease_keeps_its_keys_across_crashes() {
    let mut server = Server::start();
    server.client().call(&grant(9_000, 7));
    for i in 0..5 {
        server.client().call(&put_leased(format!("k{i}"), "", 7));
        server.kill();
        server.restart();
    }
    let client = server.client();
    assert_eq!(client.call(&everything()).count, 5);
    assert_eq!(client.call(&LeaseRevokeRequest { id: 7 }).revision(), 7);
    assert_eq!(client.call(&everything()).count, 0);
}
