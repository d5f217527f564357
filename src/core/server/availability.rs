//! Decides whether this member takes clients. It does while it makes progress. Otherwise it *leaves service*, for as long as
//! other members can serve them.
//!
//! The network thread takes the decision, so it needs neither the event loop nor the disk.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use super::health::Contact;
use super::status::Latch;

/// The time between two decisions. Steps are counted rather than timed, so that a pause of the process is no lack of progress.
pub(super) const STEP: Duration = Duration::from_millis(200);
/// A member returns after this long without any symptom.
const RECOVERY: Duration = Duration::from_secs(1);
/// It also returns after this long without cover by the peers. An election takes less.
const MAX_UNCOVERED: Duration = Duration::from_secs(3);
/// A member that trails its peers by no more than this keeps up with them.
const NORMAL_LAG: Duration = Duration::from_millis(400);

/// Why a member has left service. If several apply, the first counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// A read of its checkpoint does not complete.
    ReadStalled,
    /// It lacks entries from before its start.
    CatchingUp,
    /// It has not applied an entry that a peer has.
    Behind,
    /// It lacks disk space or memory, and the others do not.
    Exhausted,
    /// It admits no write until a checkpoint completes.
    CheckpointStalled,
    /// It hears from the leader, but cannot forward requests to it.
    CannotDialLeader,
}

impl Absence {
    const ALL: [Absence; 6] = [
        Absence::ReadStalled,
        Absence::CatchingUp,
        Absence::Behind,
        Absence::Exhausted,
        Absence::CheckpointStalled,
        Absence::CannotDialLeader,
    ];

    /// A predicate for "this member".
    pub fn describe(self) -> &'static str {
        match self {
            Absence::ReadStalled => "waits for a read of its disk",
            Absence::CatchingUp => "has not caught up since its start",
            Absence::Behind => "has fallen behind",
            Absence::Exhausted => "has run out of disk space or memory",
            Absence::CheckpointStalled => "waits for its disk to complete a checkpoint",
            Absence::CannotDialLeader => "cannot connect to the leader",
        }
    }

    /// Whether the member lacks entries that its peers have.
    pub fn lacks_entries(self) -> bool {
        matches!(self, Absence::CatchingUp | Absence::Behind)
    }

    /// How long the symptom must last before the member leaves.
    fn patience(self) -> Duration {
        match self {
            Absence::ReadStalled => Duration::from_millis(1400),
            Absence::CatchingUp => NORMAL_LAG + STEP,
            Absence::Behind | Absence::CheckpointStalled => Duration::from_secs(2),
            Absence::Exhausted | Absence::CannotDialLeader => STEP,
        }
    }
}

/// The input of one step.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    pub applied: u64,
    /// How long the oldest read of the disk has been pending.
    pub read_pending: Duration,
    /// The cluster has a leader, and this member has not caught up with it since its start.
    pub is_catching_up: bool,
    pub is_exhausted: bool,
    pub is_backlogged: bool,
    pub cannot_dial_leader: bool,
    pub is_sync_overdue: bool,
    /// A joining member knows no other voter yet, and so has no reports.
    pub is_joining: bool,
    pub peers: Peers,
}

impl Facts {
    /// Whether the other members can serve in place of one with this absence.
    fn is_covered(self, absence: Absence) -> bool {
        match absence {
            Absence::CatchingUp => self.peers.applied.is_some() || self.is_joining,
            Absence::ReadStalled | Absence::Behind | Absence::CannotDialLeader => self.peers.applied.is_some(),
            Absence::Exhausted | Absence::CheckpointStalled => self.peers.have_spare_quorum,
        }
    }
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
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    absence: Option<Absence>,
    /// The facts of the last step.
    facts: Facts,
    /// An index that a peer has applied and this member has not.
    awaited: Option<u64>,
    /// How long the symptom of each [`Absence`] has lasted.
    symptoms: [Duration; Absence::ALL.len()],
    /// How long the member has trailed its peers without applying anything.
    standstill: Duration,
    /// How long it has had no symptom.
    recovered: Duration,
    /// How long the peers have not covered its absence.
    uncovered: Duration,
}

/// The duration of a condition after one more step.
fn prolong(lasted: Duration, holds: bool) -> Duration {
    if holds { lasted + STEP } else { Duration::ZERO }
}

impl State {
    fn next(self, facts: Facts) -> State {
        let mut next = self.measure(facts);
        let is_cause = |cause: &Absence| next.symptoms[*cause as usize] >= cause.patience() && facts.is_covered(*cause);
        next.absence = match (Absence::ALL.into_iter().find(is_cause), self.absence) {
            (Some(cause), _) => Some(cause),
            // A catch-up is no fault that could return.
            (None, Some(Absence::CatchingUp)) if !facts.is_catching_up => None,
            (None, _) if next.recovered >= RECOVERY || next.uncovered >= MAX_UNCOVERED => None,
            (None, absence) => absence,
        };
        next
    }

    /// Advances the durations.
    fn measure(self, facts: Facts) -> State {
        let is_missing = |index: &u64| facts.applied < *index;
        let still_awaited = self.awaited.filter(is_missing);
        let awaited = still_awaited.or(facts.peers.applied.filter(is_missing));
        let symptoms = Absence::ALL.map(|absence| {
            let lasted = self.symptoms[absence as usize];
            match absence {
                Absence::ReadStalled => facts.read_pending,
                Absence::CatchingUp => prolong(lasted, facts.is_catching_up),
                Absence::Behind => prolong(lasted, still_awaited.is_some()),
                Absence::Exhausted => prolong(lasted, facts.is_exhausted),
                Absence::CheckpointStalled => prolong(lasted, facts.is_backlogged),
                Absence::CannotDialLeader => prolong(lasted, facts.cannot_dial_leader),
            }
        });
        let is_harmless = |absence: Absence| {
            let is_brief = symptoms[absence as usize] < absence.patience().min(NORMAL_LAG + STEP);
            let is_shared_by_peers = self.absence != Some(absence) && !facts.is_covered(absence);
            is_brief || is_shared_by_peers
        };
        let is_well = Absence::ALL.into_iter().all(is_harmless) && !facts.is_sync_overdue;
        State {
            absence: self.absence,
            facts,
            awaited,
            symptoms,
            standstill: prolong(self.standstill, awaited.is_some() && facts.applied == self.facts.applied),
            recovered: prolong(self.recovered, is_well),
            uncovered: prolong(self.uncovered, self.absence.is_some_and(|absence| !facts.is_covered(absence))),
        }
    }

    fn is_stuck(self) -> bool {
        match self.absence {
            None => false,
            Some(Absence::CatchingUp | Absence::Behind | Absence::Exhausted) => self.standstill >= NORMAL_LAG,
            Some(absence @ (Absence::ReadStalled | Absence::CheckpointStalled | Absence::CannotDialLeader)) => {
                self.symptoms[absence as usize] >= absence.patience()
            }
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
    /// Advances by one step. Returns whether the member has left or returned.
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

    /// Whether the member is out of service, and its requests in flight would wait in vain.
    pub fn is_stuck(&self) -> bool {
        self.lock().is_stuck()
    }

    pub fn peers(&self) -> Peers {
        self.lock().facts.peers
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic aborts the process")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a second in which the peers apply entries: `.` is healthy, `s` applies nothing, `l` lags by two
    /// seconds, `n` has just started, `r` hangs in a read, `f` is full, `c` is backlogged, `d` cannot dial the leader, and `o` has
    /// an overdue sync. In upper case, the peers have the same fault. The result has the letter of the absence at the end of each
    /// second, in upper case if the member is stuck.
    fn absences(seconds: &str) -> String {
        let mut state = State::default();
        let mut result = String::new();
        let mut index = 100;
        for second in seconds.chars() {
            let fault = second.to_ascii_lowercase();
            for _ in 0..5 {
                index += 1;
                state = state.next(Facts {
                    applied: match fault {
                        's' | 'n' => state.facts.applied,
                        'l' => index - 12,
                        _ => index,
                    },
                    read_pending: prolong(state.facts.read_pending, fault == 'r'),
                    is_catching_up: fault == 'n',
                    is_exhausted: fault == 'f',
                    is_backlogged: fault == 'c',
                    cannot_dial_leader: fault == 'd',
                    is_sync_overdue: fault == 'o',
                    is_joining: false,
                    peers: Peers {
                        applied: (!"SNRD".contains(second)).then_some(index),
                        have_spare_quorum: !second.is_uppercase(),
                    },
                });
            }
            let letter = state.absence.map_or('.', |absence| char::from(b"rnsfcd"[absence as usize]));
            result.push(if state.is_stuck() { letter.to_ascii_uppercase() } else { letter });
        }
        result
    }

    #[test]
    fn member_is_absent_only_while_it_fails_and_others_can_serve() {
        for (seconds, expected) in [
            (".ss.r.c.ooo.", "............"),
            (".ssss..", "...SS.."),
            ("llllllll..", "..ssssss.."),
            ("nnn.", "NNN."),
            (".rrr..", "..RR.."),
            (".ff..", ".ff.."),
            (".ccc..", "..CC.."),
            (".dd..", ".DD.."),
            ("NN.FFSSSRRRCCCDD.", "................."),
            (".fFfFFFF", ".fffff.."),
            (".sssFF", "...S.."),
            (".sssSSSS", "...SSS.."),
            (".sssooo..", "...Ssss.."),
            ("f.f.f.f.f.", "f.f.f.f.f."),
        ] {
            assert_eq!(absences(seconds), expected, "{seconds}");
        }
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
