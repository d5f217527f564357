//! The state that decides when a member campaigns. `election.rs` and `failover.rs` act on it.

use super::types::{Leadership, MemberId, Term};

/// The election timer. On a leader it times the quorum check instead.
#[derive(Debug)]
pub(super) struct Timer {
    pub(super) elapsed: u32,
    pub(super) timeout: u32,
    /// State of the random number generator.
    random: u64,
    election_ticks: u32,
    /// How many more timeouts are shortened because there is no leader.
    short_timeouts_left: u32,
    /// Length of a shortened timeout, in ticks.
    short_timeout: u32,
}

impl Timer {
    pub(super) fn new(seed: u64, election_ticks: u32) -> Timer {
        let mut timer = Timer {
            elapsed: 0,
            timeout: 0,
            random: seed,
            election_ticks,
            short_timeouts_left: 0,
            short_timeout: 0,
        };
        timer.restart();
        timer
    }

    /// Restarts with a new random timeout, so that a split vote does not repeat forever (paper
    /// §5.2).
    pub(super) fn restart(&mut self) {
        self.elapsed = 0;
        if self.short_timeouts_left > 0 {
            self.short_timeouts_left -= 1;
            self.timeout = self.short_timeout;
            return;
        }
        self.timeout =
            self.election_ticks + (self.next_random() % u64::from(self.election_ticks)) as u32;
    }

    /// Resets the timer and returns to normal timeouts. Called on contact with a leader, on
    /// granting a vote and on winning an election.
    pub(super) fn reset(&mut self) {
        self.elapsed = 0;
        if std::mem::take(&mut self.short_timeouts_left) > 0 {
            self.restart();
        }
    }

    /// Shortens the next few timeouts. The `voters` campaign in round-robin order, one per tick;
    /// `rank` is this member's zero-based position in that order.
    pub(super) fn expedite(&mut self, rank: u32, voters: u32) {
        // Each round uses two timeouts: one for the PreVote, one for the election.
        const ROUNDS: u32 = 3;
        *self = Timer {
            elapsed: 0,
            timeout: rank + 1,
            short_timeouts_left: 2 * ROUNDS,
            short_timeout: voters,
            ..*self
        };
    }

    /// SplitMix64.
    pub(super) fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut x = self.random;
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    }
}

/// The state of an early election. Contact with a leader resets it.
#[derive(Debug, Default)]
pub(super) struct Failover {
    /// The last leader that this member knew, and its term.
    pub(super) last: Leadership,
    /// The leader was forgotten through `Core::suspect_leader`, and the election timer has not
    /// expired since.
    pub(super) is_suspected: bool,
    /// The current PreVote belongs to an early election, and ends when this member grants a
    /// rival's. One that the election timer starts goes on, so that a rival which cannot win holds
    /// up no election.
    pub(super) gives_way: bool,
    /// Calls of `Core::hasten_election` left to skip.
    pub(super) yield_steps: u32,
}

impl Failover {
    pub(super) fn led_by(leader: MemberId, term: Term) -> Failover {
        Failover { last: Leadership { term, leader: Some(leader) }, ..Failover::default() }
    }

    /// The state after a restart in `term`. A vote from before the restart is no reason to wait for
    /// its candidate.
    pub(super) fn restarted(term: Term) -> Failover {
        Failover { last: Leadership { term, leader: None }, ..Failover::default() }
    }

    /// Returns to the ordinary rules, because the election timer has expired.
    pub(super) fn on_timeout(&mut self) {
        *self = Failover { last: self.last, ..Failover::default() };
    }
}
