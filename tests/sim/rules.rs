//! Checks the rules that each member must follow, from its inputs and outputs alone.
//!
//! `checker.rs` sees a broken rule only once it has led to a lost write or a stale read, which can
//! take a rare sequence of faults. These checks fail at the step that breaks the rule. They never
//! influence a run.

use std::collections::{BTreeMap, BTreeSet};

use bramble_core::raft::{
    Body, Core, Effects, Entry, EntryKind, Event, Index, LogId, MemberId, Message, ProposeError,
    Unsynced,
};

use super::checker::CheckResult;
use super::log_model::LogModel;
use super::member::ELECTION_TICKS;

/// The observations of one member since its start.
pub struct Rules {
    /// The commit index at the previous effects.
    committed: Index,
    durable_commit: Index,
    /// The indexes of the configuration changes in the log.
    conf_changes: BTreeSet<Index>,
    /// For each peer, the latest operation that had started when it sent a heartbeat response.
    confirmed_up_to: BTreeMap<MemberId, u64>,
    ticks_since_message: u32,
    ticks_since_transfer: u32,
    /// Ticks for which this member has led while a write to its disk made no progress.
    stalled_ticks: u32,
}

impl Rules {
    /// `core` has just been restored with `entries`.
    pub fn new(core: &Core, entries: &[Entry]) -> Rules {
        Rules {
            committed: core.committed(),
            durable_commit: core.committed(),
            conf_changes: conf_changes(entries).collect(),
            confirmed_up_to: BTreeMap::new(),
            ticks_since_message: 0,
            ticks_since_transfer: 0,
            stalled_ticks: 0,
        }
    }

    /// Records a message that was sent after operation `last_operation` had started.
    pub fn received(&mut self, message: &Message, last_operation: u64) {
        self.ticks_since_message = 0;
        if let Body::HeartbeatResponse { .. } = message.body {
            let confirmed = self.confirmed_up_to.entry(message.from).or_default();
            *confirmed = last_operation.max(*confirmed);
        }
    }

    /// Records a completed write, after which `durable` is on the disk.
    pub fn persisted(&mut self, durable: &LogModel) {
        self.durable_commit = durable.hard_state.commit;
        self.stalled_ticks = 0;
    }

    /// Records an event before the core handles it. `is_writing` tells whether a write waits for
    /// the disk.
    pub fn record(&mut self, event: &Event, core: &Core, is_writing: bool) {
        match event {
            Event::Tick => {
                self.ticks_since_message += 1;
                self.ticks_since_transfer += 1;
                self.stalled_ticks =
                    if core.is_leader() && is_writing { self.stalled_ticks + 1 } else { 0 };
            }
            // A transfer restarts the timer of the quorum check.
            Event::Transfer(_) => (self.ticks_since_transfer, self.stalled_ticks) = (0, 0),
            _ => {}
        }
    }

    /// Checks the timeouts. Each must expire within two election timeouts, on the member's own
    /// clock.
    pub fn check_timeouts(&self, core: &Core) -> CheckResult {
        let id = core.id();
        if core.is_leader()
            && core.conf().voters.len() > 1
            && self.stalled_ticks > 2 * ELECTION_TICKS
        {
            return Err(format!(
                "member {id} still leads after its disk has stalled for {} ticks",
                self.stalled_ticks
            ));
        }
        if !core.is_leader()
            && core.leader().is_some()
            && self.ticks_since_message > 2 * ELECTION_TICKS
        {
            return Err(format!(
                "member {id} still follows a leader after {} ticks without a message",
                self.ticks_since_message
            ));
        }
        Ok(())
    }

    /// Checks that a leadership transfer blocks proposals for at most one election timeout (thesis
    /// §3.10).
    pub fn check_refusal(&self, core: &Core, refusal: ProposeError) -> CheckResult {
        if refusal == ProposeError::Transferring && self.ticks_since_transfer > ELECTION_TICKS {
            return Err(format!(
                "member {} is still transferring after {} ticks",
                core.id(),
                self.ticks_since_transfer
            ));
        }
        Ok(())
    }

    /// Checks effects before they are carried out. `log` does not hold their entries yet.
    pub fn check_effects(&mut self, core: &Core, effects: &Effects, log: &LogModel) -> CheckResult {
        if effects.install.is_some() {
            self.conf_changes.clear();
        }
        if let Some(Unsynced { entries, .. }) = &effects.persist {
            if let Some(first) = entries.first() {
                self.conf_changes.split_off(&first.id.index);
            }
            self.conf_changes.extend(conf_changes(entries));
        }
        self.check_commit(core, effects, log)?;
        self.check_campaign(core, effects)?;
        // The change may remove a member, which then exits. See `Log::safe_commit`.
        match conf_changes(&effects.commit).find(|index| *index > self.durable_commit) {
            Some(index) => Err(format!(
                "member {} applies the change at {index} before its commit is durable",
                core.id()
            )),
            None => Ok(()),
        }
    }

    /// A leader's commit index only advances to an entry of its own term (paper §5.4.2).
    fn check_commit(&mut self, core: &Core, effects: &Effects, log: &LogModel) -> CheckResult {
        let before = std::mem::replace(&mut self.committed, core.committed());
        // The vote that elects a leader can also carry a commit index.
        let has_led = core.is_leader() && effects.leadership.is_none();
        if has_led
            && self.committed > before
            && !log.holds(LogId { term: core.term(), index: self.committed })
        {
            return Err(format!(
                "leader {} commits entry {} of an older term by counting replicas",
                core.id(),
                self.committed
            ));
        }
        Ok(())
    }

    /// A member campaigns only with the last committed configuration (thesis §4.1).
    fn check_campaign(&self, core: &Core, effects: &Effects) -> CheckResult {
        let campaigns = effects
            .send_then
            .iter()
            .any(|message| matches!(message.body, Body::PreVote { .. } | Body::Vote { .. }));
        match self.conf_changes.range(..=core.committed()).next_back() {
            Some(index) if campaigns && *index > core.applied() => Err(format!(
                "member {} campaigns before it has applied the committed change at {index}",
                core.id()
            )),
            _ => Ok(()),
        }
    }

    /// Checks that a majority has responded to a leader since `operation`, the read that it serves,
    /// started (thesis §6.4).
    pub fn check_read(&self, core: &Core, operation: u64) -> CheckResult {
        let voters = &core.conf().voters;
        let confirms = |voter: &&MemberId| {
            **voter == core.id() || self.confirmed_up_to.get(voter) >= Some(&operation)
        };
        if core.is_leader() && voters.iter().filter(confirms).count() <= voters.len() / 2 {
            return Err(format!(
                "leader {} serves operation {operation} before a majority has confirmed it",
                core.id()
            ));
        }
        Ok(())
    }
}

fn conf_changes(entries: &[Entry]) -> impl Iterator<Item = Index> + '_ {
    entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange).map(|entry| entry.id.index)
}
