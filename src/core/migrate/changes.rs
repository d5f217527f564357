//! Decides whether a converted store has had writes that its source lacks.

use std::collections::BTreeSet;

use crate::error::Fault;
use crate::mvcc::RowFields;
use crate::server::offline::Verified;

/// Bytes of rows that are read from the store at a time.
const BATCH_BYTES: usize = 128 << 10;

/// Whether a client may have changed a key of `store` after `revision`. The deletion of a key with
/// a lease does not count, because the source lets that key expire too.
pub fn has_writes_after(store: &mut Verified, revision: i64) -> Result<bool, Fault> {
    // A compaction may have removed the evidence.
    let mut has_writes = store.stats.compacted > revision;
    let mut leased: BTreeSet<Box<[u8]>> = BTreeSet::new();
    let mut has_more = true;
    while has_more && !has_writes {
        has_more = store.view.keyspace.page(BATCH_BYTES, |at, bytes| {
            let row = RowFields::parse(bytes).expect("the store validates its rows");
            let had_lease = leased.remove(row.key);
            has_writes |= at.main > revision && !(row.is_tombstone() && had_lease);
            if row.lease != 0 {
                leased.insert(row.key.into());
            }
        })?;
    }
    Ok(has_writes)
}
