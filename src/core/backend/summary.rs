//! Summarises a commit's entries, and decides which digest they must have.
//!
//! Releases up to 0.2 ignore the seal, and leave it behind when they write. [`Summary::expected`]
//! tells such a seal from a stale one.

use super::digest::{APPLIED_KEY, Digest, SEAL_KEY, Seal, applied_index};
use super::head::Head;
use super::meta::Meta;
use super::table::CRC_BYTES;

/// The digest, seal and applied index from a scan of a commit's entries.
#[derive(Default)]
pub(super) struct Summary {
    pub digest: Digest,
    pub seal: Option<Seal>,
    pub applied: u64,
}

/// The error for a seal that belongs to an earlier commit.
pub(super) struct StaleSeal;

impl Summary {
    /// Adds an entry whose checksum is valid.
    pub fn add(&mut self, key: &[u8], stored: &[u8]) {
        self.digest.add(key, stored);
        match key {
            SEAL_KEY => self.seal = Seal::decode(&stored[CRC_BYTES..]),
            APPLIED_KEY => self.applied = applied_index(&stored[CRC_BYTES..]).unwrap_or(0),
            _ => {}
        }
    }

    /// The digest that the commit of `meta` must have, or `None` if an older release wrote it.
    pub fn expected(&self, meta: Meta, head: Option<&Head>) -> Result<Option<Digest>, StaleSeal> {
        // An older release can arrive at the same meta page by defragmenting, but at a later index.
        if let Some(head) =
            head.filter(|head| head.meta == meta && self.applied <= head.seal.applied)
        {
            return Ok(Some(head.seal.digest));
        }
        // A stale leaf takes the applied index back together with the seal.
        let Some(seal) = self.seal.filter(|seal| seal.applied >= self.applied) else {
            return Ok(None);
        };
        if seal.txn == meta.txn {
            return Ok(Some(seal.digest));
        }
        // If the seal is the last that this release wrote, an older one has since removed compacted
        // rows.
        if head.is_some_and(|head| head.seal.digest == seal.digest) {
            return Ok(None);
        }
        // Defragmentation copies the seal, and restarts the transaction ids at 1.
        if meta.txn == 1 { Ok(Some(seal.digest)) } else { Err(StaleSeal) }
    }
}
