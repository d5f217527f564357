//! What Raft wants done, in the order that `raft/mod.rs` gives.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use super::Loop;
use crate::error::Fault;
use crate::metrics;
use crate::raft::{Effects, Event, Leadership, Message, PersistSeq, Unsynced};
use crate::server::relaxed::RelaxedEnd;

/// What is with the log and not yet said to be kept.
#[derive(Default)]
pub(super) struct Persisting {
    /// Batches: the log's ticket and Raft's number.
    batches: VecDeque<(u64, PersistSeq)>,
    /// Messages that vouch for what is to be durable up to a number.
    vouching: VecDeque<(PersistSeq, Message)>,
}

/// Messages that may wait for the disk. One without room takes nothing for days, while others ask and ask: what they are answered last is what
/// counts.
const VOUCHING: usize = 1000;

impl Persisting {
    /// The log was given a batch.
    pub fn add(&mut self, ticket: u64, seq: PersistSeq) {
        self.batches.push_back((ticket, seq));
    }
}

impl Loop {
    /// Does everything that Raft wants done, until it wants nothing more.
    pub(super) fn settle(&mut self) -> Result<(), Fault> {
        loop {
            let effects = self.core.effects();
            if effects == (Effects { seq: effects.seq, ..Effects::default() }) {
                return Ok(());
            }
            self.carry_out(effects)?;
        }
    }

    fn carry_out(&mut self, effects: Effects) -> Result<(), Fault> {
        let Effects { install, mut persist, seq, commit, reads, lost_reads, leadership, send_now, send_then, snapshots, removed } =
            effects;
        if let Some(copy) = install {
            self.install(&copy, persist.take().unwrap_or_default(), seq)?;
        }
        if !send_now.is_empty() {
            self.peers.send(send_now);
        }
        if let Some(unsynced) = persist {
            self.persist(unsynced, seq);
        }
        if !send_then.is_empty() {
            self.send_once_durable(send_then, seq);
        }
        self.shared.committed.store(self.core.committed().0, Ordering::Relaxed);
        if let Some(leadership) = leadership {
            self.take_note(leadership);
        }
        if !commit.is_empty() {
            self.apply(commit)?;
        }
        lost_reads.into_iter().for_each(|id| self.reads.lose(id));
        reads.into_iter().for_each(|read| self.reads.confirm(read));
        self.reads.serve(self.applied.index);
        snapshots.into_iter().for_each(|member| self.send_copy(member));
        if removed {
            self.is_removed(true);
        }
        Ok(())
    }

    fn persist(&mut self, unsynced: Unsynced, seq: PersistSeq) {
        if !self.core.is_leader() && !unsynced.entries.is_empty() {
            // Another leader's entries: they may stand where relaxed ones of ours did.
            self.relaxed_end = RelaxedEnd::default();
        }
        let ticket = match self.relaxed_end.holds(&unsynced.entries) && self.is_alone() {
            true => self.log.submit_relaxed(unsynced),
            false => self.log.submit(unsynced),
        };
        self.persisting.add(ticket, seq);
    }

    fn send_once_durable(&mut self, messages: Vec<Message>, seq: PersistSeq) {
        // The number is the newest batch's, and batches become durable in order.
        if self.persisting.batches.is_empty() {
            self.peers.send(messages);
        } else {
            let vouching = &mut self.persisting.vouching;
            vouching.extend(messages.into_iter().map(|message| (seq, message)));
            vouching.drain(..vouching.len().saturating_sub(VOUCHING));
        }
    }

    /// The log keeps everything up to this ticket; what is relaxed of it, unless the power goes.
    pub(super) fn persisted(&mut self, ticket: u64) -> Result<(), Fault> {
        self.shared.wal_full.store(false, Ordering::Relaxed);
        let ticket = self.up_to_copy(ticket);
        let mut persisted = None;
        while let Some((_, seq)) = self.persisting.batches.pop_front_if(|(next, _)| *next <= ticket) {
            persisted = Some(seq);
        }
        let Some(durable) = persisted else { return self.core.step(Event::PartPersisted) };
        let vouching = &mut self.persisting.vouching;
        let sound = vouching.partition_point(|(seq, _)| *seq <= durable);
        if sound > 0 {
            self.peers.send(vouching.drain(..sound).map(|(_, message)| message).collect());
        }
        self.core.step(Event::Persisted(durable))
    }

    fn take_note(&mut self, leadership: Leadership) {
        let term = leadership.term.0;
        match (leadership.leader, self.shared.leader()) {
            (Some(leader), _) => log::info!("elected leader {leader} at term {term}"),
            (None, Some(leader)) => log::info!("lost leader {leader} at term {term}"),
            (None, None) => {}
        }
        self.shared.term.store(term, Ordering::Relaxed);
        let leader = leadership.leader.map_or(0, |id| id.0);
        if self.shared.leader.swap(leader, Ordering::Relaxed) != leader && leader != 0 {
            metrics::LEADER_CHANGES.inc();
        }
        if leader != 0 {
            self.leaderless_since = None;
            self.shared.leader_loss.found();
        }
        if leadership.leader.is_some() {
            self.led_since = Some(self.shared.host.clock.now());
        }
        if !self.core.is_leader() {
            self.shared.reads_are_linearizable.store(false, Ordering::Release);
            self.shared.lessor().demote();
        }
        self.ask_anew();
        self.look_after_transfer(self.shared.host.clock.now());
    }

    /// Whether nobody else counts on what this member has said to be in its log. With others, nothing is relaxed: a member that has
    /// lost what it acknowledged could elect a leader that lacks it.
    pub(super) fn is_alone(&self) -> bool {
        let conf = self.core.conf();
        conf.voters == [self.core.id()] && conf.learners.is_empty() && self.applied.index >= self.strict_until
    }
}
