//! Measures the space that each key prefix uses, from the row lengths in the key index.

use std::collections::BTreeMap;

use super::bulk::BULK_BYTES;
use super::event::HistoryError;
use super::key_index::KeyIndex;
use super::key_range::KeyRange;
use super::store::Store;
use super::stored::STEP_ROWS;
use crate::error::Fault;
use crate::metrics::key_prefix;

/// Most prefixes measured separately. Clients choose the keys, so this must be bounded.
const MAX_PREFIXES: usize = 256;

/// The number of recent revisions from which the busiest writer is found.
const RECENT_REVISIONS: i64 = 100;
/// Longest key or directory that is named, in bytes.
const MAX_NAME_BYTES: usize = 400;

/// The size of the store's rows.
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

/// The bytes of the puts to a group of keys.
#[derive(Default)]
struct GroupBytes {
    current: u64,
    history: u64,
}

impl GroupBytes {
    fn add(&mut self, index: &KeyIndex) {
        for entry in index.entries().iter().filter(|entry| !entry.is_tombstone()) {
            let bytes =
                if *entry == index.newest() { &mut self.current } else { &mut self.history };
            *bytes += entry.row_bytes() as u64;
        }
    }
}

impl Store {
    /// Measures the space by key prefix. It visits every key, but holds the store's lock only for
    /// short steps.
    pub(crate) fn usage(&self) -> Usage {
        let mut prefixes = Vec::new();
        let mut history_bytes = 0;
        for (prefix, bytes) in self.bytes_by_group(b"", key_prefix) {
            history_bytes += bytes.history;
            let name = String::from_utf8_lossy(&prefix).into_owned();
            prefixes.push((name, bytes.history + bytes.current));
        }
        prefixes.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        let all_bytes: u64 = prefixes.iter().map(|(_, bytes)| bytes).sum();
        let largest_directory =
            self.largest_directory(prefixes.first().map_or(b"", |(prefix, _)| prefix.as_bytes()));
        Usage {
            prefixes,
            history_percent: history_bytes * 100 / all_bytes.max(1),
            largest_directory,
        }
    }

    fn largest_directory(&self, prefix: &[u8]) -> Option<(String, u64)> {
        let directories = self.bytes_by_group(prefix, directory_of).into_iter();
        let (bytes, directory) = directories.map(|(name, bytes)| (bytes.current, name)).max()?;
        let directory = String::from_utf8(directory).ok()?;
        (bytes > 0 && !directory.is_empty()).then_some((directory, bytes))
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

    /// Adds up the rows of the keys that start with `under`.
    fn bytes_by_group(&self, under: &[u8], group_of: Grouping) -> BTreeMap<Vec<u8>, GroupBytes> {
        let mut prefixes: BTreeMap<Vec<u8>, GroupBytes> = BTreeMap::new();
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
}

/// Maps a key to a prefix of it.
type Grouping = fn(&[u8]) -> &[u8];

/// `key` up to its last slash.
fn directory_of(key: &[u8]) -> &[u8] {
    &key[..key.iter().take(MAX_NAME_BYTES).rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)]
}
