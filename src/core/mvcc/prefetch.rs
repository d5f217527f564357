//! Finds the stored rows that a write will read, so that the writer can wait for the disk before it
//! takes the store's lock.
//!
//! This is only a hint. A row that it misses is read under the lock.

use super::Revision;
use super::key_range::KeyRange;
use super::state::State;
use super::stored::STEP_ROWS;
use super::txn::{Path, Step};
use crate::backend::{Backend, Table};
use crate::error::Fault;
use crate::pb::etcdserverpb::compare::CompareTarget;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest};

/// Collects at most [`STEP_ROWS`] rows.
pub(super) struct Prefetch<'s> {
    pub state: &'s State,
    /// Whether the response is built.
    pub is_heard: bool,
    pub rows: Vec<Revision>,
}

impl Prefetch<'_> {
    pub fn add_compares(&mut self, compares: &[Compare]) {
        for compare in compares {
            if compare.target == CompareTarget::Value as i32
                || compare.target == CompareTarget::Lease as i32
            {
                self.add_keys(&compare.key, &compare.range_end, STEP_ROWS);
            }
        }
    }

    pub fn add_path(&mut self, path: &Path<'_>) {
        for step in &path.steps {
            match step {
                Step::Op(Request::RequestPut(put)) => self.add_put(put),
                Step::Op(Request::RequestDeleteRange(delete)) => self.add_delete(delete),
                Step::Op(Request::RequestRange(range))
                    if self.is_heard && !range.count_only && !range.keys_only =>
                {
                    let limit = usize::try_from(range.limit).ok().filter(|limit| *limit > 0);
                    self.add_keys(&range.key, &range.range_end, limit.unwrap_or(STEP_ROWS));
                }
                Step::Op(_) => {}
                Step::Nested(nested) => self.add_path(nested),
            }
        }
    }

    #[inline]
    pub fn add_put(&mut self, put: &PutRequest) {
        if put.prev_kv && self.is_heard || put.ignore_value || put.ignore_lease {
            self.add_keys(&put.key, &[], 1);
        }
    }

    pub fn add_delete(&mut self, delete: &DeleteRangeRequest) {
        if delete.prev_kv && self.is_heard {
            self.add_keys(&delete.key, &delete.range_end, STEP_ROWS);
        }
    }

    fn add_keys(&mut self, key: &[u8], range_end: &[u8], limit: usize) {
        let range = KeyRange::new(key, range_end);
        let live = self
            .state
            .keys(&range)
            .filter_map(|(_, index)| index.live())
            .take(limit.min(STEP_ROWS - self.rows.len()));
        self.rows.extend(
            live.map(|live| live.revision).filter(|revision| !self.state.recent.covers(*revision)),
        );
    }
}

/// Brings the pages of `rows` into the page cache.
pub(super) fn read(backend: &Backend, rows: &[Revision]) -> Result<(), Fault> {
    let mut reader = backend.reader()?;
    for row in rows {
        // Verifying the checksum touches every page of the row.
        reader.get(Table::Row, &row.to_key())?;
    }
    Ok(())
}
