//! Finds the chains that lead up to a state, through renames, restores and a member's gaps.

use super::choice::Choice;
use super::dates::USUAL_MISS;
use super::history::History;
use super::kinship::{Kinship, is_restored_from_end, resumes};
use super::scope::{Selection, only};
use crate::backup::changes::{Chain, Stop};
use crate::backup::names::unix_secs;

/// One series of writes. It leaves out a history that a restore has rewound.
pub struct Course<'t> {
    pub histories: Vec<History<'t>>,
    /// Ordered by the revisions of their full backups. Never empty.
    pub chains: Vec<&'t Chain>,
}

impl<'t> Course<'t> {
    /// The course that ends with `choice`, as far as `selection` admits its histories.
    pub fn to(choice: &Choice<'t>, selection: &Selection, kinship: &Kinship<'t>) -> Course<'t> {
        let is_selected = |history: History<'t>| {
            selection.history.is_none() && selection.member.as_ref().is_none_or(|name| history.is_of(name))
        };
        let has_all_writes = |later: History<'t>, earlier| {
            kinship.succeeds(later, earlier) && (resumes(later, earlier) || is_restored_from_end(later, earlier))
        };
        let mut members = vec![choice.history];
        members.extend(only(&kinship.all, &|peer| {
            peer != choice.history && choice.replays.iter().any(|(chain, _)| chain.full.is_in_history_of(peer.oldest()))
        }));
        let histories = kinship.closure(members, &|later, earlier| is_selected(earlier) && has_all_writes(later, earlier));
        let mut chains = Vec::from_iter(choice.history.0);
        for history in &histories[1..] {
            let needed = Vec::from_iter(history.0.iter().filter(|chain| fills_gap(chain, &chains)));
            chains.extend(needed);
            chains.sort_by_key(|chain| chain.full.revision);
        }
        Course { histories, chains }
    }
}

/// Whether `chain` has revisions from before `others`, or from a pause between them. Otherwise it is not worth reading.
fn fills_gap(chain: &Chain, others: &[&Chain]) -> bool {
    let is_filled = |pair: &[&Chain]| {
        let end = pair[0].end(Stop::End);
        let next = &pair[1].full;
        let is_pause = !end.is_in_history_of(next) || unix_secs(end.time).abs_diff(unix_secs(next.time)) > USUAL_MISS.as_secs();
        is_pause && end.revision.max(chain.full.revision) < next.revision && chain.highest_revision() > end.revision
    };
    chain.full.revision < others[0].full.revision || others.windows(2).any(is_filled)
}
