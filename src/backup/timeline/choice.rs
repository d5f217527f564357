//! Answers which saved state a query means. This module does no I/O.

use std::cmp::Reverse;
use std::time::SystemTime;

use super::at::At;
use super::dates::{Located, USUAL_MISS};
use super::guess;
use super::history::History;
use crate::backup::changes::{Chain, Stop};
use crate::backup::names::{BackupFile, describe_state, is_far_behind, unix_secs};
use crate::config::Config;

/// The operator's flags. The default selects the newest state.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Selection {
    pub member: Option<String>,
    pub history: Option<u64>,
    pub at: Option<At>,
}

/// The knowledge of the board that asks. It can settle a question, but changes no other answer.
#[derive(Default)]
pub struct Asker {
    /// The names of the members of its cluster.
    pub members: Vec<String>,
    /// A backup that its store has written, if that store needs a repair.
    pub damaged: Option<BackupFile>,
}

impl Asker {
    /// The board whose member has `config`.
    pub fn of(config: &Config) -> Asker {
        Asker {
            members: config.initial_cluster.iter().map(|(name, _)| name).chain([&config.name]).cloned().collect(),
            damaged: None,
        }
    }
}

/// The answer to a query.
pub enum Answer<'t> {
    Chosen(Choice<'t>),
    /// Only the operator can choose among these histories.
    Ambiguous(Vec<Choice<'t>>),
    /// No backup fits, for this reason.
    None(String),
}

/// One history's state, and the ways to reach it.
pub struct Choice<'t> {
    pub history: History<'t>,
    /// The one that reaches furthest comes first. The others stand in for it if it is damaged. Never empty.
    pub replays: Vec<(&'t Chain, Stop)>,
    pub at: Option<At>,
    /// One sentence for each doubt about the dates.
    pub warnings: Vec<String>,
}

impl Choice<'_> {
    /// The best chain's full backup, with the revision and the time that its replay should reach.
    pub fn end(&self) -> BackupFile {
        let (chain, stop) = self.replays[0];
        chain.end(stop)
    }

    /// A phrase about the history's beginning, with a leading separator. It is empty if there is nothing to say.
    pub fn origin(&self) -> String {
        let origin = self.history.lineage().and_then(|lineage| lineage.origin.describe());
        origin.filter(|_| self.history.number() > 1).map(|origin| format!("; it {origin}")).unwrap_or_default()
    }

    fn rank(&mut self) {
        self.replays.sort_by_cached_key(|(chain, stop)| Reverse((chain.end(*stop).revision, chain.full.sequence)));
    }
}

/// Chooses among `chains`, which are sorted by member and then oldest first.
pub fn choose<'t>(chains: &'t [Chain], selection: &Selection, asker: &Asker, now: SystemTime) -> Answer<'t> {
    let all: Vec<&[Chain]> = chains.chunk_by(|a, b| a.full.member == b.full.member).collect();
    let (members, is_one_cluster) = scope(&all, selection, asker);
    let mut options = Vec::new();
    let mut is_ambiguous = !is_one_cluster;
    let mut earliest = None;
    for member in &members {
        let mut histories = History::all(member);
        histories.retain(|history| selection.history.is_none_or(|number| history.number() == number));
        let candidates = candidates(&histories, selection.at, asker, now);
        is_ambiguous |=
            candidates.len() > 1 || selection.history.is_none() && candidates.iter().any(|history| history.is_mixed());
        earliest = earliest.or(candidates.last().or(histories.first()).map(|history| history.oldest()));
        options.extend(candidates.iter().rev().filter_map(|history| within(*history, &histories, selection.at, now)));
    }
    if is_ambiguous && !options.is_empty() || contradict_each_other(&options) {
        return Answer::Ambiguous(options);
    }
    // The members of one cluster have had the same writes.
    if let Some(At::Time(time)) = selection.at {
        // Their clocks may differ, so of those that come near the time, the most cautious one counts.
        let near = options.iter().map(Choice::end).filter(|end| unix_secs(end.time) + USUAL_MISS.as_secs() >= unix_secs(time));
        let limit = near.map(|end| end.revision).min().unwrap_or(i64::MAX);
        options.retain(|option| option.end().revision <= limit);
    }
    options.sort_by_cached_key(|option| Reverse(option.end().revision));
    let mut options = options.into_iter();
    if let Some(mut best) = options.next() {
        best.replays.extend(options.flat_map(|option| option.replays));
        best.rank();
        return Answer::Chosen(best);
    }
    Answer::None(match earliest.zip(selection.at) {
        Some((first, at)) => {
            format!("no backup reaches back to {at}: the earliest state is {}", describe_state(first.revision, first.time))
        }
        None if members.is_empty() && !all.is_empty() => {
            let names = Vec::from_iter(all.iter().map(|member| member[0].full.member.as_str())).join(", ");
            format!("there is no backup with this member's name: it has the backups of {names}")
        }
        None => "it has no such scheduled backup".to_owned(),
    })
}

/// Whether one member has saved a much lower revision long after another, as in a cluster that was set up anew.
fn contradict_each_other(options: &[Choice<'_>]) -> bool {
    let ends = Vec::from_iter(options.iter().map(Choice::end));
    let is_later = |one: &BackupFile, other: &BackupFile| unix_secs(one.time) > unix_secs(other.time) + USUAL_MISS.as_secs();
    ends.iter().any(|one| ends.iter().any(|other| is_later(one, other) && is_far_behind(one.revision, other.revision)))
}

/// The members whose backups could be meant, and whether they are known to form one cluster.
fn scope<'t>(all: &[&'t [Chain]], selection: &Selection, asker: &Asker) -> (Vec<&'t [Chain]>, bool) {
    let names = if selection.member.is_some() { selection.member.as_slice() } else { &asker.members };
    let is_named = |member: &&[Chain]| names.iter().any(|name| member[0].full.member == *name || member[0].full.is_of(name));
    let (own, foreign): (Vec<&[Chain]>, Vec<&[Chain]>) = all.iter().copied().partition(is_named);
    // A reinstalled board may have another host name.
    let may_be_own = |other: &&[Chain]| own.iter().all(|own| guess::may_be_predecessor(other, own));
    if selection.member.is_none() && foreign.iter().any(may_be_own) { (all.to_vec(), all.len() == 1) } else { (own, true) }
}

/// The histories of one member that could be meant, oldest first.
fn candidates<'t>(histories: &[History<'t>], at: Option<At>, asker: &Asker, now: SystemTime) -> Vec<History<'t>> {
    let used = preferring(histories.to_vec(), &|history| !history.is_blank());
    let only = |all: &[History<'t>], is_kept: &dyn Fn(History<'t>) -> bool| {
        Vec::from_iter(all.iter().copied().filter(|history| is_kept(*history)))
    };
    let is_last = |all: &[History<'t>], history| !all.iter().any(|later| later.follows(history));
    let is_replaced = |all: &[History<'t>], history| all.iter().any(|later| later.replaces(history));
    match at {
        None => {
            let is_damaged = |history: History<'_>| history.0.iter().any(|chain| Some(&chain.full) == asker.damaged.as_ref());
            preferring(only(&used, &|history| !is_replaced(&used, history)), &is_damaged)
        }
        Some(At::Time(time)) => {
            let had_begun = |history: History<'_>| {
                let has_expired =
                    !history.oldest().is_first() && history.lineage().is_some_and(|lineage| lineage.began < unix_secs(time));
                has_expired || Located::find(history, time, now).is_reached()
            };
            let begun = only(&used, &had_begun);
            only(&begun, &|history| is_last(&begun, history))
        }
        Some(At::Revision(revision)) => {
            // A store that may still run has revisions beyond its backups, and a history's first backups may have expired.
            let has_begun = |history: History<'_>| history.first_revision() <= revision;
            let begun = only(&used, &has_begun);
            let spanning = only(&begun, &|history| revision <= history.highest_revision() || is_last(&used, history));
            if spanning.is_empty() { only(&begun, &|history| !is_replaced(&begun, history)) } else { spanning }
        }
    }
}

/// Keeps the preferred histories, if there are any.
fn preferring<'t>(mut histories: Vec<History<'t>>, is_preferred: &dyn Fn(History<'t>) -> bool) -> Vec<History<'t>> {
    if histories.iter().any(|history| is_preferred(*history)) {
        histories.retain(|history| is_preferred(*history));
    }
    histories
}

/// The state of `history` at a moment, unless its backups begin later. `all` are the histories of its member.
fn within<'t>(history: History<'t>, all: &[History<'t>], at: Option<At>, now: SystemTime) -> Option<Choice<'t>> {
    let mut warnings = Vec::new();
    let replays: Vec<(&Chain, Stop)> = match at {
        None => history.0.iter().map(|chain| (chain, Stop::End)).collect(),
        Some(At::Revision(revision)) => history
            .0
            .iter()
            .filter(|chain| chain.full.revision <= revision)
            .map(|chain| (chain, Stop::Revision(revision)))
            .collect(),
        Some(at @ At::Time(time)) => {
            if time > now {
                warnings.push(format!("{at} is in the future: it is now {}. Check the time zone and the clock", At::Time(now)));
            }
            let doubtful = all.iter().rev().take_while(|later| later.number() >= history.number());
            if let Some((other, state)) =
                doubtful.filter_map(|other| Some((other, Located::find(*other, time, now).doubtful?))).next()
            {
                warnings.push(format!(
                    "a clock was wrong: {} follows a state with a later date, and is left out. To select it: --history {} --at {}",
                    describe_state(state.revision, state.time),
                    other.number(),
                    state.revision
                ));
            }
            let located = Located::find(history, time, now);
            history.0.iter().filter_map(|chain| Some((chain, located.stop(chain)?))).collect()
        }
    };
    let mut choice = Choice { history, replays, at, warnings };
    choice.rank();
    Some(choice).filter(|choice| !choice.replays.is_empty())
}
