//! Finds a time in a history whose clock may have jumped.
//!
//! Revisions give the true order of the states. A board without a clock boots with an old time, so
//! a state that is dated before its predecessor may be much younger than it seems, and is never the
//! answer for a time.

use std::time::{Duration, SystemTime};

use super::guess::ROUNDING_SECS;
use super::history::History;
use crate::backup::changes::{Chain, SavedState, Stop};
use crate::backup::names::{MAX_CLOCK_LAG_SECS, unix_secs};
use crate::host::MIN_VALID_UNIX_TIME;

/// A log with its usual interval reaches a moment to within this much, if the store has had any
/// write.
pub const USUAL_MISS: Duration = Duration::from_secs(180);

/// Orders the states of a history: by revision, chain and piece. A log continues while the next
/// full backup is written.
type Position = (i64, u64, u32);

/// Decides which dates of a series of states can be trusted. All are in Unix seconds.
pub struct Chronology {
    /// A later date comes from a broken clock, and discredits no other.
    horizon: u64,
    latest: u64,
}

impl Chronology {
    /// `now` is the reader's clock, or the time that it looks for if that is later.
    pub fn new(now: SystemTime) -> Chronology {
        Chronology {
            horizon: unix_secs(now) + MAX_CLOCK_LAG_SECS,
            latest: MIN_VALID_UNIX_TIME.as_secs(),
        }
    }

    /// Adds the date of the next state. Returns false if an earlier state has a later one.
    pub fn admit(&mut self, date: u64) -> bool {
        if date <= self.horizon {
            self.latest = self.latest.max(date);
        }
        date + ROUNDING_SECS >= self.latest
    }
}

/// A time's place in a history.
#[derive(Default)]
pub struct Located {
    /// The last state that is known to precede the time.
    last: Option<Position>,
    /// The last state after that one whose date precedes the time, but is not trusted.
    pub doubtful: Option<SavedState>,
    /// The history has a state from before the time, or had one that has expired.
    pub had_begun: bool,
}

impl Located {
    /// Finds `time` in `history`. `now` is the reader's clock. `predecessors` ended before it
    /// began, under other names.
    pub fn find(
        history: History<'_>,
        predecessors: &[History<'_>],
        time: SystemTime,
        now: SystemTime,
    ) -> Located {
        let mut chronology = Chronology::new(time.max(now));
        let mut states = Vec::from_iter(
            history.0.iter().flat_map(|chain| chain.states().map(move |state| (chain, state))),
        );
        states.sort_unstable_by_key(|(chain, state)| position(chain, state));
        for state in predecessors.iter().flat_map(|earlier| earlier.0).flat_map(Chain::states) {
            chronology.admit(unix_secs(state.time));
        }
        let has_expired = !history.oldest().is_first() && history.lineage().is_some();
        let mut located = Located {
            had_begun: has_expired && history.began().max(chronology.latest) < unix_secs(time),
            ..Located::default()
        };
        for (chain, state) in states {
            let date = unix_secs(state.time);
            if let Some(lineage) = &chain.lineage {
                chronology.admit(lineage.follows);
            }
            let is_trusted = chronology.admit(date);
            // The time in a full backup's name is rounded down.
            if date + u64::from(state.piece == 0) > unix_secs(time) {
                continue;
            }
            if is_trusted {
                located = Located {
                    last: Some(position(chain, &state)),
                    doubtful: None,
                    had_begun: true,
                };
            } else if date >= MIN_VALID_UNIX_TIME.as_secs()
                && Some(state.revision) > located.last.map(|(revision, ..)| revision)
            {
                located.doubtful = Some(state);
            }
        }
        located
    }

    /// Where a replay of `chain` must end. `None` if the chain begins too late.
    pub fn stop(&self, chain: &Chain) -> Option<Stop> {
        chain
            .states()
            .take_while(|state| Some(position(chain, state)) <= self.last)
            .last()
            .map(|state| Stop::Piece(state.piece))
    }
}

fn position(chain: &Chain, state: &SavedState) -> Position {
    (state.revision, chain.full.sequence, state.piece)
}
