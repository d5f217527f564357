//! Runs that consist of a random sequence of outages, each with two or more faults.
//!
//! An old image or a forced cluster is outside Raft's guarantees, so these faults are not mixed
//! with the random ones. Every member that exits is started again, for ever. After each outage, all
//! members must serve every acknowledged write.
//!
//! If no peer's state reaches a waiting member's WAL, the simulator undoes the corruption, and
//! every write must still be there.

use std::fs;

use bramble_core::error::FaultKind;
use bramble_core::error::Verdict::{Conflict, Outdated, Rival};
use bramble_core::host::sim::SimDisk;
use bramble_core::raft::MemberId;

use super::clients::Operation;
use super::machine::Files;
use super::timing::Timing;
use super::world::{MILLI, SECOND, SimEvent, World};
use crate::checker::{CheckResult, Checker};

const LIMIT: u64 = 90 * SECOND;

/// A copy of all files of a machine.
struct Image(Files, SimDisk);

impl World {
    pub fn for_outages(seed: u64) -> World {
        let mut world = World::idle(
            seed,
            if seed.is_multiple_of(5) { 5 } else { 3 },
            if seed % 4 == 1 { &[Timing::Default] } else { &[Timing::Short] },
        );
        world.plan.is_scripted = true;
        world.shorten_and_separate_wals();
        world
    }

    pub fn run_outages(&mut self) -> CheckResult {
        self.converge();
        self.write(25, 45);
        for _ in 0..2 {
            self.converge();
            let mut ids = self.member_ids();
            match self.rng.below(5) {
                0 => self.unmounted_disks(),
                1 => self.old_card(),
                2 => {
                    let replaced = self.lost_wal_and_checkpoint();
                    self.converge();
                    assert_ne!(
                        ids[replaced],
                        self.member_ids()[replaced],
                        "a member has lost its WAL and kept its id"
                    );
                    ids[replaced] = self.member_ids()[replaced];
                }
                _ => self.corrupt_majority(),
            }
            self.converge();
            assert_eq!(self.member_ids(), ids, "a member with an intact WAL was replaced");
            self.machines.values_mut().for_each(|machine| machine.expected = &[]);
            self.write(1, 8);
        }
        self.converge();
        self.check_repairs()?;
        if self.machines.len() == 3 && self.rng.permille(500) {
            self.fork()
        } else {
            self.returning_majority()
        }
        Ok(())
    }

    fn member_ids(&self) -> Vec<Option<MemberId>> {
        self.machines.values().map(|machine| machine.member).collect()
    }

    pub fn shuffled(&mut self) -> Vec<u64> {
        let mut ids: Vec<u64> = self.machines.keys().copied().collect();
        ids.sort_by_cached_key(|_| self.rng.next());
        ids
    }

    /// Makes between `least` and `most` acknowledged writes.
    fn write(&mut self, least: u64, most: u64) {
        let target = self.facts.history.count() + self.rng.between(least, most);
        let deadline = self.now + LIMIT;
        while self.facts.history.count() < target {
            self.wait_until(deadline - self.now, |world| !world.leaders().is_empty());
            self.call(
                self.leader(),
                Operation::Put { key: format!("k{}", self.facts.history.count()), lease: 0 },
            );
            self.pass(MILLI);
        }
    }

    /// Waits until all members follow one leader and have applied its log, and checks that they
    /// have every write.
    fn converge(&mut self) {
        self.wait_until(LIMIT, |world| {
            let position = |id| {
                let raft = world.machines[id].running.as_ref()?.server.raft()?;
                let is_current =
                    raft.applied() == raft.last().index && raft.last().term == raft.term();
                (is_current && !world.is_being_replaced(*id))
                    .then_some((raft.leader()?, raft.last()))
            };
            world.machines.keys().all(|id| position(id).is_some() && position(id) == position(&1))
        });
        self.pass(SECOND / 2);
        let hash = |id: u64| {
            self.machines[&id].running.as_ref().unwrap().server.handle().hash_kv(0).unwrap()
        };
        assert!(self.running().into_iter().all(|id| hash(id) == hash(1)));
        self.assert_has_all_writes(1);
    }

    fn assert_has_all_writes(&self, id: u64) {
        let stats = self.machines[&id].running.as_ref().unwrap().server.handle().store_stats();
        assert_eq!(
            (stats.current, stats.keys as u64),
            (self.facts.history.current(), self.facts.history.count()),
            "member {id}"
        );
    }

    /// Kills the members or cuts their power. They stay off until [`World::switch_on`].
    fn switch_off(&mut self, ids: &[u64]) {
        let power = self.rng.permille(600);
        for &id in ids {
            self.end(id, power);
            self.machine(id).gone = true;
            self.machine(id).bootstrap_query = None;
        }
    }

    fn switch_on(&mut self, ids: &[u64]) {
        for &id in ids {
            self.machine(id).gone = false;
            let delay = self.rng.between(MILLI, SECOND);
            self.after(delay, SimEvent::Start(id));
        }
    }

    fn image(&self, id: u64) -> Image {
        Image(self.machines[&id].files("member"), self.machines[&id].disk.fork())
    }

    /// Puts `image` into the stopped machine, and returns what it held.
    fn swap_image(&mut self, id: u64, Image(files, disk): Image) -> Image {
        let previous = self.image(id);
        self.machine(id).set_files("member", &files);
        self.machine(id).swap_disk(disk);
        previous
    }

    /// Takes an image of a member, which then continues.
    fn take_image(&mut self, id: u64) -> Image {
        self.switch_off(&[id]);
        let image = self.image(id);
        self.switch_on(&[id]);
        self.converge();
        image
    }

    /// Asserts that a member stays down through its restarts, and does not touch its store.
    fn assert_stays_down(&mut self, id: u64) {
        let state = |world: &World| {
            let machine = &world.machines[&id];
            (
                machine.running.is_some(),
                machine.incarnation,
                machine.disk.counts().writes,
                fs::read(world.db_path(id)).ok(),
            )
        };
        let before = state(self);
        self.pass(3 * SECOND / 2);
        assert!(
            !before.0 && state(self) == before,
            "member {id} has started, or has changed its files"
        );
    }

    /// All members go down, and all but one have a corrupt checkpoint. That one may lag.
    fn corrupt_majority(&mut self) {
        let ids = self.shuffled();
        self.switch_off(&ids[..1]);
        if self.rng.permille(600) {
            self.write(1, 30);
            self.facts.coverage.hit("the only intact member lags");
        }
        self.switch_off(&ids[1..]);
        ids[1..].iter().for_each(|id| self.corrupt_checkpoint(*id));
        self.switch_on(&ids);
        for _ in 0..2 {
            self.pass(3 * SECOND);
            self.undo_corruption_if_no_state_suffices();
        }
    }

    /// One member loses its WAL, and another its checkpoint. Returns the position of the first.
    fn lost_wal_and_checkpoint(&mut self) -> usize {
        let ids = self.shuffled();
        self.switch_off(&ids);
        self.machine(ids[0]).corruptions += 1;
        self.segments(ids[0])
            .iter()
            .for_each(|path| self.machine(ids[0]).disk.set_bytes(path, vec![0xa5; 4096]));
        self.corrupt_checkpoint(ids[1]);
        self.switch_on(&ids);
        self.facts.coverage.hit("a WAL and another member's checkpoint are lost");
        ids[0] as usize - 1
    }

    /// Two members boot in turn without their WAL disks. Then all reboot with them, and one
    /// checkpoint is corrupt.
    fn unmounted_disks(&mut self) {
        let ids = self.shuffled();
        let disks = [ids[0], ids[1]].map(|id| {
            self.switch_off(&[id]);
            self.machine(id).expected = &[FaultKind::MissingDisk];
            let disk = self.machine(id).swap_disk(SimDisk::new(id));
            self.switch_on(&[id]);
            self.assert_stays_down(id);
            (id, disk)
        });
        self.switch_off(&ids);
        disks.into_iter().for_each(|(id, disk)| drop(self.machine(id).swap_disk(disk)));
        self.corrupt_checkpoint(ids[2]);
        self.switch_on(&ids);
    }

    /// A member boots from an old image once, and then from its current disk again.
    fn old_card(&mut self) {
        let id = self.shuffled()[0];
        let mut image = self.take_image(id);
        self.machine(id).expected =
            &[FaultKind::Verdict(Outdated), FaultKind::Held(Outdated), FaultKind::RepairDue];
        for _ in 0..2 {
            self.write(1, 15);
            self.converge();
            self.switch_off(&[id]);
            image = self.swap_image(id, image);
            self.switch_on(&[id]);
            self.converge();
        }
        self.facts.coverage.hit("a member boots from an old image");
    }

    /// An old image elects a leader with a lagging member. The third holds the last copy of
    /// acknowledged writes.
    fn fork(&mut self) {
        let [holder, old, lagging] = self.shuffled()[..] else {
            unreachable!("there are three members")
        };
        let image = self.take_image(old);
        self.switch_off(&[lagging]);
        self.write(3, 10);
        self.switch_off(&[holder, old]);
        self.swap_image(old, image);
        // The second history may repeat the terms of the first.
        self.facts.raft = Checker::default();
        self.switch_on(&[old, lagging]);
        let term = |world: &World, id: u64| {
            Some(world.machines[&id].running.as_ref()?.server.raft()?.last().term)
        };
        for _ in 0..3 {
            self.wait_until(LIMIT, |world| {
                !world.leaders().is_empty() && term(world, old) == term(world, lagging)
            });
            self.call(self.leader(), Operation::Transfer);
            self.pass(SECOND / 4);
        }
        self.machine(holder).expected = &[FaultKind::Verdict(Conflict), FaultKind::Held(Conflict)];
        self.switch_on(&[holder]);
        self.wait_for_verdict(holder, "conflict");
        self.switch_off(&[old, lagging]);
        self.assert_stays_down(holder);
        self.facts.raft = Checker::default();
        self.force(holder);
        self.assert_serves_alone(holder);
    }

    /// A member is forced into a new cluster. The old majority comes back, and goes down again.
    fn returning_majority(&mut self) {
        let ids = self.shuffled();
        let forced = ids[0];
        let others = &ids[1..];
        self.switch_off(&ids);
        self.force(forced);
        self.switch_on(&[forced]);
        self.write(1, 4);
        self.machine(forced).config.force_new_cluster = self.rng.permille(500);
        self.machine(forced).expected =
            &[FaultKind::Verdict(Rival), FaultKind::Held(Rival), FaultKind::RivalCluster];
        self.facts.raft = Checker::default();
        self.switch_on(others);
        self.wait_for_verdict(forced, "rival");
        self.switch_off(others);
        self.assert_stays_down(forced);
        self.facts.raft = Checker::default();
        fs::remove_file(self.machine(forced).config.data_dir.join("member/verdict.rival")).unwrap();
        self.assert_serves_alone(forced);
    }

    fn wait_for_verdict(&mut self, id: u64, name: &str) {
        let marker = self.machine(id).config.data_dir.join(format!("member/verdict.{name}"));
        self.wait_until(LIMIT, |_| marker.exists());
        self.assert_stays_down(id);
        self.facts.coverage.hit(&format!("verdict: {name}"));
    }

    fn assert_serves_alone(&mut self, id: u64) {
        self.wait_until(LIMIT, |world| world.leaders() == [id]);
        self.pass(SECOND / 2);
        self.assert_has_all_writes(id);
    }
}
