//! Fast failover: a follower probes a quiet leader, and starts an early election if it stays
//! silent. A member without a leader also starts one when a voter connects, because that voter may
//! complete a quorum.
//!
//! The leader's network thread responds to a probe, so silence means that its process, its board or
//! its network is down. A leader that is only slow, with a stalled disk or a busy event loop, has
//! the whole election timeout. Probes also make detection independent of the leader's heartbeat
//! interval.
//!
//! # Timing
//!
//! With default flags, the followers start an election:
//!
//! - At once, if the leader exits or is killed.
//! - After 600 ms, if it loses power or its network.
//! - After 5 to 10 s, if it responds but cannot apply entries, or if its event loop is stuck,
//!   unless it transfers its leadership first (`transfer.rs`).
//!
//! To detect silence, each follower probes a quiet leader ten times a second, unless its flags turn
//! that off (`docs/clustering.md`). Fast failover needs a majority of members that probe.
//!
//! A member without a leader also starts an election 200 ms after a voter has connected to it, so a
//! returning quorum waits for no timeout. In that time, a working leader connects too, and its
//! heartbeat prevents the election.
//!
//! A member cannot forward requests to a leader that it cannot dial. In an early election, it
//! therefore ignores such a candidate for up to 1 s, unless that candidate's log is ahead of its
//! own.
//!
//! Reads, writes and lease keepalives at the other members wait for the new leader, including those
//! already forwarded to the old one. A candidate has at least 5 s to collect its votes, which is
//! enough when a sync takes 2 s.

use std::time::Duration;

use bytes::Bytes;

use super::settings::Settings;
use crate::pb::peerpb::PeerQuestion;
use crate::raft::{Body, Core, MemberId, Message, Term};
use crate::server::io::PeerIo;
use crate::server::peer::{NoResponse, decode_response, encode_request};

/// The time between probes, and between the steps of an early election.
const INTERVAL: Duration = Duration::from_millis(100);
/// The leader is suspected after this many intervals of silence. Intervals are counted rather than
/// timed: after this process was paused, the leader's messages may still be waiting in the socket.
const SILENT_INTERVALS: u32 = 6;
/// How many election timeouts an early election lasts. Then only the randomized timer remains.
const ELECTION_TIMEOUTS: u32 = 2;
/// How long a member waits for a working leader's connection and heartbeat, after another voter has
/// connected.
const LEADER_GRACE: Duration = Duration::from_millis(200);
/// For how long a member ignores candidates that it cannot dial, once per loss of the leader. It
/// covers this member's own first attempt.
const UNDIALABLE_DELAY: Duration = Duration::from_secs(1);
/// Marks the number of a peer request as a probe. The other bits hold the term in which it was
/// sent.
const PROBE: u64 = 1 << 63;

pub(super) struct Failover {
    /// If false, no leader is probed.
    is_enabled: bool,
    election_timeout: Duration,
    state: State,
    /// When to call [`Failover::poll`].
    due: Duration,
    /// The latest term whose leader has responded to a probe.
    probed_term: Option<Term>,
    /// The count of the leader's bytes at the last poll.
    received_bytes: u64,
    /// The last response to a probe was a refusal, so the leader's bytes say nothing in its favour.
    is_refused: bool,
    /// When this member first ignored a PreVote, since it last had a leader.
    ignoring_since: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Nothing to do until the leader changes, or a voter connects.
    Idle,
    Leading,
    /// No probe of this leader has had a response. Silence proves nothing yet, because the
    /// connection for probes may be slow to open, or impossible in this direction.
    Connecting(MemberId),
    Watching {
        leader: MemberId,
        silent_intervals: u32,
    },
    /// There is no leader, and an early election runs until this time.
    Electing(Duration),
}

impl Failover {
    pub fn new(settings: &Settings) -> Failover {
        let Settings { fast_failover, election_timeout, .. } = *settings;
        Failover {
            is_enabled: fast_failover,
            election_timeout,
            state: State::Idle,
            due: Duration::MAX,
            probed_term: None,
            received_bytes: 0,
            is_refused: false,
            ignoring_since: None,
        }
    }

    /// Whether the peer request with this number is a probe.
    pub fn is_probe(number: u64) -> bool {
        number & PROBE != 0
    }

    pub fn next_due(&self) -> Duration {
        self.due
    }

    /// Handles a new term or leader.
    pub fn on_leadership_changed(&mut self, now: Duration, core: &Core) {
        if core.leader().is_some() {
            self.ignoring_since = None;
        }
        self.state = match (core.leader(), self.state) {
            _ if !self.is_enabled => State::Idle,
            (Some(leader), _) if leader == core.id() => State::Leading,
            // A late message has restored a suspected leader. If that leader is dead, no probe will
            // succeed.
            (Some(leader), _) if self.probed_term == Some(core.term()) => {
                State::Watching { leader, silent_intervals: 0 }
            }
            (Some(leader), _) => State::Connecting(leader),
            (None, State::Electing(_)) => return,
            (None, State::Leading | State::Connecting(_) | State::Watching { .. }) => {
                self.electing(now)
            }
            (None, State::Idle) => State::Idle,
        };
        self.due = match self.state {
            State::Idle | State::Leading => Duration::MAX,
            State::Watching { .. } => now + INTERVAL,
            _ => now,
        };
    }

    /// Starts or prolongs an early election if `member`, which has just connected, may complete a
    /// quorum.
    pub fn on_peer_up(&mut self, now: Duration, member: MemberId, core: &mut Core) {
        if !self.is_enabled || core.leader().is_some() || !core.conf().is_voter(member) {
            return;
        }
        match self.state {
            State::Idle => self.due = now + LEADER_GRACE,
            State::Electing(_) => {}
            // The leader was lost in this turn, and `on_leadership_changed` follows.
            _ => return,
        }
        self.state = self.electing(now);
        core.expect_rivals();
    }

    fn electing(&self, now: Duration) -> State {
        State::Electing(now + self.election_timeout * ELECTION_TIMEOUTS)
    }

    /// Postpones the next probe if `message` shows that the leader is alive.
    pub fn on_message(&mut self, message: &Message, now: impl FnOnce() -> Duration) {
        if let State::Watching { leader, silent_intervals } = &mut self.state
            && *leader == message.from
            && matches!(message.body, Body::Append { .. } | Body::Heartbeat { .. })
        {
            *silent_intervals = 0;
            self.due = now() + INTERVAL;
        }
    }

    /// Whether to drop `message` because an early election should rather choose this member than
    /// its sender: this member could not forward requests to a leader that it cannot dial.
    ///
    /// A sender whose log is ahead may be the only possible leader, so it is never ignored. One
    /// with an equal log waits for at most [`UNDIALABLE_DELAY`]. If it wins, it transfers the
    /// leadership.
    pub fn ignores(
        &mut self,
        message: &Message,
        now: impl FnOnce() -> Duration,
        core: &Core,
        peers: &dyn PeerIo,
    ) -> bool {
        let (State::Electing(_), Body::PreVote { last, .. }) = (self.state, &message.body) else {
            return false;
        };
        if *last != core.last() || peers.can_reach(message.from) {
            return false;
        }
        let now = now();
        now < *self.ignoring_since.get_or_insert(now) + UNDIALABLE_DELAY
    }

    /// Whether the loss of the current leader would start an early election.
    pub fn is_watching(&self) -> bool {
        matches!(self.state, State::Watching { .. })
    }

    /// Sends a probe, suspects the leader or advances the early election.
    pub fn poll(&mut self, now: Duration, core: &mut Core, peers: &mut dyn PeerIo) {
        self.due = now + INTERVAL;
        match &mut self.state {
            State::Connecting(leader) => probe(*leader, core.term(), peers),
            State::Watching { leader, silent_intervals } => {
                // On a saturated link, entries may arrive while heartbeats and responses are being
                // retransmitted.
                let earlier =
                    std::mem::replace(&mut self.received_bytes, peers.received_bytes(*leader));
                if self.received_bytes != earlier && !self.is_refused {
                    *silent_intervals = 0;
                }
                *silent_intervals += 1;
                if *silent_intervals < SILENT_INTERVALS {
                    return probe(*leader, core.term(), peers);
                }
                log::warn!(leader:% = leader, silence:? = INTERVAL * SILENT_INTERVALS; "the leader does not respond: starting an election");
                core.suspect_leader();
            }
            State::Electing(until) if now < *until => core.hasten_election(),
            State::Electing(_) => (self.state, self.due) = (State::Idle, Duration::MAX),
            State::Idle | State::Leading => self.due = Duration::MAX,
        }
    }

    /// Handles the outcome of a probe.
    pub fn on_response(
        &mut self,
        number: u64,
        response: Result<Bytes, NoResponse>,
        core: &mut Core,
    ) {
        let is_current = number & !PROBE == core.term().0;
        let (Ok(bytes), true) = (response, is_current) else { return };
        self.is_refused =
            !decode_response(bytes).is_ok_and(|response| response.leader_term == core.term().0);
        if self.is_refused {
            return;
        }
        if let State::Connecting(leader) | State::Watching { leader, .. } = self.state {
            self.state = State::Watching { leader, silent_intervals: 0 };
        }
        self.probed_term = Some(core.term());
        core.trust_leader();
    }
}

fn probe(leader: MemberId, term: Term, peers: &mut dyn PeerIo) {
    peers.probe(
        leader,
        PROBE | term.0,
        encode_request(&PeerQuestion { probe: true, ..PeerQuestion::default() }),
    );
}
