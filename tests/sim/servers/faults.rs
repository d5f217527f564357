//! Fault injection. As in the core simulation's `faults.rs`, each run has its own mix, and faulty
//! and calm periods alternate.

use bramble_core::error::FaultKind;
use bramble_core::host::sim::SimDisk;

use super::machine::{FASTEST, SLOWEST};
use super::world::{ELECTION, FAULTS_END, MILLI, SimEvent, World};
use crate::checker::CheckResult;
use crate::random::Rng;

/// The fault mix of one run.
#[derive(Default)]
pub struct FaultPlan {
    /// Rates of lost, duplicated and delayed messages, per thousand.
    pub loss: u64,
    pub duplicates: u64,
    pub late: u64,
    /// The longest extra delay of every message, peer request and response.
    pub jitter: u64,
    /// The extra time that every WAL sync takes.
    pub sync_time: u64,
    /// Whether the membership changes.
    pub changes: bool,
    /// Whether files are corrupted. No disk is lost in such a run.
    pub corrupts: bool,
    /// If present, the checkpoints of all machines but this one may be corrupted at once, and no
    /// WAL is.
    pub witness: Option<u64>,
    /// Whether `outages.rs` drives the run.
    pub is_scripted: bool,
    /// Bit mask of the enabled fault kinds.
    kinds: u64,
    /// Maximum time between two faults.
    pause: u64,
}

impl FaultPlan {
    pub fn new(rng: &mut Rng) -> FaultPlan {
        let some = |rng: &mut Rng, most| if rng.permille(500) { rng.below(most) } else { 0 };
        FaultPlan {
            loss: some(rng, 100),
            duplicates: some(rng, 100),
            late: some(rng, 60),
            jitter: if rng.permille(200) { 200 * MILLI } else { 0 },
            sync_time: 0,
            witness: None,
            is_scripted: false,
            changes: rng.permille(500),
            kinds: rng.next() | rng.next(),
            pause: rng.between(ELECTION / 4, 4 * ELECTION),
            corrupts: rng.permille(500),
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
        let kind = self.rng.below(20);
        if !faulty_period || self.plan.kinds >> kind & 1 == 0 {
            self.heal(id);
            return Ok(());
        }
        if let Some(what) = self.inject_fault(id, kind) {
            self.note(|| format!("{what}: {id}"));
            self.facts.coverage.hit(what);
        }
        Ok(())
    }

    fn inject_fault(&mut self, id: u64, kind: u64) -> Option<&'static str> {
        let machines: Vec<u64> = self.machines.keys().copied().collect();
        let other = self.rng.pick(&machines).expect("there are machines");
        let changes = self.rng.below(12);
        let duration = self.rng.between(ELECTION / 2, 8 * ELECTION);
        let clock_rate = self.rng.between(SLOWEST, FASTEST + 1);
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
                machine.disk_fault_armed = true;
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
                "the disk stalls"
            }
            9 => {
                machine.slow = 30;
                "the disk is slow"
            }
            10 if runs => {
                machine.paused_until = now + duration;
                self.first_at(now + duration, SimEvent::Wake(id));
                "a process is paused"
            }
            11 | 12 => {
                machine.advance_clock(now);
                machine.clock_rate = clock_rate;
                "a clock drifts"
            }
            13 if runs => {
                machine.running.as_ref().expect("the member is running").server.stop();
                self.turn_soon(id);
                "a member shuts down cleanly"
            }
            16 if self.plan.changes && !self.plan.corrupts && self.may_wipe(id) => {
                self.end(id, true);
                let seed = self.rng.next();
                let machine = self.machines.get_mut(&id).expect("the machine exists");
                *machine = machine.wiped(id, seed);
                // Its flags name no peer that could know that it ran before.
                machine.gone = machine.others(id).is_empty();
                "a disk is lost"
            }
            // A member whose disk has stalled since its first start has left no trace beside its
            // WAL, and has promised nothing.
            16 if self.plan.witness.is_some()
                && runs
                && self.machines[&id].config.data_dir.join("member/repair.json").exists() =>
            {
                self.end(id, true);
                let disk = self.machine(id).swap_disk(SimDisk::new(changes));
                let refusal = self.boot(id, &[]).expect_err("the member has no WAL");
                let has_lost_power = self.machines[&id].disk.has_crashed();
                assert!(refusal.kind() == FaultKind::MissingDisk || has_lost_power, "{refusal}");
                self.machine(id).swap_disk(disk);
                "a WAL disk is not mounted"
            }
            17 => {
                self.running().into_iter().for_each(|id| self.end(id, true));
                machines.iter().for_each(|id| self.after(duration / 8, SimEvent::Start(*id)));
                "power fails everywhere"
            }
            18 => {
                self.leaders().into_iter().for_each(|id| self.machine(id).stalled = true);
                "a leader's disk stalls"
            }
            19 => {
                [id, other].into_iter().for_each(|id| self.machine(id).stalled = true);
                "two disks stall"
            }
            14 | 15 => {
                self.leaders().into_iter().for_each(|id| self.cut_off(id));
                "a leader is cut off"
            }
            _ => return None,
        };
        Some(what)
    }

    /// A member may lose its disk only if the others keep a quorum without it. It never returns
    /// under the same id.
    fn may_wipe(&self, id: u64) -> bool {
        let Some(leader) = self.leaders().first().copied() else { return false };
        let members = self.machines[&leader]
            .running
            .as_ref()
            .expect("the leader is running")
            .server
            .handle()
            .members();
        let voters: Vec<u64> = members
            .iter()
            .filter(|member| !member.learner)
            .filter_map(|member| self.number_of(member.id))
            .collect();
        voters.len() >= 4
            && voters.contains(&id)
            && voters.iter().all(|voter| !self.machines[voter].gone && !self.machines[voter].wiped)
    }

    pub fn cut_off(&mut self, id: u64) {
        let others: Vec<u64> = self.machines.keys().copied().filter(|other| *other != id).collect();
        self.cuts.extend(others.into_iter().flat_map(|other| [(id, other), (other, id)]));
    }

    fn heal(&mut self, id: u64) {
        self.cuts.retain(|&(from, to)| from != id && to != id);
        self.open_connections(id);
        let now = self.now;
        let machine = self.machines.get_mut(&id).expect("the machine exists");
        machine.disk.set_capacity(None);
        machine.advance_clock(now);
        if machine.stalled || machine.slow > 1 || machine.paused_until > 0 {
            machine.last_degraded = now;
        }
        (machine.stalled, machine.slow, machine.clock_rate) = (false, 1, 1000);
        if machine.running.is_none() {
            self.after(0, SimEvent::Start(id));
        }
    }

    /// Ends all faults.
    pub fn heal_all(&mut self) {
        (self.plan.loss, self.plan.duplicates, self.plan.late, self.plan.jitter) = (0, 0, 0, 0);
        self.cuts.clear();
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            self.heal(id);
            let machine = self.machines.get_mut(&id).expect("the machine exists");
            machine.paused_until = 0;
            machine.disk.cancel_crash();
            machine.disk.fail_syncs_after(u64::MAX);
        }
    }
}
