//! Finds a time among states whose dates may have jumped either way.
//!
//! Revisions give the true order of the states. If a date precedes that of an earlier state, either
//! of the two may be wrong, so [`locate`] never chooses such a state. It names it as a rival, for
//! the operator to decide. A wrong date that contradicts no other cannot be noticed.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::history::History;
use crate::backup::changes::{Chain, SavedState, Stop};
use crate::backup::names::{MAX_CLOCK_LAG_SECS, unix_secs};
use crate::host::{MAX_CLOCK_SKEW, MIN_VALID_UNIX_TIME};

/// A log with its usual interval reaches a moment to within this much, if the store has had any
/// write.
pub const USUAL_MISS: Duration = Duration::from_mins(3);

/// Orders the states of a history: by revision, chain and piece. A log continues while the next
/// full backup is written.
pub type Position = (i64, u64, u32);

/// A time's place in a series of states.
#[derive(Default)]
pub struct Located<S> {
    /// The last state before any clock had passed the time.
    pub last: Option<S>,
    /// The first state after that one whose date follows the time.
    pub next: Option<S>,
    /// For each later approach of a clock to the time, the last state before it.
    pub rivals: Vec<S>,
}

/// Finds `time` among `dates`, which are in the order of their revisions. A date without a state
/// only shows what a clock has read before. `now` is the reader's clock.
pub fn locate<S: Copy + Default>(
    dates: impl Iterator<Item = (Option<S>, SystemTime)>,
    time: SystemTime,
    now: SystemTime,
) -> Located<S> {
    // Nothing is saved in the future, unless `time` shows that the reader's clock may be behind.
    let lag = Duration::from_secs(MAX_CLOCK_LAG_SECS);
    let horizon = if time <= now { now + MAX_CLOCK_SKEW } else { time + lag };
    let possible = UNIX_EPOCH + MIN_VALID_UNIX_TIME..=horizon;
    let mut located = Located::default();
    let mut latest = UNIX_EPOCH;
    let mut reached = time;
    // The state that may become a rival, and whether it comes about as near as `located.last`.
    let mut doubtful: Option<(S, bool)> = None;
    for (state, date) in dates.filter(|(_, date)| possible.contains(date)) {
        let is_in_order = date + MAX_CLOCK_SKEW >= latest;
        latest = latest.max(date);
        let Some(state) = state else { continue };
        let is_near = date + USUAL_MISS >= reached;
        match (date <= time, is_in_order) {
            (true, true) if latest <= time => {
                located = Located { last: Some(state), ..Located::default() };
                reached = date;
                doubtful = None;
            }
            (true, false) if is_near || !matches!(doubtful, Some((_, true))) => {
                doubtful = Some((state, is_near));
            }
            (true, _) => {}
            (false, false) => located.rivals.extend(doubtful.take().map(|(state, _)| state)),
            (false, true) => {
                located.next.get_or_insert(state);
                // A board without a clock boots with an old time, and then jumps to the true one.
                doubtful.take_if(|(_, is_near)| !*is_near);
            }
        }
    }
    // A time that the reader's clock has yet to reach is not meant by a clock that has fallen back.
    doubtful.take_if(|(_, is_near)| !*is_near && time > now);
    located.rivals.extend(doubtful.map(|(state, _)| state));
    located
}

impl Located<Position> {
    /// Finds `time` in `history`. `now` is the reader's clock. `predecessors` ended before it
    /// began, under other names.
    pub(super) fn find(
        history: History<'_>,
        predecessors: &[History<'_>],
        time: SystemTime,
        now: SystemTime,
    ) -> Self {
        let mut states = Vec::from_iter(
            history.0.iter().flat_map(|chain| chain.states().map(move |state| (chain, state))),
        );
        states.sort_unstable_by_key(|(chain, state)| position(chain, state));
        let earlier = predecessors.iter().flat_map(|earlier| earlier.0).flat_map(Chain::states);
        let mut dates = Vec::from_iter(earlier.map(|state| (None, unix_secs(state.time))));
        for (chain, state) in states {
            dates.extend(chain.lineage.as_ref().map(|lineage| (None, lineage.follows)));
            // The time in a full backup's name is rounded down.
            let date = unix_secs(state.time) + u64::from(state.piece == 0);
            dates.push((Some(position(chain, &state)), date));
        }
        let dated =
            |(state, secs)| Some((state, UNIX_EPOCH.checked_add(Duration::from_secs(secs))?));
        locate(dates.into_iter().filter_map(dated), time, now)
    }

    /// Where a replay of `chain` must end. `None` if the chain begins too late.
    pub(super) fn stop(&self, chain: &Chain) -> Option<Stop> {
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
