//! Finds the chains that lead up to a state, through renames, restores and a member's gaps.

use super::choice::Choice;
use super::history::History;
use super::related_histories::{
    RelatedHistories, is_restored_beyond_end, is_restored_from_end, resumes,
};
use super::scope::{Selection, only};
use crate::backup::changes::Chain;

/// One series of writes. It leaves out a history that a restore has rewound.
pub struct Ancestry<'t> {
    pub histories: Vec<History<'t>>,
    /// Those of the chosen history come first. The others may repeat their writes. Never empty.
    pub chains: Vec<&'t Chain>,
}

impl<'t> Ancestry<'t> {
    /// The ancestry that ends with `choice`, as far as `selection` admits its histories.
    pub fn to(
        choice: &Choice<'t>,
        selection: &Selection,
        related: &RelatedHistories<'t>,
    ) -> Ancestry<'t> {
        let is_selected = |history: History<'t>| {
            selection.history.is_none()
                && selection.member.as_ref().is_none_or(|name| history.is_of(name))
        };
        let has_all_writes = |later: History<'t>, earlier| {
            related.succeeds(later, earlier)
                && (resumes(later, earlier)
                    || is_restored_from_end(later, earlier)
                    || is_restored_beyond_end(later, earlier, &related.all))
        };
        let mut members = vec![choice.history];
        members.extend(only(&related.all, &|peer| {
            peer != choice.history
                && choice
                    .replays
                    .iter()
                    .any(|(chain, _)| chain.full.is_in_history_of(peer.oldest()))
        }));
        let histories = related.closure(members, &|later, earlier| {
            is_selected(earlier) && has_all_writes(later, earlier)
        });
        let chains = histories.iter().flat_map(|history| history.0).collect();
        Ancestry { histories, chains }
    }
}
