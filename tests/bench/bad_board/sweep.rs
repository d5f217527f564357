//! Sweeps through pauses of the card and slow links, which are no failures. Wherever etcd fails no
//! request and loses no election, Bramble must not either. Both have Kubernetes's default
//! elections.
//!
//! `LOADS` selects by the start of a name such as `pause-5000-leader-busy`.
//!
//! The members and the requests are those of `bad-board`. Each point affects the API server's
//! board:
//!
//! - `pause-MS`, `pause-all-3000`: its device, or all three, completes nothing for that time, three
//!   times with gaps of 3 s. The database is evicted from the page cache before each pause.
//! - `delay-MS`: its peer traffic is delayed by that time in each direction, for 15 s.
//! - `link-MBITS`: its peer connections share that bandwidth in each direction. One burst of 600 KB
//!   Secrets fills it for 7.7 s: on 10 Mbit/s, 16 through a follower or 8 through the leader. The
//!   burst counts towards the failed requests, but not towards the slowest.
//!
//! Four clusters run side by side, one for each server and role: first alone, and then beside four
//! busy loops. The link is a TCP proxy, which loses no packets, and does not carry relayed
//! connections.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;
use std::{fmt, hint};

use bramble::pb::etcdserverpb::DefragmentRequest;

use super::boards::{
    ELECTIONS, HEALTHY, LOCAL, REMOTE, Round, SETTLE, await_aftermath, configure,
    start_control_plane,
};
use super::requests;
use crate::report::Report;
use crate::support::cluster::members::{Address, Cluster};
use crate::support::cluster::net::LinkConditions;
use crate::support::corruption::db_path;
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::measure::slow_volume::SlowVolume;
use crate::support::measure::{Pair, Side, wanted};
use crate::support::process::evict_mapped;
use crate::{Missed, machine};

/// The benchmark's name.
pub const NAME: &str = "bad-board-sweep";
/// The report's rows for each point.
pub const FIGURES: [&str; 3] = ["slowest request, s", "failed requests", "lost elections"];

const PAUSES: usize = 3;
/// The time between two pauses.
const GAP: Duration = Duration::from_secs(3);
const DELAYED_FOR: Duration = Duration::from_secs(12);
const BUSY_LOOPS: usize = 4;

/// A condition of the API server's board.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Slowness {
    /// Its card pauses for this many milliseconds.
    Pause(u64),
    /// All three cards do.
    PauseAll(u64),
    /// Its link carries this many Mbit/s.
    Link(u64),
    /// Its link delays each direction by this many milliseconds.
    Delay(u64),
}

impl Slowness {
    /// The links come last, because their large objects would prolong each defragmentation.
    pub fn all() -> impl Iterator<Item = Slowness> {
        let pauses = [500, 1000, 2000, 3000, 5000, 8000].map(Slowness::Pause);
        pauses
            .into_iter()
            .chain([Slowness::PauseAll(3000)])
            .chain([50, 200].map(Slowness::Delay))
            .chain([20, 10, 5].map(Slowness::Link))
    }

    /// The title of its row in the chart.
    pub fn title(self) -> String {
        match self {
            Slowness::Pause(ms) => format!("The card pauses for {} s", ms as f64 / 1000.0),
            Slowness::PauseAll(ms) => format!("All cards pause for {} s", ms as f64 / 1000.0),
            Slowness::Link(megabits) => format!("A burst on {megabits} Mbit/s"),
            Slowness::Delay(ms) => format!("A delay of {ms} ms"),
        }
    }
}

/// One point of the sweep.
#[derive(Clone, Copy)]
pub struct Point {
    pub slowness: Slowness,
    pub is_leader: bool,
    pub is_busy: bool,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, amount) = match self.slowness {
            Slowness::Pause(ms) => ("pause", ms),
            Slowness::PauseAll(ms) => ("pause-all", ms),
            Slowness::Link(megabits) => ("link", megabits),
            Slowness::Delay(ms) => ("delay", ms),
        };
        let role = if self.is_leader { "leader" } else { "follower" };
        write!(f, "{kind}-{amount}-{role}-{}", if self.is_busy { "busy" } else { "idle" })
    }
}

/// Three members with a card each, and the control plane of the first. The fields are in drop
/// order.
struct Site {
    plane: ControlPlane,
    cluster: Cluster,
    cards: [SlowVolume; 3],
}

impl Site {
    fn start(side: Side) -> Site {
        let cards = [(); 3].map(|()| {
            SlowVolume::mount().expect("this benchmark needs root, FUSE and loop devices")
        });
        let addresses = [(); 3].map(|()| Address::free());
        let cluster = Cluster::of_boards(&addresses, |member, builder| {
            configure(builder, side, cards[member].volume.path())
        });
        Site { plane: start_control_plane(&cluster, &[]), cluster, cards }
    }

    fn measure(&mut self, point: Point) -> Round {
        let paused: &[_] = match point.slowness {
            Slowness::Pause(_) => &[LOCAL],
            Slowness::PauseAll(_) => &[LOCAL, HEALTHY, REMOTE],
            Slowness::Link(_) | Slowness::Delay(_) => &[],
        };
        for member in paused {
            // This moves the recent rows from memory to the card.
            self.cluster.server(*member).client().call(&DefragmentRequest {});
        }
        self.cluster.move_leader(if point.is_leader { LOCAL } else { HEALTHY });
        sleep(SETTLE);
        let api = self.plane.api();
        let mut errors = Vec::new();
        let mut requests = requests::during(&api, || {
            match point.slowness {
                Slowness::Pause(ms) | Slowness::PauseAll(ms) => {
                    self.pause_repeatedly(paused, Duration::from_millis(ms))
                }
                Slowness::Delay(ms) => self.delay(Duration::from_millis(ms)),
                Slowness::Link(megabits) => {
                    self.cluster.limit_bandwidth(LOCAL, megabits);
                    // Either burst fills the link for 7.7 s, because a leader sends each object
                    // twice.
                    errors =
                        requests::burst(&api, megabits * if point.is_leader { 4 } else { 8 } / 5);
                }
            }
            await_aftermath(&self.cluster);
            self.cluster.heal();
        });
        requests.errors.extend(errors);
        let round =
            Round { requests, lost_elections: self.plane.restart_lost_elections(&ELECTIONS, &[]) };
        println!(
            "{point}, {}: {round}",
            if self.cluster.server(LOCAL).is_etcd() { "etcd" } else { "Bramble" }
        );
        if !is_harmless(&round) {
            self.cluster.save_logs();
        }
        round
    }

    fn pause_repeatedly(&self, members: &[usize], length: Duration) {
        for _ in 0..PAUSES {
            for server in members.iter().map(|member| self.cluster.server(*member)) {
                evict_mapped(server, &db_path(server.data_dir()));
            }
            let stalls: Vec<_> = members.iter().map(|member| self.cards[*member].stall()).collect();
            sleep(length);
            drop(stalls);
            sleep(GAP);
        }
    }

    fn delay(&self, delay: Duration) {
        for (from, to) in [(LOCAL, HEALTHY), (LOCAL, REMOTE), (HEALTHY, LOCAL), (REMOTE, LOCAL)] {
            self.cluster.set_link(from, to, LinkConditions { delay, ..LinkConditions::HEALTHY });
        }
        sleep(DELAYED_FOR);
    }
}

/// Runs the `bad-board-sweep` benchmark.
pub fn run() -> Missed {
    let measured: Vec<_> = [false, true].into_iter().flat_map(sweep).collect();
    let mut report = Report::new(NAME, "ext4 on a loop device for each member");
    let mut missed = Missed::new();
    for (point, rounds) in measured {
        let figures = |round: &Round| {
            [
                round.requests.slowest.as_secs_f64(),
                round.requests.errors.len() as f64,
                round.lost_elections as f64,
            ]
        };
        for (index, title) in FIGURES.iter().enumerate() {
            report.row(
                &format!("{point}: {title}"),
                Pair { ours: figures(&rounds.ours)[index], etcd: figures(&rounds.etcd)[index] },
                None,
            );
        }
        if is_harmless(&rounds.etcd) && !is_harmless(&rounds.ours) {
            missed.push(format!("{point} harms only Bramble: {}", rounds.ours));
        }
    }
    report.note(&format!("one round, with {}", machine::describe()["kubernetes"]));
    missed.extend(report.finish());
    missed
}

/// Measures both roles of both servers side by side, each in a cluster of its own.
fn sweep(is_busy: bool) -> Vec<(Point, Pair<Round>)> {
    let of_role =
        |is_leader| Slowness::all().map(move |slowness| Point { slowness, is_leader, is_busy });
    let roles = [false, true].map(|is_leader| {
        Vec::from_iter(of_role(is_leader).filter(|point| wanted(&point.to_string())))
    });
    let roles: Vec<_> = roles
        .iter()
        .filter(|points| !points.is_empty())
        .map(|points| (points, Pair::from_fn(Site::start)))
        .collect();
    let has_ended = AtomicBool::new(!is_busy);
    thread::scope(|scope| {
        for _ in 0..BUSY_LOOPS {
            scope.spawn(|| while !hint::black_box(&has_ended).load(Ordering::Relaxed) {});
        }
        let mut threads = Vec::new();
        for (points, Pair { ours, etcd }) in roles {
            let spawn = |mut site: Site| {
                scope.spawn(move || Vec::from_iter(points.iter().map(|point| site.measure(*point))))
            };
            threads.push((points, spawn(ours), spawn(etcd)));
        }
        let ended: Vec<_> = threads
            .into_iter()
            .map(|(points, ours, etcd)| (points, ours.join(), etcd.join()))
            .collect();
        has_ended.store(true, Ordering::Relaxed);
        let mut measured = Vec::new();
        for (points, ours, etcd) in ended {
            let rounds = ours
                .unwrap()
                .into_iter()
                .zip(etcd.unwrap())
                .map(|(ours, etcd)| Pair { ours, etcd });
            measured.extend(points.iter().copied().zip(rounds));
        }
        measured
    })
}

fn is_harmless(round: &Round) -> bool {
    round.requests.errors.is_empty() && round.lost_elections == 0
}
