//! Estimates the space that each key prefix uses. The key index gives the number of rows, and a
//! sample gives their size, so that a large store is not read from a slow card in full.

use std::collections::BTreeMap;

use super::Revision;
use super::bulk::BULK_BYTES;
use super::event::HistoryError;
use super::key_index::KeyIndex;
use super::key_range::KeyRange;
use super::store::Store;
use super::stored::STEP_ROWS;
use crate::backend::Table;
use crate::error::Fault;
use crate::metrics::key_prefix;

/// Most prefixes measured separately. Clients choose the keys, so this must be bounded.
const MAX_PREFIXES: usize = 256;
/// Most rows whose size is read, for each prefix's current rows and for its history.
const MAX_SAMPLES: usize = 64;

/// The number of recent revisions from which the busiest writer is found.
const RECENT_REVISIONS: i64 = 100;
/// Longest key or directory that is named, in bytes.
const MAX_NAME_BYTES: usize = 400;

/// The estimated size of the store's rows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Usage {
    /// Bytes by key prefix, largest first. The empty prefix stands for all other keys.
    pub prefixes: Vec<(String, u64)>,
    /// The part that a compaction at the current revision would free, in percent.
    pub history_percent: u64,
    /// The largest directory of current keys under the largest prefix, and its bytes. For
    /// Kubernetes, it is a namespace.
    pub largest_directory: Option<(String, u64)>,
}

/// Counts rows, and keeps an evenly spaced sample of them.
#[derive(Default)]
struct Sample {
    rows: u64,
    /// Every `1 << halvings`th row.
    kept: Vec<Revision>,
    halvings: u32,
}

#[derive(Default)]
struct PrefixRows {
    current: Sample,
    history: Sample,
}

impl Sample {
    fn add(&mut self, revision: Revision) {
        if self.rows.is_multiple_of(1 << self.halvings) {
            if self.kept.len() == MAX_SAMPLES {
                self.kept = self.kept.iter().copied().step_by(2).collect();
                self.halvings += 1;
            }
            self.kept.push(revision);
        }
        self.rows += 1;
    }
}

impl PrefixRows {
    /// Skips tombstones, which are small and would alternate with the puts in the sample.
    fn add(&mut self, index: &KeyIndex) {
        for entry in index.entries().iter().filter(|entry| !entry.is_tombstone()) {
            let sample =
                if *entry == index.newest() { &mut self.current } else { &mut self.history };
            sample.add(entry.revision());
        }
    }
}

impl Store {
    /// Estimates the space by key prefix. Blocks on the disk, but not while it holds the store's
    /// lock.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read.
    pub(crate) fn usage(&self) -> Result<Usage, Fault> {
        let mut prefixes = Vec::new();
        let mut history_bytes = 0;
        for (prefix, rows) in self.rows_by_group(b"", key_prefix) {
            let history = self.estimate_bytes(&rows.history)?;
            history_bytes += history;
            prefixes.push((
                String::from_utf8_lossy(&prefix).into_owned(),
                history + self.estimate_bytes(&rows.current)?,
            ));
        }
        prefixes.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        let all_bytes: u64 = prefixes.iter().map(|(_, bytes)| bytes).sum();
        let largest_directory =
            self.largest_directory(prefixes.first().map_or(b"", |(prefix, _)| prefix.as_bytes()))?;
        Ok(Usage {
            prefixes,
            history_percent: history_bytes * 100 / all_bytes.max(1),
            largest_directory,
        })
    }

    fn largest_directory(&self, prefix: &[u8]) -> Result<Option<(String, u64)>, Fault> {
        let mut largest = (0, Vec::new());
        for (directory, rows) in self.rows_by_group(prefix, directory_of) {
            largest = largest.max((self.estimate_bytes(&rows.current)?, directory));
        }
        let (bytes, directory) = largest;
        Ok(String::from_utf8(directory)
            .ok()
            .filter(|directory| bytes > 0 && !directory.is_empty())
            .zip(Some(bytes)))
    }

    /// The key, or else the directory or the prefix, that has received most of the recently written
    /// bytes. Blocks on the disk.
    ///
    /// # Errors
    /// A fault if the checkpoint cannot be read.
    pub(crate) fn busiest_writer(&self) -> Result<Option<String>, Fault> {
        let stats = self.stats();
        let events = match self.bounded_page(
            self.revision_before(RECENT_REVISIONS).max(stats.compacted),
            usize::MAX,
            BULK_BYTES,
            &|_: &[u8]| true,
        ) {
            Ok((page, _)) => page.events,
            Err(HistoryError::Compacted(_)) => return Ok(None),
            Err(HistoryError::Fault(fault)) => return Err(fault),
        };
        let total: usize = events.iter().map(|event| event.kv.len()).sum();
        let groupings: [Grouping; 3] = [|key| key, directory_of, key_prefix];
        Ok(groupings.into_iter().find_map(|group_of| {
            let mut groups = BTreeMap::<_, usize>::new();
            for event in &events {
                *groups.entry(group_of(&event.key)).or_default() += event.kv.len();
            }
            let (name, _) = groups.into_iter().find(|(name, bytes)| {
                *bytes > total / 2 && (1..=MAX_NAME_BYTES).contains(&name.len())
            })?;
            String::from_utf8(name.to_vec()).ok()
        }))
    }

    /// Samples the rows of the keys that start with `under`.
    fn rows_by_group(&self, under: &[u8], group_of: Grouping) -> BTreeMap<Vec<u8>, PrefixRows> {
        let mut prefixes: BTreeMap<Vec<u8>, PrefixRows> = BTreeMap::new();
        let mut next = Some(under.to_vec());
        while let Some(from) = next.take() {
            let state = self.state();
            let mut keys = state.keys(&KeyRange::From(&from));
            for (key, index) in keys.by_ref().take(STEP_ROWS) {
                let key = key.to_vec();
                if !key.starts_with(under) {
                    return prefixes;
                }
                let prefix = group_of(&key);
                let is_measured = prefixes.len() < MAX_PREFIXES || prefixes.contains_key(prefix);
                prefixes
                    .entry(if is_measured { prefix.to_vec() } else { Vec::new() })
                    .or_default()
                    .add(index);
            }
            next = keys.next().map(|(key, _)| key.to_vec());
        }
        prefixes
    }

    /// A row that a compaction has removed meanwhile counts as empty.
    fn estimate_bytes(&self, sample: &Sample) -> Result<u64, Fault> {
        let mut bytes = 0;
        for revision in &sample.kept {
            let in_memory = self.state().recent.get(*revision).map(|row| row.len());
            bytes += match in_memory {
                Some(len) => len,
                None => {
                    self.backend().reader()?.value_len(Table::Row, &revision.to_key())?.unwrap_or(0)
                }
            } as u64;
        }
        Ok(bytes * sample.rows / sample.kept.len().max(1) as u64)
    }
}

/// Maps a key to a prefix of it.
type Grouping = fn(&[u8]) -> &[u8];

/// `key` up to its last slash.
fn directory_of(key: &[u8]) -> &[u8] {
    &key[..key.iter().take(MAX_NAME_BYTES).rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_bounded_and_evenly_spaced() {
        let mut sample = Sample::default();
        (0..1000).for_each(|main| sample.add(Revision::first_of(main)));
        assert_eq!(sample.rows, 1000);
        assert!(sample.kept.iter().map(|revision| revision.main).eq((0..1000).step_by(16)));
    }
}
