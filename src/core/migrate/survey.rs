//! Counts and digests the rows of a source, and checks that a converted store has the same ones.

use std::collections::{BTreeSet, HashSet};

use super::Summary;
use super::space::Footprint;
use crate::backup::{Progress, read_leases, schema};
use crate::bbolt::Database;
use crate::error::Fault;
use crate::host::crc32c::{crc32c, crc32c_append};
use crate::mvcc::{Revision, RowFields};
use crate::server::offline::LoadedCheckpoint;

/// The number and the summed checksums of some rows. Each checksum covers the row's revision, so
/// the sum need not depend on their order.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Digest {
    rows: u64,
    sum: u64,
}

impl Digest {
    pub fn add(&mut self, revision: Revision, row: &RowFields<'_>) {
        let RowFields { key, create_revision, mod_revision, version, value, lease } = *row;
        let Revision { main, sub } = revision;
        let numbers =
            [main, sub.into(), create_revision, mod_revision, version, lease, key.len() as i64];
        let checksum = crc32c(numbers.map(i64::to_le_bytes).as_flattened());
        let checksum = crc32c_append(crc32c_append(checksum, key), value);
        self.rows += 1;
        self.sum = self.sum.wrapping_add(checksum.into());
    }
}

/// The state that a conversion must produce.
#[derive(Clone, Default)]
pub(super) struct Survey {
    pub revision: i64,
    /// -1 if the store was never compacted.
    pub compacted: i64,
    pub leases: BTreeSet<i64>,
    /// Number of live keys.
    pub keys: usize,
    pub footprint: Footprint,
    /// The checkpoint's size with `--drop-history`, for a source that offers it.
    pub current_bytes: Option<u64>,
    pub digest: Digest,
}

impl Survey {
    /// Reads every row of etcd's `database`.
    pub fn of_etcd(database: &Database, progress: Progress<'_>) -> Result<Survey, Fault> {
        let compacted = schema::compacted(database)?;
        let leases = read_leases(database)?.iter().map(|lease| lease.id.0).collect();
        let mut survey =
            Survey { revision: compacted.max(1), compacted, leases, ..Survey::default() };
        let mut keys = HashSet::<Box<[u8]>>::new();
        let mut done = 0;
        database.scan(schema::KEY, &mut |key, value| {
            done += (key.len() + value.len()) as u64;
            progress("Reading", done, database.size());
            let (key, row) = schema::decode_row(key, value)?;
            survey.revision = survey.revision.max(key.revision.main);
            // An empty row only carries the store's revision.
            if value.is_empty() {
                return Ok(());
            }
            survey.footprint.add_row(value.len());
            survey.digest.add(key.revision, &without_missing_lease(&row, &survey.leases));
            if row.is_tombstone() {
                keys.remove(row.key);
            } else {
                keys.insert(row.key.into());
            }
            Ok(())
        })?;
        Ok(Survey { keys: keys.len(), ..survey })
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

    /// Starts to compare a new checkpoint with the source.
    pub fn compare<'a>(&'a self, progress: Progress<'a>) -> Comparison<'a> {
        Comparison { survey: self, progress, digest: Digest::default(), done: 0 }
    }
}

/// Collects the rows of a new checkpoint while it is loaded.
pub(super) struct Comparison<'a> {
    survey: &'a Survey,
    progress: Progress<'a>,
    digest: Digest,
    done: u64,
}

impl Comparison<'_> {
    pub fn add(&mut self, revision: Revision, row: &RowFields<'_>) {
        self.digest.add(revision, &without_missing_lease(row, &self.survey.leases));
        self.done += (row.key.len() + row.value.len()) as u64;
        (self.progress)("Comparing", self.done, self.survey.footprint.bytes());
    }

    /// Fails unless `converted` has the surveyed revisions, keys, leases and rows.
    pub fn finish(self, converted: &LoadedCheckpoint) -> Result<(), Fault> {
        let survey = self.survey;
        let stats = converted.stats();
        let checks = [
            ("revision", stats.current == survey.revision),
            ("compacted revision", stats.compacted == survey.compacted),
            ("number of keys", stats.keys == survey.keys),
            ("leases", converted.lease_ids() == survey.leases),
            ("key-values", self.digest == survey.digest),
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
fn without_missing_lease<'a>(row: &RowFields<'a>, leases: &BTreeSet<i64>) -> RowFields<'a> {
    let lease = if row.lease != 0 && leases.contains(&row.lease) { row.lease } else { 0 };
    RowFields { lease, ..*row }
}
