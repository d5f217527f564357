//! Checks the safety properties of the Raft paper's figure 3, and linearizability for clients. The
//! checker observes every member and never influences a run.

use std::collections::BTreeMap;

use bramble_core::raft::{ConfState, Entry, LogId, MemberId};

use super::coverage::Coverage;
use super::log_model::LogModel;
use super::state_machine::{StateMachine, Write, decode_conf, digest_of};

/// The result of a check. The error describes the violation.
pub type CheckResult = Result<(), String>;

#[derive(Default)]
pub struct Checker {
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The predecessor and data digest of every entry that was persisted or sent, for Log Matching.
    entries: BTreeMap<LogId, (LogId, u64)>,
    /// The first entry applied at each index.
    history: BTreeMap<u64, Applied>,
    /// The revision that each operation created.
    operations: BTreeMap<u64, u64>,
    /// The fingerprint of the state at each revision.
    states: BTreeMap<u64, u64>,
    /// The highest revision returned to any client.
    max_returned: u64,
    /// The index and value of the latest configuration applied on any member.
    conf: (u64, ConfState),
    pub acknowledged: u64,
    pub reads: u64,
}

struct Applied {
    entry: LogId,
    data: u64,
    fingerprint: u64,
    /// The lowest term of a member that applied the entry. It was committed in that term or
    /// earlier.
    known_in: u64,
}

impl Checker {
    /// Sets the initial configuration.
    pub fn begin(&mut self, conf: &ConfState) {
        self.conf = (0, conf.clone());
    }

    /// Checks Election Safety.
    pub fn leads(&mut self, member: u64, term: u64) -> CheckResult {
        match *self.leaders.entry(term).or_insert(member) {
            first if first == member => Ok(()),
            first => Err(format!("members {first} and {member} both lead in term {term}")),
        }
    }

    /// Checks Election Safety and Leader Completeness for a new leader.
    pub fn elected(&mut self, member: u64, term: u64, log: &LogModel) -> CheckResult {
        self.leads(member, term)?;
        let older = self.history.values().rev().find(|applied| applied.known_in < term);
        match older {
            Some(applied) if !log.holds(applied.entry) => Err(format!(
                "member {member} leads in term {term} without entry {}, which is committed",
                applied.entry
            )),
            _ => Ok(()),
        }
    }

    /// Checks Log Matching for `entries`, which follow `before` and were persisted or sent. Other
    /// entries are exempt, because a sole voter that crashes may create different ones in the same
    /// term.
    pub fn logged(&mut self, member: u64, mut before: LogId, entries: &[Entry]) -> CheckResult {
        for entry in entries {
            let now = (before, digest_of(&entry.data));
            let first = *self.entries.entry(entry.id).or_insert(now);
            if first != now {
                let id = entry.id;
                let other = first.0;
                return Err(format!(
                    "entry {id} of member {member}, after {before}, differs from another member's, after {other}"
                ));
            }
            before = entry.id;
        }
        Ok(())
    }

    /// Checks State Machine Safety, and that each operation is applied once. `write` is the decoded
    /// entry, and `machine` the state after it.
    pub fn applied(
        &mut self,
        member: u64,
        term: u64,
        entry: &Entry,
        write: Option<Write>,
        machine: &StateMachine,
    ) -> CheckResult {
        let index = entry.id.index.0;
        let data = digest_of(&entry.data);
        let fingerprint = machine.fingerprint();
        if let Some(first) = self.history.get_mut(&index) {
            first.known_in = first.known_in.min(term);
            if (first.entry, first.data) != (entry.id, data) {
                return Err(format!(
                    "member {member} applies {} where another has applied {}",
                    entry.id, first.entry
                ));
            }
            if first.fingerprint != fingerprint {
                return Err(format!(
                    "member {member} has a different state from the others after entry {}",
                    entry.id
                ));
            }
            return Ok(());
        }
        if index != self.history.len() as u64 + 1 {
            return Err(format!(
                "member {member} applies {} first, but no member has applied {}",
                entry.id,
                self.history.len() + 1
            ));
        }
        self.history.insert(index, Applied { entry: entry.id, data, fingerprint, known_in: term });
        self.states.insert(machine.revision, machine.values_fingerprint());
        if let Some(conf) = conf_of(entry) {
            self.conf = (index, conf);
        }
        if let Some(Write { operation, .. }) = write
            && let Some(earlier) = self.operations.insert(operation, machine.revision)
        {
            return Err(format!(
                "operation {operation} is applied twice: in revisions {earlier} and {}",
                machine.revision
            ));
        }
        Ok(())
    }

    /// The lowest revision that an operation starting now may observe.
    pub fn floor(&self) -> u64 {
        self.max_returned
    }

    /// Checks a write that is acknowledged at `revision`. `floor` is [`Checker::floor`] at its
    /// start.
    pub fn acknowledge(&mut self, operation: u64, revision: u64, floor: u64) -> CheckResult {
        self.acknowledged += 1;
        if self.operations.get(&operation) != Some(&revision) {
            return Err(format!(
                "operation {operation} is acknowledged at revision {revision}, but was not applied there"
            ));
        }
        if revision <= floor {
            return Err(format!(
                "operation {operation} has revision {revision}, but a client saw {floor} before it started"
            ));
        }
        self.max_returned = self.max_returned.max(revision);
        Ok(())
    }

    /// Checks a read that returns `machine`. `floor` is [`Checker::floor`] at its start.
    pub fn read(&mut self, member: u64, machine: &StateMachine, floor: u64) -> CheckResult {
        self.reads += 1;
        if machine.revision < floor {
            return Err(format!(
                "member {member} reads revision {}, but a client saw {floor} before the read started",
                machine.revision
            ));
        }
        if self.states.get(&machine.revision) != Some(&machine.values_fingerprint()) {
            return Err(format!(
                "member {member} reads a state that never existed at revision {}",
                machine.revision
            ));
        }
        self.max_returned = self.max_returned.max(machine.revision);
        Ok(())
    }

    /// Checks that a member that believes it was removed really was.
    pub fn removed(&self, member: u64) -> CheckResult {
        if self.conf.1.contains(MemberId(member)) {
            return Err(format!("member {member} was wrongly notified of its removal"));
        }
        Ok(())
    }

    /// The latest configuration applied on any member.
    pub fn conf(&self) -> &ConfState {
        &self.conf.1
    }

    /// The highest index applied on any member.
    pub fn applied_to(&self) -> u64 {
        self.history.len() as u64
    }

    pub fn count(&self, coverage: &mut Coverage) {
        coverage.add("entries applied", self.applied_to());
        coverage.add("writes acknowledged", self.acknowledged);
        coverage.add("reads served", self.reads);
        coverage.add("terms led", self.leaders.len() as u64);
    }
}

fn conf_of(entry: &Entry) -> Option<ConfState> {
    (entry.kind == bramble_core::raft::EntryKind::ConfChange)
        .then(|| decode_conf(&entry.data))
        .flatten()
}
