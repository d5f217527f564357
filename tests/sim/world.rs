//! A simulated cluster with its network, disks and clocks, driven by one queue of events in time
//! order.

use std::collections::{BTreeMap, BTreeSet};

use bramble_core::raft::{ConfState, Event, MemberId};

use super::checker::CheckResult;
use super::clients::Client;
use super::faults::FaultPlan;
use super::log_model::LogModel;
use super::member::{Caller, ELECTION_TICKS, Member, Observers, Output, Packet};
use super::random::{Rng, digest};
use super::state_machine::Checkpoint;
use super::storage::{Storage, WriteError};

/// The length of a tick on an accurate clock, in simulated time units.
pub const TICK: u64 = 10;
pub const ELECTION: u64 = TICK * ELECTION_TICKS as u64;
/// Faults are injected until this time.
pub const FAULTS_END: u64 = 60 * ELECTION;
/// By this time there must be a leader, and every request to it must finish in time.
pub const SETTLED: u64 = FAULTS_END + 20 * ELECTION;
/// Clients stop at this time. All members must converge within ten more election timeouts.
pub const QUIET: u64 = SETTLED + 10 * ELECTION;
const END: u64 = QUIET + 10 * ELECTION;
const CLIENTS: usize = 3;
const MAX_MACHINES: u64 = 16;

/// A scheduled event. A pair of numbers is a machine's id and incarnation.
#[derive(Debug)]
pub enum SimEvent {
    Tick(u64, u64),
    Deliver(Packet),
    Disk(u64, u64),
    Checkpoint(u64, u64),
    Start(u64),
    Client(usize),
    Admin,
    Fault,
    Settle,
}

/// A machine, whose member may or may not be running.
pub struct Machine {
    pub storage: Storage,
    /// The state that the WAL has reported as durable.
    pub durable: LogModel,
    pub running: Option<Member>,
    /// The number of starts. Events scheduled for an earlier incarnation are dropped.
    pub incarnation: u64,
    /// The checkpoint for the first start.
    first: Checkpoint,
    /// The member stopped during a write, which may be partly on disk.
    mid_write: bool,
    /// A disk fault is armed, so a failed write is expected.
    pub disk_fault_armed: bool,
    pub stalled: bool,
    pub slow: u64,
    pub tick: u64,
    pub paused_until: u64,
    /// The machine is permanently down.
    pub gone: bool,
    disk_is_busy: bool,
}

pub struct World {
    pub seed: u64,
    pub rng: Rng,
    pub now: u64,
    /// Keyed by time, then by insertion order.
    queue: BTreeMap<(u64, u64), SimEvent>,
    sequence: u64,
    pub machines: BTreeMap<u64, Machine>,
    pub cuts: BTreeSet<(u64, u64)>,
    pub observers: Observers,
    pub plan: FaultPlan,
    pub clients: Vec<Client>,
    pub next_operation: u64,
    /// The number of requests completed after [`SETTLED`].
    pub settled_responses: u64,
    pub trace: Option<Vec<String>>,
    /// A digest of all events so far, for the determinism test.
    pub sum: u64,
}

impl World {
    pub fn new(seed: u64, traced: bool) -> World {
        let mut rng = Rng::new(seed);
        let plan = FaultPlan::new(&mut rng);
        let mut world = World {
            seed,
            rng,
            now: 0,
            queue: BTreeMap::new(),
            sequence: 0,
            machines: BTreeMap::new(),
            cuts: BTreeSet::new(),
            observers: Observers::default(),
            plan,
            clients: (0..CLIENTS).map(|_| Client::default()).collect(),
            next_operation: 1,
            settled_responses: 0,
            trace: traced.then(Vec::new),
            sum: seed,
        };
        let voters = 1 + world.rng.below(5);
        let conf = ConfState { voters: (1..=voters).map(MemberId).collect(), learners: Vec::new() };
        world.observers.checker.begin(&conf);
        for _ in 0..voters {
            world.build(conf.clone());
        }
        (0..CLIENTS)
            .for_each(|client| world.at(ELECTION + client as u64, SimEvent::Client(client)));
        world.at(2 * ELECTION, SimEvent::Admin);
        world.at(ELECTION, SimEvent::Fault);
        world.at(FAULTS_END, SimEvent::Settle);
        world
    }

    /// Adds a machine and starts its member. With an empty configuration, the member waits to be
    /// added to the cluster.
    pub fn build(&mut self, conf: ConfState) -> Option<u64> {
        let id = self.machines.len() as u64 + 1;
        if id > MAX_MACHINES {
            return None;
        }
        let machine = Machine {
            storage: Storage::new(id, digest(&[self.seed, id])),
            durable: LogModel::default(),
            running: None,
            incarnation: 0,
            first: Checkpoint { conf, log: 1, ..Checkpoint::default() },
            mid_write: false,
            disk_fault_armed: false,
            stalled: false,
            slow: 1,
            tick: TICK,
            paused_until: 0,
            gone: false,
            disk_is_busy: false,
        };
        self.machines.insert(id, machine);
        self.after(0, SimEvent::Start(id));
        Some(id)
    }

    pub fn at(&mut self, when: u64, what: SimEvent) {
        self.sequence += 1;
        self.queue.insert((when, self.sequence), what);
    }

    pub fn after(&mut self, delay: u64, what: SimEvent) {
        self.at(self.now + delay, what);
    }

    /// Runs to the end, or until a check fails.
    pub fn run(&mut self) -> CheckResult {
        while let Some(((when, sequence), what)) = self.queue.pop_first() {
            if when > END {
                break;
            }
            self.now = when;
            self.sum = digest(&[self.sum, when, sequence]);
            if let Some(trace) = &mut self.trace {
                trace.push(format!("{when:>6} {what:?}"));
            }
            self.handle(what)?;
        }
        self.check_end()
    }

    fn handle(&mut self, what: SimEvent) -> CheckResult {
        match what {
            SimEvent::Tick(id, incarnation) => self.tick(id, incarnation),
            SimEvent::Deliver(packet) => self.deliver(packet),
            SimEvent::Disk(id, incarnation) => self.disk(id, incarnation),
            SimEvent::Checkpoint(id, incarnation) => self.checkpoint(id, incarnation),
            SimEvent::Start(id) => self.start(id),
            SimEvent::Client(client) => self.client(client),
            SimEvent::Admin => self.admin(),
            SimEvent::Fault => self.fault(),
            SimEvent::Settle => self.heal_all(),
        }
    }

    /// Whether the member is running in that incarnation and not paused. If it is paused, the event
    /// is rescheduled for when it resumes.
    fn awake(
        &mut self,
        id: u64,
        incarnation: Option<u64>,
        what: impl FnOnce() -> SimEvent,
    ) -> bool {
        let Some(machine) = self.machines.get(&id) else { return false };
        if machine.running.is_none()
            || incarnation.is_some_and(|incarnation| incarnation != machine.incarnation)
        {
            return false;
        }
        if machine.paused_until > self.now {
            self.at(machine.paused_until, what());
            return false;
        }
        true
    }

    fn tick(&mut self, id: u64, incarnation: u64) -> CheckResult {
        if !self.awake(id, Some(incarnation), || SimEvent::Tick(id, incarnation)) {
            return Ok(());
        }
        self.after(self.machines[&id].tick, SimEvent::Tick(id, incarnation));
        self.step(id, Event::Tick)
    }

    pub fn step(&mut self, id: u64, event: Event) -> CheckResult {
        self.with(id, |member, _| member.step(event))
    }

    /// Calls `act` on a running member and processes the resulting effects.
    pub fn with(
        &mut self,
        id: u64,
        act: impl FnOnce(&mut Member, &mut Observers) -> CheckResult,
    ) -> CheckResult {
        let Some(member) = self.machines.get_mut(&id).and_then(|machine| machine.running.as_mut())
        else {
            return Ok(());
        };
        let mut output = Output::default();
        act(member, &mut self.observers)?;
        member.turn(&mut output, &mut self.observers)?;
        self.dispatch(id, output);
        Ok(())
    }

    fn dispatch(&mut self, id: u64, Output { packets, completed, removed }: Output) {
        packets.into_iter().for_each(|packet| self.send(packet));
        completed.into_iter().for_each(|caller| self.complete_request(caller));
        let Some(machine) = self.machines.get_mut(&id) else { return };
        if removed {
            machine.running = None;
            machine.gone = true;
            return;
        }
        let waits = machine.running.as_ref().is_some_and(Member::wants_disk);
        if waits && !machine.disk_is_busy {
            machine.disk_is_busy = true;
            let incarnation = machine.incarnation;
            let slow = machine.slow;
            let delay = self.rng.between(1, 6) * slow;
            self.after(delay, SimEvent::Disk(id, incarnation));
        }
        if let Some(member) = self.machines[&id].running.as_ref() {
            let (entries, persists, messages) = member.load();
            let coverage = &mut self.observers.coverage;
            coverage.most("entries in memory", entries);
            coverage.most("persists that wait", persists);
            coverage.most("messages that wait for the disk", messages);
        }
    }

    fn complete_request(&mut self, caller: Caller) {
        let client = &mut self.clients[caller.client];
        if client.waiting.is_some_and(|(waiting, _)| waiting.operation == caller.operation) {
            client.waiting = None;
            self.settled_responses += u64::from(self.now > SETTLED);
        }
    }

    fn send(&mut self, mut packet: Packet) {
        packet.last_operation = self.next_operation - 1;
        if self.rng.permille(self.plan.loss) {
            return self.observers.coverage.hit("a message is lost");
        }
        if self.rng.permille(self.plan.duplicates) {
            self.observers.coverage.hit("a message is duplicated");
            let delay = self.rng.between(1, 3 * ELECTION);
            self.after(delay, SimEvent::Deliver(packet.clone()));
        }
        let mut delay = self.rng.between(1, 8);
        if self.rng.permille(self.plan.late) {
            self.observers.coverage.hit("a message is delayed");
            delay = self.rng.between(20, 4 * ELECTION);
        }
        self.after(delay, SimEvent::Deliver(packet));
    }

    fn deliver(&mut self, packet: Packet) -> CheckResult {
        let from = packet.message.from.0;
        let to = packet.message.to.0;
        if self.cuts.contains(&(from, to))
            || !self.awake(to, None, || SimEvent::Deliver(packet.clone()))
        {
            return Ok(());
        }
        self.with(to, |member, observers| member.receive(packet, observers))
    }

    fn disk(&mut self, id: u64, incarnation: u64) -> CheckResult {
        if !self.awake(id, Some(incarnation), || SimEvent::Disk(id, incarnation)) {
            return Ok(());
        }
        if self.machines[&id].stalled {
            self.after(TICK, SimEvent::Disk(id, incarnation));
            return Ok(());
        }
        let count = 1 + self.rng.below(4);
        let mut output = Output::default();
        let machine = self.machines.get_mut(&id).expect("awake");
        let Some(member) = machine.running.as_mut() else { return Ok(()) };
        machine.disk_is_busy = false;
        let mut written = 0;
        while written < count || member.next_needs_no_write() {
            written += u64::from(!member.next_needs_no_write());
            match member.persist(
                &machine.storage,
                &mut machine.durable,
                &mut output,
                &mut self.observers,
            ) {
                Ok(result) => result?,
                Err(write_error) => {
                    output.packets.into_iter().for_each(|packet| self.send(packet));
                    return self.failed(id, write_error, Some(SimEvent::Disk(id, incarnation)));
                }
            }
        }
        member.turn(&mut output, &mut self.observers)?;
        self.dispatch(id, output);
        Ok(())
    }

    /// Handles a failed write: the disk is full, or an injected fault stops the process or the
    /// machine.
    fn failed(&mut self, id: u64, write_error: WriteError, again: Option<SimEvent>) -> CheckResult {
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        match write_error {
            WriteError::Full => {
                machine.disk_is_busy = again.is_some();
                again.into_iter().for_each(|what| self.after(5 * TICK, what));
                Ok(())
            }
            WriteError::Fault(_) if machine.storage.disk.has_crashed() => {
                machine.mid_write = true;
                self.observers.coverage.hit("power fails in the middle of a write");
                self.end(id, true);
                Ok(())
            }
            WriteError::Fault(_) if machine.disk_fault_armed => {
                machine.mid_write = true;
                self.observers.coverage.hit("a sync fails");
                self.end(id, false);
                Ok(())
            }
            WriteError::Fault(why) => {
                Err(format!("member {id} stopped with an unexpected fault: {why}"))
            }
        }
    }

    /// Kills the process, or with `power` cuts the machine's power, and schedules a restart.
    pub fn end(&mut self, id: u64, power: bool) {
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        if machine.running.take().is_none() {
            return;
        }
        if power {
            machine.storage.disk.power_cut()
        } else {
            machine.storage.disk.kill()
        }
        machine.disk_fault_armed = false;
        let delay = self.rng.between(TICK, 6 * ELECTION);
        self.after(delay, SimEvent::Start(id));
    }

    fn start(&mut self, id: u64) -> CheckResult {
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        if machine.gone || machine.running.is_some() {
            return Ok(());
        }
        let found = match machine.storage.start(&machine.first) {
            Ok(found) => found,
            Err(WriteError::Full) => {
                self.after(ELECTION, SimEvent::Start(id));
                return Ok(());
            }
            Err(WriteError::Fault(why)) => {
                return Err(format!("member {id} does not start: {why}"));
            }
        };
        machine.incarnation += 1;
        let sure = !std::mem::take(&mut machine.mid_write);
        let incarnation = machine.incarnation;
        let core_seed = digest(&[self.seed, id, incarnation]);
        let member = Member::start(id, core_seed, found, &machine.durable, sure)?;
        machine.durable = member.log().clone();
        machine.running = Some(member);
        machine.disk_is_busy = false;
        let tick = 1 + self.rng.below(TICK);
        let checkpoint = self.rng.between(TICK, ELECTION);
        self.after(tick, SimEvent::Tick(id, incarnation));
        self.after(checkpoint, SimEvent::Checkpoint(id, incarnation));
        self.with(id, |_, _| Ok(()))
    }

    fn checkpoint(&mut self, id: u64, incarnation: u64) -> CheckResult {
        if !self.awake(id, Some(incarnation), || SimEvent::Checkpoint(id, incarnation)) {
            return Ok(());
        }
        let next = self.rng.between(3 * TICK, ELECTION);
        let keep = self.rng.below(12);
        self.after(next, SimEvent::Checkpoint(id, incarnation));
        let machine = self.machines.get_mut(&id).expect("awake");
        let Some(member) = machine.running.as_mut().filter(|_| !machine.stalled) else {
            return Ok(());
        };
        match member.checkpoint(
            &machine.storage,
            &mut machine.durable,
            keep,
            &mut self.observers.coverage,
        ) {
            Ok(()) => Ok(()),
            Err(WriteError::Full) => Ok(()),
            Err(write_error) => self.failed(id, write_error, None),
        }
    }

    /// The members that believe they are the leader.
    pub fn leaders(&self) -> Vec<u64> {
        let leads = |machine: &Machine| {
            machine.running.as_ref().is_some_and(|member| member.core.is_leader())
        };
        self.machines.iter().filter(|(_, machine)| leads(machine)).map(|(&id, _)| id).collect()
    }

    /// The running members.
    pub fn running(&self) -> Vec<u64> {
        self.machines
            .iter()
            .filter(|(_, machine)| machine.running.is_some())
            .map(|(&id, _)| id)
            .collect()
    }

    /// Checks liveness and resource bounds: there is a leader, everything is committed, all members
    /// agree, and no backlog from the faults remains.
    fn check_end(&mut self) -> CheckResult {
        let conf = self.observers.checker.conf().clone();
        let leader = self.leaders().into_iter().filter(|&id| conf.is_voter(MemberId(id)));
        let leader = leader
            .max_by_key(|id| self.machines[id].running.as_ref().map(|member| member.core.term()));
        let Some(leader) = leader else {
            return Err(format!("no leader at the end; the configuration is {conf:?}"));
        };
        let core = &self.machines[&leader].running.as_ref().expect("the leader is running").core;
        let last = core.last();
        let applied = core.applied();
        if applied != last.index || applied.0 != self.observers.checker.applied_to() {
            return Err(format!(
                "leader {leader} has applied {applied} of a log that ends at {last}"
            ));
        }
        if self.settled_responses == 0 {
            return Err("no request completed after the faults".into());
        }
        for member in conf.members() {
            let machine = &self.machines[&member.0];
            let Some(running) = &machine.running else {
                if machine.gone {
                    continue;
                }
                return Err(format!("member {member} does not run at the end"));
            };
            if running.applied() != last {
                return Err(format!(
                    "member {member} has applied {} at the end, the leader {last}",
                    running.applied()
                ));
            }
            let (entries, persists, _) = running.load();
            if entries > 60 || persists > 0 {
                return Err(format!(
                    "member {member} holds {entries} entries and {persists} persists at the end"
                ));
            }
            let used = machine.storage.used();
            if used > 128 << 10 {
                return Err(format!("member {member} has {used} bytes of files at the end"));
            }
        }
        self.observers.checker.count(&mut self.observers.coverage);
        Ok(())
    }
}
