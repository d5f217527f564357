//! Committed entries, on their way to the state machine, and what follows from them: events, replies, time that begins to run.

use std::iter::Peekable;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::vec::IntoIter;

use super::{Loop, send};
use crate::error::{Error, Fault};
use crate::metrics;
use crate::mvcc::Answer;
use crate::raft::{Entry, EntryKind, Event};
use crate::server::command::Command;
use crate::server::handle::Response;
use crate::server::inbox::Reply;

/// Entries applied per hold of the store: readers wait for one such run at the most.
const RUN_ENTRIES: usize = 128;

impl Loop {
    pub(super) fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Fault> {
        let mut rest = entries.into_iter().peekable();
        while rest.peek().is_some() {
            if let Some(entry) = rest.next_if(|entry| entry.kind == EntryKind::ConfChange) {
                self.applied = entry.id;
                let (_, reply) = self.pending.claim(entry.id);
                let (conf, answer) = self.applier.conf_change(&self.shared.state, entry.data)?;
                if conf.voters != [self.core.id()] {
                    self.shared.reads_are_linearizable.store(false, Ordering::Release);
                }
                self.core.apply_conf_change(conf)?;
                send(reply, answer);
            } else {
                self.apply_run(&mut rest)?;
            }
            self.core.step(Event::Applied(self.applied.index))?;
            self.shared.applied.store(self.applied.index.0, Ordering::Relaxed);
        }
        if std::mem::take(&mut self.applier.peers_changed) {
            self.members_changed();
        }
        self.propose_lost();
        self.trim_log();
        self.after_apply();
        Ok(())
    }

    /// Applies normal entries up to a change of the configuration or the limit of a run.
    fn apply_run(&mut self, rest: &mut Peekable<IntoIter<Entry>>) -> Result<(), Fault> {
        let begun = self.shared.host.clock.now();
        let shared = self.shared.clone();
        let mut run = self.applier.run(&shared.state, &*shared.host.clock);
        let mut answers: Vec<(Reply<Response>, Result<Response, Error>)> = Vec::new();
        let mut entries = 0;
        let mut since = begun;
        while entries < RUN_ENTRIES
            && let Some(entry) = rest.next_if(|entry| entry.kind == EntryKind::Normal)
        {
            entries += 1;
            self.applied = entry.id;
            let (command, reply) = self.pending.claim(entry.id);
            if entry.data.is_empty() {
                continue; // a leader's first entry
            }
            let (command, reply) = match command {
                Some(command) => (command, reply),
                None => {
                    let (command, id) = Command::decode(entry.data)?;
                    (command, self.forwarding.claim(id))
                }
            };
            let op = command.op();
            let is_heard = reply.as_ref().is_some_and(|reply| !reply.is_canceled());
            let answer: Answer<Response> = run.apply(command, is_heard);
            let answer = answer?;
            let now = self.shared.host.clock.now();
            metrics::APPLY.of(op as usize, answer.is_ok()).observe(now.saturating_sub(std::mem::replace(&mut since, now)));
            if let Some(reply) = reply {
                answers.push((reply, answer));
            }
        }
        let finished = run.finish();
        if finished.alarm_applied {
            self.shared.alarm_due.store(0, Ordering::Relaxed);
        }
        self.shared.hub.publish(&finished.events, finished.revision);
        // Whoever has an answer and asks for the status sees its entry applied.
        self.shared.applied.store(self.applied.index.0, Ordering::Relaxed);
        for (reply, answer) in answers {
            send(Some(reply), answer);
        }
        if finished.prune {
            self.compacted();
        }
        let took = self.shared.host.clock.now().saturating_sub(begun);
        if took > self.settings.warning_apply {
            metrics::SLOW_APPLY.inc();
            log::warn!("apply request took too long: {entries} entries up to {} took {took:?}", self.applied);
        }
        Ok(())
    }

    fn after_apply(&mut self) {
        let recent = self.shared.state.store.stats().recent_bytes as u64;
        let before = self.shared.recent_bytes.swap(recent, Ordering::Relaxed);
        let used = &self.shared.used_bytes;
        used.store((used.load(Ordering::Relaxed) + recent).saturating_sub(before), Ordering::Relaxed);
        self.pending.shrink();
        if self.core.is_leader() && self.applied.term == self.core.term() && self.promoted != Some(self.applied.term) {
            self.promoted = Some(self.applied.term);
            let alone = self.core.conf().voters == [self.core.id()];
            // The leader's first entry is applied: the leases' time runs here from now on. Clients had no one to renew at while
            // there was no leader; or they did at the old one, which looks only once in an election timeout whether it still leads, and may
            // find out at the second look. Alone, there was one all the time but for the restart.
            let extend = if alone { Duration::ZERO } else { self.settings.election_timeout * 2 };
            self.shared.lessor().promote(self.shared.host.clock.now(), extend);
        }
        if self.core.is_leader() && self.promoted == Some(self.core.term()) && self.core.conf().voters == [self.core.id()] {
            // Not sooner: one that was removed may have answered for an entry that has just been applied here.
            self.shared.reads_are_linearizable.store(true, Ordering::Release);
        }
    }

    /// The members are others now, or elsewhere.
    pub(super) fn members_changed(&mut self) {
        let members = self.shared.state.members();
        let own = members.get(self.core.id());
        self.shared.is_learner.store(own.is_some_and(|own| own.learner), Ordering::Relaxed);
        let is_removed = members.is_removed(self.core.id());
        self.peers.set_members(&members);
        drop(members);
        if is_removed {
            // Whoever has led until now may have told nobody. Nor may one who finds it in its log at a start, and has led before.
            self.is_removed(self.shared.leader().is_some_and(|leader| leader != self.core.id()));
        }
    }
}
