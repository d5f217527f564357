//! Corrupts checkpoints and WALs.
//!
//! In some runs the victims are a minority of the first members, and may lose any file. In others
//! they are all members but one, and keep their WALs. Any member can also lose the start of its
//! checkpoint at a power cut, which it must repair alone.
//!
//! The WAL's last frames are spared, because after a power cut a member cannot tell their
//! corruption from a torn write.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use bramble_core::backend::{self, Backend, Table};
use bramble_core::error::{Fault, FaultKind};
use bramble_core::host::{Disk, Host};
use bramble_core::raft::{Index, LogId};
use bramble_core::wal::{Options, Wal};

use super::clients::Operation;
use super::machine::Machine;
use super::timing::Timing;
use super::world::{ELECTION, FAULTS_END, MILLI, SECOND, SimEvent, World};
use crate::checker::CheckResult;

/// Corruption is injected until this time, so that scrubs find it before the faults end.
const CORRUPTION_END: u64 = FAULTS_END - 6 * SECOND;
/// Most corruptions of one machine. A member refuses to be replaced more often.
const MAX_CORRUPTIONS: u64 = 3;
const PAGE: usize = 4096;

impl World {
    /// Corrupts the files of one machine, and schedules the next corruption.
    pub fn corrupt(&mut self) -> CheckResult {
        if self.now >= CORRUPTION_END {
            return Ok(());
        }
        // A short pause often falls within the previous repair.
        let longest = if self.rng.permille(500) { ELECTION } else { 8 * ELECTION };
        let pause = self.rng.between(MILLI, longest);
        self.after(pause, SimEvent::Corrupt);
        if let Some(witness) = self.plan.witness {
            self.corrupt_all_but(witness);
            return Ok(());
        }
        let what = match self.pick_victim() {
            Some(id) if self.rng.permille(850) => Some((id, self.corrupt_victim(id))),
            _ => self
                .rng
                .pick(&self.running())
                .and_then(|id| Some((id, self.destroy_meta_pages(id)?))),
        };
        if let Some((id, what)) = what {
            self.note(|| format!("{what}: {id}"));
            self.facts.coverage.hit(what);
        }
        Ok(())
    }

    /// Gives each machine a `--wal-dir`, and a WAL that soon stops reaching back to the first
    /// entry.
    pub fn shorten_and_separate_wals(&mut self) {
        let entries = self.rng.between(4, 20);
        for machine in self.machines.values_mut() {
            machine.separate_wal();
            machine.config.snapshot_catchup_entries = entries;
        }
    }

    /// Cuts the power of most machines other than `witness`, and corrupts their checkpoints.
    fn corrupt_all_but(&mut self, witness: u64) {
        for id in self.running() {
            if id != witness
                && self.machine(id).corruptions < MAX_CORRUPTIONS
                && self.rng.permille(800)
            {
                self.end(id, true);
                self.corrupt_checkpoint(id);
                let delay = self.rng.between(MILLI, 2 * ELECTION);
                self.after(delay, SimEvent::Start(id));
            }
        }
    }

    /// Corrupts the checkpoint of a stopped member, in a way that the simulation can undo.
    pub fn corrupt_checkpoint(&mut self, id: u64) {
        if self.rng.permille(850) {
            self.expire_released_segments(id);
        }
        let machine = self.machine(id);
        machine.corruptions += 1;
        machine.pristine = Some(machine.files("member/snap"));
        let path = self.db_path(id);
        match self.rng.below(4) {
            0 => drop(self.corrupt_row(id)),
            1 => drop(self.corrupt_pages(id)),
            2 => fs::remove_file(path).unwrap(),
            _ => fs::write(path, [0xa5; 8 * PAGE]).unwrap(),
        }
        self.note(|| format!("the checkpoint of {id} is corrupted"));
        if 2 * self.machines.values().filter(|machine| machine.pristine.is_some()).count()
            > self.machines.len()
        {
            self.facts.coverage.hit("a majority has corrupt checkpoints");
        }
    }

    /// Removes the segments that the stopped member's checkpoint has released. A run is shorter
    /// than their retention.
    fn expire_released_segments(&self, id: u64) {
        let backend = Backend::open(
            &self.db_path(id),
            backend::Options { map_bytes: 64 << 20, no_fsync: true },
        )
        .unwrap();
        let number = |name: &str| {
            Some(u64::from_be_bytes(
                *backend.reader().ok()?.get(Table::Meta, name.as_bytes()).ok()??.first_chunk()?,
            ))
        };
        let kept = Index(number("kept").or(number("applied_index")).unwrap_or(0));
        let dir = &self.wal_dirs(id)[number("log").unwrap_or(0) as usize];
        let segments: Vec<PathBuf> =
            self.segments(id).into_iter().filter(|path| path.parent() == Some(dir)).collect();
        let machine = &self.machines[&id];
        let is_enough = |removed: &usize| {
            let disk = machine.disk.fork();
            segments[..*removed].iter().for_each(|path| disk.remove(path).unwrap());
            Wal::open(
                &Host { disk: Arc::new(disk), ..machine.host.clone() },
                dir,
                None,
                kept,
                Options::default(),
            )
            .is_ok()
        };
        for path in &segments[..(1..segments.len()).rev().find(is_enough).unwrap_or(0)] {
            machine.disk.remove(path).and_then(|()| machine.disk.sync_dir(dir)).unwrap();
        }
    }

    /// If no running member's log reaches the start of any waiting member's WAL, no repair is
    /// possible. Their checkpoints then come back, as after a reboot that cures the card, so that
    /// the run shows that the wait has erased nothing.
    pub fn undo_corruption_if_no_state_suffices(&mut self) {
        let (waiting, others): (Vec<u64>, Vec<u64>) =
            self.machines.keys().partition(|id| self.machines[id].pristine.is_some());
        let last = |id: &u64| Some(self.machines[id].running.as_ref()?.server.raft()?.last());
        let Some(lasts) = others.iter().map(last).collect::<Option<Vec<_>>>() else { return };
        let is_continued = |id: &u64| lasts.iter().any(|last| self.wal_continues(*id, *last));
        if !self.leaders().is_empty() || waiting.iter().any(is_continued) {
            return;
        }
        for id in waiting {
            let machine = self.machine(id);
            let files = machine.pristine.take().expect("the member waits");
            machine.set_files("member/snap", &files);
            self.facts.coverage.hit("no peer has a sufficient state");
        }
    }

    /// Whether a WAL of the stopped member holds every entry after `last`. An uncommitted entry of
    /// an old term does not count.
    fn wal_continues(&self, id: u64, last: LogId) -> bool {
        let machine = &self.machines[&id];
        let host = Host { disk: Arc::new(machine.disk.fork()), ..machine.host.clone() };
        self.wal_dirs(id).iter().any(|dir| {
            let opened = Wal::open(
                &host,
                dir,
                None,
                Index(last.index.0.saturating_sub(1)),
                Options::default(),
            );
            opened.is_ok_and(|(_, log)| log.entries.first().is_none_or(|entry| entry.id == last))
        })
    }

    /// Picks a victim that may be corrupted once more. The first is often the leader.
    fn pick_victim(&mut self) -> Option<u64> {
        let leader = self.leaders().first().copied();
        let voters = leader.map(|leader| self.lasting_voters(leader)).unwrap_or_default();
        let victims = self.victims();
        // Without membership changes, a cluster of five also survives two.
        let most = if voters.len() >= 5 && !self.plan.changes {
            2
        } else {
            usize::from(voters.len() >= 3)
        };
        let id = match leader.filter(|leader| voters.contains(leader) && self.rng.permille(400)) {
            _ if victims.len() >= most => self.rng.pick(&victims)?,
            Some(leader) => leader,
            None => self.rng.pick(&voters)?,
        };
        let machine = &self.machines[&id];
        (machine.has_state && machine.corruptions < MAX_CORRUPTIONS).then_some(id)
    }

    /// The machines whose files have been corrupted beyond what they can always repair alone.
    pub fn victims(&self) -> Vec<u64> {
        self.machines
            .iter()
            .filter(|(_, machine)| machine.corruptions > 0)
            .map(|(id, _)| *id)
            .collect()
    }

    /// The voters that `leader` knows and whose removal has not been requested.
    pub fn lasting_voters(&self, leader: u64) -> Vec<u64> {
        let members = self.machines[&leader]
            .running
            .as_ref()
            .expect("the leader is running")
            .server
            .handle()
            .members();
        let voters = members
            .iter()
            .filter(|member| !member.learner)
            .filter_map(|member| self.number_of(member.id));
        voters.filter(|id| !self.facts.removed.contains(id)).collect()
    }

    fn corrupt_victim(&mut self, id: u64) -> &'static str {
        if self.leaders().contains(&id) {
            self.facts.coverage.hit("a leader is corrupted");
        }
        if self.is_being_replaced(id) {
            self.facts.coverage.hit("a member is corrupted during its repair");
        }
        self.machines.get_mut(&id).expect("the machine exists").corruptions += 1;
        let kind = self.rng.below(8);
        if kind >= 3 && self.machines[&id].running.is_some() {
            let power = self.rng.permille(500);
            self.end(id, power);
            let delay = self.rng.between(MILLI, 2 * ELECTION);
            self.after(delay, SimEvent::Start(id));
        }
        match kind {
            0 | 3 => self.corrupt_row(id),
            1 | 2 | 4 => self.corrupt_frame(id),
            5 => self.corrupt_pages(id),
            6 => self.delete_wal(id),
            _ => self.ruin(id),
        }
    }

    /// Changes one byte in every copy of some value. LMDB's own structures stay intact, so the
    /// member may be running.
    fn corrupt_row(&mut self, id: u64) -> &'static str {
        let path = self.db_path(id);
        let bytes = fs::read(&path).unwrap_or_default();
        let places: Vec<usize> = (0..bytes.len().saturating_sub(16))
            .filter(|at| is_value_start(&bytes[*at..]))
            .collect();
        if let Some(picked) = self.rng.pick(&places) {
            let file = fs::File::options().write(true).open(&path).expect("the checkpoint exists");
            for at in places.into_iter().filter(|at| bytes[*at..][..16] == bytes[picked..][..16]) {
                file.write_all_at(b",", at as u64 + 12).expect("the checkpoint is writable");
            }
        }
        if self.machines[&id].running.is_some() {
            "a running member's row is corrupted"
        } else {
            "a row is corrupted"
        }
    }

    /// Overwrites or truncates pages of a stopped member's checkpoint, or deletes it.
    fn corrupt_pages(&mut self, id: u64) -> &'static str {
        let path = self.db_path(id);
        let Ok(mut bytes) = fs::read(&path) else { return "checkpoint pages are corrupted" };
        let at = self.rng.below((bytes.len() / PAGE).max(1) as u64) as usize * PAGE;
        match self.rng.below(4) {
            0 => bytes.truncate(at),
            1 => bytes[at..].fill(0xff),
            _ => bytes.iter_mut().skip(at).take(4 * PAGE).for_each(|byte| *byte = 0),
        }
        fs::write(&path, bytes).expect("the checkpoint is writable");
        "checkpoint pages are corrupted"
    }

    /// Flips a bit in the header or in a frame of a segment. The last frames are spared, because
    /// after a power cut their corruption cannot be told from a torn write.
    fn corrupt_frame(&mut self, id: u64) -> &'static str {
        let mut segments = self.segments(id);
        segments.retain(|path| path.extension().is_some_and(|kind| kind == "wal"));
        if let Some(at) = self.rng.pick(&(0..segments.len()).collect::<Vec<_>>()) {
            let bytes = self.machines[&id].disk.bytes(&segments[at]);
            let is_frame = |at: &usize| {
                bytes[*at..].starts_with(b"FRAM") && bytes[at + 8..][..8] == bytes[48..56]
            };
            let mut places: Vec<usize> =
                (512..bytes.len() - 512).step_by(512).filter(is_frame).map(|at| at + 24).collect();
            places.truncate(places.len().saturating_sub(3));
            places.push(60);
            let byte = self.rng.pick(&places).expect("the header is a place");
            self.machines[&id].disk.flip(&segments[at], 8 * byte);
        }
        if self.machines[&id].running.is_some() {
            "a running member's WAL is corrupted"
        } else {
            "a WAL is corrupted"
        }
    }

    fn delete_wal(&mut self, id: u64) -> &'static str {
        let disk = &self.machines[&id].disk;
        for segment in self.segments(id) {
            disk.remove(&segment)
                .and_then(|()| disk.sync_dir(segment.parent().expect("a directory")))
                .expect("the disk works");
        }
        "a WAL is lost"
    }

    /// Leaves a stopped member with neither a checkpoint nor a WAL.
    pub fn ruin(&mut self, id: u64) -> &'static str {
        self.delete_wal(id);
        // The file is missing if the member is between two steps of a repair.
        let _ = fs::remove_file(self.db_path(id));
        "a checkpoint and its WAL are lost"
    }

    /// Cuts the power while a checkpoint rewrites the first flash page of its file, or one meta
    /// page in it.
    fn destroy_meta_pages(&mut self, id: u64) -> Option<&'static str> {
        // Before its first checkpoint, a member may be unable to prove that the file was empty, and
        // needs its peers.
        let has_checkpoint = self.db_path(id).with_extension("head").exists();
        if self.machines[&id].corruptions > 0 || self.machines[&id].wiped || !has_checkpoint {
            return None;
        }
        self.end(id, true);
        let (first, pages) = [(0, 1), (1, 1), (0, 4)][self.rng.below(3) as usize];
        let file =
            fs::File::options().write(true).open(self.db_path(id)).expect("the member has run");
        let len = file.metadata().expect("the checkpoint exists").len() as usize;
        file.write_all_at(&vec![0xff; (pages * PAGE).min(len)], first * PAGE as u64)
            .expect("the checkpoint is writable");
        Some("a meta page is destroyed")
    }

    pub fn db_path(&self, id: u64) -> PathBuf {
        self.machines[&id].config.data_dir.join("member/snap/db")
    }

    fn wal_dirs(&self, id: u64) -> [PathBuf; 3] {
        let config = &self.machines[&id].config;
        let root = config.wal_dir.clone().unwrap_or_else(|| config.data_dir.join("member/wal"));
        [root.clone(), root.join("1"), root.join("2")]
    }

    /// The plain and the folded segments.
    pub fn segments(&self, id: u64) -> Vec<PathBuf> {
        let files = self
            .wal_dirs(id)
            .into_iter()
            .flat_map(|dir| self.machines[&id].disk.files(&dir).into_keys());
        files
            .filter(|path| path.extension().is_some_and(|kind| kind == "wal" || kind == "fold"))
            .collect()
    }

    /// Whether the machine's repair log names a replacement in progress. A real server accepts no
    /// client meanwhile.
    pub fn is_being_replaced(&self, id: u64) -> bool {
        let machine = &self.machines[&id];
        let log = || fs::read_to_string(machine.config.data_dir.join("member/repair.json"));
        machine.corruptions > 0 && log().is_ok_and(|log| log.contains("\"stage\""))
    }

    /// Whether a victim's corruption explains why its member stopped or did not start.
    pub fn is_corruption(&self, id: u64, fault: &Fault) -> bool {
        let is_symptom = fault.is_corruption()
            || matches!(fault.kind(), FaultKind::RepairDue | FaultKind::RepairInterrupted);
        self.machines[&id].corruptions > 0 && is_symptom
    }

    /// Counts the repairs that the machines' logs report, and checks that none is outstanding.
    pub fn check_repairs(&mut self) -> CheckResult {
        for (id, machine) in self.machines.iter().filter(|(id, _)| !self.facts.removed.contains(id))
        {
            let Ok(log) = fs::read(machine.config.data_dir.join("member/repair.json")) else {
                continue;
            };
            let log: serde_json::Value =
                serde_json::from_slice(&log).map_err(|error| error.to_string())?;
            for incident in log["incidents"].as_array().into_iter().flatten() {
                let unrepaired = || {
                    machine.redact(&format!("member {id} has not repaired {}", incident["cause"]))
                };
                let repair = incident["repair"].as_str().ok_or_else(unrepaired)?;
                let kind: String = machine
                    .redact(repair)
                    .chars()
                    .filter(|c| !c.is_ascii_digit())
                    .take(70)
                    .collect();
                self.facts.coverage.hit(&format!("repair: {kind}"));
            }
        }
        Ok(())
    }
}

/// Whether these bytes are the last digits of an operation's number and the start of its padding.
fn is_value_start(bytes: &[u8]) -> bool {
    bytes[2].is_ascii_digit() && bytes[3..16].iter().all(|byte| *byte == b'.')
}

/// Only the leader and the victim hold the latest writes. The victim loses its files, and the
/// leader is cut off. The third member must not be elected with the victim's vote, or those writes
/// would be lost.
#[test]
fn ruined_member_does_not_vote() {
    for seed in 1..=5 {
        let mut world = World::calm(seed, 3, &[Timing::Short]);
        let leader = world.leader();
        let [lagging, victim] = world.followers()[..] else {
            panic!("seed {seed}: there are two followers")
        };
        world.cut_off(lagging);
        (0..3).for_each(|_| _ = world.put(leader));
        let acknowledged = world.facts.history.current();

        world.end(victim, true);
        world.machines.get_mut(&victim).unwrap().corruptions += 1;
        world.ruin(victim);
        world.cuts.clear();
        world.cut_off(leader);
        world.after(0, SimEvent::Start(victim));
        world.pass(15 * SECOND);
        assert_eq!(
            world.leaders(),
            [0_u64; 0],
            "seed {seed}: a leader was elected that lacks acknowledged writes"
        );

        world.cuts.clear();
        let has_all = |world: &World| {
            let revision = |id| {
                world.machines[&id]
                    .running
                    .as_ref()
                    .map(|running| running.server.handle().revision())
            };
            [victim, lagging].map(revision) == [Some(acknowledged); 2]
        };
        world.wait_until(30 * SECOND, has_all);
    }
}

/// The member has joined, but its log does not name the members yet.
#[test]
fn member_that_is_ruined_right_after_joining_is_replaced() {
    let mut world = World::calm(1, 3, &[Timing::Short]);
    world.pass(6 * SECOND);
    let leader = world.leader();
    world.machines.insert(4, Machine::new(4, &[1, 2, 3, 4], true, 4));
    world.call(leader, Operation::Add { machine: 4, learner: false });
    world.after(0, SimEvent::Start(4));
    world.wait_until(30 * SECOND, |world| world.running().contains(&4));
    let old_id = world.machines[&4].member;

    world.end(4, true);
    world.machines.get_mut(&4).unwrap().corruptions += 1;
    world.ruin(4);
    world.after(0, SimEvent::Start(4));
    world.wait_until(30 * SECOND, |world| {
        world.running().contains(&4) && !world.is_being_replaced(4)
    });
    assert_ne!(world.machines[&4].member, old_id);
}
