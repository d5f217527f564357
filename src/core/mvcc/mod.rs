//! etcd's multi-version key-value store: an in-memory key index over rows in an LMDB checkpoint. A
//! row is one stored revision of a key. This module knows nothing of sockets or Raft.
//!
//! Any thread may read at a revision. One caller applies writes in Raft log order, and receives the
//! [`Event`]s of each revision to publish to the watch hub.
//!
//! Invariants:
//! - Each transaction that writes creates exactly one main revision.
//! - A revision never changes once it is visible.
//! - Every retained row is readable: from memory if it is newer than the checkpoint, otherwise from
//!   the backend.
//!
//! Compaction has three phases. [`Batch::compact`] rejects reads below the revision,
//! [`Store::prune_step`] removes the entries from the key index, and later checkpoints delete the
//! rows from disk.

mod budget;
mod bulk;
mod compaction;
mod deferred_hash;
mod event;
mod gaps;
mod hash;
mod hash_cache;
mod history;
mod key_index;
mod key_range;
mod key_set;
mod key_tree;
mod loader;
mod prefetch;
mod read;
mod recent;
mod revision;
mod row;
mod row_batch;
mod snapshot;
mod sorted_keys;
mod state;
mod store;
mod stored;
mod txn;
mod usage;
pub mod watch;
mod write;
mod written;

pub use budget::BudgetedResponse;
pub(crate) use budget::ResponseReservation;
pub(crate) use bulk::BulkEvents;
pub use event::{Event, EventKind, History, KeyFilter};
pub(crate) use event::{HistoryError, HistoryPage};
pub(crate) use gaps::POWER_CUT_SKIP;
pub use hash_cache::HashKv;
pub(crate) use key_range::KeyRange;
pub(crate) use key_set::KeySet;
pub(crate) use read::StoreResult;
pub use read::{RangeResult, Rows};
pub use revision::Revision;
pub(crate) use row::is_tombstone;
pub use row::{RowFields, encode_row};
pub(crate) use snapshot::StoreSnapshot;
pub use state::Change;
pub(crate) use store::{COMPACTED as META_COMPACTED, REVISION as META_REVISION};
pub use store::{Checkpoint, Stats, Store};
pub(crate) use usage::Usage;
pub(crate) use write::{Batch, WriteResult};
#[cfg(test)]
pub(crate) use {event::Prev, row::encode_delete};

#[cfg(test)]
mod tests;
