//! Follows kine's rows in order, to count versions and to find the row that is current for each
//! key.

use std::collections::{BTreeMap, HashMap};

use super::row::Row;
use crate::migrate::space::Footprint;

/// The newest put of a key.
#[derive(Default)]
struct Put {
    id: i64,
    version: i64,
    value_bytes: usize,
}

/// The keys that exist after the rows applied so far. Its memory does not depend on the length of
/// their history.
#[derive(Default)]
pub(super) struct LiveKeys {
    puts: HashMap<Box<[u8]>, Put>,
    /// The id of the newest delete.
    last_delete: Option<i64>,
}

impl LiveKeys {
    /// Applies the row with rowid `id`. Returns the version that it gives its key, or 0 if it is
    /// not a put.
    pub fn apply(&mut self, id: i64, row: &Row<'_>) -> i64 {
        match row {
            Row::Compaction(_) | Row::Gap => 0,
            Row::Delete { key } => {
                self.puts.remove(&**key);
                self.last_delete = Some(id);
                0
            }
            Row::Put { key, value, create_revision, version, .. } => {
                let put = self.puts.entry((**key).into()).or_default();
                let version =
                    version.unwrap_or(if *create_revision == id { 1 } else { put.version + 1 });
                *put = Put { id, version, value_bytes: value.len() };
                version
            }
        }
    }

    /// The number of keys.
    pub fn count(&self) -> usize {
        self.puts.len()
    }

    /// The ids and versions of the rows that a compaction at `revision`, the newest, keeps. A
    /// delete at that revision is among them, because a watch may still start there.
    pub fn current_rows(&self, revision: i64) -> BTreeMap<i64, i64> {
        let delete = self.last_delete.filter(|id| *id == revision).map(|id| (id, 0));
        self.puts.values().map(|put| (put.id, put.version)).chain(delete).collect()
    }

    /// An upper estimate of a checkpoint that holds only the current rows.
    pub fn store_bytes(&self) -> u64 {
        /// The most that a row's encoding adds to its key and value: six tags, two lengths and four
        /// numbers.
        const MAX_ENCODING_BYTES: usize = 6 + 2 * 4 + 4 * 10;
        let mut footprint = Footprint::default();
        for (key, put) in &self.puts {
            footprint.add_row(key.len() + put.value_bytes + MAX_ENCODING_BYTES);
        }
        footprint.bytes()
    }
}
