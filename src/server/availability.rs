//! Decides whether this member takes clients. One that cannot keep up *leaves service* while other members can serve them.
//!
//! The decision follows each round of health questions, so it needs neither the event loop nor the disk.

use std::sync::{Mutex, MutexGuard};

use super::health::Contact;
use super::status::Latch;

/// The good rounds after which a member returns. They double with each relapse.
const MIN_PROBATION_ROUNDS: u32 = 2;
const MAX_PROBATION_ROUNDS: u32 = 32;
/// The rounds without cover by the peers after which a member returns. An election takes less.
const UNCOVERED_ROUNDS: u32 = 3;
/// Leaving again within this many rounds is a relapse.
const RELAPSE_ROUNDS: u32 = 120;

/// Why a member has left service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// It has not applied an entry that a peer had applied two rounds ago.
    Behind,
    /// It lacks disk space or memory, and the others do not.
    Exhausted,
}

impl Absence {
    /// A predicate for "this member".
    pub fn describe(self) -> &'static str {
        match self {
            Absence::Behind => "has fallen behind",
            Absence::Exhausted => "has run out of disk space or memory",
        }
    }
}

/// The input of one round.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    pub applied: u64,
    pub is_exhausted: bool,
    pub is_sync_overdue: bool,
    pub peers: Peers,
}

/// A summary of the other voters' health reports.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Peers {
    /// The highest applied index among those that serve, if any does.
    pub applied: Option<u64>,
    /// Whether those that serve and have resources to spare are a quorum.
    pub have_spare_quorum: bool,
}

impl Peers {
    pub fn of(other_voters: &[Contact]) -> Peers {
        let serving = || other_voters.iter().filter(|contact| contact.is_serving());
        let spare = serving().filter(|contact| contact.is_working() && contact.has_headroom).count();
        Peers { applied: serving().map(|contact| contact.applied).max(), have_spare_quorum: 2 * spare > other_voters.len() + 1 }
    }

    fn cover(self, absence: Absence) -> bool {
        match absence {
            Absence::Behind => self.applied.is_some(),
            Absence::Exhausted => self.have_spare_quorum,
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    absence: Option<Absence>,
    /// The peers' reports in the last round.
    peers: Peers,
    /// Consecutive good rounds while absent; otherwise the rounds since the return.
    rounds: u32,
    probation: u32,
    /// Consecutive rounds in which the peers have not covered the absence.
    uncovered: u32,
}

impl State {
    fn next(self, facts: Facts) -> State {
        let trails = |peers: Peers| peers.applied.is_some_and(|applied| facts.applied < applied);
        let causes = [(Absence::Behind, trails(self.peers)), (Absence::Exhausted, facts.is_exhausted)];
        let cause = causes.into_iter().find(|(cause, holds)| *holds && facts.peers.cover(*cause)).map(|(cause, _)| cause);
        let same = State { peers: facts.peers, rounds: self.rounds.saturating_add(1), uncovered: 0, ..self };
        match (self.absence, cause) {
            (None, None) => same,
            (None, Some(_)) => {
                let doubled = if self.rounds < RELAPSE_ROUNDS { 2 * self.probation } else { 0 };
                State { absence: cause, rounds: 0, probation: doubled.clamp(MIN_PROBATION_ROUNDS, MAX_PROBATION_ROUNDS), ..same }
            }
            (Some(_), Some(_)) => State { absence: cause, rounds: 0, ..same },
            (Some(absence), None) if !facts.peers.cover(absence) => {
                let uncovered = self.uncovered + 1;
                State { absence: self.absence.filter(|_| uncovered < UNCOVERED_ROUNDS), rounds: 0, uncovered, ..same }
            }
            (Some(_), None) if trails(facts.peers) || facts.is_sync_overdue => State { rounds: 0, ..same },
            (Some(_), None) if same.rounds >= self.probation => State { absence: None, rounds: 0, ..same },
            (Some(_), None) => same,
        }
    }
}

/// The current decision, and its notifications.
#[derive(Default)]
pub(super) struct Availability {
    state: Mutex<State>,
    /// Set while the member is out of service.
    pub left: Latch,
    /// Set once it has returned.
    pub returned: Latch,
}

impl Availability {
    /// Advances by one round. Returns whether the member has left or returned.
    pub fn update(&self, facts: Facts) -> bool {
        let mut state = self.lock();
        let was_absent = state.absence.is_some();
        *state = state.next(facts);
        let has_changed = was_absent != state.absence.is_some();
        if has_changed {
            let (ended, begun) = if was_absent { (&self.left, &self.returned) } else { (&self.returned, &self.left) };
            ended.reset();
            begun.notify();
        }
        has_changed
    }

    /// `None` while the member is in service.
    pub fn absence(&self) -> Option<Absence> {
        self.lock().absence
    }

    pub fn peers(&self) -> Peers {
        self.lock().peers
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic aborts the process")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a round in which the peers apply one entry: `.` is healthy, `s` stuck, `f` full, and `o` has an overdue
    /// sync. With `F` all are full, and with `S` no peer serves. The result has `B` or `E` for each round of absence.
    fn absences(rounds: &str) -> String {
        let mut state = State::default();
        let mut applied = 0;
        let mut result = String::new();
        for (index, round) in (1..).zip(rounds.chars()) {
            if !"sS".contains(round) {
                applied = index;
            }
            let peers = Peers { applied: (round != 'S').then_some(index), have_spare_quorum: !round.is_uppercase() };
            state = state.next(Facts { applied, is_exhausted: "fF".contains(round), is_sync_overdue: round == 'o', peers });
            result.push(state.absence.map_or('.', |absence| if absence == Absence::Behind { 'B' } else { 'E' }));
        }
        result
    }

    #[test]
    fn member_is_absent_only_while_it_fails_and_others_can_serve() {
        for (rounds, expected) in [
            (".s.s.ooo.", "........."),
            (".sss...", "..BBB.."),
            (".ff...", ".EEE.."),
            (".FFSSS.", "......."),
            (".fFfFFFF", ".EEEEE.."),
            (".sssSSSS", "..BBBB.."),
            (".ssooo...", "..BBBBB.."),
            ("f..f....f..f..", "EE.EEEE.EEEEEE"),
        ] {
            assert_eq!(absences(rounds), expected, "{rounds}");
        }
        assert!(absences(&format!("f..f{}f..", ".".repeat(130))).ends_with(".EE."));
    }

    #[test]
    fn spare_quorum_excludes_this_member() {
        let good = Contact { has_answered: true, has_headroom: true, ..Contact::default() };
        let has_quorum = |others: &[&Contact]| Peers::of(&others.iter().copied().cloned().collect::<Vec<_>>()).have_spare_quorum;
        assert!(has_quorum(&[&good, &good]) && !has_quorum(&[&good]) && !has_quorum(&[]));
        for bad in [Contact { has_headroom: false, ..good.clone() }, Contact { is_unavailable: true, ..good.clone() }] {
            assert!(!has_quorum(&[&good, &bad]) && has_quorum(&[&good, &good, &good, &bad]));
        }
    }
}
