//! What goes wrong. Each run has its own mix, and storms and calms take turns: see the core's `faults.rs`.

use super::machine::{FASTEST, SLOWEST};
use super::world::{CHAOS, ELECTION, What, World};
use crate::judge::Verdict;
use crate::random::Dice;

/// How a run goes wrong.
pub struct Plan {
    /// Of a thousand messages.
    pub loss: u64,
    pub doubles: u64,
    pub late: u64,
    /// Members come and go.
    pub changes: bool,
    /// Kinds of faults, one bit each.
    kinds: u64,
    /// Time between two faults, at the most.
    pause: u64,
}

impl Plan {
    pub fn new(dice: &mut Dice) -> Plan {
        let some = |dice: &mut Dice, most| if dice.permille(500) { dice.below(most) } else { 0 };
        Plan {
            loss: some(dice, 100),
            doubles: some(dice, 100),
            late: some(dice, 60),
            changes: dice.permille(500),
            kinds: dice.next() | dice.next(),
            pause: dice.between(ELECTION / 4, 4 * ELECTION),
        }
    }
}

impl World {
    /// One fault, or one thing mended.
    pub fn fault(&mut self) -> Verdict {
        if self.now >= CHAOS {
            return Ok(());
        }
        let pause = self.dice.between(1, self.plan.pause);
        self.after(pause, What::Fault);
        let machines: Vec<u64> = self.machines.keys().copied().collect();
        let id = self.dice.pick(&machines).expect("there are machines");
        let storm = (self.now / (7 * ELECTION)).is_multiple_of(2);
        let kind = self.dice.below(17);
        if !storm || self.plan.kinds >> kind & 1 == 0 {
            self.mend(id);
            return Ok(());
        }
        if let Some(what) = self.break_something(id, kind) {
            self.note(|| format!("{what}: {id}"));
            self.facts.coverage.hit(what);
        }
        Ok(())
    }

    fn break_something(&mut self, id: u64, kind: u64) -> Option<&'static str> {
        let machines: Vec<u64> = self.machines.keys().copied().collect();
        let other = self.dice.pick(&machines).expect("there are machines");
        let changes = self.dice.below(12);
        let some_time = self.dice.between(ELECTION / 2, 8 * ELECTION);
        let pace = self.dice.between(SLOWEST, FASTEST + 1);
        let (now, runs) = (self.now, self.machines[&id].running.is_some());
        let machine = self.machines.get_mut(&id).expect("a machine");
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
                self.cut_off(id);
                "a member is cut off"
            }
            3 if runs => {
                self.end(id, true);
                "power fails"
            }
            4 if runs => {
                machine.disk.crash_after(changes);
                "power is about to fail"
            }
            5 if runs => {
                self.end(id, false);
                "a process is killed"
            }
            6 if runs => {
                machine.sabotaged = true;
                machine.disk.fail_syncs_after(changes);
                "a sync is about to fail"
            }
            7 => {
                let used = machine.used();
                machine.disk.set_capacity(Some(used));
                "the disk is full"
            }
            8 => {
                machine.stalled = true;
                "the disk stands still"
            }
            9 => {
                machine.slow = 30;
                "the disk is slow"
            }
            10 if runs => {
                machine.paused_until = now + some_time;
                self.first_at(now + some_time, What::Wake(id));
                "a process stands still"
            }
            11 | 12 => {
                machine.wind(now);
                machine.pace = pace;
                "a clock runs at its own pace"
            }
            13 if runs => {
                machine.running.as_ref().expect("it runs").server.stop();
                self.turn_soon(id);
                "a member stops in good order"
            }
            16 if self.plan.changes && self.may_wipe(id) => {
                self.end(id, true);
                let seed = self.dice.next();
                let machine = self.machines.get_mut(&id).expect("a machine");
                *machine = machine.wiped(id, seed);
                // Its flags name nobody who could tell it that it has begun once.
                machine.gone = machine.others(id).is_empty();
                "a disk is lost"
            }
            14 | 15 => {
                self.leaders().into_iter().for_each(|id| self.cut_off(id));
                "a leader is cut off"
            }
            _ => return None,
        };
        Some(what)
    }

    /// A member may lose its disk while the others can go on without it. It comes back under another id only.
    fn may_wipe(&self, id: u64) -> bool {
        let Some(leader) = self.leaders().first().copied() else { return false };
        let members = self.machines[&leader].running.as_ref().expect("it leads").server.handle().members();
        let voters: Vec<u64> =
            members.iter().filter(|member| !member.learner).filter_map(|member| self.number_of(member.id)).collect();
        voters.len() >= 4
            && voters.contains(&id)
            && voters.iter().all(|voter| !self.machines[voter].gone && !self.machines[voter].wiped)
    }

    fn cut_off(&mut self, id: u64) {
        let others: Vec<u64> = self.machines.keys().copied().filter(|other| *other != id).collect();
        self.cuts.extend(others.into_iter().flat_map(|other| [(id, other), (other, id)]));
    }

    fn mend(&mut self, id: u64) {
        self.cuts.retain(|&(from, to)| from != id && to != id);
        let now = self.now;
        let machine = self.machines.get_mut(&id).expect("a machine");
        machine.disk.set_capacity(None);
        machine.wind(now);
        if machine.stalled || machine.slow > 1 || machine.paused_until > 0 {
            machine.hindered = now;
        }
        (machine.stalled, machine.slow, machine.pace) = (false, 1, 1000);
        if machine.running.is_none() {
            self.after(0, What::Start(id));
        }
    }

    /// No more faults.
    pub fn mend_all(&mut self) {
        (self.plan.loss, self.plan.doubles, self.plan.late) = (0, 0, 0);
        self.cuts.clear();
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            self.mend(id);
            let machine = self.machines.get_mut(&id).expect("a machine");
            machine.paused_until = 0;
            machine.disk.call_off_crash();
            machine.disk.fail_syncs_after(u64::MAX);
        }
    }
}
