//! Measures when a cluster of three with the package's settings replaces its leader, and when it
//! does not.
//!
//! `LOADS` selects among `idle`, `killed`, `silent`, `quorum`, `power-cut`, `slow-syncs` and
//! `stability`. The last two need root.
//!
//! A pause lasts from the signal to the next put through a surviving member. In `quorum` and
//! `power-cut`, the members are killed, and the time runs from the start of the member that
//! completes the quorum to the first put through it. etcd has k3s's heartbeat of 500 ms and
//! election timeout of 5 s in those two, and its defaults in the others.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::Missed;
use super::report::Report;
use super::store::K3S_ETCD_TIMEOUTS;
use super::targets::QUORUM_RETURN_MS;
use crate::support::Client;
use crate::support::cluster::members::{Address, Cluster};
use crate::support::cluster::net::{Id, LinkConditions};
use crate::support::corruption::change_boot_id;
use crate::support::measure::slow_volume::SlowVolume;
use crate::support::measure::usage::Usage;
use crate::support::measure::{Pair, Side, as_installed, env_number, median, milliseconds, wanted};
use crate::support::requests::put;
use crate::support::wait::until_within;

const MAX_PAUSE_MS: f64 = 800.0;
/// The request timeouts of a client that retries eagerly, and of one that waits for the server.
const CLIENT_TIMEOUTS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(20)];
const IDLE_TIME: Duration = Duration::from_secs(20);
/// How long two followers are down. Their leader steps down meanwhile.
const OUTAGE: Duration = Duration::from_secs(16);
/// The time between the boards' starts after a power cut.
const BOOT_GAP: Duration = Duration::from_secs(20);
const ROUND_OFFSET: Duration = Duration::from_millis(2300);
const SLOW_SYNC: Duration = Duration::from_secs(2);
/// A cluster with slow syncs that has no leader after this long is reported as failed.
const SLOW_ELECTION_LIMIT: Duration = Duration::from_secs(60);
const STALL: Duration = Duration::from_secs(3);
const JITTER: Duration = Duration::from_millis(200);
const VOLUME_BYTES: u64 = 512 << 20;

/// Runs the `failover` benchmark.
pub fn run() -> Missed {
    let rounds = env_number("ROUNDS").unwrap_or(9);
    let mut report =
        Report::new("failover", "shared by all members; a volume each for slow syncs and stalls");
    if wanted("idle") {
        report.row("CPU time of three idle members, ms/s", Pair::from_fn(idle_cpu), None);
    }
    let faults = [
        ("killed", "SIGKILL", Cluster::kill as fn(&mut Cluster, Id)),
        ("silent", "SIGSTOP", Cluster::pause),
    ];
    for (_, signal, fault) in faults.into_iter().filter(|(name, ..)| wanted(name)) {
        let pauses = Pair::from_fn(|side| write_pauses(side, rounds, fault));
        for (client, title) in
            ["retried every 100 ms", "waiting for the server"].into_iter().enumerate()
        {
            let medians =
                pauses.map(|pauses| median(pauses.iter().map(|pause| pause[client]).collect()));
            let target = MAX_PAUSE_MS.min(medians.etcd);
            report.row(&format!("{signal} to the next put, {title}, ms"), medians, Some(target));
        }
        report.raw(signal, &pauses.map(|pauses| format!("{pauses:.0?}")));
    }
    let outages = [
        (
            "quorum",
            "one of two dead followers starts",
            follower_returns as fn(&mut Cluster, usize) -> f64,
        ),
        ("power-cut", "second board starts after a power cut", second_board_returns),
    ];
    for (_, event, outage) in outages.into_iter().filter(|(name, ..)| wanted(name)) {
        let pauses = Pair::from_fn(|side| quorum_pauses(side, rounds, outage));
        report.budget(
            &format!("{event}, to the next put, ms"),
            pauses.map(|pauses| median(pauses.clone())),
            QUORUM_RETURN_MS,
        );
        report.raw(event, &pauses.map(|pauses| format!("{pauses:.0?}")));
    }
    if wanted("slow-syncs") {
        let seconds = Pair::from_fn(slow_election);
        report.row(
            "SIGSTOP to a new leader with 2 s syncs, s",
            seconds,
            Some(SLOW_ELECTION_LIMIT.as_secs_f64() - 1.0),
        );
        report.note(&format!(
            "with 2 s syncs, {} s means that no leader was elected",
            SLOW_ELECTION_LIMIT.as_secs()
        ));
    }
    if wanted("stability") {
        let minutes: f64 = env_number("MINUTES").unwrap_or(5.0);
        let counts = Pair::from_fn(|side| {
            elections_under_stress(side, Duration::from_secs_f64(minutes * 60.0))
        });
        report.row(
            &format!("elections in {minutes} min of stalls, busy CPUs and jitter"),
            counts.map(|count| count.0),
            Some(0.0),
        );
        report.at_least("  puts acknowledged meanwhile", counts.map(|count| count.1), Some(1.0));
    }
    report.note(&format!(
        "the package's settings; medians of {rounds} failovers; puts go through a surviving member"
    ));
    report.finish()
}

fn start(side: Side, address: impl Fn() -> Address) -> Cluster {
    Cluster::configured(&[address(), address(), address()], |_| as_installed(side.binary()))
}

fn idle_cpu(side: Side) -> f64 {
    let cluster = start(side, Address::direct);
    let cpu = || {
        cluster
            .running()
            .into_iter()
            .map(|member| Usage::of(cluster.server(member).pid()).cpu)
            .sum::<Duration>()
    };
    let before = cpu();
    std::thread::sleep(IDLE_TIME);
    milliseconds(cpu() - before) / IDLE_TIME.as_secs_f64()
}

/// For each round, the milliseconds from the leader's fault to the first put of each kind of
/// client.
fn write_pauses(side: Side, rounds: usize, fault: fn(&mut Cluster, Id)) -> Vec<[f64; 2]> {
    let mut cluster = start(side, Address::direct);
    let round = |_| {
        // Let the members reconnect after the previous round.
        std::thread::sleep(Duration::from_secs(1));
        let leader = cluster.leader();
        let follower = cluster.follower();
        let clients =
            CLIENT_TIMEOUTS.map(|timeout| cluster.server(follower).client().with_timeout(timeout));
        // The fault follows a write, which is the worst moment: the followers have just had
        // contact.
        put_until_acknowledged(&clients[1]);
        let started = Instant::now();
        fault(&mut cluster, leader);
        let pause = |client: &Client| {
            put_until_acknowledged(client);
            milliseconds(started.elapsed())
        };
        let pauses = std::thread::scope(|scope| {
            let waiting = scope.spawn(|| pause(&clients[1]));
            [pause(&clients[0]), waiting.join().expect("the client has failed")]
        });
        cluster.heal();
        cluster.wait_ready();
        pauses
    };
    (0..rounds).map(round).collect()
}

/// The result of `outage` for each round. The rounds mostly wait, so they overlap, each on a
/// cluster of its own.
fn quorum_pauses(side: Side, rounds: usize, outage: fn(&mut Cluster, usize) -> f64) -> Vec<f64> {
    let flags: &[&str] = if side == Side::Etcd { &K3S_ETCD_TIMEOUTS } else { &[] };
    let builder =
        |_| flags.iter().fold(as_installed(side.binary()), |builder, flag| builder.flag(*flag));
    let round = |round: usize| {
        std::thread::sleep(ROUND_OFFSET * round as u32);
        outage(&mut Cluster::configured(&[(); 3].map(|()| Address::direct()), builder), round)
    };
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..rounds).map(|number| scope.spawn(move || round(number))));
        threads.into_iter().map(|thread| thread.join().expect("a round has failed")).collect()
    })
}

fn follower_returns(cluster: &mut Cluster, round: usize) -> f64 {
    let leader = cluster.leader();
    let followers = Vec::from_iter((0..3).filter(|member| *member != leader));
    followers.iter().for_each(|member| cluster.kill(*member));
    std::thread::sleep(OUTAGE);
    start_and_put(cluster, followers[round % 2])
}

fn second_board_returns(cluster: &mut Cluster, round: usize) -> f64 {
    let leader = cluster.leader();
    for member in 0..3 {
        cluster.kill(member);
        if cluster.server(member).data_dir().join("member/boot").exists() {
            change_boot_id(cluster.server(member).data_dir());
        }
    }
    cluster.spawn((leader + round) % 3);
    std::thread::sleep(BOOT_GAP);
    let pause = start_and_put(cluster, (leader + round + 1) % 3);
    std::thread::sleep(BOOT_GAP);
    let term = |cluster: &Cluster| {
        cluster.status(cluster.leader()).expect("the leader responds").raft_term
    };
    let before = term(cluster);
    start_and_put(cluster, (leader + round + 2) % 3);
    assert_eq!(term(cluster), before, "the third board has caused an election");
    pause
}

/// The milliseconds from the start of `member` to the first put through it.
fn start_and_put(cluster: &mut Cluster, member: Id) -> f64 {
    let started = Instant::now();
    cluster.spawn(member);
    let target = cluster.server(member).target();
    until_within("a put", Duration::from_secs(60), Duration::from_millis(5), || {
        Client::connect_with_timeout(&target, None, CLIENT_TIMEOUTS[0])
            .ok()?
            .try_call(&put("failover", ""))
            .ok()
    });
    milliseconds(started.elapsed())
}

fn put_until_acknowledged(client: &Client) {
    until_within("a put", Duration::from_secs(60), Duration::from_millis(1), || {
        client.try_call(&put("failover", "")).ok()
    });
}

/// The seconds from the leader's SIGSTOP until both survivors know a new leader.
fn slow_election(side: Side) -> f64 {
    let volumes = [(); 3]
        .map(|()| SlowVolume::mount().expect("slow-syncs needs root, FUSE and loop devices"));
    let data_dirs = volumes.each_ref().map(|slow| slow.volume.path().join("data"));
    let mut cluster = Cluster::configured(&[(); 3].map(|()| Address::direct()), |member| {
        as_installed(side.binary()).data_dir(data_dirs[member].clone())
    });
    // Let the writes of startup reach the disks.
    std::thread::sleep(Duration::from_secs(3));
    let leader = cluster.leader();
    volumes.iter().for_each(|slow| slow.set_flush_time(SLOW_SYNC));
    cluster.pause(leader);
    let started = Instant::now();
    while cluster.elected().is_none() && started.elapsed() < SLOW_ELECTION_LIMIT {
        std::thread::sleep(Duration::from_millis(100));
    }
    let took = started.elapsed().min(SLOW_ELECTION_LIMIT);
    volumes.iter().for_each(|slow| slow.set_flush_time(Duration::ZERO));
    took.as_secs_f64()
}

/// Stalls the members' disks in turn, with two spinning threads per core and jitter on every link.
/// Returns the number of terms that began, and the number of puts acknowledged.
fn elections_under_stress(side: Side, length: Duration) -> (f64, f64) {
    let mut cluster = start(side, || Address { disk: Some(VOLUME_BYTES), ..Address::free() });
    let term = |cluster: &Cluster| {
        cluster.status(cluster.leader()).expect("the leader responds").raft_term
    };
    let first_term = term(&cluster);
    let stop = AtomicBool::new(false);
    let client = cluster.server(cluster.follower()).client().with_timeout(CLIENT_TIMEOUTS[1]);
    cluster.set_all_links(LinkConditions { jitter: JITTER, ..LinkConditions::HEALTHY });
    assert!(cluster.stall_disk(0, STALL), "stability needs root and loop devices");
    let is_running = || !stop.load(Ordering::Relaxed);
    let puts = std::thread::scope(|scope| {
        for _ in 0..2 * std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while is_running() {
                    std::hint::spin_loop();
                }
            });
        }
        let attempts = || {
            std::iter::repeat_with(|| client.try_call(&put("failover", "")))
                .take_while(|_| is_running())
        };
        let writer = scope.spawn(move || attempts().flatten().count());
        let started = Instant::now();
        for member in (0..3).cycle().skip(1).take_while(|_| started.elapsed() < length) {
            std::thread::sleep(STALL + Duration::from_secs(1));
            cluster.stall_disk(member, STALL);
        }
        stop.store(true, Ordering::Relaxed);
        writer.join().expect("the writer has failed")
    });
    cluster.heal();
    ((term(&cluster) - first_term) as f64, puts as f64)
}
