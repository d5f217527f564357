//! The losses that relaxed durability permits. A power cut may lose the last revisions if every
//! acknowledged or observed change in them is to a relaxed key. Lost revisions are never reused.

use std::collections::BTreeSet;

use bramble::pb::etcdserverpb::LeaseLeasesRequest;

use super::ledger::{Ledger, Write};
use super::rows::Effect;
use super::verify::Found;
use crate::support::Client;

/// A server's relaxed prefixes, and the revisions that it is known to have skipped.
#[derive(Debug, Default)]
pub struct Relaxed {
    /// The key prefixes with relaxed durability.
    pub prefixes: Vec<String>,
    /// Whether the power has failed since the last verification.
    pub power_failed: bool,
    /// Inclusive ranges of revisions that were skipped or lost.
    gaps: Vec<(i64, i64)>,
}

impl Relaxed {
    /// Relaxed durability for the keys with these prefixes.
    pub fn of(prefixes: &[&str]) -> Relaxed {
        Relaxed {
            prefixes: prefixes.iter().map(|prefix| (*prefix).to_owned()).collect(),
            ..Relaxed::default()
        }
    }

    /// The server flags for these settings. Empty if there are no prefixes.
    pub fn flags(&self) -> Vec<String> {
        if self.prefixes.is_empty() {
            return Vec::new();
        }
        // If the last revisions were skipped, only a progress notification ends the verifier's
        // watch.
        let progress = "--watch-progress-notify-interval=100ms".to_owned();
        vec![
            format!("--relaxed-prefixes={}", self.prefixes.join(",")),
            "--relaxed-leases".to_owned(),
            progress,
        ]
    }

    fn is_relaxed(&self, key: &str) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    fn may_lose(&self, write: &Write) -> bool {
        write.success.iter().chain(&write.failure).all(|effect| match effect {
            Effect::Put { key, .. } => self.is_relaxed(key),
            Effect::Delete { from, to } => {
                let prefix = self.prefixes.iter().find(|prefix| from.starts_with(*prefix));
                prefix.is_some_and(|prefix| to.as_ref().is_none_or(|to| to.starts_with(prefix)))
            }
        })
    }

    fn skip(&mut self, first: i64, last: i64) {
        match self.gaps.last_mut().filter(|gap| gap.1 + 1 == first) {
            Some(gap) => gap.1 = last,
            None => self.gaps.push((first, last)),
        }
    }

    /// The first revision at or after `revision` that was not skipped.
    pub fn after_gap(&self, revision: i64) -> i64 {
        self.gaps
            .iter()
            .find(|(first, last)| (*first..=*last).contains(&revision))
            .map_or(revision, |(_, last)| last + 1)
    }

    /// The last revision at or before `revision` that was not skipped.
    pub fn before_gap(&self, revision: i64) -> i64 {
        self.gaps
            .iter()
            .find(|(first, last)| (*first..=*last).contains(&revision))
            .map_or(revision, |(first, _)| first - 1)
    }
}

impl Ledger {
    /// Removes the lost revisions from the ledger, and asserts that each loss is permitted.
    pub(super) fn discard_lost(&mut self, client: &Client, found: &Found) {
        if self.relaxed.prefixes.is_empty() {
            return;
        }
        let known = self.verified.max(found.compacted);
        let kept = (known..)
            .take_while(|revision| *revision == known || found.history.contains_key(revision))
            .last();
        let kept = kept.expect("what is verified is kept");
        let failed = self.relaxed.power_failed;
        let seen = self.seen.0;
        let mut next = kept + 1;
        for revision in
            found.history.range(next..).map(|(revision, _)| *revision).chain([found.revision + 1])
        {
            assert!(
                next == revision || revision > seen,
                "revision {revision} was seen, and {next} before it is lost"
            );
            if next < revision {
                self.relaxed.skip(next, revision - 1);
            }
            next = revision + 1;
        }
        for (_, lost) in self.acknowledged.split_off(&(kept + 1)) {
            assert!(
                failed && self.relaxed.may_lose(&lost.write),
                "acknowledged, and lost: {lost:?}"
            );
            self.tally.lost += 1;
        }
        for (revision, events) in self.history.split_off(&(kept + 1)) {
            let permitted =
                failed && events.iter().all(|event| self.relaxed.is_relaxed(&event.key));
            assert!(permitted, "revision {revision} was seen, and is lost: {events:?}");
        }
        for no_op in
            self.no_ops.extract_if(.., |no_op| no_op.revision > kept && no_op.revision <= seen)
        {
            assert!(
                failed && self.relaxed.may_lose(&no_op.write),
                "a no-op write observed a lost revision: {no_op:?}"
            );
        }
        self.hashes.retain(|hash| hash.revision <= kept || hash.revision > seen);
        // A strict key still has the value that it had at the last surviving revision.
        self.reads
            .retain(|read| !(failed && read.revision > kept && self.relaxed.is_relaxed(&read.key)));
        self.reads
            .iter_mut()
            .filter(|read| read.revision > kept)
            .for_each(|read| read.revision = kept);
        if failed {
            self.tally.cuts += 1;
            let listed: BTreeSet<i64> =
                client.call(&LeaseLeasesRequest {}).leases.iter().map(|lease| lease.id).collect();
            // Grants and revokes may be lost too. A lease with strict keys is checked through those
            // keys.
            self.leases.values_mut().for_each(|lease| lease.pending = true);
            self.gone.retain(|id| !(listed.contains(id) && self.leases.contains_key(id)));
        }
    }
}
