//! Clients that issue one read or write at a time, and an administrator that changes the
//! membership.

use bramble_core::raft::{ConfState, Event, MemberId};

use super::checker::CheckResult;
use super::member::Caller;
use super::state_machine::{KEYS, Write};
use super::world::{ELECTION, FAULTS_END, QUIET, SETTLED, SimEvent, TICK, World};

/// A client abandons a request after this long, without learning its outcome.
const REQUEST_TIMEOUT: u64 = 3 * ELECTION;

#[derive(Default)]
pub struct Client {
    /// The outstanding request and its start time.
    pub waiting: Option<(Caller, u64)>,
}

impl World {
    pub fn client(&mut self, client: usize) -> CheckResult {
        if self.now < QUIET {
            let pause = self.rng.between(1, 4 * TICK);
            self.after(pause, SimEvent::Client(client));
        }
        if let Some((caller, since)) = self.clients[client].waiting {
            if self.now < since + REQUEST_TIMEOUT {
                return Ok(());
            }
            if since > SETTLED {
                return Err(format!(
                    "operation {} took longer than {REQUEST_TIMEOUT} after the faults",
                    caller.operation
                ));
            }
            self.clients[client].waiting = None;
        }
        if self.now >= QUIET {
            return Ok(());
        }
        let caller = Caller {
            client,
            operation: self.next_operation,
            floor: self.observers.checker.floor(),
        };
        self.next_operation += 1;
        let leaders = self.leaders();
        let reads = self.rng.permille(400);
        let stray = self.rng.permille(200);
        let member = if stray && self.now < FAULTS_END { self.running() } else { leaders };
        let Some(id) = self.rng.pick(&member) else { return Ok(()) };
        if self.machines[&id].paused_until > self.now {
            return Ok(());
        }
        self.clients[client].waiting = Some((caller, self.now));
        if reads {
            return self.with(id, |member, _| member.read(caller));
        }
        let write = Write { operation: caller.operation, key: self.rng.below(KEYS) };
        let padding = self.rng.below(200);
        let mut refused = false;
        self.with(id, |member, _| {
            refused = !member.write(write, padding, caller)?;
            Ok(())
        })?;
        if refused {
            self.observers.coverage.hit("a proposal is refused");
            self.clients[client].waiting = None;
        }
        Ok(())
    }

    pub fn admin(&mut self) -> CheckResult {
        if self.now >= FAULTS_END {
            return Ok(());
        }
        let pause = self.rng.between(ELECTION / 2, 5 * ELECTION);
        self.after(pause, SimEvent::Admin);
        let leaders = self.leaders();
        let Some(leader) =
            self.rng.pick(&leaders).filter(|id| self.machines[id].paused_until <= self.now)
        else {
            return Ok(());
        };
        let Some(member) = &self.machines[&leader].running else { return Ok(()) };
        let conf = member.core.conf().clone();
        let lost = conf.members().find(|member| self.is_lost(member.0));
        if let Some(lost) = lost {
            return self.change(leader, without(&conf, lost), "a member is removed");
        }
        let voter = self.rng.pick(&conf.voters).expect("a leader has voters");
        let can_grow = conf.voters.len() + conf.learners.len() < 7;
        match self.rng.below(7) {
            0 => {
                self.observers.coverage.hit("a leadership transfer is requested");
                self.step(leader, Event::Transfer(voter))
            }
            1 if can_grow => self.add(leader, conf, false),
            2 if can_grow => self.add(leader, conf, true),
            3 if conf.voters.len() > 1 => {
                let mut next = without(&conf, voter);
                insert(&mut next.learners, voter);
                self.change(leader, next, "a voter is demoted")
            }
            4 if conf.voters.len() > 1 => {
                let what =
                    if voter.0 == leader { "the leader is removed" } else { "a member is removed" };
                self.change(leader, without(&conf, voter), what)
            }
            5 => self.promote(leader, &conf),
            _ => match self.rng.pick(&conf.learners) {
                Some(learner) => {
                    self.change(leader, without(&conf, learner), "a member is removed")
                }
                None => Ok(()),
            },
        }
    }

    /// Whether the machine is permanently down.
    fn is_lost(&self, id: u64) -> bool {
        self.machines[&id].gone
    }

    fn add(&mut self, leader: u64, mut conf: ConfState, votes: bool) -> CheckResult {
        let Some(id) = self.build(ConfState::default()) else { return Ok(()) };
        insert(if votes { &mut conf.voters } else { &mut conf.learners }, MemberId(id));
        self.change(leader, conf, if votes { "a voter is added" } else { "a learner is added" })
    }

    /// Promotes a learner that has nearly caught up.
    fn promote(&mut self, leader: u64, conf: &ConfState) -> CheckResult {
        let Some(learner) = self.rng.pick(&conf.learners) else { return Ok(()) };
        let core = &self.machines[&leader].running.as_ref().expect("the leader is running").core;
        let ready = core
            .matched()
            .any(|(member, matched)| member == learner && matched.0 + 10 >= core.last().index.0);
        if !ready {
            return Ok(());
        }
        let mut next = without(conf, learner);
        insert(&mut next.voters, learner);
        self.change(leader, next, "a learner is promoted")
    }

    fn change(&mut self, leader: u64, conf: ConfState, what: &str) -> CheckResult {
        let mut taken = false;
        self.with(leader, |member, _| {
            taken = member.change_conf(&conf).is_ok();
            Ok(())
        })?;
        self.observers.coverage.hit(if taken { what } else { "a change is refused" });
        Ok(())
    }
}

fn without(conf: &ConfState, member: MemberId) -> ConfState {
    let others =
        |members: &[MemberId]| members.iter().copied().filter(|&other| other != member).collect();
    ConfState { voters: others(&conf.voters), learners: others(&conf.learners) }
}

fn insert(members: &mut Vec<MemberId>, member: MemberId) {
    members.push(member);
    members.sort();
}
