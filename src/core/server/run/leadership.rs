//! Leader changes, and the duties of a new leader.

use std::sync::Arc;
use std::time::Duration;

use super::contacts::Contacts;
use crate::error::Error;
use crate::metrics;
use crate::raft::{Core, Leadership, Term};
use crate::server::message::{Responder, respond};
use crate::server::shared::Shared;

/// Election timeouts without a leader after which requests that require one are failed.
const LEADER_LOSS_TIMEOUTS: u32 = 3;
/// How long after the start of a confirmed round of heartbeats a leader renews leases on its own.
///
/// Safety: a successor needs the vote of a member that acknowledged that round, so it is elected
/// later, and it extends every lease by at least [`MIN_LEASE_EXTENSION`]. Both are constants of the
/// protocol, so members may have different timeouts. The difference allows for clock drift.
const RENEWAL_WINDOW: Duration = Duration::from_millis(200);
const MIN_LEASE_EXTENSION: Duration = Duration::from_millis(300);

/// The leader-related state that the server keeps outside the Raft core.
pub(super) struct LeaderState {
    shared: Arc<Shared>,
    election_timeout: Duration,
    /// The last term in which this member, as leader, applied an entry and started the lease
    /// timers.
    established: Option<Term>,
    leaderless_since: Option<Duration>,
    /// When this member learned of the current leader.
    leader_since: Option<Duration>,
    /// Requests waiting for this leader to be established, with their start times.
    waiters: Vec<(Duration, Responder<()>)>,
}

impl LeaderState {
    pub fn new(shared: Arc<Shared>, election_timeout: Duration) -> LeaderState {
        LeaderState {
            shared,
            election_timeout,
            established: None,
            leaderless_since: None,
            leader_since: None,
            waiters: Vec::new(),
        }
    }

    /// Whether this member has applied an entry as leader of the current term. Only then does it
    /// know all committed entries (Raft paper §8) and the leases' deadlines.
    pub fn is_established(&self, core: &Core) -> bool {
        self.established == Some(core.term())
    }

    /// How long this member has known the current leader.
    pub fn leader_age(&self) -> Duration {
        self.leader_since.map_or(Duration::ZERO, |since| self.now().saturating_sub(since))
    }

    /// Publishes a new term or leader.
    pub fn on_changed(&mut self, leadership: Leadership, core: &Core) {
        let status = &self.shared.raft;
        let term = leadership.term.0;
        // etcd's log texts.
        match (leadership.leader, status.leader()) {
            (Some(leader), _) => log::info!("elected leader {leader} at term {term}"),
            (None, Some(leader)) => log::info!("lost leader {leader} at term {term}"),
            (None, None) => {}
        }
        // This precedes the vote requests, which wait for the WAL.
        let has_campaigned = core.hard_state().vote == Some(core.id());
        status.set_campaign_term(if has_campaigned {
            core.term()
        } else {
            Term(core.term().0.saturating_sub(1))
        });
        let previous = status.set_leader(leadership.term, leadership.leader);
        if leadership.leader.is_some() {
            if previous != leadership.leader {
                metrics::LEADER_CHANGES.inc();
            }
            self.leaderless_since = None;
            status.leader_loss().reset();
            self.leader_since = Some(self.now());
        }
        if !core.is_leader() {
            status.set_local_reads_linearizable(false);
            self.shared.lessor().demote();
        }
    }

    /// Records that a quorum has confirmed the leader after `started`.
    pub fn on_confirmed(&self, started: Duration) {
        self.shared.raft.extend_fresh_until(started + RENEWAL_WINDOW);
    }

    /// The time that a new leader adds to every lease. Clients could not renew while there was no
    /// leader, or they renewed at the old one after it was replaced.
    fn lease_extension(&self) -> Duration {
        (self.election_timeout * 2).max(MIN_LEASE_EXTENSION)
    }

    /// Establishes this leader once it has applied an entry of its own term.
    pub fn on_applied(&mut self, applied: Term, core: &Core) {
        if !core.is_leader() {
            return;
        }
        let is_only_voter = core.conf().voters == [core.id()];
        if applied == core.term() && !self.is_established(core) {
            self.established = Some(applied);
            // A single voter was the leader throughout, apart from its restart.
            let extension = if is_only_voter { Duration::ZERO } else { self.lease_extension() };
            self.shared.lessor().promote(self.now(), extension);
        }
        if self.is_established(core) && is_only_voter {
            // Not before the whole batch is applied: a member that it removes may already have
            // acknowledged one of its entries to a client.
            self.shared.raft.set_local_reads_linearizable(true);
        }
    }

    /// Notifies the waiters for leader loss if there has been no leader for too long.
    pub fn check_leader_loss(&mut self, now: Duration, core: &Core) {
        if core.leader().is_none() {
            let since = *self.leaderless_since.get_or_insert(now);
            if now >= since + self.election_timeout * LEADER_LOSS_TIMEOUTS {
                self.shared.raft.leader_loss().notify();
            }
        }
    }

    /// Queues a request until this member is an established leader, or is not the leader.
    pub fn add_waiter(&mut self, responder: Responder<()>) {
        self.waiters.push((self.now(), responder));
    }

    /// Responds to the waiters, unless this member is a leader that is not established yet.
    pub fn notify_waiters(&mut self, core: &Core) {
        if !self.waiters.is_empty() && (!core.is_leader() || self.is_established(core)) {
            let result = if core.is_leader() { Ok(()) } else { Err(Error::NotLeader) };
            for (_, responder) in self.waiters.drain(..) {
                respond(responder, result.clone());
            }
        }
    }

    /// Fails the waiters that are older than `timeout`. `cause` maps a start time to the error.
    pub fn time_out(
        &mut self,
        now: Duration,
        timeout: Duration,
        cause: impl Fn(Duration) -> Error,
    ) {
        let late = self.waiters.extract_if(.., |(at, _)| *at + timeout <= now);
        for (at, responder) in late {
            respond(responder, Err(cause(at)));
        }
    }

    /// Returns a function that maps the start time of a timed-out request to etcd's error for it.
    pub fn timeout_cause(
        &self,
        core: &Core,
        contacts: &Contacts,
    ) -> impl Fn(Duration) -> Error + use<> {
        let leader_since = self.leader_since;
        let leader = core.leader();
        let is_connected =
            leader.is_none_or(|leader| leader == core.id() || contacts.is_active(leader));
        move |at| match leader {
            Some(_) if leader_since.is_some_and(|since| at < since) => Error::TimeoutLeaderFailed,
            Some(_) if !is_connected => Error::TimeoutConnectionLost,
            _ => Error::Timeout,
        }
    }

    fn now(&self) -> Duration {
        self.shared.host.clock.now()
    }
}
