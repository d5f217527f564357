//! Leadership transfer (Raft thesis §3.10): when a leader gives up its role, to which member, and
//! when that has ended.
//!
//! This module chooses the target of every transfer, and starts one by itself if the leader:
//!
//! - Is out of service.
//! - Has had a stuck WAL for a second, and cannot apply ahead of it much longer.
//! - Has no follower that serves, and one that cannot dial it.
//! - Has had a full disk for 5 s.
//!
//! A read of the disk may block the event loop itself. After 4 s of a hung read, the leader
//! therefore refuses probes, so that missing heartbeats start an early election.

use std::time::Duration;

use futures_channel::oneshot;

use super::contacts::Contacts;
use super::space::disk_space::DiskSpace;
use super::unchanged::Unchanged;
use crate::error::{Error, Fault};
use crate::raft::{Core, Event, Index, MemberId, PersistSeq, Term};
use crate::server::health::Contact;
use crate::server::io::PeerIo;
use crate::server::message::{Responder, respond};
use crate::server::shared::Shared;

/// The WAL is stuck once it has completed nothing for this long. Cards often pause for less.
const STUCK_AFTER: Duration = Duration::from_secs(1);
/// How long a leader with a full disk waits before a transfer. A checkpoint may free space, and by
/// then the other full members have reported.
const DISK_FULL_DELAY: Duration = Duration::from_secs(5);
/// Intervals between automatic attempts. They are long because a transfer blocks proposals.
const DISK_FULL_RETRY: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(20);
/// For this long after an election, the health reports may be about the former leader.
const REPORT_DELAY: Duration = Duration::from_secs(3);
/// Largest log lag of a leadership transfer target, in entries.
const MAX_TRANSFER_LAG: u64 = 1000;

pub(super) struct LeadershipTransfer {
    election_timeout: Duration,
    running: Option<Running>,
    /// When the last automatic transfer started.
    attempted_at: Option<Duration>,
    oldest_persist: Unchanged<PersistSeq>,
    /// The term in which this member leads with a full disk.
    full_term: Unchanged<Term>,
    /// The term in which it leads.
    led_term: Unchanged<Term>,
}

struct Running {
    to: MemberId,
    /// Whether the caller has named the target. Otherwise any successor completes the transfer.
    is_named: bool,
    deadline: Duration,
    responder: Responder<()>,
}

/// Why a leader gives up its role by itself.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    OutOfService,
    /// The leader cannot apply entries ahead of its stuck WAL for much longer.
    WalStuck,
    /// No follower can forward requests to it.
    NotDialable,
    DiskFull,
}

/// The event loop's knowledge of the members.
#[derive(Clone, Copy)]
pub(super) struct MemberFacts<'a> {
    pub shared: &'a Shared,
    pub contacts: &'a Contacts,
    pub disk_space: &'a DiskSpace,
    pub peers: &'a dyn PeerIo,
}

/// A possible target. The order of the fields is their priority.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Successor {
    /// It could take over at once, and serve.
    is_fit: bool,
    is_connected: bool,
    matched: Index,
    id: MemberId,
}

impl LeadershipTransfer {
    pub fn new(election_timeout: Duration) -> LeadershipTransfer {
        LeadershipTransfer {
            election_timeout,
            running: None,
            attempted_at: None,
            oldest_persist: Unchanged::default(),
            full_term: Unchanged::default(),
            led_term: Unchanged::default(),
        }
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Starts a transfer if this leader has a [`Reason`] and a fit successor.
    pub fn tick(
        &mut self,
        now: Duration,
        core: &mut Core,
        facts: MemberFacts<'_>,
    ) -> Result<(), Fault> {
        let Some(reason) = self.reason(now, core, facts) else { return Ok(()) };
        let retry = if reason == Reason::DiskFull { DISK_FULL_RETRY } else { RETRY };
        if self.is_running() || self.attempted_at.is_some_and(|at| now < at + retry) {
            return Ok(());
        }
        let Some(Successor { is_fit: true, id: to, .. }) = best_successor(now, core, facts) else {
            return Ok(());
        };
        self.attempted_at = Some(now);
        if reason == Reason::NotDialable {
            log::warn!(to:% = to; "the followers cannot connect to this member's peer URL: transferring leadership");
        } else if facts.shared.admission.was_disk_full() {
            log::warn!(to:% = to; "the disk is full: transferring leadership to a member with free space");
        } else {
            log::warn!(to:% = to; "this member cannot keep up: transferring leadership");
        }
        self.start(now, Some(to), oneshot::channel().0, core, facts)
    }

    fn reason(&mut self, now: Duration, core: &Core, facts: MemberFacts<'_>) -> Option<Reason> {
        let is_stuck = self.oldest_persist.observe(core.oldest_outstanding(), now, STUCK_AFTER);
        let full_term = (core.is_leader() && facts.disk_space.is_full()).then(|| core.term());
        let stays_full = self.full_term.observe(full_term, now, DISK_FULL_DELAY);
        let is_settled =
            self.led_term.observe(core.is_leader().then(|| core.term()), now, REPORT_DELAY);
        if !core.is_leader() {
            return None;
        }
        let MemberFacts { shared, .. } = facts;
        // A membership change is not applied ahead.
        let is_held_up = core.applied() < core.committed();
        let is_near_limit =
            is_held_up || core.is_lead_half_used() || shared.admission.is_nearly_backlogged();
        // Of two voters, each is needed for every commit, whichever leads.
        let is_dispensable = core.conf().voters.len() > 2;
        let others = shared.other_voters();
        let is_dialable = others.iter().any(Contact::is_serving)
            || !others.iter().any(|other| other.cannot_dial_leader);
        let reasons = [
            (Reason::OutOfService, is_dispensable && shared.availability.absence().is_some()),
            (Reason::WalStuck, is_dispensable && is_stuck && core.is_outpaced() && is_near_limit),
            (Reason::NotDialable, is_settled && !is_dialable),
            (Reason::DiskFull, stays_full),
        ];
        reasons.into_iter().find_map(|(reason, holds)| holds.then_some(reason))
    }

    /// Starts a transfer to the voter `to`, or else to the best active voter.
    pub fn start(
        &mut self,
        now: Duration,
        to: Option<MemberId>,
        responder: Responder<()>,
        core: &mut Core,
        facts: MemberFacts<'_>,
    ) -> Result<(), Fault> {
        let is_named = to.is_some();
        let result = match to.or_else(|| best_successor(now, core, facts).map(|best| best.id)) {
            _ if !core.is_leader() => Err(Error::NotLeader),
            Some(to) if to == core.id() => Ok(()),
            Some(to) if core.conf().is_voter(to) => {
                log::info!(to:% = to; "starting leadership transfer");
                let deadline = now + self.election_timeout;
                if let Some(earlier) =
                    self.running.replace(Running { to, is_named, deadline, responder })
                {
                    respond(earlier.responder, Err(Error::TransferTimeout));
                }
                return core.step(Event::Transfer(to));
            }
            _ => Err(Error::BadLeaderTransferee),
        };
        respond(responder, result);
        Ok(())
    }

    /// Finishes the transfer if it has succeeded or its deadline has passed.
    pub fn poll(&mut self, now: Duration, core: &Core) {
        let Some(running) = &self.running else { return };
        let succeeded = core
            .leader()
            .is_some_and(|leader| leader == running.to || !running.is_named && leader != core.id());
        let Some(Running { to, deadline, responder, .. }) =
            self.running.take_if(|running| succeeded || now >= running.deadline)
        else {
            return;
        };
        log::info!(to:% = to; "leadership transfer {}", if succeeded { "finished" } else { "timed out" });
        respond(
            responder,
            if succeeded && now < deadline { Ok(()) } else { Err(Error::TransferTimeout) },
        );
    }

    /// Cancels a transfer to a member whose process has exited. This member remains the leader.
    pub fn abort_to(&mut self, member: MemberId, core: &mut Core) -> Result<(), Fault> {
        let Some(running) = self.running.take_if(|running| running.to == member) else {
            return Ok(());
        };
        respond(running.responder, Err(Error::TransferTimeout));
        core.step(Event::Transfer(core.id()))
    }
}

fn best_successor(now: Duration, core: &Core, facts: MemberFacts<'_>) -> Option<Successor> {
    let active = core.matched().filter(|(id, _)| {
        *id != core.id() && core.conf().is_voter(*id) && facts.contacts.is_active(*id)
    });
    let describe = |(id, matched): (MemberId, Index)| {
        let report = facts.shared.health.members.contact(id, now);
        let is_connected = facts.peers.can_reach(id);
        let is_current = matched.0 + MAX_TRANSFER_LAG >= core.committed().0;
        let has_working_disk = !facts.disk_space.is_peer_full(id) && !report.is_disk_stalled;
        let would_serve = !report.is_unavailable || report.cannot_dial_leader;
        Successor {
            is_fit: is_connected && is_current && has_working_disk && would_serve,
            is_connected,
            matched,
            id,
        }
    };
    active.map(describe).max()
}
