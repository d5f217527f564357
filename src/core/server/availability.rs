//! Decides whether this member takes clients. It does while it makes progress. Otherwise it *leaves
//! service*, for as long as other members can serve them.
//!
//! The network thread takes the decision, so it needs neither the event loop nor the disk.
//!
//! # Rules
//!
//! Five times a second, the network thread decides from the health answers whether a voter takes
//! clients. The rule has two durations: a *patience* of 4 s for every stall, and 1 s for a change
//! to settle.
//!
//! A member leaves:
//!
//! - If it has waited 4 s for one read of its checkpoint, has applied nothing for 4 s although a
//!   peer has applied more, or has had no connection to its leader for 4 s. Another voter must
//!   serve, and must not have waited 1 s for a read itself.
//! - If for 4 s it has had no disk space or memory for growth, or too many rows that wait for a
//!   checkpoint. Serving voters with 48 MiB of disk to spare and no such backlog must be a quorum
//!   without it.
//! - Also as a learner, if for 1 s it has not completed a linearizable read since its start.
//!   Another voter must serve, or else the member must have a leader and know no membership yet.
//!
//! It returns:
//!
//! - At once, when it has completed that read.
//! - When it has been rid of any other cause for 1 s, and has applied all that its peers have
//!   reported.
//! - When it has lacked, for 4 s, the peers that its absence requires.
//!
//! A member that lags but keeps applying stays, because its relay would use the same slow link.
//!
//! A starting member keeps its client listeners silent for up to 5 s. If it has not caught up by
//! then, it opens them while out of service, and makes serializable reads linearizable until it
//! has.
//!
//! # While it is out of service
//!
//! A member that has left is *absent*. It sends GOAWAY, and ends open-ended streams with
//! `Unavailable`, which clients resume elsewhere. Every other request continues until it ends or
//! reaches its deadline. A new HTTP/2 connection gets no output before its first request. grpc-go
//! waits for the server's SETTINGS, so it never picks that endpoint; a client that does not wait is
//! served as far as possible. Until clients and leadership have moved, a full member still admits
//! up to 4 MiB a second, which the others store.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use super::health::Contact;
use super::status::Latch;

/// The time between two decisions. Steps are counted rather than timed, so that a pause of the
/// process is no lack of progress.
pub(super) const STEP: Duration = Duration::from_millis(200);
/// How long any stall may last before it counts as a fault. A Kubernetes component repeats a hung
/// renewal of its election after 5 s, only once, and that attempt must reach another member.
pub(crate) const PATIENCE: Duration = Duration::from_secs(4);
/// A change that has lasted this long is more than jitter.
const SETTLE: Duration = Duration::from_secs(1);

/// Why a member has left service. If several apply, the first counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// A read of its checkpoint does not complete.
    ReadStalled,
    /// It lacks entries from before its start.
    CatchingUp,
    /// It applies nothing, although a peer has applied more.
    Behind,
    /// It lacks disk space or memory, or too many rows wait for a checkpoint.
    Exhausted,
    /// It has a leader, but cannot forward requests to it.
    CannotDialLeader,
}

impl Absence {
    const ALL: [Absence; 5] = [
        Absence::ReadStalled,
        Absence::CatchingUp,
        Absence::Behind,
        Absence::Exhausted,
        Absence::CannotDialLeader,
    ];

    /// A predicate for "this member".
    pub fn describe(self) -> &'static str {
        match self {
            Absence::ReadStalled => "waits for a read of its disk",
            Absence::CatchingUp => "has not caught up since its start",
            Absence::Behind => "has fallen behind",
            Absence::Exhausted => "lacks disk space or memory, or waits for a checkpoint",
            Absence::CannotDialLeader => "cannot connect to the leader",
        }
    }

    /// Whether the member lacks entries that its peers have.
    pub fn lacks_entries(self) -> bool {
        matches!(self, Absence::CatchingUp | Absence::Behind)
    }

    /// How long the symptom must last before the member leaves. A catch-up is no stall, and would
    /// serve old data meanwhile.
    fn patience(self) -> Duration {
        if self == Absence::CatchingUp { SETTLE } else { PATIENCE }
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
    pub cannot_dial_leader: bool,
    pub peers: Peers,
}

impl Facts {
    /// Whether the other members can serve in place of one with this absence.
    fn is_covered(self, absence: Absence) -> bool {
        if absence == Absence::Exhausted {
            self.peers.have_spare_quorum
        } else {
            self.peers.applied.is_some()
        }
    }

    fn trails_peers(self) -> bool {
        self.peers.applied.is_some_and(|applied| self.applied < applied)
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
        let spare =
            serving().filter(|contact| contact.is_working() && contact.has_headroom).count();
        Peers {
            applied: serving().map(|contact| contact.applied).max(),
            have_spare_quorum: 2 * spare > other_voters.len() + 1,
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    absence: Option<Absence>,
    /// The facts of the last step.
    facts: Facts,
    /// How long the symptom of each [`Absence`] has lasted.
    symptoms: [Duration; Absence::ALL.len()],
    /// How long the cause of its absence has been gone.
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
        let symptoms = Absence::ALL.map(|absence| {
            let lasted = self.symptoms[absence as usize];
            match absence {
                Absence::ReadStalled => facts.read_pending,
                Absence::CatchingUp => prolong(lasted, facts.is_catching_up),
                // The peers' silence ends no standstill.
                Absence::Behind => prolong(
                    lasted,
                    facts.applied == self.facts.applied
                        && (facts.trails_peers() || !lasted.is_zero()),
                ),
                Absence::Exhausted => prolong(lasted, facts.is_exhausted),
                Absence::CannotDialLeader => prolong(lasted, facts.cannot_dial_leader),
            }
        });
        let recovered = prolong(
            self.recovered,
            self.absence.is_some_and(|cause| symptoms[cause as usize] <= STEP),
        );
        let uncovered =
            prolong(self.uncovered, self.absence.is_some_and(|cause| !facts.is_covered(cause)));
        let is_cause = |cause: &Absence| {
            symptoms[*cause as usize] >= cause.patience() && facts.is_covered(*cause)
        };
        let absence = match Absence::ALL.into_iter().find(is_cause) {
            Some(cause) => Some(cause),
            // A catch-up is no fault that could return.
            None if self.absence == Some(Absence::CatchingUp) && !facts.is_catching_up => None,
            None if recovered >= SETTLE && !facts.trails_peers() => None,
            None if uncovered >= PATIENCE => None,
            None => self.absence,
        };
        State { absence, facts, symptoms, recovered, uncovered }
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
            let (ended, begun) = if was_absent {
                (&self.left, &self.returned)
            } else {
                (&self.returned, &self.left)
            };
            ended.reset();
            begun.notify();
        }
        has_changed
    }

    /// `None` while the member is in service.
    pub fn absence(&self) -> Option<Absence> {
        self.lock().absence
    }

    /// Whether the member has had this symptom for [`SETTLE`], in or out of service.
    pub fn has_symptom(&self, absence: Absence) -> bool {
        self.lock().symptoms[absence as usize] >= SETTLE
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

    /// Each character is a second in which the peers apply entries: `.` is healthy, `s` applies
    /// nothing, `l` lags by two seconds, `n` has just started, `r` hangs in a read, `f` is full,
    /// and `d` cannot dial the leader. In upper case, the peers have the same fault. The result has
    /// the letter of the absence at the end of each second.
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
                    cannot_dial_leader: fault == 'd',
                    peers: Peers {
                        applied: (!"SNRD".contains(second)).then_some(index),
                        have_spare_quorum: !second.is_uppercase(),
                    },
                });
            }
            result
                .push(state.absence.map_or('.', |absence| char::from(b"rnsfd"[absence as usize])));
        }
        result
    }

    #[test]
    fn member_is_absent_only_while_it_fails_and_others_can_serve() {
        for (seconds, expected) in [
            (".sss.rrr.fff.ddd.", "................."),
            (".sssss..", "....ss.."),
            (".rrrrr..", "....rr.."),
            (".fffff..", "....ff.."),
            (".ddddd..", "....dd.."),
            ("NNnnNn.", "..nnnn."),
            ("llllllll", "........"),
            (".sssslll.", "....ssss."),
            ("FFFFFSSSSSRRRRRDDDDD.", "....................."),
            ("ffffFfFFFFF", "...ffffff.."),
            (".ssssSSSSS", "....ssss.."),
            ("ffff.f.f.f.f.", "...f........."),
        ] {
            assert_eq!(absences(seconds), expected, "{seconds}");
        }
    }

    #[test]
    fn spare_quorum_excludes_this_member() {
        let good = Contact { has_answered: true, has_headroom: true, ..Contact::default() };
        let has_quorum = |others: &[&Contact]| {
            Peers::of(&others.iter().copied().cloned().collect::<Vec<_>>()).have_spare_quorum
        };
        assert!(has_quorum(&[&good, &good]) && !has_quorum(&[&good]) && !has_quorum(&[]));
        for bad in [
            Contact { has_headroom: false, ..good.clone() },
            Contact { is_unavailable: true, ..good.clone() },
        ] {
            assert!(!has_quorum(&[&good, &bad]) && has_quorum(&[&good, &good, &good, &bad]));
        }
    }
}
