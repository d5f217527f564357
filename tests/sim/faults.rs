//! Fault injection. Each run enables a random subset of the fault kinds, so that one kind does not
//! always mask another. Faulty and calm periods alternate, so that the state left by faults is
//! exercised by a working cluster.

use bramble_core::raft::Event;

use super::checker::CheckResult;
use super::random::Rng;
use super::world::{ELECTION, FAULTS_END, SimEvent, TICK, World};

/// The fault mix of one run.
pub struct FaultPlan {
    /// Rates of lost, duplicated and delayed messages, per thousand.
    pub loss: u64,
    pub duplicates: u64,
    pub late: u64,
    /// Bit mask of the enabled fault kinds.
    kinds: u64,
    /// Maximum time between two faults.
    pause: u64,
}

impl FaultPlan {
    pub fn new(rng: &mut Rng) -> FaultPlan {
        let some = |rng: &mut Rng, most| if rng.permille(600) { rng.below(most) } else { 0 };
        FaultPlan {
            loss: some(rng, 150),
            duplicates: some(rng, 100),
            late: some(rng, 100),
            kinds: rng.next() | rng.next(),
            pause: rng.between(2 * TICK, 3 * ELECTION),
        }
    }
}

impl World {
    /// Injects one fault, or heals one machine.
    pub fn fault(&mut self) -> CheckResult {
        if self.now >= FAULTS_END {
            return Ok(());
        }
        let pause = self.rng.between(1, self.plan.pause);
        self.after(pause, SimEvent::Fault);
        let machines: Vec<u64> = self.machines.keys().copied().collect();
        let id = self.rng.pick(&machines).expect("there are machines");
        let faulty_period = (self.now / (7 * ELECTION)).is_multiple_of(2);
        let kind = self.rng.below(16);
        if !faulty_period || self.plan.kinds >> kind & 1 == 0 {
            self.heal(id);
            return Ok(());
        }
        self.inject_fault(id, kind)
    }

    fn inject_fault(&mut self, id: u64, kind: u64) -> CheckResult {
        let machines: Vec<u64> = self.machines.keys().copied().collect();
        let other = self.rng.pick(&machines).expect("there are machines");
        let changes = self.rng.below(8);
        let duration = self.rng.between(ELECTION / 2, 4 * ELECTION);
        let now = self.now;
        let runs = self.machines[&id].running.is_some();
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        let what = match kind {
            0 => {
                self.cuts.insert((id, other));
                "a link is cut one way"
            }
            1 => {
                self.cuts.extend([(id, other), (other, id)]);
                "a link is cut both ways"
            }
            2 => {
                self.cuts.extend(machines.iter().flat_map(|&other| [(id, other), (other, id)]));
                "a member is cut off"
            }
            3 if runs => {
                self.end(id, true);
                "power fails"
            }
            4 if runs => {
                machine.storage.disk.crash_after(changes);
                "power is about to fail"
            }
            5 if runs => {
                self.end(id, false);
                "a process is killed"
            }
            6 if runs => {
                machine.disk_fault_armed = true;
                machine.storage.disk.fail_syncs_after(changes);
                "a sync is about to fail"
            }
            7 => {
                let used = machine.storage.used();
                machine.storage.disk.set_capacity(Some(used));
                "the disk is full"
            }
            8 => {
                machine.stalled = true;
                "the disk stalls"
            }
            9 => {
                machine.slow = 30;
                "the disk is slow"
            }
            10 if runs => {
                machine.paused_until = now + duration;
                "a process is paused"
            }
            11 => {
                machine.tick = TICK / 3;
                "a clock runs fast"
            }
            12 => {
                machine.tick = TICK * 3;
                "a clock runs slow"
            }
            13 if runs => {
                for _ in 0..15 {
                    self.step(id, Event::Tick)?;
                }
                "a clock jumps"
            }
            14 if self.may_wipe(id) => {
                let machine = self.machines.get_mut(&id).expect("the machine exists");
                (machine.running, machine.gone) = (None, true);
                "a disk is wiped"
            }
            15 => {
                for id in self.leaders() {
                    self.cuts.extend(machines.iter().flat_map(|&other| [(id, other), (other, id)]));
                }
                "a leader is cut off"
            }
            _ => return Ok(()),
        };
        self.observers.coverage.hit(what);
        Ok(())
    }

    /// A member may lose its disk only if the others keep a quorum without it, even after a pending
    /// configuration change. It never returns under the same id.
    fn may_wipe(&self, id: u64) -> bool {
        let conf = self.observers.checker.conf();
        let intact = conf.members().all(|member| !self.machines[&member.0].gone);
        intact && conf.voters.len() >= 4 && conf.is_voter(bramble_core::raft::MemberId(id))
    }

    fn heal(&mut self, id: u64) {
        self.cuts.retain(|&(from, to)| from != id && to != id);
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        machine.storage.disk.set_capacity(None);
        (machine.stalled, machine.slow, machine.tick) = (false, 1, TICK);
        if machine.running.is_none() {
            self.after(0, SimEvent::Start(id));
        }
    }

    /// Ends all faults.
    pub fn heal_all(&mut self) -> CheckResult {
        (self.plan.loss, self.plan.duplicates, self.plan.late) = (0, 0, 0);
        self.cuts.clear();
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            self.heal(id);
            let machine = self.machines.get_mut(&id).expect("the machine exists");
            machine.paused_until = 0;
            machine.storage.disk.cancel_crash();
            machine.storage.disk.fail_syncs_after(u64::MAX);
        }
        Ok(())
    }
}
