//! Decides whether a store still continues its backups, and what its next one records. This module
//! does no I/O.
//!
//! A store leaves its history if that has later backups that it does not know, a higher revision,
//! another write at the log's end, or a revision that the store has skipped after a power cut
//! (`docs/durability.md`). With relaxed durability, a loss of up to 1000 revisions within one
//! `--relaxed-interval` does not count.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use super::changes::Chain;
use super::ledger::Ledger;
use super::lineage::{Fingerprint, Handover, Lineage, MAX_EARLIER, MAX_PEERS, Origin, VERSION};
use super::names::{BackupFile, MAX_CLOCK_LAG_SECS, next_sequence, portable, unix_secs};
use crate::host::MIN_VALID_UNIX_TIME;
use crate::server::{MAX_UNSYNCED, Skip};

/// The facts about a store that [`Succession::claim`] compares with its backups.
pub struct Standing<'a> {
    /// The store's revision when it last may have gone back in time.
    pub revision: i64,
    /// The log has found another write at its last revision.
    pub has_diverged: bool,
    /// For how long a write may stay unsynced, if the store has relaxed durability.
    pub relaxed: Option<Duration>,
    pub destination: &'a str,
    /// The result of [`Ledger::last_before_rename`].
    pub last_before_rename: Option<String>,
}

/// The facts about the state that is about to be backed up.
pub struct NextState {
    pub revision: i64,
    pub is_empty: bool,
    /// The names of the other members. That of one which has never started is empty.
    pub peers: Vec<String>,
    pub kubernetes: Option<Fingerprint>,
    pub now: SystemTime,
    /// `--backup-interval`
    pub interval: Duration,
    /// The monotonic time since the last scheduled backup, or since startup.
    pub waited: Duration,
    pub random: u64,
}

/// The chains with one member's name, oldest first.
pub struct Succession {
    /// Those that this store continues, with their lineage.
    pub own: Vec<Chain>,
    pub others: Vec<Chain>,
    last_before_rename: Option<String>,
}

impl Succession {
    /// Finds this store's chains among `all`. If the store lacks writes that they have, it gives
    /// them up in `ledger`. It then never removes them, and begins a new history. So does a member
    /// that returns to an earlier name, so that no history has a hole.
    pub fn claim(ledger: &mut Ledger, all: Vec<Chain>, store: &Standing<'_>) -> Succession {
        let is_renamed = store.last_before_rename.is_some();
        let reverted = if is_renamed { None } else { reversion(ledger, &all, store) };
        if is_renamed || reverted.is_some() {
            for chain in &all {
                ledger.forget(&chain.full.name);
            }
        }
        if let Some(origin) = reverted {
            ledger.set_origin(origin);
            ledger.last = None;
        }
        let (mut own, others): (Vec<Chain>, _) =
            all.into_iter().partition(|chain| ledger.has(&chain.full));
        for chain in &mut own {
            chain.lineage = ledger.lineage(&chain.full).cloned();
        }
        Succession { own, others, last_before_rename: store.last_before_rename.clone() }
    }

    /// The revision to which the store has gone back, and the chain with the later writes, while
    /// the destination has that.
    pub fn abandoned(&self, ledger: &Ledger) -> Option<(i64, &Chain)> {
        let recorded = self.own.last().and_then(|chain| chain.lineage.as_ref());
        let Origin::Reverted { revision, left } =
            recorded.map_or_else(|| ledger.origin(), |lineage| lineage.origin.clone())
        else {
            return None;
        };
        Some((revision, self.others.iter().find(|chain| chain.full.name == left)?))
    }

    /// The sequence number and the lineage of the next backup.
    pub fn next(&self, ledger: &Ledger, state: &NextState) -> (u64, Lineage) {
        let previous = self.own.last();
        let recorded = previous.and_then(|chain| chain.lineage.as_ref());
        let last =
            self.others.last().into_iter().chain(previous).map(|chain| chain.full.clone()).max();
        let sequence = next_sequence(previous.map(|chain| &chain.full), last.as_slice());
        let now = unix_secs(state.now);
        // A clock that is unset or behind must not use up the places, nor keep them from rotating.
        let is_due = |last: &Chain| {
            let date = unix_secs(last.full.time)
                .max(last.lineage.as_ref().map_or(0, |lineage| lineage.follows));
            state.waited >= state.interval || now.saturating_sub(date) >= state.interval.as_secs()
        };
        let is_scheduled = self.own.iter().rfind(|chain| chain.is_scheduled()).is_none_or(is_due);
        let preceding = if previous.is_some() { &self.own } else { &self.others };
        // Early chains may be thinned out, and their dates with them.
        let inherited = recorded.filter(|_| !is_scheduled).map_or(0, |lineage| lineage.follows);
        let follows = latest_date(preceding, now).max(inherited);
        let continues = self.first_unsaved_skip(ledger).map_or(state.revision, |skip| skip.from);
        let history = recorded
            .cloned()
            .unwrap_or_else(|| self.begin_history(ledger, state, now.max(follows), continues));
        let peers = state
            .peers
            .iter()
            .filter(|name| !name.is_empty())
            .take(MAX_PEERS)
            .map(|name| portable(name))
            .collect();
        let NextState { is_empty, kubernetes, .. } = *state;
        (
            sequence,
            Lineage { continues, follows, is_scheduled, is_empty, kubernetes, peers, ..history },
        )
    }

    /// The store's first skip since its last full backup. After a rename, those do not count that
    /// the log of the earlier name has continued across.
    fn first_unsaved_skip<'l>(&self, ledger: &'l Ledger) -> Option<&'l Skip> {
        let is_last = |chain: &&Chain| Some(&chain.full.name) == self.last_before_rename.as_ref();
        let saved = self.others.iter().find(is_last).map_or(0, Chain::highest_revision);
        ledger.skips.iter().find(|skip| skip.to > saved)
    }

    fn begin_history(
        &self,
        ledger: &Ledger,
        state: &NextState,
        began: u64,
        continues: i64,
    ) -> Lineage {
        let mut earlier = BTreeMap::new();
        for chain in &self.others {
            let highest = earlier.entry(chain.full.history()).or_default();
            *highest = chain.highest_revision().max(*highest);
        }
        let earlier = earlier.into_iter().rev().take(MAX_EARLIER).collect();
        let (origin, began) = match self.own.first() {
            Some(oldest) => (Origin::Unrecorded, unix_secs(oldest.full.time)),
            // Only a store that has just got its state. A cluster that began afresh may have
            // overtaken the lost one since.
            None if !state.peers.is_empty() && ledger.last.is_none() => {
                (Origin::Replicated { revision: state.revision }, began)
            }
            None => (ledger.origin(), began),
        };
        let handover = match (self.last_before_rename.clone(), ledger.converted_at) {
            (Some(last), _) => Handover::Renamed { revision: continues, last },
            (None, Some(revision)) if origin == Origin::Fresh => Handover::Converted { revision },
            (None, _) => Handover::None,
        };
        Lineage {
            version: VERSION,
            store: state.random,
            origin,
            began,
            earlier,
            continues: 0,
            follows: 0,
            is_scheduled: true,
            is_empty: false,
            handover: Some(handover),
            kubernetes: None,
            peers: Vec::new(),
            ephemeral_since: None,
        }
    }
}

/// The latest date in `chains`, apart from those far beyond both the clock and most others. A new
/// card's clock may be years behind.
fn latest_date(chains: &[Chain], now: u64) -> u64 {
    let dates = chains.iter().flat_map(Chain::states).map(|state| unix_secs(state.time));
    let mut dates = Vec::from_iter(dates.filter(|date| *date >= MIN_VALID_UNIX_TIME.as_secs()));
    dates.sort_unstable();
    let horizon =
        dates.get(dates.len().saturating_sub(1) / 2).map_or(now, |median| now.max(*median))
            + MAX_CLOCK_LAG_SECS;
    dates.into_iter().rfind(|date| *date <= horizon).unwrap_or(0)
}

/// The store's new origin, if its history in the destination has writes that the store lacks.
fn reversion(ledger: &Ledger, all: &[Chain], store: &Standing<'_>) -> Option<Origin> {
    let present = all.iter().map(|chain| &chain.full).rfind(|full| ledger.has(full));
    // The image of a card may be so old that all its backups have expired.
    let last =
        ledger.last.as_ref().filter(|last| last.destination.as_deref() == Some(store.destination));
    let known = present.cloned().or_else(|| BackupFile::parse(&last?.name, 0))?;
    let is_later = |full: &BackupFile| {
        full.history() == known.history()
            && full.sequence >= known.sequence
            && full.revision >= known.revision
    };
    let later: Vec<&Chain> = all.iter().filter(|chain| is_later(&chain.full)).collect();
    let newest = *later.last()?;
    let highest = newest.highest_revision();
    let is_continued = newest.full.sequence > known.sequence;
    let skip = ledger
        .skips
        .iter()
        .find(|skip| skip.hides(highest) || is_continued && skip.to > known.revision);
    // The owner has agreed that a power cut takes the last relaxed writes, some of which the log
    // may have.
    let is_expected = skip.zip(store.relaxed).is_some_and(|(skip, relaxed)| {
        let lost: Vec<u64> = newest
            .states()
            .filter(|state| state.revision > skip.from)
            .map(|state| unix_secs(state.time))
            .collect();
        highest - skip.from <= MAX_UNSYNCED.into()
            && lost.iter().all(|time| time.abs_diff(lost[0]) <= relaxed.as_secs() + 1)
    });
    let is_behind = match (is_continued, present.is_some()) {
        (true, _) => true,
        (false, false) => false,
        (false, true) => {
            let has_lost_writes = skip.is_some() && !is_expected;
            store.has_diverged || store.revision < highest || has_lost_writes
        }
    };
    let revision = skip.map_or(store.revision, |skip| skip.from);
    is_behind.then(|| match ledger.skips.iter().rfind(|skip| skip.is_deliberate) {
        Some(restore) => Origin::Restored { from: revision, to: restore.to },
        None => Origin::Reverted { revision, left: newest.full.name.clone() },
    })
}
