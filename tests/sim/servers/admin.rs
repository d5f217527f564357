//! The administrator: adds members, promotes learners, transfers leadership, and removes members,
//! including those that lost their disks.

use bramble_core::raft::MemberId;

use super::clients::Operation;
use super::machine::Machine;
use super::world::{ADMIN, ELECTION, FAULTS_END, SimEvent, World};
use crate::checker::CheckResult;
use crate::random::digest;

const MAX_MACHINES: u64 = 9;

impl World {
    pub fn admin(&mut self) -> CheckResult {
        if self.now < self.quiet() {
            let pause = self.rng.between(ELECTION / 2, 4 * ELECTION);
            self.after(pause, SimEvent::Admin);
        }
        if !self.plan.changes || self.is_waiting(ADMIN)? || self.now >= self.quiet() {
            return Ok(());
        }
        let Some(id) = self.rng.pick(&self.leaders()) else { return Ok(()) };
        if self.machines[&id].paused_until > self.now {
            return Ok(());
        }
        match self.next_change(id) {
            Some(op) => self.request(ADMIN, id, op),
            None => Ok(()),
        }
    }

    fn next_change(&mut self, leader: u64) -> Option<Operation> {
        let members = self.machines[&leader].running.as_ref()?.server.handle().members();
        let learner = members.iter().find(|member| member.learner).map(|member| member.id);
        let on = |member: MemberId| Some((self.number_of(member)?, member));
        let members: Vec<(u64, MemberId)> =
            members.iter().filter_map(|member| on(member.id)).collect();
        if let Some(&(machine, member)) = members.iter().find(|(id, _)| self.machines[id].gone) {
            return Some(Operation::Remove { machine, member });
        }
        if self.now >= FAULTS_END {
            return None;
        }
        // Delayed messages can make a wiped member look alive, and removing another one would then
        // lose the quorum.
        let may_remove =
            members.len() > 1 && !members.iter().any(|(id, _)| self.machines[id].wiped);
        // A victim of corruption needs two intact voters to be repaired.
        let victims = self.victims();
        let intact =
            self.lasting_voters(leader).into_iter().filter(|id| !victims.contains(id)).count();
        let may_remove = may_remove && (victims.is_empty() || intact > 2);
        let removable: Vec<_> =
            members.iter().copied().filter(|(id, _)| !victims.contains(id)).collect();
        match self.rng.below(10) {
            0..4 => self.add(&members),
            4..6 => learner.map(|member| Operation::Promote { member }),
            6..8 if may_remove => self
                .rng
                .pick(&removable)
                .map(|(machine, member)| Operation::Remove { machine, member }),
            _ => Some(Operation::Transfer),
        }
    }

    /// Creates a machine whose member starts after a short delay.
    fn add(&mut self, members: &[(u64, MemberId)]) -> Option<Operation> {
        let machine = self.machines.len() as u64 + 1;
        if machine > MAX_MACHINES || members.len() >= 5 {
            return None;
        }
        let cluster: Vec<u64> = members.iter().map(|(id, _)| *id).chain([machine]).collect();
        self.machines
            .insert(machine, Machine::new(machine, &cluster, true, digest(&[self.seed, machine])));
        let delay = self.rng.between(ELECTION / 10, 3 * ELECTION);
        self.after(delay, SimEvent::Start(machine));
        Some(Operation::Add { machine, learner: self.rng.permille(500) })
    }
}

/// etcd's rule, from the moment at which the cluster has formed. Each member has then had at most
/// one tick.
#[test]
fn connected_voter_is_removed_only_after_five_seconds() {
    for seed in 1..=3 {
        let mut world = World::idle(seed, 3, &[super::timing::Timing::Default]);
        let members = |world: &World, id| {
            world.machines[&id].running.as_ref().unwrap().server.handle().members()
        };
        world.wait_until(30 * ELECTION, |world| {
            world.running().len() == 3
                && (1..=3).all(|id| members(world, id).iter().all(|member| member.has_started()))
        });
        let machine = world.followers()[0];
        let member = world.machines[&machine].member.unwrap();
        let asked = [world.leader(), world.followers()[1]];
        for id in asked {
            world.call(id, Operation::Remove { machine, member });
            assert_eq!(members(&world, id).len(), 3, "seed {seed}");
        }
        world.pass(5 * ELECTION);
        world.call(asked[1], Operation::Remove { machine, member });
        assert_eq!(members(&world, asked[1]).len(), 2, "seed {seed}");
    }
}
