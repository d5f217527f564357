//! The I/O shell of one member. It carries out the core's effects on the real WAL, in the order
//! that the `raft` module requires, and outputs packets and client responses.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bramble_core::raft::{
    Body, ConfState, Config, Core, Effects, Entry, EntryKind, Event, HardState, Index, LogId,
    MemberId, Message, PersistSeq, ProposeError, Restored, Snapshot, Unsynced,
};
use bramble_core::wal::Wal;

use super::checker::{CheckResult, Checker};
use super::coverage::Coverage;
use super::log_model::LogModel;
use super::rules::Rules;
use super::state_machine::{Checkpoint, StateMachine, Write, decode_conf, encode_conf};
use super::storage::{Recovered, Storage, WriteError};

pub const ELECTION_TICKS: u32 = 10;
pub const HEARTBEAT_TICKS: u32 = 2;
/// The number of applied entries between checkpoints.
const CHECKPOINT_EVERY: u64 = 20;

/// A network packet. A snapshot's data travels with the message that announces it.
#[derive(Clone, Debug)]
pub struct Packet {
    pub message: Message,
    pub image: Option<Arc<Checkpoint>>,
    /// The latest operation that had started when the world sent the packet.
    pub last_operation: u64,
}

impl From<Message> for Packet {
    fn from(message: Message) -> Packet {
        Packet { message, image: None, last_operation: 0 }
    }
}

/// A client operation that awaits its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    pub client: usize,
    pub operation: u64,
    /// The highest revision returned to any client before this operation started.
    pub floor: u64,
}

/// The checker and the coverage counters.
#[derive(Default)]
pub struct Observers {
    pub checker: Checker,
    pub coverage: Coverage,
}

/// A member's output, for the world to dispatch.
#[derive(Default)]
pub struct Output {
    pub packets: Vec<Packet>,
    /// Operations that completed, successfully or not.
    pub completed: Vec<Caller>,
    /// The member learned that it was removed.
    pub removed: bool,
}

/// A queued write to the disk, with the messages that wait for it.
struct Persist {
    seq: PersistSeq,
    install: Option<(Snapshot, Checkpoint)>,
    unsynced: Unsynced,
    send_then: Vec<Message>,
}

impl Persist {
    /// Whether it holds more than messages.
    fn writes(&self) -> bool {
        self.install.is_some() || self.unsynced != Unsynced::default()
    }
}

/// A running member.
pub struct Member {
    id: u64,
    pub core: Core,
    wal: Wal,
    machine: StateMachine,
    applied: LogId,
    conf: ConfState,
    /// The log, including writes that are not durable yet.
    log: LogModel,
    persists: VecDeque<Persist>,
    /// The latest durable checkpoint, and the number of the WAL in use.
    checkpoint: Checkpoint,
    log_number: u64,
    next_log: u64,
    /// A received snapshot, kept until the core decides whether to install it.
    received: Option<Arc<Checkpoint>>,
    proposed: BTreeMap<u64, (u64, Caller)>,
    next_read: u64,
    reads: BTreeMap<u64, Caller>,
    confirmed: Vec<(Index, Caller)>,
    was_leader: bool,
    rules: Rules,
}

impl Member {
    /// Starts from the recovered state, which must contain `durable` unless `expect_all` is false
    /// because a write was interrupted.
    pub fn start(
        id: u64,
        seed: u64,
        found: Recovered,
        durable: &LogModel,
        expect_all: bool,
    ) -> Result<Member, String> {
        let Recovered { checkpoint, wal, hard_state, last, entries } = found;
        let log = LogModel::new(checkpoint.applied, &entries, hard_state);
        if !log.has_all_of(durable) && expect_all {
            return Err(format!("member {id} starts with {log:?}, but {durable:?} was durable"));
        }
        if log.last() != last {
            return Err(format!(
                "member {id} starts with a log that ends at {last}, and entries up to {}",
                log.last()
            ));
        }
        let config = Config {
            id: MemberId(id),
            election_ticks: ELECTION_TICKS,
            heartbeat_ticks: HEARTBEAT_TICKS,
            seed,
            max_append_bytes: 512,
            max_inflight_bytes: 2048,
            max_uncommitted_bytes: 4096,
        };
        let restored = Restored {
            hard_state,
            conf: checkpoint.conf.clone(),
            base: checkpoint.applied,
            entries: entries.clone(),
        };
        let core = Core::new(config, restored)
            .map_err(|fault| format!("member {id} does not start: {fault}"))?;
        Ok(Member {
            id,
            rules: Rules::new(&core, &entries),
            core,
            wal,
            machine: checkpoint.machine.clone(),
            applied: checkpoint.applied,
            conf: checkpoint.conf.clone(),
            log,
            persists: VecDeque::new(),
            log_number: checkpoint.log,
            next_log: checkpoint.log + 1,
            checkpoint,
            received: None,
            proposed: BTreeMap::new(),
            next_read: 0,
            reads: BTreeMap::new(),
            confirmed: Vec::new(),
            was_leader: false,
        })
    }

    pub fn receive(&mut self, packet: Packet, observers: &mut Observers) -> CheckResult {
        observers.coverage.message(&packet.message, &self.core);
        self.rules.received(&packet.message, packet.last_operation);
        self.received = packet.image;
        self.step(Event::Recv(packet.message))
    }

    pub fn step(&mut self, event: Event) -> CheckResult {
        self.rules.record(&event, &self.core, self.persists.iter().any(Persist::writes));
        self.core.step(event).map_err(|fault| format!("member {} stopped: {fault}", self.id))?;
        self.rules.check_timeouts(&self.core)
    }

    /// Proposes a write, and returns whether the core accepted it.
    pub fn write(&mut self, write: Write, padding: u64, caller: Caller) -> Result<bool, String> {
        match self.core.propose(EntryKind::Normal, write.encode(padding)) {
            Ok(id) => {
                self.proposed.insert(id.index.0, (id.term.0, caller));
                Ok(true)
            }
            Err(refusal) => self.rules.check_refusal(&self.core, refusal).map(|()| false),
        }
    }

    pub fn read(&mut self, caller: Caller) -> CheckResult {
        let number = self.next_read;
        self.next_read += 1;
        self.reads.insert(number, caller);
        self.step(Event::ReadIndex(number))
    }

    pub fn change_conf(&mut self, conf: &ConfState) -> Result<(), ProposeError> {
        self.core.propose(EntryKind::ConfChange, encode_conf(conf)).map(|_| ())
    }

    /// Carries out the core's effects until there are none.
    pub fn turn(&mut self, output: &mut Output, observers: &mut Observers) -> CheckResult {
        loop {
            let effects = self.core.effects();
            if effects == (Effects { seq: effects.seq, ..Effects::default() }) {
                return self.serve(output, observers);
            }
            self.carry_out(effects, output, observers)?;
        }
    }

    fn carry_out(
        &mut self,
        effects: Effects,
        output: &mut Output,
        observers: &mut Observers,
    ) -> CheckResult {
        self.rules.check_effects(&self.core, &effects, &self.log)?;
        let Effects {
            send_now,
            install,
            persist,
            seq,
            send_then,
            commit,
            reads,
            lost_reads,
            snapshots,
            leadership,
            removed,
        } = effects;
        let install = install.map(|snapshot| self.install(snapshot, observers)).transpose()?;
        let unsynced = persist.unwrap_or_default();
        self.log.append(&unsynced);
        for message in &send_now {
            if let Body::Append { prev, entries, .. } = &message.body {
                observers.checker.logged(self.id, *prev, entries)?;
            }
        }
        if leadership.is_some() && self.core.is_leader() {
            observers.checker.elected(self.id, self.core.term().0, &self.log)?;
        }
        if self.was_leader && !self.core.is_leader() {
            observers.coverage.hit("a leader steps down");
        }
        self.was_leader = self.core.is_leader();
        output.packets.extend(send_now.into_iter().map(Packet::from));
        let has_work =
            install.is_some() || unsynced != Unsynced::default() || !send_then.is_empty();
        if has_work {
            self.persists.push_back(Persist { seq, install, unsynced, send_then });
        }
        // The reads were confirmed under the configuration that precedes these entries.
        for read in reads {
            let caller = self
                .reads
                .remove(&read.id)
                .ok_or_else(|| format!("member {}: unknown read {}", self.id, read.id))?;
            self.rules.check_read(&self.core, caller.operation)?;
            self.confirmed.push((read.index, caller));
        }
        for entry in commit {
            self.apply(&entry, output, observers)?;
        }
        for id in lost_reads {
            observers.coverage.hit("reads are lost");
            output.completed.extend(self.reads.remove(&id));
        }
        for member in snapshots {
            self.send_snapshot(member, output, observers)?;
        }
        if removed {
            observers.coverage.hit("a member learns that it is removed");
            observers.checker.removed(self.id)?;
            output.removed = true;
        }
        Ok(())
    }

    /// Switches to the received snapshot in memory. It becomes durable with its persist.
    fn install(
        &mut self,
        snapshot: Snapshot,
        observers: &mut Observers,
    ) -> Result<(Snapshot, Checkpoint), String> {
        observers.coverage.hit("a snapshot is installed");
        let image = self.received.take().ok_or_else(|| {
            format!("member {} installs a snapshot that it never received", self.id)
        })?;
        if (image.applied, &image.conf) != (snapshot.last, &snapshot.conf)
            || &snapshot.conf != self.core.conf()
        {
            return Err(format!(
                "member {} installs a different snapshot from the one received",
                self.id
            ));
        }
        let image = Checkpoint { log: self.next_log, ..(*image).clone() };
        self.next_log += 1;
        (self.machine, self.applied, self.conf) =
            (image.machine.clone(), image.applied, image.conf.clone());
        self.log.restore(image.applied);
        Ok((snapshot, image))
    }

    fn apply(
        &mut self,
        entry: &Entry,
        output: &mut Output,
        observers: &mut Observers,
    ) -> CheckResult {
        if entry.id.index.0 != self.applied.index.0 + 1 {
            return Err(format!("member {} applies {} after {}", self.id, entry.id, self.applied));
        }
        let write = self.machine.apply(entry);
        observers.checker.applied(self.id, self.core.term().0, entry, write, &self.machine)?;
        self.applied = entry.id;
        if entry.kind == EntryKind::ConfChange {
            self.conf = decode_conf(&entry.data).ok_or("undecodable configuration")?;
            let changed = self.core.apply_conf_change(self.conf.clone());
            changed.map_err(|fault| format!("member {} stopped: {fault}", self.id))?;
        }
        self.step(Event::Applied(entry.id.index))?;
        if let Some((term, caller)) = self.proposed.remove(&entry.id.index.0) {
            if term == entry.id.term.0 {
                observers.checker.acknowledge(
                    caller.operation,
                    self.machine.revision,
                    caller.floor,
                )?;
            }
            output.completed.push(caller);
        }
        Ok(())
    }

    fn serve(&mut self, output: &mut Output, observers: &mut Observers) -> CheckResult {
        let applied = self.applied.index;
        for (_, caller) in self.confirmed.extract_if(.., |(index, _)| *index <= applied) {
            observers.checker.read(self.id, &self.machine, caller.floor)?;
            output.completed.push(caller);
        }
        Ok(())
    }

    fn send_snapshot(
        &mut self,
        to: MemberId,
        output: &mut Output,
        observers: &mut Observers,
    ) -> CheckResult {
        observers.coverage.hit("a snapshot is sent");
        let image = Arc::new(self.checkpoint.clone());
        let body = Body::Snapshot { last: image.applied, conf: image.conf.clone() };
        let message = Message { from: MemberId(self.id), to, term: self.core.term(), body };
        output.packets.push(Packet { image: Some(image), ..message.into() });
        self.step(Event::SnapshotDone(to))
    }

    /// Whether the oldest queued persist holds only messages, and so needs no disk write.
    pub fn next_needs_no_write(&self) -> bool {
        self.persists.front().is_some_and(|persist| !persist.writes())
    }

    pub fn wants_disk(&self) -> bool {
        !self.persists.is_empty()
    }

    /// Makes the oldest queued persist durable and records it in `durable`.
    pub fn persist(
        &mut self,
        storage: &Storage,
        durable: &mut LogModel,
        output: &mut Output,
        observers: &mut Observers,
    ) -> Result<CheckResult, WriteError> {
        let Some(Persist { install, unsynced, .. }) = self.persists.front_mut() else {
            return Ok(Ok(()));
        };
        if let Some((snapshot, image)) = install {
            let hard_state = unsynced.hard_state.unwrap_or(durable.hard_state);
            self.wal = storage.install(image, snapshot, hard_state, self.log_number)?;
            self.log_number = image.log;
            durable.restore(snapshot.last);
            durable.hard_state =
                HardState { commit: hard_state.commit.min(snapshot.last.index), ..hard_state };
            self.checkpoint = image.clone();
            *install = None;
        }
        storage.append(&mut self.wal, unsynced)?;
        let before = durable.append(unsynced);
        let result = observers.checker.logged(self.id, before, &unsynced.entries);
        durable.hard_state.commit = durable.hard_state.commit.min(durable.last().index);
        self.rules.persisted(durable);
        let Some(Persist { seq, send_then, .. }) = self.persists.pop_front() else {
            return Ok(Ok(()));
        };
        output.packets.extend(send_then.into_iter().map(Packet::from));
        Ok(result.and_then(|()| self.step(Event::Persisted(seq))))
    }

    /// Writes a checkpoint if one is due, and compacts the log except for the last `keep` entries.
    /// Does nothing while a snapshot waits to be persisted.
    pub fn checkpoint(
        &mut self,
        storage: &Storage,
        durable: &mut LogModel,
        keep: u64,
        coverage: &mut Coverage,
    ) -> Result<(), WriteError> {
        let due = self.applied.index.0 >= self.checkpoint.applied.index.0 + CHECKPOINT_EVERY;
        if !due || self.persists.iter().any(|persist| persist.install.is_some()) {
            return Ok(());
        }
        let checkpoint = Checkpoint {
            applied: self.applied,
            conf: self.conf.clone(),
            machine: self.machine.clone(),
            log: self.log_number,
        };
        storage.put(&checkpoint)?;
        coverage.hit("a checkpoint is written");
        self.wal.release(checkpoint.applied.index);
        self.core.compact(
            Index(checkpoint.applied.index.0.saturating_sub(keep)).max(self.core.base().index),
        );
        self.log.compact(checkpoint.applied);
        durable.compact(checkpoint.applied);
        self.checkpoint = checkpoint;
        Ok(())
    }

    pub fn applied(&self) -> LogId {
        self.applied
    }

    /// The log, including writes that are not durable yet.
    pub fn log(&self) -> &LogModel {
        &self.log
    }

    /// The numbers of entries in memory, queued persists, and messages that wait for them.
    pub fn load(&self) -> (u64, u64, u64) {
        let entries = self.core.last().index.0 - self.core.base().index.0;
        let messages = self.persists.iter().map(|persist| persist.send_then.len() as u64).sum();
        (entries, self.persists.len() as u64, messages)
    }
}
