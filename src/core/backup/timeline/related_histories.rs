//! Relates histories to each other, whatever their members are called.
//!
//! Every relation needs evidence, because unrelated clusters may share a destination. etcd's
//! cluster id is no evidence: single boards have the same one, and keep it when they grow. Nor does
//! belonging to one cluster order two histories, because a rehearsed restore or a cloned card runs
//! beside its original.
//!
//! # Relations and their evidence
//!
//! - **The same Kubernetes:** the UID of `kube-system`. If a history lacks it: the same carried k3s
//!   token, with its hash of the CA.
//! - **Peers:** each names the other; in the same Kubernetes, one suffices, as do unnamed peers. The
//!   board's configuration also counts.
//! - **Renamed:** the new history names the other's last full backup, and begins at or above its
//!   last revision. If its lineage has no handover: the same Kubernetes and origin, and a later date
//!   and revision.
//! - **Converted again:** the same Kubernetes, converted after the other history's end, at or above
//!   its last revision. If its lineage has no handover, `restore` asks.
//! - **Restored under another name:** it was restored from the other's last revision. In the same
//!   Kubernetes or on a peer, a later date and revision suffice.
//!
//! A history that is renamed, converted again or restored under another name replaces the earlier
//! one, because it continues that one's writes. A rehearsed restore or a cloned card replaces
//! nothing once its original saves another write, because each then has writes that the other
//! lacks. `restore` on a new card then asks which is meant, and a board that runs one of the two
//! stores keeps to its own.

use super::guess::ROUNDING_SECS;
use super::history::History;
use crate::backup::changes::Chain;
use crate::backup::lineage::{Handover, Origin};
use crate::backup::names::BackupFile;

/// The histories in a destination.
pub struct RelatedHistories<'t> {
    /// By member, and then oldest first.
    pub(super) all: Vec<History<'t>>,
    /// Each history with one whose place it has taken.
    successions: Vec<(History<'t>, History<'t>)>,
}

impl<'t> RelatedHistories<'t> {
    /// `chains` are sorted by member, and then oldest first.
    pub fn of(chains: &'t [Chain]) -> RelatedHistories<'t> {
        let all = History::all(chains);
        let pairs = all.iter().flat_map(|later| all.iter().map(|earlier| (*later, *earlier)));
        let successions = pairs
            .filter(|&(later, earlier)| later != earlier && takes_over(later, earlier, &all))
            .collect();
        RelatedHistories { all, successions }
    }

    /// The chains of the clusters to which the backups that match `is_known` belong.
    pub fn related_chains(&self, is_known: &dyn Fn(&BackupFile) -> bool) -> Vec<&'t Chain> {
        let family = self.family(
            self.all.iter().copied().filter(|history| is_known(history.oldest())).collect(),
        );
        self.all
            .iter()
            .filter(|history| family.contains(history))
            .flat_map(|history| history.0)
            .collect()
    }

    /// The history that has last taken the place of `history`, directly or not.
    pub(crate) fn last_successor(&self, history: History<'t>) -> Option<History<'t>> {
        let line = self.closure(vec![history], &|earlier, later| self.succeeds(later, earlier));
        line.into_iter().skip(1).max_by_key(|later| later.highest_revision())
    }

    /// Whether `later` has taken the place of `earlier` on purpose.
    pub(super) fn succeeds(&self, later: History<'t>, earlier: History<'t>) -> bool {
        self.successions.contains(&(later, earlier))
    }

    pub(super) fn is_superseded(&self, history: History<'t>) -> bool {
        self.successions.iter().any(|(_, earlier)| *earlier == history)
    }

    /// The histories of other members whose place `history` has taken.
    pub(super) fn predecessors(&self, history: History<'t>) -> Vec<History<'t>> {
        self.all
            .iter()
            .copied()
            .filter(|other| other.member() != history.member() && self.succeeds(history, *other))
            .collect()
    }

    /// `known`, and all histories that may belong to the same cluster as one of them.
    pub(super) fn family(&self, known: Vec<History<'t>>) -> Vec<History<'t>> {
        let descends = |later: History<'t>, earlier| {
            self.succeeds(later, earlier) || is_renamed_from(later, earlier)
        };
        self.closure(known, &|a, b| {
            is_same_cluster(a, b).unwrap_or_else(|| {
                a.member() == b.member() || descends(a, b) || descends(b, a) || are_peers(a, b)
            })
        })
    }

    /// `found`, followed by all histories that repeated steps lead to.
    pub(super) fn closure(
        &self,
        mut found: Vec<History<'t>>,
        is_step: &dyn Fn(History<'t>, History<'t>) -> bool,
    ) -> Vec<History<'t>> {
        let mut visited = 0;
        while let Some(&from) = found.get(visited) {
            visited += 1;
            for &to in &self.all {
                if !found.contains(&to) && is_step(from, to) {
                    found.push(to);
                }
            }
        }
        found
    }
}

/// Whether both histories hold the same Kubernetes cluster. `None` if that is unknown: different
/// tokens may be a rotation.
pub fn is_same_cluster(a: History<'_>, b: History<'_>) -> Option<bool> {
    let uid = |history: History<'_>| {
        history.0.iter().rev().find_map(|chain| chain.lineage.as_ref()?.kubernetes)
    };
    match uid(a).zip(uid(b)) {
        Some((a, b)) => Some(a == b),
        None => {
            a.0.iter()
                .any(|one| one.token.is_some() && b.0.iter().any(|other| other.token == one.token))
                .then_some(true)
        }
    }
}

/// Whether Raft has given both members the same writes.
pub fn are_peers(a: History<'_>, b: History<'_>) -> bool {
    if a.member() == b.member() || is_restored_beyond(a, b) || is_restored_beyond(b, a) {
        return false;
    }
    match is_same_cluster(a, b) {
        // The last full backup of one may precede the other's joining.
        Some(true) => {
            names_as_peer(a, b)
                || names_as_peer(b, a)
                || a.0.iter().chain(b.0).any(|chain| chain.has_unnamed_peers)
        }
        Some(false) => false,
        None => names_as_peer(a, b) && names_as_peer(b, a),
    }
}

/// Whether `later` has all the writes of `earlier` and continues its revisions, after a rename, a
/// second conversion or a rejoin.
pub fn resumes(later: History<'_>, earlier: History<'_>) -> bool {
    if matches!(later.origin(), Some(Origin::Replicated { .. })) && later.replaces(earlier) {
        return is_same_cluster(later, earlier) != Some(false);
    }
    let continues_from = |revision: i64| {
        is_same_cluster(later, earlier) == Some(true)
            && revision >= earlier.highest_revision()
            && begins_after(later, earlier)
    };
    match later.handover() {
        // An old image of the card does not know the later backups.
        Some(Handover::Renamed { revision, last }) => {
            earlier.0.last().is_some_and(|chain| chain.full.name == *last)
                && *revision >= earlier.highest_revision()
        }
        Some(Handover::Converted { revision }) => continues_from(*revision),
        Some(Handover::None) => false,
        // A lineage without a handover repeats the store's origin under the new name.
        None => {
            let may_be_renamed =
                later.member() != earlier.member() && later.origin() == earlier.origin();
            let first = later.0[0].lineage.as_ref();
            may_be_renamed
                && first.is_some_and(|lineage| continues_from(lineage.continues))
                && !are_peers(later, earlier)
        }
    }
}

/// Whether `later` was restored from the revision at which `earlier` ends.
pub fn is_restored_from_end(later: History<'_>, earlier: History<'_>) -> bool {
    matches!(later.origin(), Some(Origin::Restored { from, .. }) if *from == earlier.highest_revision())
}

/// Whether `later` was restored from a state that continues `earlier`, but is in no backup of `all`:
/// from the WAL, or from the snapshot in k3s's `server/db`.
pub fn is_restored_beyond_end(
    later: History<'_>,
    earlier: History<'_>,
    all: &[History<'_>],
) -> bool {
    let Some(&Origin::Restored { from, .. }) = later.origin() else { return false };
    let end = earlier.highest_revision();
    let is_nearer =
        |other: &History<'_>| other.highest_revision() > end && other.first_revision() <= from;
    from > end && is_same_cluster(later, earlier) != Some(false) && !all.iter().any(is_nearer)
}

/// Decides [`RelatedHistories::succeeds`].
fn takes_over(later: History<'_>, earlier: History<'_>, all: &[History<'_>]) -> bool {
    if later.replaces(earlier) && !has_borrowed_name(later, earlier, all) || resumes(later, earlier)
    {
        return true;
    }
    let is_beyond = later
        .origin()
        .is_some_and(|origin| origin.supersedes(earlier.highest_revision().saturating_add(1)));
    if later.member() == earlier.member() || !is_beyond || are_peers(later, earlier) {
        return false;
    }
    match is_same_cluster(later, earlier) {
        Some(is_same) => {
            is_same && (is_restored_from_end(later, earlier) || begins_after(later, earlier))
        }
        None => {
            // An equal revision is no evidence if a history with the member's own name explains it.
            let spans = |own: &History<'_>| {
                (own.first_revision()..=own.highest_revision())
                    .contains(&earlier.highest_revision())
            };
            let is_explained =
                || all.iter().any(|own| own.member() == later.member() && spans(own));
            let is_source = is_restored_from_end(later, earlier) && !is_explained();
            is_source || names_as_peer(earlier, later) && begins_after(later, earlier)
        }
    }
}

/// Whether `later` came from another member, to a name that the cluster of `earlier` uses. All new
/// cards have the same host name.
fn has_borrowed_name(later: History<'_>, earlier: History<'_>, all: &[History<'_>]) -> bool {
    let relatives = || all.iter().filter(|other| is_same_cluster(later, **other) == Some(true));
    is_same_cluster(later, earlier) == Some(false)
        && relatives().any(|other| other.member() != later.member())
        && !relatives()
            .any(|other| other.member() == later.member() && other.number() < earlier.number())
}

/// Whether `earlier` had saved its last state when `later` began. Between two members, only the
/// dates can tell.
fn begins_after(later: History<'_>, earlier: History<'_>) -> bool {
    if later.member() == earlier.member() {
        return later.follows(earlier);
    }
    earlier.began() <= later.began()
        && earlier.ended() <= later.began().saturating_add(ROUNDING_SECS)
}

fn is_restored_beyond(later: History<'_>, earlier: History<'_>) -> bool {
    matches!(later.origin(), Some(Origin::Restored { to, .. }) if *to > earlier.highest_revision())
}

fn is_renamed_from(later: History<'_>, earlier: History<'_>) -> bool {
    let Some(Handover::Renamed { last, .. }) = later.handover() else { return false };
    earlier.0.iter().any(|chain| chain.full.name == *last)
}

fn names_as_peer(history: History<'_>, peer: History<'_>) -> bool {
    history
        .0
        .iter()
        .filter_map(|chain| chain.lineage.as_ref())
        .any(|lineage| lineage.peers.iter().any(|name| name == peer.member()))
}
