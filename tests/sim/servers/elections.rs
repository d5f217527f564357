//! Runs that bound the time from a connected majority with working disks to its leader.
//!
//! A run has one outage. Its members have early elections, have none, or are mixed. The bounds come
//! from the members that have none, and the soak prints the longest election of each kind.

use super::clients::Operation;
use super::connections::Link;
use super::timing::Timing;
use super::world::{MILLI, SECOND, SimEvent, World};
use crate::checker::CheckResult;
use crate::random::{Rng, digest};

/// The election timeout of all these members.
const TIMEOUT: u64 = 5 * SECOND;
/// How long a new member withholds its vote, if another has started before it.
const VOTE_PAUSE: u64 = 3 * TIMEOUT;
/// A flapping link is down for the last [`FLAP_DOWN`] of each period.
const FLAP_PERIOD: u64 = 7 * SECOND;
const FLAP_DOWN: u64 = 1200 * MILLI;

const EARLY: &str = "early";
const MIXES: [(&str, &[Timing]); 4] = [
    (EARLY, &[Timing::Default]),
    (EARLY, &[Timing::Default]),
    ("plain", &[Timing::Explicit]),
    ("mixed", &[Timing::Default, Timing::Explicit]),
];

/// The reason why there is no leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    /// The members of a new cluster start within a few seconds.
    FirstStart,
    /// All members lose their power, and return one by one.
    PowerCut,
    /// The leader is killed, or loses its power.
    LeaderLoss,
    /// The whole network fails for longer than the leader keeps its role.
    NetworkLoss,
}

/// The fault that lasts during the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkFault {
    None,
    /// One member of the majority cannot be dialled.
    OneWay,
    /// The connections of one member of the majority break periodically.
    Flapping,
    OneWayFlapping,
    /// The minority keeps running and sending, but receives nothing.
    DeafMinority,
}

pub struct Election {
    pub world: World,
    kind: &'static str,
    outage: Outage,
    fault: LinkFault,
    /// The members that take part in the election, and the others.
    majority: Vec<u64>,
    minority: Vec<u64>,
    /// The links that stay blocked, and those that flap.
    blocked: Vec<Link>,
    flapping: Vec<Link>,
}

impl Election {
    pub fn new(seed: u64, traced: bool) -> Election {
        let mut rng = Rng::new(digest(&[seed, 0xe1ec]));
        let (kind, mix) = MIXES[rng.below(4) as usize];
        let outages =
            [Outage::FirstStart, Outage::PowerCut, Outage::LeaderLoss, Outage::NetworkLoss];
        let faults = [
            LinkFault::None,
            LinkFault::OneWay,
            LinkFault::Flapping,
            LinkFault::OneWayFlapping,
            LinkFault::DeafMinority,
        ];
        let outage = outages[rng.below(4) as usize];
        // A new member does not start before it has heard from the others.
        let fault = if outage == Outage::FirstStart {
            LinkFault::None
        } else {
            faults[rng.below(5) as usize]
        };
        let mut world = World::idle(seed, if rng.permille(300) { 5 } else { 3 }, mix);
        world.trace = traced.then(Vec::new);
        world.keeps_order = true;
        world.connections.has_queues = true;
        world.plan.is_scripted = true;
        world.plan.sync_time = if rng.permille(500) { rng.below(30 * MILLI) } else { 0 };
        world.plan.jitter = if rng.permille(200) { rng.below(50 * MILLI) } else { 0 };
        Election {
            world,
            kind,
            outage,
            fault,
            majority: Vec::new(),
            minority: Vec::new(),
            blocked: Vec::new(),
            flapping: Vec::new(),
        }
    }

    pub fn run(&mut self) -> CheckResult {
        match self.outage {
            Outage::FirstStart => self.first_start(),
            Outage::PowerCut => self.power_cut(),
            Outage::LeaderLoss => self.leader_loss(),
            Outage::NetworkLoss => self.network_loss(),
        }
        let members = self.world.machines.len();
        let voting = self.majority.len();
        let name = format!(
            "{:?}, {:?}, {voting} of {members} members, {} elections",
            self.outage, self.fault, self.kind
        );
        let took = self
            .wait_for_leader()
            .ok_or_else(|| format!("{name}: no leader within {} ms", self.bound() / MILLI))?;
        self.world.facts.coverage.most(&format!("ms without a leader: {name}"), took / MILLI);
        Ok(())
    }

    /// The longest acceptable time without a leader.
    fn bound(&self) -> u64 {
        match self.outage {
            // The first timeouts are short. While a member is absent, the first member's vote makes
            // a majority only with three members.
            Outage::FirstStart if self.world.machines.len() > 3 && !self.minority.is_empty() => {
                VOTE_PAUSE + TIMEOUT
            }
            Outage::FirstStart => TIMEOUT,
            // If an early election fails, the randomized timer expires within this time.
            _ if self.kind == EARLY => 2 * TIMEOUT,
            // The timer's attempt may split the vote or fall into a gap of the link, and so may the
            // next.
            _ => 6 * TIMEOUT,
        }
    }

    /// Lets the links flap until the majority has a leader. Returns the time until then, if that is
    /// within the bound.
    fn wait_for_leader(&mut self) -> Option<u64> {
        let started = self.world.now;
        let phase = self.world.rng.below(FLAP_PERIOD);
        while !self.world.leaders().iter().any(|leader| self.majority.contains(leader)) {
            let elapsed = self.world.now - started;
            if elapsed > self.bound() {
                return None;
            }
            if (elapsed + phase) % FLAP_PERIOD < FLAP_PERIOD - FLAP_DOWN {
                self.world.unblock(&self.flapping);
            } else {
                self.world.block(&self.flapping);
            }
            self.world.pass(10 * MILLI);
        }
        Some(self.world.now - started)
    }

    fn first_start(&mut self) {
        self.choose_majority(None);
        self.world.machines.values_mut().for_each(|machine| machine.gone = true);
        self.world.pass(MILLI);
        if self.world.machines.len() > 3 && self.world.rng.permille(700) {
            self.majority.append(&mut self.minority);
            return self.start_one_by_one();
        }
        let spread = [1, 2 * MILLI, 400 * MILLI][self.world.rng.below(3) as usize];
        self.start(self.majority.clone(), spread);
    }

    /// Starts every member, and returns at the last start.
    fn start_one_by_one(&mut self) {
        let max_gap = [2 * MILLI, 400 * MILLI, 2 * SECOND][self.world.rng.below(3) as usize];
        for id in self.majority.clone() {
            let gap = self.world.rng.below(max_gap);
            self.world.pass(gap);
            self.world.machine(id).gone = false;
            self.world.after(0, SimEvent::Start(id));
        }
    }

    fn power_cut(&mut self) {
        self.settle();
        self.choose_majority(None);
        self.append_at_some_members();
        for id in self.world.running() {
            self.world.end(id, true);
        }
        self.break_links();
        let spread = [2 * MILLI, SECOND, 4 * TIMEOUT][self.world.rng.below(3) as usize];
        let deaf =
            if self.fault == LinkFault::DeafMinority { self.minority.as_slice() } else { &[] };
        self.start([&self.majority, deaf].concat(), spread);
    }

    fn leader_loss(&mut self) {
        self.settle();
        let leader = self.world.leader();
        self.choose_majority(Some(leader));
        self.append_at_some_members();
        self.stop_minority();
        self.break_links();
        // A leader that only sends keeps its followers until its quorum check fails.
        self.world.wait_until(3 * TIMEOUT, |world| !world.leaders().contains(&leader));
    }

    fn network_loss(&mut self) {
        self.settle();
        self.choose_majority(None);
        let links = links_among(&self.world.running());
        self.append_at_some_members();
        self.world.block(&links);
        self.stop_minority();
        self.world.wait_until(3 * TIMEOUT, |world| world.leaders().is_empty());
        let rest = self.world.rng.below(4 * TIMEOUT);
        self.world.pass(rest);
        self.break_links();
        let working: Vec<Link> =
            links.into_iter().filter(|link| !self.blocked.contains(link)).collect();
        self.world.unblock(&working);
    }

    /// Runs the new cluster until it has a leader, and all members vote.
    fn settle(&mut self) {
        self.world.wait_until(VOTE_PAUSE + 6 * TIMEOUT, |world| {
            !world.leaders().is_empty() && world.running().len() == world.machines.len()
        });
        let rest = VOTE_PAUSE + self.world.rng.below(SECOND);
        self.world.pass(rest);
    }

    /// Splits the members at random. The majority is often a bare one, and never includes `lost`.
    fn choose_majority(&mut self, lost: Option<u64>) {
        let mut ids = self.world.shuffled();
        ids.sort_by_key(|id| Some(*id) == lost);
        let least = ids.len() as u64 / 2 + 1;
        let most =
            ids.len() as u64 - u64::from(lost.is_some() || self.fault == LinkFault::DeafMinority);
        let size = if self.world.rng.permille(500) {
            least
        } else {
            self.world.rng.between(least, most + 1)
        };
        self.minority = ids.split_off(size as usize);
        self.majority = ids;
    }

    /// In half of the runs, makes the logs of the leader and of some followers longer than the
    /// others. It leaves no time for a repair.
    fn append_at_some_members(&mut self) {
        if self.world.rng.permille(500) {
            return;
        }
        let leader = self.world.leader();
        for follower in self.world.followers() {
            if self.world.rng.permille(600) {
                self.world.cuts.insert((leader, follower));
            }
        }
        self.world.request(0, leader, Operation::Put { key: "k0".into(), lease: 0 }).unwrap();
        self.world.pass(150 * MILLI);
        self.world.cuts.clear();
    }

    fn stop_minority(&mut self) {
        if self.fault != LinkFault::DeafMinority {
            let power = self.world.rng.permille(500);
            self.minority.iter().for_each(|id| self.world.end(*id, power));
        }
    }

    /// Begins the run's [`LinkFault`].
    fn break_links(&mut self) {
        let target = self.majority[0];
        let links = links_among(&self.majority);
        let inbound: Vec<Link> = links.iter().copied().filter(|(_, to)| *to == target).collect();
        let outbound: Vec<Link> =
            links.iter().copied().filter(|(from, _)| *from == target).collect();
        match self.fault {
            LinkFault::None => {}
            LinkFault::OneWay => self.blocked = inbound,
            LinkFault::Flapping => self.flapping = [inbound, outbound].concat(),
            LinkFault::OneWayFlapping => {
                self.blocked = inbound;
                self.flapping = outbound;
            }
            LinkFault::DeafMinority => {
                let all: Vec<u64> = self.world.machines.keys().copied().collect();
                self.world.cuts.extend(
                    links_among(&all).into_iter().filter(|(_, to)| self.minority.contains(to)),
                );
            }
        }
        self.world.block(&self.blocked);
    }

    /// Starts the members within `spread`, and returns once a majority runs.
    fn start(&mut self, ids: Vec<u64>, spread: u64) {
        for id in ids {
            self.world.machine(id).gone = false;
            let delay = self.world.rng.below(spread);
            self.world.after(delay, SimEvent::Start(id));
        }
        let majority = &self.majority;
        self.world.wait_until(spread + 2 * TIMEOUT, |world| {
            2 * world.running().iter().filter(|id| majority.contains(id)).count()
                > world.machines.len()
        });
    }
}

/// Every direction between two of `ids`.
fn links_among(ids: &[u64]) -> Vec<Link> {
    ids.iter()
        .flat_map(|from| ids.iter().filter(move |to| *to != from).map(move |to| (*from, *to)))
        .collect()
}
