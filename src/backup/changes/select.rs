//! Chooses the chain that `snapshot restore` replays.
//!
//! The choice does not depend on the member that is being restored, because all members of a new cluster need the same state.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::at::At;
use super::chain::{Chain, open_full};
use super::replay::Replayed;
use crate::backup::Progress;
use crate::backup::destination::Destination;
use crate::backup::input::{Backup, OpenError, ReadOptions};
use crate::backup::names::{RESTORE_GAP, describe_state};
use crate::error::Fault;

/// The operator's choice among the scheduled backups in a destination. The default is the newest state.
#[derive(Default)]
pub struct Selection {
    pub member: Option<String>,
    pub history: Option<u64>,
    pub at: Option<At>,
}

impl Selection {
    /// Returns the newest selected state that is intact, and a sentence that describes it.
    pub fn open(
        &self,
        destination: &Destination,
        options: ReadOptions<'_>,
        progress: Progress<'_>,
    ) -> Result<(Backup, String), Fault> {
        let chains = self.rank(destination.chains()?)?;
        let mut problems = Vec::new();
        let mut best: Option<(&Chain, Replayed)> = None;
        // Chains overlap, because a log continues while the next full backup is written.
        for chain in &chains {
            let reached = best.as_ref().map_or(0, |(_, best)| best.revision);
            if reached >= chain.end(self.at).revision {
                break;
            }
            let full = open_full(destination, &chain.full, options, progress);
            match full.and_then(|full| chain.replay(destination, full, self.at, options, progress)) {
                Ok(replayed) if replayed.revision > reached => {
                    problems.extend(best.replace((chain, replayed)).and_then(|(_, worse)| worse.shortfall));
                }
                Ok(_) => {}
                Err(OpenError::Unusable(fault)) => problems.push(fault.to_string()),
                Err(error) => return Err(error.into_fault()),
            }
        }
        let (chain, Replayed { mut backup, revision, time, pieces, shortfall, .. }) =
            best.ok_or_else(|| Fault::new(format!("no backup is usable: {}", problems.join("; "))))?;
        let highest = chains.iter().map(Chain::highest_revision).fold(revision, i64::max);
        if highest > revision && (self.at.is_none() || shortfall.is_some()) {
            problems.push(format!("the store had reached revision {highest}, and the changes after {revision} are not restored"));
        }
        backup.warnings.extend(problems);
        let location = destination.locate(&chain.full.name);
        Ok((backup, format!("Restoring {}, from {location} and {pieces} pieces of its log", describe_state(revision, time))))
    }

    /// The chains of one history, the one that reaches furthest first. `chains` are by member and then oldest first.
    fn rank(&self, mut chains: Vec<Chain>) -> Result<Vec<Chain>, Fault> {
        let undecided = |why: &str| Fault::new(format!("{why}. `bramble snapshot list` shows the backups"));
        chains.retain(|chain| self.member.as_ref().is_none_or(|member| chain.full.is_of(member)));
        chains.retain(|chain| self.history.is_none_or(|history| chain.full.history() == history));
        let members = Vec::from_iter(chains.iter().map(|chain| chain.full.member.as_str()).collect::<BTreeSet<_>>());
        if members.len() > 1 {
            return Err(undecided(&format!("it has backups of {}: choose one with --member", members.join(", "))));
        }
        if let Some(at) = self.at {
            chains = at.candidates(chains)?;
        }
        let history = chains.last().ok_or_else(|| undecided("it has no such scheduled backup"))?.full.history();
        let (mut last, earlier): (Vec<Chain>, Vec<Chain>) = chains.into_iter().partition(|chain| chain.full.history() == history);
        // A reinstalled board also begins a history, and may pass the lost one by the revisions that it skips after a power cut.
        let first = &last[0].full;
        let is_succeeded = |chain: &Chain| {
            first.revision.saturating_sub(RESTORE_GAP) > chain.highest_revision() && chain.end(None).time <= first.time
        };
        if !earlier.iter().all(is_succeeded) {
            return Err(undecided("it has backups of several stores with this member's name: choose one with --history"));
        }
        last.sort_by_cached_key(|chain| Reverse((chain.end(self.at).revision, chain.full.sequence)));
        Ok(last)
    }
}
