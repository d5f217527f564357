//! Answers which saved state a query means. This module does no I/O.
//!
//! Each full backup has a lineage (`docs/internals/formats.md`): how its store began, and where the
//! member's earlier histories ended at that time. This module answers from that with one state, a
//! question or nothing. On a question, `restore` asks, `--restore-if-empty` waits, and the other
//! readers refuse.
//!
//! - **The newest state:** the end of the only history that no other has replaced. A store that was
//!   restored, or that got its cluster's state, replaces the histories that ended before it began,
//!   at or below its revision.
//! - **A time:** the last state before it in the last history that had begun by then. Histories
//!   that ran at once are a question.
//! - **A revision:** the only history that spans it.
//!
//! These rules apply to every query:
//!
//! - A history that never had a key is ignored. If the board's store is damaged, `restore`
//!   continues that store's history without asking.
//! - Revisions order the states of a history. A time that a clock has passed twice is a question
//!   among revisions (`dates.rs`).
//! - Among peers, the highest revision wins. For a time, the lowest among those within three
//!   minutes of it wins, because clocks differ. Members that contradict each other are a question.

use std::cmp::Reverse;
use std::time::SystemTime;

use super::at::At;
use super::dates::{Located, Position, USUAL_MISS};
use super::history::History;
use super::related_histories::{RelatedHistories, are_peers, is_same_cluster, resumes};
use super::scope::{Requester, Scope, Selection, is_clearly_newer, only, preferring};
use crate::backup::changes::{Chain, Stop};
use crate::backup::lineage::Lineage;
use crate::backup::names::{BackupFile, describe_state, is_far_behind, unix_secs};

/// The answer to a query.
pub enum Answer<'t> {
    Chosen(Choice<'t>),
    /// Only the operator can choose among these histories. If a clock has jumped, they are the
    /// revisions that fit the wanted time, and each has its own [`Choice::at`].
    Ambiguous(Vec<Choice<'t>>),
    /// No backup fits, for this reason.
    None(String),
}

/// One history's state, and the ways to reach it.
pub struct Choice<'t> {
    pub history: History<'t>,
    /// The first reaches the state. The others stand in for it if it is damaged. Never empty.
    pub replays: Vec<(&'t Chain, Stop)>,
    pub at: Option<At>,
    /// One sentence for each doubt about the dates, and for newer backups that were passed over.
    pub warnings: Vec<String>,
}

impl Choice<'_> {
    /// The best chain's full backup, with the revision and the time that its replay should reach.
    pub fn end(&self) -> BackupFile {
        let (chain, stop) = self.replays[0];
        chain.end(stop)
    }

    /// Whether the requester's store has written this history.
    pub fn is_of(&self, requester: &Requester) -> bool {
        requester.has_written(self.history)
    }

    /// A phrase about the history's beginning, with a leading separator. It is empty if there is
    /// nothing to say.
    pub fn origin(&self) -> String {
        let origin = self.history.lineage().and_then(Lineage::describe);
        origin
            .filter(|_| self.history.number() > 1)
            .map(|origin| format!("; it {origin}"))
            .unwrap_or_default()
    }
}

/// Chooses among `chains`, which are sorted by member and then oldest first.
pub fn choose<'t>(
    chains: &'t [Chain],
    selection: &Selection,
    requester: &Requester,
    now: SystemTime,
) -> Answer<'t> {
    let query = Query { related: RelatedHistories::of(chains), selection, requester, now };
    let scope = Scope::of(&query.related, selection, requester);
    let mut candidates = query.without_copies(query.candidates(&scope.histories));
    candidates.sort_by_key(|history| (history.member(), Reverse(history.number())));
    let options = Vec::from_iter(
        candidates.iter().filter_map(|history| query.within(*history, selection.at)),
    );
    if let rivals @ [_, ..] = &query.rivals(&candidates, &scope.histories)[..] {
        let ends = options.iter().map(|option| (option.history, option.end().revision));
        let exactly = |(history, revision)| query.within(history, Some(At::Revision(revision)));
        return Answer::Ambiguous(ends.chain(rivals.iter().copied()).filter_map(exactly).collect());
    }
    if options.is_empty() {
        return Answer::None(query.explain_absence(
            candidates.first().or(scope.histories.iter().min_by_key(|history| history.began())),
        ));
    }
    let is_mixed =
        selection.history.is_none() && candidates.iter().any(|history| history.is_mixed());
    if scope.has_strangers
        || is_mixed
        || !query.have_same_writes(&candidates)
        || contradict_each_other(&options)
    {
        return Answer::Ambiguous(options);
    }
    let mut choice = query.merge(options);
    choice.warnings.extend(query.describe_newer(&choice));
    Answer::Chosen(choice)
}

/// The inputs of [`choose`].
struct Query<'q, 't> {
    related: RelatedHistories<'t>,
    selection: &'q Selection,
    requester: &'q Requester,
    now: SystemTime,
}

impl<'t> Query<'_, 't> {
    /// Those of `histories` that could have the wanted state.
    fn candidates(&self, histories: &[History<'t>]) -> Vec<History<'t>> {
        // A successor under another name may be a rehearsal, so it does not displace the store that
        // is still on this board.
        let replaces = |earlier: History<'t>, later: History<'t>| {
            self.related.succeeds(later, earlier)
                && (self.requester.names(later) || !self.requester.has_written(earlier))
        };
        let follows = |earlier: History<'t>, later: History<'t>| {
            later.follows(earlier) || replaces(earlier, later)
        };
        match self.selection.at {
            None => {
                let current = self.last_of(histories, &replaces);
                let damaged = current.iter().find(|history| {
                    self.requester.is_damaged && self.requester.has_written(**history)
                });
                only(&current, &|history| {
                    damaged.is_none_or(|own| *own == history || own.member() != history.member())
                })
            }
            Some(At::Time(time)) => {
                self.last_of(&only(histories, &|history| self.had_begun(history, time)), &follows)
            }
            Some(At::Revision(revision)) => {
                // A store that may still run has revisions beyond its backups, and a history's
                // first backups may have expired.
                let is_inherited = |history| {
                    histories.iter().any(|earlier| {
                        resumes(history, *earlier) && revision <= earlier.highest_revision()
                    })
                };
                let begun = only(histories, &|history| {
                    history.first_revision() <= revision && !is_inherited(history)
                });
                let running = self.last_of(histories, &follows);
                let spanning = only(&begun, &|history| {
                    revision <= history.highest_revision() || running.contains(&history)
                });
                if spanning.is_empty() { self.last_of(&begun, &replaces) } else { spanning }
            }
        }
    }

    /// Those of `histories` from which no steps lead to another of them. If wrong dates make the
    /// steps a circle, all remain.
    fn last_of(
        &self,
        histories: &[History<'t>],
        is_step: &dyn Fn(History<'t>, History<'t>) -> bool,
    ) -> Vec<History<'t>> {
        preferring(histories, &|history| {
            let is_passed = histories.iter().rev().any(|later| is_step(history, *later));
            !is_passed
                && !self.related.closure(vec![history], is_step)[1..]
                    .iter()
                    .any(|later| histories.contains(later))
        })
    }

    /// Leaves out the copies of the requester's cluster that have run beside its store, on other
    /// boards.
    fn without_copies(&self, candidates: Vec<History<'t>>) -> Vec<History<'t>> {
        let Some(&own) = candidates.iter().find(|history| self.requester.has_written(**history))
        else {
            return candidates;
        };
        only(&candidates, &|other| {
            let is_of_cluster =
                other == own || self.requester.names(other) || are_peers(own, other);
            is_of_cluster || self.related.succeeds(other, own) || !own.overlaps(other)
        })
    }

    /// Whether all of `candidates`, which are sorted by member, are different members of one Raft
    /// cluster.
    fn have_same_writes(&self, candidates: &[History<'t>]) -> bool {
        let are_configured = |a, b| {
            self.requester.names(a)
                && self.requester.names(b)
                && is_same_cluster(a, b) != Some(false)
        };
        let is_linked = |a, b| candidates.contains(&b) && (are_peers(a, b) || are_configured(a, b));
        candidates.array_windows().all(|[a, b]| a.member() != b.member())
            && self.related.closure(vec![candidates[0]], &is_linked).len() == candidates.len()
    }

    /// Chooses among members that have had the same writes. The others' backups stand in for
    /// damaged ones.
    fn merge(&self, mut options: Vec<Choice<'t>>) -> Choice<'t> {
        if let Some(At::Time(time)) = self.selection.at {
            // Their clocks may differ, so of those that come near the time, the most cautious one
            // counts.
            let near = options
                .iter()
                .map(Choice::end)
                .filter(|end| unix_secs(end.time) + USUAL_MISS.as_secs() >= unix_secs(time));
            let limit = near.map(|end| end.revision).min().unwrap_or(i64::MAX);
            options.retain(|option| option.end().revision <= limit);
        }
        let is_own = |option: &Choice<'_>| {
            self.requester.name.as_ref().is_some_and(|name| option.history.is_of(name))
        };
        options.sort_by_cached_key(|option| Reverse((option.end().revision, is_own(option))));
        let mut best = options.remove(0);
        best.replays.extend(options.into_iter().flat_map(|option| option.replays));
        rank(&mut best.replays[1..]);
        best
    }

    /// A warning if the newest state is wanted, and another member of the cluster has saved a later
    /// one than `choice`.
    fn describe_newer(&self, choice: &Choice<'t>) -> Option<String> {
        if self.selection.at.is_some() || self.selection.history.is_some() {
            return None;
        }
        let chosen = choice.end();
        let others = only(&self.related.family(vec![choice.history]), &|other| {
            other.member() != chosen.member && is_clearly_newer(other, choice.history)
        });
        let ends =
            others.into_iter().chain(self.related.last_successor(choice.history)).map(History::end);
        let end =
            ends.filter(|end| end.revision > chosen.revision).max_by_key(|end| end.revision)?;
        let member = &end.member;
        let state = describe_state(end.revision, end.time);
        Some(format!(
            "the backups of {member} reach further, to {state}. To select them: --member {member} --history {}",
            end.history()
        ))
    }

    fn explain_absence(&self, earliest: Option<&History<'t>>) -> String {
        let all = &self.related.all;
        let is_unknown =
            |name: &String| !all.is_empty() && !all.iter().any(|history| history.is_of(name));
        match earliest.map(|history| history.oldest()).zip(self.selection.at) {
            Some((first, at)) => {
                format!(
                    "no backup reaches back to {at}: the earliest state is {}",
                    describe_state(first.revision, first.time)
                )
            }
            None if self.selection.member.as_ref().is_some_and(is_unknown) => {
                let mut names = Vec::from_iter(all.iter().map(|history| history.member()));
                names.dedup();
                format!(
                    "there is no backup with this member's name: it has the backups of {}",
                    names.join(", ")
                )
            }
            None => "it has no such scheduled backup".to_owned(),
        }
    }

    fn locate(&self, history: History<'t>, time: SystemTime) -> Located<Position> {
        Located::find(history, &self.related.predecessors(history), time, self.now)
    }

    /// Whether `history` has a state from before `time`, or had one that has expired.
    fn had_begun(&self, history: History<'t>, time: SystemTime) -> bool {
        let has_expired = !history.oldest().is_first() && history.lineage().is_some();
        let has_ended = |earlier: &History<'t>| self.locate(*earlier, time).next.is_none();
        self.locate(history, time).last.is_some()
            || has_expired
                && history.began() < unix_secs(time)
                && self.related.predecessors(history).iter().all(has_ended)
    }

    /// The state of `history` that `at` names, unless its backups begin later.
    fn within(&self, history: History<'t>, at: Option<At>) -> Option<Choice<'t>> {
        let mut warnings = Vec::new();
        let mut replays: Vec<(&Chain, Stop)> = match at {
            None => history.0.iter().map(|chain| (chain, Stop::End)).collect(),
            Some(At::Revision(revision)) => history
                .0
                .iter()
                .filter(|chain| chain.full.revision <= revision)
                .map(|chain| (chain, Stop::Revision(revision)))
                .collect(),
            Some(at @ At::Time(time)) => {
                if time > self.now {
                    let now = At::Time(self.now);
                    warnings.push(format!(
                        "{at} is in the future: it is now {now}. Check the time zone and the clock"
                    ));
                }
                let located = self.locate(history, time);
                history.0.iter().filter_map(|chain| Some((chain, located.stop(chain)?))).collect()
            }
        };
        rank(&mut replays);
        (!replays.is_empty()).then_some(Choice { history, replays, at, warnings })
    }

    /// The further revisions that fit the wanted time, in the `candidates` or in later ones among
    /// `all` histories.
    fn rivals(&self, candidates: &[History<'t>], all: &[History<'t>]) -> Vec<(History<'t>, i64)> {
        let Some(At::Time(time)) = self.selection.at else { return Vec::new() };
        let continues = |later: History<'t>, history: &History<'t>| {
            later.member() == history.member() && later.number() >= history.number()
                || self.related.succeeds(later, *history)
        };
        let mut found = Vec::new();
        for &history in all {
            if candidates.is_empty() || candidates.iter().any(|own| continues(history, own)) {
                let Located { last, rivals, .. } = self.locate(history, time);
                let further = rivals.iter().filter(|rival| Some(rival.0) > last.map(|last| last.0));
                found.extend(further.map(|rival| (history, rival.0)));
            }
        }
        found
    }
}

/// Puts the replay that reaches furthest first.
fn rank(replays: &mut [(&Chain, Stop)]) {
    replays.sort_by_cached_key(|(chain, stop)| {
        Reverse((chain.end(*stop).revision, chain.full.sequence))
    });
}

/// Whether one member has saved a much lower revision long after another, as in a cluster that was
/// set up anew.
fn contradict_each_other(options: &[Choice<'_>]) -> bool {
    let ends = Vec::from_iter(options.iter().map(Choice::end));
    let is_later = |one: &BackupFile, other: &BackupFile| {
        unix_secs(one.time) > unix_secs(other.time) + USUAL_MISS.as_secs()
    };
    ends.iter().any(|one| {
        ends.iter().any(|other| is_later(one, other) && is_far_behind(one.revision, other.revision))
    })
}
