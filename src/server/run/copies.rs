//! Copies of the state: sent to members that need one, taken over from the leader; and the log in memory, which is what spares them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Loop;
use crate::error::Fault;
use crate::metrics;
use crate::raft::{Body, Event, Index, LogId, MemberId, Message, PersistSeq, Snapshot, Unsynced};
use crate::server::apply::Applier;
use crate::server::checkpoint::Job;
use crate::server::copy::{Arrived, Outgoing, Placing};

/// Bytes of entries that the log keeps in memory for others at the most.
const KEPT_BYTES: usize = 32 << 20;
/// So many entries are let go together.
const TRIMMED_TOGETHER: u64 = 256;
/// What follows a copy is kept for its receiver for so long once it has it.
const KEPT_FOR_COPY: Duration = Duration::from_secs(600);

/// A receiver says what it has as soon as the copy is in use: some syncs, on a slow disk. If that takes longer, it refuses another; but it may
/// have lost this one with its power.
const TAKEN_INTO_USE: Duration = Duration::from_secs(5);
/// How soon somebody is sent another copy who could not take the last one, at first and at last: each may cost its disk as much as it holds.
/// As at first, as long as nothing can be committed without it.
const SEND_AGAIN: Duration = Duration::from_secs(5);
const SEND_AGAIN_MAX: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Copies {
    /// One that has come and what it was announced with, until Raft says what becomes of it.
    arrived: Option<(Message, Box<Arrived>)>,
    /// One that is in use, and waits for its place on the disk until the log behind it has everything up to this ticket.
    placing: Option<(u64, Option<Placing>)>,
    /// The highest ticket that was reported meanwhile.
    reported: u64,
    /// Who is sent one, or was.
    sent: BTreeMap<MemberId, Sent>,
}

/// A copy for another member.
#[derive(Default)]
struct Sent {
    /// The log is kept behind this; none if the copy did not arrive, or is in use.
    last: Option<Index>,
    /// When it had arrived, or had failed to; none while it is on its way.
    ended: Option<Duration>,
    /// Raft waits until then before it looks what the receiver needs.
    rests_until: Option<Duration>,
    /// Copies in a row that did not arrive.
    failures: u32,
}

impl Loop {
    /// Begins to send the state as it is now.
    pub(super) fn send_copy(&mut self, to: MemberId) {
        log::info!("sending {to} a copy of the state up to {}: the log no longer holds what it lacks", self.applied);
        let sent = self.copies.sent.entry(to).or_default();
        *sent = Sent { last: Some(self.applied.index), failures: sent.failures, ..Sent::default() };
        let body = Body::Snapshot { last: self.applied, conf: self.core.conf().clone() };
        let announced = Message { from: self.core.id(), to, term: self.core.term(), body };
        self.peers.send_copy(announced, Box::new(Outgoing::new(self.shared.state.view())));
    }

    /// A copy is with its receiver, or lost. Raft would have another sent at once, before the receiver has said what it has or has found room;
    /// so it is told later.
    pub(super) fn copy_sent(&mut self, to: MemberId, arrived: bool) {
        let now = self.shared.host.clock.now();
        let is_needed = self.is_needed(to);
        let sent = self.copies.sent.entry(to).or_default();
        let rest = if arrived {
            sent.failures = 0;
            TAKEN_INTO_USE
        } else {
            sent.last = None;
            sent.failures += 1;
            if is_needed { SEND_AGAIN } else { SEND_AGAIN.saturating_mul(1 << (sent.failures - 1).min(10)).min(SEND_AGAIN_MAX) }
        };
        (sent.ended, sent.rests_until) = (Some(now), Some(now + rest));
    }

    /// Whether nothing can be committed without this member.
    fn is_needed(&self, member: MemberId) -> bool {
        let conf = self.core.conf();
        conf.is_voter(member) && 2 * self.voters_here_without(member) <= conf.voters.len()
    }

    /// Has Raft look again at those who were sent a copy and have rested, and takes into use what has come.
    pub(super) fn look_after_copies(&mut self, now: Duration) -> Result<(), Fault> {
        let is_over = |until: &mut Duration| now >= *until;
        let rested = self.copies.sent.iter_mut().filter_map(|(to, sent)| sent.rests_until.take_if(is_over).map(|_| *to));
        for to in rested.collect::<Vec<_>>() {
            self.core.step(Event::SnapshotDone(to))?;
        }
        self.use_copy()
    }

    /// A copy has come whole.
    pub(super) fn copied(&mut self, announced: Message, arrived: Box<Arrived>) -> Result<(), Fault> {
        self.copies.arrived = Some((announced, arrived));
        self.use_copy()
    }

    /// Hands Raft a copy that has come, as soon as there is a leader. Who has sent it may lead no longer, but what it holds is committed all the
    /// same. What becomes of it is seen when Raft's wishes are carried out.
    fn use_copy(&mut self) -> Result<(), Fault> {
        let Some((announced, _)) = &self.copies.arrived else { return Ok(()) };
        let (term, leader) = (self.core.term(), self.core.leader());
        let Some(from) = (if announced.term >= term { Some(announced.from) } else { leader }) else { return Ok(()) };
        let announced = Message { from, term: announced.term.max(term), ..announced.clone() };
        self.core.step(Event::Recv(announced))?;
        self.settle()?;
        if self.copies.arrived.take().is_some() {
            log::info!("the copy of the state is not needed any more");
        }
        Ok(())
    }

    /// The copy is the state from now on. It counts once the log behind it is durable, and it has its place.
    pub(super) fn install(&mut self, copy: &Snapshot, behind: Unsynced, seq: PersistSeq) -> Result<(), Fault> {
        let arrived = self.copies.arrived.take().filter(|(_, arrived)| arrived.placing.applied == copy.last);
        let Some((_, arrived)) = arrived else {
            return Err(Fault::new(format!("a copy of the state up to {} is to be used, and none has come", copy.last)));
        };
        let Arrived { state, wal, placing } = *arrived;
        metrics::COPIES_INSTALLING.set(1);
        let revision = state.store.current();
        log::info!("going on from a copy of the state up to {}, at revision {revision}", copy.last);
        self.shared.state.install(state);
        self.shared.hub.jump(revision);
        // The snapshot came with its own checkpoint, so no change is pending.
        self.applier = Applier::default();
        self.members_changed();
        self.applied = copy.last;
        self.shared.applied.store(copy.last.index.0, Ordering::Relaxed);
        self.pending.cover(copy.last.index);
        self.checkpoint.wait_for_copy(copy.last, self.log.written_bytes());
        let behind = Unsynced { hard_state: Some(self.core.hard_state()), ..behind };
        let ticket = self.log.submit_behind(wal, behind);
        self.copies.placing = Some((ticket, Some(placing)));
        self.copies.reported = 0;
        self.persisting.add(ticket, seq);
        Ok(())
    }

    /// How far the log is kept, if it is kept up to this ticket: nothing counts that is in the log behind a copy before that has its place.
    pub(super) fn up_to_copy(&mut self, ticket: u64) -> u64 {
        let Some((behind, placing)) = self.copies.placing.as_mut().filter(|(behind, _)| ticket >= *behind) else { return ticket };
        self.copies.reported = self.copies.reported.max(ticket);
        if let Some(placing) = placing.take() {
            self.checkpoints.submit(Job::Place(placing));
        }
        *behind - 1
    }

    /// The copy has its place.
    pub(super) fn placed(&mut self, applied: LogId) -> Result<(), Fault> {
        log::info!("the copy of the state up to {applied} is on the disk");
        metrics::COPIES_INSTALLING.set(0);
        self.copies.placing = None;
        self.persisted(self.copies.reported)
    }

    /// Lets go of entries that nobody needs any more: not this member, and no other that is heard and not too far behind. Those get what they
    /// lack from here, and the rest a copy of the state.
    pub(super) fn trim_log(&mut self) {
        let (applied, base) = (self.applied.index, self.core.base().index);
        let conf = self.core.conf();
        if conf.voters.len() + conf.learners.len() == 1 {
            // With nobody to send them to, entries need not be kept: the WAL has them, durably.
            return self.core.compact(applied);
        }
        let catchup = self.settings.catchup_entries;
        let together = catchup.clamp(1, TRIMMED_TOGETHER);
        if applied.0 < base.0.saturating_add(catchup).saturating_add(together) && self.core.log_bytes() <= KEPT_BYTES {
            return;
        }
        let now = self.shared.host.clock.now();
        let matched: BTreeMap<MemberId, Index> = self.core.matched().collect();
        self.copies.sent.retain(|to, sent| {
            let Some(matched) = matched.get(to) else { return false };
            let lacks_it =
                sent.last.is_none_or(|last| *matched < last) && sent.ended.is_none_or(|ended| now < ended + KEPT_FOR_COPY);
            if !lacks_it {
                sent.last = None;
            }
            // Until Raft has been told of its end, it sends this member nothing else.
            lacks_it || sent.rests_until.is_some()
        });
        let followers = matched.iter().filter(|(member, matched)| self.hears(**member, Duration::ZERO) && **matched >= base);
        let needed = followers.map(|(_, matched)| *matched).chain(self.copies.sent.values().filter_map(|sent| sent.last)).min();
        let up_to = Index(applied.0.saturating_sub(catchup)).min(needed.unwrap_or(applied));
        // However slow others are: what this member can hold comes first.
        let for_copies = self.copies.sent.values().any(|sent| sent.last.is_some()) && !self.shared.lacks_room();
        let most = if for_copies { self.settings.kept_for_copies.max(KEPT_BYTES) } else { KEPT_BYTES };
        let up_to = up_to.max(self.core.beyond_bytes(most)).min(applied);
        if up_to.0 >= base.0 + together {
            self.core.compact(up_to);
        }
    }
}
