//! Counts and digests the rows of a source, and checks that a converted store has the same ones.

use std::collections::{BTreeMap, BTreeSet};

use super::Summary;
use super::space::Footprint;
use crate::backup::Progress;
use crate::error::Fault;
use crate::host::crc32c::{crc32c, crc32c_append};
use crate::mvcc::{Revision, RowFields, encode_row};
use crate::server::offline::Verified;

/// Bytes of rows that are read from the converted store at a time.
const BATCH_BYTES: usize = 128 << 10;

/// Receives rows in revision order.
pub(super) type RowVisitor<'a> = &'a mut dyn FnMut(Revision, RowFields<'_>) -> Result<(), Fault>;

/// The number and the summed checksums of the rows that clients can read: those above the compacted
/// revision, and the puts that are visible at it. Each checksum covers the row's revision, so the
/// sum need not depend on their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Digest {
    rows: u64,
    sum: u64,
}

impl Digest {
    fn add(&mut self, checksum: u32) {
        self.rows += 1;
        self.sum = self.sum.wrapping_add(checksum.into());
    }
}

/// The state of one key, derived from the source's rows.
#[derive(Default)]
struct KeyState {
    /// Checksum of the put that is visible at the compacted revision.
    at_compaction: Option<u32>,
    is_live: bool,
}

/// The state that a conversion must produce.
pub(super) struct Survey {
    revision: i64,
    compacted: i64,
    leases: BTreeSet<i64>,
    keys: usize,
    footprint: Footprint,
    digest: Digest,
}

impl Survey {
    /// Surveys the rows that `scan` yields. `compacted` is -1 if the store was never compacted.
    pub fn take(
        compacted: i64,
        leases: BTreeSet<i64>,
        scan: impl FnOnce(RowVisitor<'_>) -> Result<(), Fault>,
    ) -> Result<Survey, Fault> {
        let mut last = 1;
        let mut footprint = Footprint::default();
        let mut digest = Digest::default();
        let mut keys: BTreeMap<Box<[u8]>, KeyState> = BTreeMap::new();
        scan(&mut |revision, row| {
            last = last.max(revision.main);
            footprint.add_row(encode_row(&row).len());
            let checksum = checksum(revision, row, &leases);
            let key = keys.entry(row.key.into()).or_default();
            key.is_live = !row.is_tombstone();
            if revision.main > compacted {
                digest.add(checksum);
            } else {
                key.at_compaction = key.is_live.then_some(checksum);
            }
            // A long history has millions of deleted keys, such as Kubernetes's Events.
            if !key.is_live && key.at_compaction.is_none() {
                keys.remove(row.key);
            }
            Ok(())
        })?;
        for checksum in keys.values().filter_map(|key| key.at_compaction) {
            digest.add(checksum);
        }
        let keys = keys.values().filter(|key| key.is_live).count();
        Ok(Survey { revision: last.max(compacted), compacted, leases, keys, footprint, digest })
    }

    /// Raises the store's revision to `revision`, for a source whose newest revisions have no row.
    pub fn at_least(self, revision: i64) -> Survey {
        Survey { revision: self.revision.max(revision), ..self }
    }

    /// The figures for the operator.
    pub fn summary(&self, description: &str, notes: Vec<String>) -> Summary {
        Summary {
            description: description.to_owned(),
            revision: self.revision,
            compacted: self.compacted,
            keys: self.keys,
            leases: self.leases.len(),
            store_bytes: self.footprint.bytes(),
            notes,
        }
    }

    /// Fails unless the converted store has the surveyed revisions, keys, leases and rows.
    pub fn compare(&self, converted: &mut Verified, progress: Progress<'_>) -> Result<(), Fault> {
        let mut digest = Digest::default();
        let mut done = 0;
        let mut has_more = true;
        while has_more {
            // The store has already dropped the rows that the compaction supersedes.
            has_more = converted.view.keyspace.page(BATCH_BYTES, |revision, bytes| {
                let row = RowFields::parse(bytes).expect("the store validates its rows");
                if revision.main > self.compacted || !row.is_tombstone() {
                    digest.add(checksum(revision, row, &self.leases));
                }
                done += bytes.len() as u64;
            })?;
            progress("Comparing", done, self.footprint.bytes());
        }
        let leases: BTreeSet<i64> = converted.view.leases.iter().map(|lease| lease.id.0).collect();
        let checks = [
            ("revision", converted.stats.current == self.revision),
            ("compacted revision", converted.stats.compacted == self.compacted),
            ("number of keys", converted.stats.keys == self.keys),
            ("leases", leases == self.leases),
            ("key-values", digest == self.digest),
        ];
        match checks.iter().find(|(_, is_equal)| !is_equal) {
            None => Ok(()),
            Some((what, _)) => Err(Fault::new(format!(
                "the result differs from the source in its {what}. Make sure that nothing writes to the source, check the disk, \
                 and run the command again"
            ))),
        }
    }
}

/// A missing lease counts as none, because the conversion detaches a live key from it.
fn checksum(revision: Revision, row: RowFields<'_>, leases: &BTreeSet<i64>) -> u32 {
    let lease = if leases.contains(&row.lease) { row.lease } else { 0 };
    let numbers = [row.create_revision, row.mod_revision, row.version, lease, row.key.len() as i64]
        .map(i64::to_be_bytes);
    [numbers.as_flattened(), row.key, row.value]
        .into_iter()
        .fold(crc32c(&revision.to_key()), crc32c_append)
}
