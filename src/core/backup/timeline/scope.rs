//! Finds the histories that a query concerns. The requester's name only says where to start
//! looking.
//!
//! A reader starts from the histories with its board's names, and adds all related ones. An
//! unrelated history causes a question in these cases:
//!
//! - The board's names have no backups, or only replaced ones, and the destination has several
//!   clusters.
//! - It is far ahead in revisions, and from another period.
//! - The board's store has no backups there, and that history ends over three minutes later, or
//!   both later and far ahead.
//!
//! `--member` settles the question, and the reader warns if the cluster has clearly newer backups.
//! `undo` and `registry deleted` read back through renames, conversions and restores of the newest
//! state, and fill a member's gaps from its peers.

use super::at::At;
use super::dates::USUAL_MISS;
use super::guess::{self, ROUNDING_SECS};
use super::history::History;
use super::related_histories::RelatedHistories;
use crate::backup::ledger::Ledger;
use crate::backup::names::{BackupFile, is_far_behind};
use crate::config::Config;

/// The operator's flags. The default selects the newest state.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Selection {
    pub member: Option<String>,
    pub history: Option<u64>,
    pub at: Option<At>,
}

/// The knowledge of the board that asks.
#[derive(Default)]
pub struct Requester {
    /// The name of its member.
    pub name: Option<String>,
    /// The names of the other members in its configuration.
    pub peers: Vec<String>,
    /// The last backup that its store has written.
    pub written: Option<BackupFile>,
    /// That store needs a repair.
    pub is_damaged: bool,
}

impl Requester {
    /// The board whose member has `config`, and whose store has `ledger`.
    pub fn of(config: &Config, ledger: &Ledger) -> Requester {
        let peers = config
            .initial_cluster
            .iter()
            .map(|(name, _)| name.clone())
            .filter(|name| *name != config.name)
            .collect();
        Requester {
            name: Some(config.name.clone()),
            peers,
            written: ledger.last_file(),
            is_damaged: false,
        }
    }

    /// Whether `history` has the name of the board or of one of its peers.
    pub(super) fn names(&self, history: History<'_>) -> bool {
        self.name.iter().chain(&self.peers).any(|name| history.is_of(name))
    }

    pub(super) fn has_written(&self, history: History<'_>) -> bool {
        self.written
            .as_ref()
            .is_some_and(|written| history.0.iter().any(|chain| chain.full.name == written.name))
    }
}

/// The histories that could be meant.
pub struct Scope<'t> {
    /// By member, and then oldest first.
    pub histories: Vec<History<'t>>,
    /// Some of them are not known to belong to the same cluster as the others.
    pub has_strangers: bool,
}

impl<'t> Scope<'t> {
    pub fn of(
        related: &RelatedHistories<'t>,
        selection: &Selection,
        requester: &Requester,
    ) -> Scope<'t> {
        let mut scope = match &selection.member {
            Some(name) => Scope {
                histories: only(&related.all, &|history| history.is_of(name)),
                has_strangers: false,
            },
            None => Scope::of_cluster(related, requester),
        };
        if let Some(number) = selection.history {
            // Each member numbers its own histories.
            if !scope.has_strangers {
                scope.histories = preferring(&scope.histories, &|history| requester.names(history));
            }
            scope.histories.retain(|history| history.number() == number);
        }
        Scope { histories: preferring(&scope.histories, &|history| !history.is_blank()), ..scope }
    }

    fn of_cluster(related: &RelatedHistories<'t>, requester: &Requester) -> Scope<'t> {
        let own = only(&related.all, &|history| {
            requester.names(history) || requester.has_written(history)
        });
        let current =
            only(&related.all, &|history| !history.is_blank() && !related.is_superseded(history));
        if own.is_empty() {
            let family = related.family(only(&related.all, &|history| {
                current.first().is_some_and(|first| first.member() == history.member())
            }));
            return Scope {
                histories: related.all.clone(),
                has_strangers: current.iter().any(|other| !family.contains(other)),
            };
        }
        // A store that has backups here knows its cluster, whereas a new card may have any name.
        let is_new_card = !own.iter().any(|history| requester.has_written(*history));
        // Every new card boots with the same name, which any of the clusters may have had for a
        // while.
        let has_former_name =
            is_new_card && own.iter().all(|history| related.is_superseded(*history));
        let family = related.family(own);
        let used = only(&family, &|history| !history.is_blank());
        let may_be_predecessor = |other: History<'t>, own: History<'t>| {
            let has_run_beside =
                related.all.iter().any(|any| any.member() == other.member() && any.overlaps(own));
            !has_run_beside && guess::may_be_predecessor(other.0, own.0)
        };
        let is_rival = |other: History<'t>| {
            let is_newest = is_new_card
                && used
                    .iter()
                    .all(|own| related.is_superseded(*own) || is_clearly_newer(other, *own));
            has_former_name || is_newest || used.iter().all(|own| may_be_predecessor(other, *own))
        };
        let has_strangers = current.iter().any(|other| !family.contains(other) && is_rival(*other));
        Scope {
            histories: only(&related.all, &|history| has_strangers || family.contains(&history)),
            has_strangers,
        }
    }
}

/// Whether `other` ends later than `history`, by more than the logs of two running members differ.
pub fn is_clearly_newer(other: History<'_>, history: History<'_>) -> bool {
    let is_far_ahead = is_far_behind(history.highest_revision(), other.highest_revision());
    other.ended()
        > history.ended() + if is_far_ahead { ROUNDING_SECS } else { USUAL_MISS.as_secs() }
}

/// The histories that match, in their order.
pub fn only<'t>(
    histories: &[History<'t>],
    is_kept: &dyn Fn(History<'t>) -> bool,
) -> Vec<History<'t>> {
    histories.iter().copied().filter(|history| is_kept(*history)).collect()
}

/// The preferred histories, or all if none is.
pub fn preferring<'t>(
    histories: &[History<'t>],
    is_preferred: &dyn Fn(History<'t>) -> bool,
) -> Vec<History<'t>> {
    let preferred = only(histories, is_preferred);
    if preferred.is_empty() { histories.to_vec() } else { preferred }
}
