//! A simulated cluster of whole servers, driven by one queue of events in time order.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Poll;
use std::time::Duration;

use bramble_core::error::{Fault, FaultKind};
use bramble_core::raft::{MemberId, Message};
use bramble_core::server::stepped::NoResponse;
use bytes::Bytes;

use super::auth::Auth;
use super::clients::{Operation, PAUSE, Request};
use super::connections::Connections;
use super::faults::FaultPlan;
use super::history::History;
use super::leases::Leases;
use super::machine::{Machine, url};
use super::network::{Instance, Transfer};
use super::timing::{MIXES, Timing};
use super::watchers::{Seen, Watcher};
use crate::checker::{CheckResult, Checker};
use crate::coverage::Coverage;
use crate::random::{Rng, digest};

/// Time is in microseconds.
pub const MILLI: u64 = 1000;
pub const SECOND: u64 = 1000 * MILLI;
pub const NEVER: u64 = u64::MAX;
/// The shortest election timeout of a server, and the time scale of the faults.
pub const ELECTION: u64 = SECOND;
/// Faults are injected until this time.
pub const FAULTS_END: u64 = 25 * SECOND;
/// The longest that a request may take after [`World::settled`].
const MAX_SETTLED_LATENCY: u64 = 2 * SECOND;
const CLIENTS: usize = 4;
/// Queue slots reserved at each instant for events that must run before all others.
const PRIORITY_SLOTS: u64 = 16;
/// How often a member without state polls for its peers' bootstrap responses.
pub const BOOTSTRAP_POLL: u64 = 20 * MILLI;
/// Startup faults that permanently refuse a member that has lost its disk.
const PERMANENT_REFUSALS: [FaultKind; 3] =
    [FaultKind::MissingDisk, FaultKind::Removed, FaultKind::Unlisted];
/// Faults after which a first start is retried: it needs reachable peers that know of it, and free
/// disk space.
const RETRIED_START_FAULTS: [FaultKind; 3] =
    [FaultKind::NoPeers, FaultKind::Unlisted, FaultKind::NoSpace];
/// The administrator's client number, which follows the ordinary clients.
pub const ADMIN: usize = CLIENTS;

/// A scheduled event. A pair of numbers is a machine's id and incarnation.
#[derive(Debug)]
pub enum SimEvent {
    /// One iteration of a member's event loop, unless it was rescheduled.
    Turn(u64, u64),
    Log(u64, u64),
    Checkpoint(u64, u64),
    Deliver(Message),
    /// A peer request arrives.
    PeerRequest {
        by: Instance,
        to: u64,
        number: u64,
        question: Bytes,
    },
    PeerResponse {
        by: Instance,
        number: u64,
        response: Result<Bytes, NoResponse>,
    },
    /// Transfers the next chunk of a snapshot.
    SnapshotChunk(usize),
    /// A snapshot transfer to that member succeeded or failed.
    SnapshotDone(Instance, MemberId, bool),
    Start(u64),
    /// A forced member looks for its former cluster.
    Guard(u64),
    Client(usize),
    /// A paused member resumes, and receives requests before it notices the pause.
    Wake(u64),
    /// The administrator changes the membership.
    Admin,
    /// A watcher moves to another member.
    Move(usize),
    Fault,
    Corrupt,
    Settle,
}

/// Global knowledge about the run, for the checks.
#[derive(Default)]
pub struct Facts {
    pub history: History,
    pub leases: Leases,
    pub auth: Auth,
    pub coverage: Coverage,
    pub raft: Checker,
    /// Machines whose removal was requested.
    pub removed: BTreeSet<u64>,
}

/// A watcher that moves between members.
#[derive(Default)]
struct RoamingWatcher {
    at: Option<(u64, Watcher)>,
    prefix: &'static str,
    next: i64,
}

pub struct World {
    pub seed: u64,
    pub rng: Rng,
    pub now: u64,
    queue: BTreeMap<(u64, u64), SimEvent>,
    sequence: u64,
    pub machines: BTreeMap<u64, Machine>,
    /// The timings from which a member's is drawn at its first start.
    mix: &'static [Timing],
    pub timings: BTreeMap<u64, Timing>,
    /// The member whose event loop does not run, although its other threads do.
    pub blocked_loop: Option<u64>,
    /// Whether Raft messages arrive in the order in which they were sent.
    pub keeps_order: bool,
    pub connections: Connections,
    pub cuts: BTreeSet<(u64, u64)>,
    pub facts: Facts,
    pub plan: FaultPlan,
    pub transfers: Vec<Option<Transfer>>,
    roamers: Vec<RoamingWatcher>,
    /// Each client's outstanding request: the machine, the operation number and the start time.
    pub waiting: Vec<Option<(u64, u64, u64)>>,
    next_operation: u64,
    settled_responses: u64,
    /// When a member last joined a cluster without a leader. The quorum may need its vote, which it
    /// withholds at first.
    joined_without_leader: u64,
    pub trace: Option<Vec<String>>,
    pub sum: u64,
}

impl World {
    /// A run with random clients and faults or, for every third seed, with a sequence of outages.
    pub fn new(seed: u64, traced: bool) -> World {
        if seed.is_multiple_of(3) {
            return World { trace: traced.then(Vec::new), ..World::for_outages(seed) };
        }
        let mut rng = Rng::new(digest(&[seed, 0x5e12]));
        let members = [1, 3, 3, 3, 5][rng.below(5) as usize];
        let mut world = World::idle(seed, members, MIXES[rng.below(MIXES.len() as u64) as usize]);
        world.plan = FaultPlan::new(&mut rng);
        if members > 1 && world.plan.corrupts && !world.plan.changes && rng.permille(700) {
            world.plan.witness = Some(rng.between(1, members + 1));
            world.shorten_and_separate_wals();
        }
        world.facts.auth = Auth::new(&mut rng);
        world.trace = traced.then(Vec::new);
        (0..CLIENTS)
            .for_each(|client| world.at(ELECTION + client as u64, SimEvent::Client(client)));
        (0..world.roamers.len()).for_each(|roamer| world.at(ELECTION, SimEvent::Move(roamer)));
        world.at(3 * ELECTION, SimEvent::Fault);
        world.at(4 * ELECTION, SimEvent::Admin);
        if world.plan.corrupts {
            world.at(rng.between(3 * ELECTION, 12 * ELECTION), SimEvent::Corrupt);
        }
        world.at(FAULTS_END, SimEvent::Settle);
        world
    }

    /// A cluster whose members are about to start, with neither clients nor faults.
    pub fn idle(seed: u64, members: u64, mix: &'static [Timing]) -> World {
        let ids: Vec<u64> = (1..=members).collect();
        let machines = ids
            .iter()
            .map(|&id| (id, Machine::new(id, &ids, false, digest(&[seed, id]))))
            .collect();
        let roamer = |prefix| RoamingWatcher { prefix, next: 1, at: None };
        let mut world = World {
            seed,
            rng: Rng::new(digest(&[seed, 0x1d1e])),
            now: 0,
            queue: BTreeMap::new(),
            sequence: PRIORITY_SLOTS,
            machines,
            cuts: BTreeSet::new(),
            mix,
            timings: BTreeMap::new(),
            blocked_loop: None,
            keeps_order: false,
            connections: Connections::default(),
            facts: Facts::default(),
            plan: FaultPlan::default(),
            transfers: Vec::new(),
            roamers: ["", "k", "k1", "l"].into_iter().map(roamer).collect(),
            waiting: vec![None; CLIENTS + 1],
            next_operation: 1,
            settled_responses: 0,
            joined_without_leader: 0,
            trace: None,
            sum: seed,
        };
        (1..=members).for_each(|id| world.after(0, SimEvent::Start(id)));
        world
    }

    /// The longest election timeout that a member may have.
    fn election_timeout(&self) -> u64 {
        self.mix.iter().map(|timing| timing.election_timeout()).max().expect("a mix is not empty")
    }

    /// By this time there must be a leader, and requests must complete promptly.
    fn settled(&self) -> u64 {
        FAULTS_END.max(self.joined_without_leader) + 7 * SECOND + 5 * self.election_timeout()
    }

    /// Clients stop at this time. Members must then converge, and all leases must expire.
    pub fn quiet(&self) -> u64 {
        self.settled() + 3 * SECOND
    }

    /// A client abandons a request after this long. The server should have returned a timeout by
    /// then.
    fn request_timeout(&self) -> u64 {
        14 * SECOND + 6 * self.election_timeout()
    }

    pub fn at(&mut self, when: u64, what: SimEvent) {
        self.sequence += 1;
        self.queue.insert((when, self.sequence), what);
    }

    /// Schedules an event before all others at that time.
    pub fn first_at(&mut self, when: u64, what: SimEvent) {
        let slot = (0..PRIORITY_SLOTS).find(|slot| !self.queue.contains_key(&(when, *slot)));
        self.queue.insert((when, slot.expect("a priority slot is free")), what);
    }

    pub fn after(&mut self, delay: u64, what: SimEvent) {
        self.at(self.now.saturating_add(delay), what);
    }

    pub fn note(&mut self, what: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>10} {}", self.now, what()));
        }
    }

    /// Runs to the end, or until a check fails.
    pub fn run(&mut self) -> CheckResult {
        if self.plan.is_scripted {
            return self.run_outages();
        }
        let end = |world: &World| world.quiet() + 10 * SECOND + 2 * world.election_timeout();
        let mut reached = 0;
        while reached < end(self) {
            reached = end(self);
            self.run_until(reached)?;
        }
        let result = self.check_end();
        if result.is_err() {
            self.describe();
        }
        result
    }

    /// Handles the events up to the time `end`.
    pub fn run_until(&mut self, end: u64) -> CheckResult {
        while let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end) {
            let ((when, sequence), what) = next.remove_entry();
            self.now = when;
            self.sum = digest(&[self.sum, when, sequence]);
            let happened = self.handle(what);
            if self.trace.is_some() {
                crate::log_capture::take()
                    .into_iter()
                    .for_each(|line| self.note(|| format!("    {line}")));
            }
            happened?;
        }
        Ok(())
    }

    /// Adds each member's Raft state to the trace.
    fn describe(&mut self) {
        for id in self.running() {
            let server =
                &self.machines[&id].running.as_ref().expect("the member is running").server;
            let members = server.handle().members();
            let numbers: Vec<_> =
                members.iter().map(|member| (self.number_of(member.id), member.learner)).collect();
            let Some(raft) = server.raft() else { continue };
            let term = raft.term();
            let last = raft.last();
            let applied = raft.applied();
            let leader = raft.leader();
            let state = format!(
                "{id} is in term {term}, led by {leader:?}, its log ends at {last}, applied is {applied}"
            );
            let conf = raft.conf().clone();
            self.note(|| format!("{state}, members (and learners) {numbers:?}, {conf:?}"));
        }
    }

    fn handle(&mut self, what: SimEvent) -> CheckResult {
        match what {
            SimEvent::Turn(id, incarnation) => self.turn(id, incarnation),
            SimEvent::Log(id, incarnation) => self.log(id, incarnation),
            SimEvent::Checkpoint(id, incarnation) => self.checkpoint(id, incarnation),
            SimEvent::Deliver(message) => self.deliver(message),
            SimEvent::PeerRequest { by, to, number, question } => {
                self.deliver_peer_request(by, to, number, question)
            }
            SimEvent::PeerResponse { by, number, response } => {
                self.deliver_response(by, number, response);
                Ok(())
            }
            SimEvent::SnapshotChunk(transfer) => self.send_snapshot_chunk(transfer),
            SimEvent::SnapshotDone(from, to, arrived) => {
                self.finish_snapshot(from, to, arrived);
                Ok(())
            }
            SimEvent::Start(id) => self.start(id),
            SimEvent::Guard(id) => self.guard(id),
            SimEvent::Client(client) => self.client(client),
            SimEvent::Wake(id) => self.wake(id),
            SimEvent::Admin => self.admin(),
            SimEvent::Move(roamer) => self.relocate(roamer),
            SimEvent::Fault => self.fault(),
            SimEvent::Corrupt => self.corrupt(),
            SimEvent::Settle => {
                self.heal_all();
                Ok(())
            }
        }
    }

    /// The machine, with its clock advanced, if its member is running in that incarnation. If the
    /// member is paused, the event is rescheduled for when it resumes.
    fn awake(
        &mut self,
        id: u64,
        incarnation: u64,
        what: fn(u64, u64) -> SimEvent,
    ) -> Option<&mut Machine> {
        let machine = &self.machines[&id];
        if machine.running.is_none() || machine.incarnation != incarnation {
            return None;
        }
        if machine.paused_until > self.now {
            self.at(machine.paused_until, what(id, incarnation));
            return None;
        }
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        machine.advance_clock(self.now);
        Some(machine)
    }

    pub fn turn(&mut self, id: u64, incarnation: u64) -> CheckResult {
        if self.blocked_loop == Some(id) {
            return Ok(());
        }
        let now = self.now;
        self.report_connections(id);
        let Some(machine) = self.awake(id, incarnation, SimEvent::Turn) else { return Ok(()) };
        let Some(running) = &mut machine.running else { return Ok(()) };
        if running.due.turn > now {
            return Ok(()); // superseded by an earlier iteration
        }
        running.due.turn = NEVER;
        match running.server.turn() {
            Ok(true) => {
                let next = running.server.until_next();
                let next = now + machine.real(next);
                self.turn_at(id, next);
                self.poll_member(id)
            }
            Ok(false) => {
                let removed = running.server.is_removed();
                self.end(id, false);
                if removed && !self.facts.removed.contains(&id) {
                    return Err(format!(
                        "member {id} stopped as removed, but its removal was never requested"
                    ));
                }
                self.machines.get_mut(&id).expect("the machine exists").gone |= removed;
                Ok(())
            }
            Err(fault) => self.faulted(id, &fault),
        }
    }

    pub fn turn_soon(&mut self, id: u64) {
        self.turn_at(id, self.now);
    }

    fn turn_at(&mut self, id: u64, when: u64) {
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        let incarnation = machine.incarnation;
        if let Some(running) = &mut machine.running
            && when < running.due.turn
        {
            running.due.turn = when;
            self.at(when, SimEvent::Turn(id, incarnation));
        }
    }

    /// Handles a member that stopped with a fault. Only an injected disk fault or corruption may
    /// cause that.
    fn faulted(&mut self, id: u64, fault: &Fault) -> CheckResult {
        let machine = &self.machines[&id];
        let why = machine.redact(&fault.to_string());
        if (self.is_corruption(id, fault) || machine.expected.contains(&fault.kind()))
            && !machine.disk.has_crashed()
        {
            self.note(|| format!("member {id} stopped: {why}"));
            self.end(id, false);
            self.after(ELECTION / 4, SimEvent::Start(id));
            return Ok(());
        }
        let expected = machine.disk_fault_armed || machine.disk.has_crashed();
        if !expected {
            return Err(format!("member {id} stopped: {why}"));
        }
        self.note(|| format!("member {id} stopped: {why}"));
        self.facts.coverage.hit("a member stops on a disk fault");
        let power = self.machines[&id].disk.has_crashed();
        self.end(id, power);
        Ok(())
    }

    /// Kills a member's process, or with `power` cuts its power.
    pub fn end(&mut self, id: u64, power: bool) {
        self.roamers
            .iter_mut()
            .filter(|roamer| roamer.at.as_ref().is_some_and(|(at, _)| *at == id))
            .for_each(RoamingWatcher::leave);
        self.facts.history.power_cuts += i64::from(power);
        let (requests, peer_requests) =
            self.machines.get_mut(&id).expect("the machine exists").end(power);
        for request in requests {
            self.waiting[request.client] = None;
        }
        self.fail_transfers(id, peer_requests);
        self.connections.discard_queues(id);
        if !power {
            self.close_connections(id);
        }
        for machine in self.machines.values_mut() {
            machine.bootstrap_query.iter_mut().for_each(|bootstrap_query| {
                bootstrap_query.peer_requests.retain(|(other, _)| *other != id)
            });
        }
        self.note(|| format!("member {id} is down"));
        if self.now >= FAULTS_END && !self.plan.is_scripted {
            // A fault may take effect after the faults end. Restart the member, as a supervisor
            // would.
            self.after(SECOND, SimEvent::Start(id));
        }
    }

    fn start(&mut self, id: u64) -> CheckResult {
        let machine = &self.machines[&id];
        let is_wiped = machine.wiped;
        if machine.running.is_some() || machine.gone {
            return Ok(());
        }
        let needs_peers = !machine.has_state || !machine.repair_urls.is_empty();
        let reported =
            match if !needs_peers { Poll::Ready(Vec::new()) } else { self.query_cluster(id) } {
                // With too few peers reachable, none can be sure that the member ran before. The
                // operator must then keep it from starting.
                Poll::Ready(reported)
                    if is_wiped && !self.machines[&id].is_conclusive(&reported) =>
                {
                    let others = self.machines[&id].others(id);
                    let is_forgotten = self
                        .machines
                        .iter()
                        .all(|(other, machine)| machine.gone || !others.contains(&url(*other)));
                    // None of the peers in its flags is left.
                    self.machines.get_mut(&id).expect("the machine exists").gone = is_forgotten;
                    self.after(ELECTION, SimEvent::Start(id));
                    return Ok(());
                }
                Poll::Ready(reported) => reported,
                Poll::Pending => {
                    self.after(BOOTSTRAP_POLL, SimEvent::Start(id));
                    return Ok(());
                }
            };
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        let is_first_start = !machine.has_state;
        machine.advance_clock(self.now);
        self.timings
            .entry(id)
            .or_insert(Timing::pick(self.mix, self.seed, id))
            .apply(&mut machine.config);
        if let Err(fault) = self.boot(id, &reported) {
            return self.not_started(id, &fault);
        }
        if is_wiped {
            if self.is_known(id) {
                return Err(format!(
                    "member {id} has lost its disk, but was allowed to bootstrap again"
                ));
            }
            // The member had barely started, and no peer has relied on it.
            self.machines.get_mut(&id).expect("the machine exists").wiped = false;
            self.facts.coverage.hit("a member that has lost its disk bootstraps again");
        }
        if is_first_start && self.leaders().is_empty() {
            self.joined_without_leader = self.now;
        }
        self.facts.coverage.hit("a member starts");
        self.note(|| format!("member {id} starts"));
        self.open_connections(id);
        self.turn_at(id, self.now);
        self.poll_member(id)
    }

    /// Whether another member has recorded that this one started.
    fn is_known(&self, id: u64) -> bool {
        let own = self.machines[&id].member;
        let others = self
            .machines
            .iter()
            .filter(|(other, _)| **other != id)
            .filter_map(|(_, machine)| machine.running.as_ref());
        others
            .flat_map(|running| running.server.handle().members())
            .any(|member| Some(member.id) == own && member.has_started())
    }

    fn not_started(&mut self, id: u64, fault: &Fault) -> CheckResult {
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        let why = machine.redact(&fault.to_string());
        let kind = fault.kind();
        if machine.disk.has_crashed() {
            self.after(ELECTION / 4, SimEvent::Start(id));
            return self.faulted(id, fault);
        } else if self.plan.is_scripted {
            return self.faulted(id, fault);
        } else if kind == FaultKind::Removed && self.facts.removed.contains(&id) {
            machine.gone = true;
        } else if machine.wiped && PERMANENT_REFUSALS.contains(&kind) {
            machine.gone = true;
            self.facts.coverage.hit("a member that has lost its disk is refused");
        } else if machine.corruptions > 0 && kind == FaultKind::RepairInterrupted {
            self.facts.coverage.hit("a corrupt member waits for its peers");
            if self.now > FAULTS_END + SECOND {
                self.undo_corruption_if_no_state_suffices();
            }
            self.after(ELECTION / 4, SimEvent::Start(id));
        } else if kind == FaultKind::NoSpace && (machine.corruptions > 0 || fault.errno().is_none())
        {
            // These segments are too short to have the reserve that recovery uses on a full disk.
            self.after(ELECTION, SimEvent::Start(id));
        } else if machine.member.is_none() && RETRIED_START_FAULTS.contains(&kind) {
            self.after(ELECTION, SimEvent::Start(id));
        } else if machine.corruptions > 0
            && !machine.disk_fault_armed
            && !machine.disk.has_crashed()
        {
            return Err(format!("member {id} is not repaired: {why}"));
        } else {
            return self.faulted(id, fault);
        }
        self.note(|| format!("member {id} does not start: {why}"));
        Ok(())
    }

    /// Collects and checks a member's output after it has run.
    pub fn poll_member(&mut self, id: u64) -> CheckResult {
        let checked = self.check_member(id);
        self.stop_if_corrupt(id, checked)
    }

    /// Stops a member whose watch has read a corrupt row, as the API does.
    fn stop_if_corrupt(&mut self, id: u64, checked: CheckResult) -> CheckResult {
        match self.facts.history.read_fault.take() {
            Some(fault) if self.is_corruption(id, &fault) => self.faulted(id, &fault),
            _ => checked,
        }
    }

    fn check_member(&mut self, id: u64) -> CheckResult {
        let now = self.now;
        let settled = self.settled();
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        if machine.running.is_some() && machine.disk.has_crashed() {
            return self.faulted(id, &Fault::new("the power has failed"));
        }
        let Some(running) = &mut machine.running else { return Ok(()) };
        if let Some(raft) = running.server.raft() {
            let leads = raft.is_leader().then_some(raft.term().0);
            if leads != running.leads {
                running.leads = leads;
                if let Some(trace) = &mut self.trace {
                    trace.push(format!("{now:>10} {id} leads in {leads:?}"));
                }
                leads.map_or(Ok(()), |term| self.facts.raft.leads(id, term))?;
            }
            self.facts
                .coverage
                .most("entries in memory", raft.last().index.0 - raft.base().index.0);
        }
        self.facts
            .auth
            .observe(&running.server.handle(), &mut running.auth_seen)
            .map_err(|why| format!("at member {id}: {why}"))?;
        let seen = running
            .poll_history(&mut self.facts.history)
            .map_err(|why| format!("at member {id}: {why}"))?;
        check_lease_deletions(&seen, now, &mut self.facts)?;
        if seen.compacted.is_some() {
            running.full_watch = Watcher::new(
                &running.server.handle(),
                "",
                self.facts.history.current().max(running.full_watch.next()),
            );
        }
        let mut completed = Vec::new();
        for (at, request) in running.requests.iter_mut().enumerate() {
            let done = request
                .poll(now, &mut self.facts)
                .map_err(|why| format!("at member {id}: {why}"))?;
            if done {
                completed.push(at);
            }
        }
        for at in completed.into_iter().rev() {
            let request = running.requests.swap_remove(at);
            self.waiting[request.client] = None;
            self.settled_responses += u64::from(now > settled);
            if let Some(trace) = &mut self.trace {
                trace.push(format!("{now:>10} {id} completes operation {}", request.operation));
            }
        }
        for roamer in &mut self.roamers {
            if roamer.at.as_ref().is_some_and(|(at, _)| *at == id) {
                roamer
                    .poll(now, &mut self.facts)
                    .map_err(|why| format!("at member {id}: {why}"))?;
            }
        }
        let mut responses = Vec::new();
        running.peer_requests.retain_mut(|peer_requests| match peer_requests.poll() {
            Some(response) => {
                responses.push((peer_requests.by, peer_requests.number, response));
                false
            }
            None => true,
        });
        responses
            .into_iter()
            .for_each(|(by, number, response)| self.send_response(by, number, Ok(response)));
        self.send_output(id)?;
        self.schedule_work(id);
        Ok(())
    }

    /// Schedules each of the member's components that has pending work.
    pub fn schedule_work(&mut self, id: u64) {
        let now = self.now;
        let incarnation = self.machines[&id].incarnation;
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        let slow = machine.slow;
        let Some(running) = &mut machine.running else { return };
        let log = running.server.wal_has_work() && !running.due.log;
        let checkpoint = running.server.checkpoint_has_work();
        let checkpoint = checkpoint && !running.due.checkpoint;
        running.due.log |= log;
        running.due.checkpoint |= checkpoint;
        if running.server.has_input() {
            let soon = now + self.rng.below(2 * MILLI);
            self.turn_at(id, soon);
        }
        if log {
            let delay = self.rng.between(MILLI / 2, 8 * MILLI) * slow + self.plan.sync_time;
            self.after(delay, SimEvent::Log(id, incarnation));
        }
        if checkpoint {
            let delay = self.rng.between(MILLI, 100 * MILLI) * slow;
            self.after(delay, SimEvent::Checkpoint(id, incarnation));
        }
    }

    fn log(&mut self, id: u64, incarnation: u64) -> CheckResult {
        let run_file_job = self.rng.permille(700);
        let Some(machine) = self.awake(id, incarnation, SimEvent::Log) else { return Ok(()) };
        if machine.stalled {
            self.after(50 * MILLI, SimEvent::Log(id, incarnation));
            return Ok(());
        }
        let Some(running) = &mut machine.running else { return Ok(()) };
        running.due.log = false;
        let has_waited = !running.server.step_wal_grouped(Duration::from_millis(4 * machine.slow));
        if run_file_job {
            running.server.run_file_job();
        }
        self.facts.coverage.add("a sync waits for its group", has_waited.into());
        self.poll_member(id)
    }

    fn checkpoint(&mut self, id: u64, incarnation: u64) -> CheckResult {
        let Some(machine) = self.awake(id, incarnation, SimEvent::Checkpoint) else {
            return Ok(());
        };
        if machine.stalled {
            self.after(50 * MILLI, SimEvent::Checkpoint(id, incarnation));
            return Ok(());
        }
        let Some(running) = &mut machine.running else { return Ok(()) };
        running.due.checkpoint = false;
        running.server.step_checkpoint();
        self.facts.coverage.hit("a checkpoint step runs");
        self.poll_member(id)
    }

    fn client(&mut self, client: usize) -> CheckResult {
        if self.now < self.quiet() {
            let pause = self.rng.between(MILLI, PAUSE);
            self.after(pause, SimEvent::Client(client));
        }
        if self.is_waiting(client)? || self.now >= self.quiet() {
            return Ok(());
        }
        let leaders = self.leaders();
        let mut members = self.running();
        let stray = self.rng.permille(300);
        if let Some(leader) = leaders.first() {
            if !stray {
                members = leaders;
            } else if self.now >= FAULTS_END {
                // A learner removed while partitioned learns of it from the transport, which is not
                // simulated.
                let known = self.machines[leader]
                    .running
                    .as_ref()
                    .expect("the leader is running")
                    .server
                    .handle()
                    .members();
                members.retain(|id| {
                    known.iter().any(|member| Some(member.id) == self.machines[id].member)
                });
            }
        }
        let Some(id) = self.rng.pick(&members) else { return Ok(()) };
        if self.machines[&id].paused_until > self.now || self.is_being_replaced(id) {
            return Ok(());
        }
        let op = Operation::pick(&mut self.rng, self.next_operation, &self.facts);
        self.request(client, id, op)
    }

    /// Requests that queued in the sockets during the pause race with the event loop.
    fn wake(&mut self, id: u64) -> CheckResult {
        for client in 0..CLIENTS {
            if self.machines[&id].running.is_some()
                && !self.is_waiting(client)?
                && let Some(lease) = self.rng.pick(&self.facts.leases.renewed())
            {
                self.facts.coverage.hit("a resumed member renews a lease");
                self.request(client, id, Operation::Renew { id: lease })?;
            }
        }
        Ok(())
    }

    /// Whether a client still waits for a response. Fails if that has taken too long.
    pub fn is_waiting(&mut self, client: usize) -> Result<bool, String> {
        let Some((id, operation, since)) = self.waiting[client] else { return Ok(false) };
        if since > self.settled() && self.now > since + MAX_SETTLED_LATENCY {
            return Err(format!(
                "operation {operation} takes longer than {MAX_SETTLED_LATENCY} after the faults"
            ));
        }
        if self.now < since + self.request_timeout() {
            return Ok(true);
        }
        let machine = &self.machines[&id];
        if machine.last_degraded.max(machine.paused_until) < since
            && !machine.stalled
            && machine.slow == 1
        {
            return Err(format!(
                "operation {operation} started at {since} and got neither a response nor a timeout"
            ));
        }
        self.waiting[client] = None;
        Ok(false)
    }

    /// Sends a client's request to a running member.
    pub fn request(&mut self, client: usize, id: u64, op: Operation) -> CheckResult {
        let operation = self.next_operation;
        self.next_operation += 1;
        self.note(|| format!("operation {operation} at {id}: {op:?}"));
        let padding = self.rng.below(400);
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        machine.advance_clock(self.now);
        let running = machine.running.as_mut().expect("the member is running");
        let handle = running.server.handle();
        let caller = self.facts.auth.pick_caller(&mut self.rng, &handle);
        let request = Request::new(
            handle,
            (operation, client),
            (op, caller),
            padding,
            self.now,
            &mut self.facts,
        );
        running.requests.push(request);
        self.waiting[client] = Some((id, operation, self.now));
        self.poll_member(id)
    }

    fn relocate(&mut self, roamer: usize) -> CheckResult {
        let stay = self.rng.between(SECOND / 2, 10 * SECOND);
        if self.now < self.quiet() {
            self.after(stay, SimEvent::Move(roamer));
        }
        let Some(id) = self.rng.pick(&self.running()) else { return Ok(()) };
        let handle =
            self.machines[&id].running.as_ref().expect("the member is running").server.handle();
        let roamer = &mut self.roamers[roamer];
        roamer.leave();
        roamer.at = Some((id, Watcher::new(&handle, roamer.prefix, roamer.next)));
        self.facts.coverage.hit("a watcher connects");
        let checked =
            roamer.poll(self.now, &mut self.facts).map_err(|why| format!("at member {id}: {why}"));
        self.stop_if_corrupt(id, checked)
    }

    pub fn running(&self) -> Vec<u64> {
        self.machines
            .iter()
            .filter(|(_, machine)| machine.running.is_some())
            .map(|(id, _)| *id)
            .collect()
    }

    pub fn leaders(&self) -> Vec<u64> {
        let leads = |machine: &Machine| {
            machine
                .running
                .as_ref()
                .and_then(|running| running.server.raft())
                .is_some_and(|raft| raft.is_leader())
        };
        self.machines.iter().filter(|(_, machine)| leads(machine)).map(|(id, _)| *id).collect()
    }

    /// Checks that the cluster has recovered and converged.
    fn check_end(&mut self) -> CheckResult {
        let now = self.now;
        let current = self.facts.history.current();
        if self.settled_responses == 0 {
            return Err("no request completed after the faults".into());
        }
        if let Some((_, operation, _)) = self.waiting.iter().flatten().next() {
            return Err(format!("operation {operation} never completed"));
        }
        let mut views = Vec::new();
        let leader = self.leaders().first().copied().ok_or("no leader at the end")?;
        let members = self.machines[&leader]
            .running
            .as_ref()
            .expect("the leader is running")
            .server
            .handle()
            .members();
        for (id, machine) in &self.machines {
            if !members.iter().any(|member| Some(member.id) == machine.member) {
                if machine.corruptions > 0 {
                    return Err(format!("member {id} was not added again after its corruption"));
                }
                continue;
            }
            let Some(running) = &machine.running else {
                return Err(format!("member {id} does not run in the end"));
            };
            let handle = running.server.handle();
            let raft = running.server.raft().ok_or("it runs")?;
            let hash =
                handle.hash_kv(0).map_err(|error| format!("member {id} has no hash: {error:?}"))?;
            if Some(&handle.auth_state()) != self.facts.auth.latest() {
                return Err(format!(
                    "member {id} ends with {:?}, not {:?}",
                    handle.auth_state(),
                    self.facts.auth.latest()
                ));
            }
            views.push((
                *id,
                (
                    handle.revision(),
                    hash,
                    handle.leases(),
                    handle.members(),
                    handle.alarms(),
                    raft.applied(),
                ),
            ));
            self.facts.coverage.hit("a member converges");
        }
        let (first, view) = &views[0];
        if let Some((other, differs)) = views.iter().find(|(_, other)| other != view) {
            return Err(format!(
                "members {first} and {other} differ at the end: {view:?} and {differs:?}"
            ));
        }
        if view.0 != current {
            return Err(format!(
                "all members end at revision {}, but the history ends at {current}",
                view.0
            ));
        }
        if !view.2.is_empty() {
            return Err(format!("leases {:?} still exist at {now} without renewals", view.2));
        }
        for roamer in &mut self.roamers {
            // A member that was removed while partitioned receives no more events.
            let at_member = |(id, _): &&(u64, Watcher)| {
                members.iter().any(|member| Some(member.id) == self.machines[id].member)
            };
            let Some((id, watcher)) = roamer.at.as_ref().filter(at_member) else { continue };
            if let Some(missed) =
                self.facts.history.first_change(roamer.prefix, watcher.next()..=current)
            {
                return Err(format!(
                    "a watcher of {:?} at member {id} never received revision {missed}",
                    roamer.prefix
                ));
            }
        }
        self.facts.coverage.add("revisions", self.facts.history.count());
        self.facts.coverage.hit(&format!("a run of {} members", self.machines.len()));
        self.facts.raft.count(&mut self.facts.coverage);
        self.check_repairs()
    }
}

impl RoamingWatcher {
    fn leave(&mut self) {
        if let Some((_, watcher)) = self.at.take() {
            self.next = watcher.next();
        }
    }

    fn poll(&mut self, now: u64, facts: &mut Facts) -> CheckResult {
        let Some((_, watcher)) = &mut self.at else { return Ok(()) };
        let seen = watcher.poll(&mut facts.history)?;
        check_lease_deletions(&seen, now, facts)?;
        if let Some(compacted) = seen.compacted {
            facts.coverage.hit("a watch is compacted");
            (self.at, self.next) = (None, compacted);
        }
        Ok(())
    }
}

fn check_lease_deletions(seen: &Seen, now: u64, facts: &mut Facts) -> CheckResult {
    let leased = seen.deleted.iter().filter(|value| value.key.starts_with('l'));
    leased.into_iter().try_for_each(|value| facts.leases.key_deleted(value, now))
}
