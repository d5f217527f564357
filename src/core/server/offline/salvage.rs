//! Finds the newest consistent state in a corrupt data directory, and what it lacks.
//!
//! A state is consistent if the member once had exactly those keys. Each usable base is combined
//! with as much of the WAL as is readable after it, and the highest revision wins. The bases are
//! the checkpoint, each [`Commit`] that is left in its file, and an empty store. A checkpoint with
//! unreadable rows is rolled back to before the first of them, which works only down to the
//! compacted revision.
//!
//! # What is salvaged
//!
//! `verify --salvage` and `bramble restore` recover this much, depending on where the corruption
//! is:
//!
//! - **In the WAL:** everything before the first bad frame that the checkpoint does not cover.
//! - **In the checkpoint, where a start would repair it (meta pages, branch pages, and pages that
//!   the last checkpoint wrote):** everything.
//! - **In a value that a later write has replaced and a compaction has removed:** everything.
//! - **In any other row (one revision of a key):** the state just before that revision. If that
//!   state has been compacted, nothing consistent remains; this is the usual case, because
//!   Kubernetes compacts every five minutes.
//! - **The same, with `--allow-gaps`:** every readable row. This is *not consistent*: keys in the
//!   gaps are missing, outdated or undeleted.
//! - **In the first 16 KiB of `db`, without a usable `db.head`:** with `--allow-gaps`, the rows of
//!   all remaining leaf pages. This is *not consistent*: deleted keys may be back.

mod damage;
mod keys;
mod log;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::repair::{Reached, unless_corrupt};
use super::replay::Replay;
use super::{LEASE_CONFIG, StoppedMember};
use crate::backend::{Backend, Commit, DamagedFile, Proof};
use crate::error::{Fault, Remedy};
use crate::lease::LeaseRecord;
use crate::mvcc::Stats;
use crate::plural::counted;
use crate::raft::LogId;
use crate::server::state::{LoadedState, StateView};
use crate::server::storage::checkpoint::Stored;
use damage::Damage;
use keys::KeyList;
use log::Log;
pub(super) use log::describe_tail;

/// TTL of a lease that has to be recreated. Its keys were meant to expire, and their owner gets
/// time to renew.
const RECREATED_LEASE_SECS: i64 = 60;

/// The salvaged state.
pub struct Salvage {
    pub stats: Stats,
    pub view: StateView,
    /// The data that is or may be missing, one phrase per loss. Empty only if everything was
    /// provably recovered.
    pub losses: Vec<String>,
    /// Whether the member has peers, which may have acknowledged later writes.
    pub has_peers: bool,
}

struct Candidate {
    replay: Replay,
    is_consistent: bool,
    /// Whether the state is consistent and includes every checkpoint of which there is a trace, so
    /// that no other base is better.
    is_final: bool,
    /// Orders inconsistent states at the same log position: by proof, then by the number of gaps.
    quality: (Proof, Reverse<usize>),
    losses: Vec<String>,
    keys: KeyList,
}

impl Candidate {
    /// Loads `base`, without replaying the WAL.
    fn load(base: Arc<Backend>, stored: &Stored) -> Result<Candidate, Fault> {
        let mut losses = Vec::new();
        let replay =
            Replay::new(load_recreating_leases(base, stored, &mut losses)?, stored.applied);
        let quality = (Proof::Complete, Reverse(0));
        Ok(Candidate {
            replay,
            is_consistent: true,
            is_final: false,
            quality,
            losses,
            keys: KeyList::default(),
        })
    }

    fn revision(&self) -> i64 {
        self.replay.state.store.current()
    }

    fn is_better_than(&self, other: &Candidate) -> bool {
        let by_revision = |candidate: &Candidate| {
            (candidate.is_final, candidate.revision(), Reverse(candidate.losses.len()))
        };
        // Replaying onto missing rows can change the revision, so such states are compared by log
        // position.
        let by_index = |candidate: &Candidate| {
            (candidate.replay.applied.index, candidate.is_consistent, candidate.quality)
        };
        if self.is_consistent && other.is_consistent {
            by_revision(self) > by_revision(other)
        } else {
            by_index(self) > by_index(other)
        }
    }
}

/// One salvage of a member.
struct Search<'m> {
    member: &'m mut StoppedMember,
    reached: Reached,
    allow_gaps: bool,
    best: Option<Candidate>,
}

impl StoppedMember {
    /// Returns the newest consistent state or, with `allow_gaps`, a newer one that lacks the
    /// unreadable rows.
    pub fn salvage(&mut self, allow_gaps: bool) -> Result<Salvage, Fault> {
        let (cause, remedy) = match allow_gaps {
            true => (
                "nothing can be salvaged: neither the checkpoint nor the start of the WAL is readable",
                "Restore a backup",
            ),
            false => (
                "no consistent state can be salvaged",
                "Restore a backup, or add --allow-gaps to keep every readable key",
            ),
        };
        self.newest_state(allow_gaps)?
            .ok_or_else(|| Fault::new(cause).with_remedy(Remedy::Text(remedy.into())))
    }

    /// Like [`StoppedMember::salvage`], but returns `None` if no state is left.
    pub(super) fn newest_state(&mut self, allow_gaps: bool) -> Result<Option<Salvage>, Fault> {
        let file = unless_corrupt(DamagedFile::open(&self.db))?.flatten();
        let reached = file.as_ref().map(Reached::by).unwrap_or_default();
        let mut search = Search { member: self, reached, allow_gaps, best: None };
        search.consider(|search| {
            search.member.open_checkpoint().and_then(|base| search.intact(base))
        })?;
        for commit in file.iter().flat_map(DamagedFile::commits) {
            search.consider_commit(&commit)?;
        }
        search.consider(|search| {
            search.member.scratch_checkpoint(0)?.into_backend().and_then(|base| search.intact(base))
        })?;
        let Some(Candidate { replay, mut losses, keys, .. }) = search.best else { return Ok(None) };
        losses.extend(keys.describe());
        let has_peers = replay.state.members().voters().count() > 1;
        Ok(Some(Salvage {
            stats: replay.state.store.stats(),
            view: replay.view(),
            losses,
            has_peers,
        }))
    }
}

impl Search<'_> {
    fn is_done(&self) -> bool {
        self.best.as_ref().is_some_and(|best| best.is_final)
    }

    /// Keeps the result of `build` if it is the best so far. A corrupt one is skipped, and so is
    /// one that loses every write.
    fn consider(
        &mut self,
        build: impl FnOnce(&mut Self) -> Result<Candidate, Fault>,
    ) -> Result<(), Fault> {
        if self.is_done() {
            return Ok(());
        }
        let Some(candidate) = unless_corrupt(build(self))? else { return Ok(()) };
        let is_useful = candidate.revision() > 1 || candidate.is_final;
        let is_allowed = candidate.is_consistent || self.allow_gaps;
        if is_useful
            && is_allowed
            && self.best.as_ref().is_none_or(|best| candidate.is_better_than(best))
        {
            self.best = Some(candidate);
        }
        Ok(())
    }

    fn consider_commit(&mut self, commit: &Commit<'_>) -> Result<(), Fault> {
        if self.is_done() {
            return Ok(());
        }
        let Some(damage) = unless_corrupt(Damage::survey(commit))? else { return Ok(()) };
        if self.allow_gaps || damage.is_harmless(i64::MAX) {
            self.consider(|search| search.with_all_rows(commit, &damage))?;
        }
        if let Some(revision) = damage.rollback_revision().filter(|_| !self.allow_gaps) {
            self.consider(|search| search.rolled_back(commit, &damage, revision))?;
        }
        Ok(())
    }

    /// An intact base, and the WAL after it.
    fn intact(&self, base: Arc<Backend>) -> Result<Candidate, Fault> {
        let stored = Stored::read(&base)?;
        let mut candidate = Candidate::load(base, &stored)?;
        Log::of(self.member, &stored)?.replay(&mut candidate, self.reached)?;
        Ok(candidate)
    }

    /// Every readable row of `commit`, and the WAL after it.
    fn with_all_rows(&mut self, commit: &Commit<'_>, damage: &Damage) -> Result<Candidate, Fault> {
        let base = self.copy(commit, damage, None)?;
        let (stored, has_tables) = match unless_corrupt(Stored::read(&base))? {
            Some(stored) if stored.identity.is_some() || damage.is_harmless(0) => (stored, true),
            _ => (Stored::read_partial(&base)?, false),
        };
        let mut candidate = Candidate::load(base, &stored)?;
        let log = Log::of(self.member, &stored)?;
        if damage.is_harmless(i64::MAX)
            || stored.identity.is_some() && !damage.has_outdated_tables()
        {
            log.replay(&mut candidate, self.reached)?;
        } else {
            log.replay_after_row(&mut candidate, damage.last_put())?;
        }
        if !has_tables {
            let loss = "possibly leases, users and roles. Check whether authentication is still enabled after the restore";
            candidate.losses.push(loss.to_owned());
        }
        if !damage.is_harmless(candidate.replay.state.store.stats().compacted) {
            candidate.is_consistent = false;
            candidate.is_final = false;
            damage.report(&mut candidate);
        }
        Ok(candidate)
    }

    /// The rows of `commit` up to `revision`. The WAL does not continue them.
    fn rolled_back(
        &mut self,
        commit: &Commit<'_>,
        damage: &Damage,
        revision: i64,
    ) -> Result<Candidate, Fault> {
        // Loading fails if this falls below the compacted revision.
        let base = self.copy(commit, damage, Some(revision))?;
        let stored = Stored::read(&base)?;
        if stored.identity.is_none() {
            return Err(Fault::corrupt("the checkpoint's position in the log is unreadable"));
        }
        let mut candidate = Candidate::load(base, &stored)?;
        candidate.replay.applied = LogId::default();
        candidate.losses.push(format!(
            "all writes after revision {revision} (--allow-gaps keeps the readable ones)"
        ));
        damage.list_keys_after(commit, revision, &mut candidate.keys)?;
        Log::of(self.member, &stored)?.list_keys_after(stored.applied.index, &mut candidate.keys);
        Ok(candidate)
    }

    fn copy(
        &mut self,
        commit: &Commit<'_>,
        damage: &Damage,
        until: Option<i64>,
    ) -> Result<Arc<Backend>, Fault> {
        let bytes = std::fs::metadata(&self.member.db).map_or(0, |file| file.len());
        damage.copy(commit, until, self.member.scratch_checkpoint(bytes)?)
    }
}

/// A rollback or a gap can bring back keys whose lease was revoked later.
fn load_recreating_leases(
    base: Arc<Backend>,
    stored: &Stored,
    losses: &mut Vec<String>,
) -> Result<LoadedState, Fault> {
    let load =
        |leases| LoadedState::load(base.clone(), leases, stored.tables.clone(), LEASE_CONFIG);
    let loaded = load(stored.leases.clone())?;
    if loaded.missing_leases.is_empty() {
        return Ok(loaded);
    }
    let missing: BTreeSet<_> = loaded.missing_leases.iter().copied().collect();
    drop(loaded);
    losses.push(format!(
        "the TTL of {}, recreated with {RECREATED_LEASE_SECS} seconds",
        counted(missing.len(), "lease")
    ));
    let recreated = missing.into_iter().map(|id| LeaseRecord {
        id,
        ttl_secs: RECREATED_LEASE_SECS,
        remaining_secs: None,
    });
    load(stored.leases.iter().cloned().chain(recreated).collect())
}
