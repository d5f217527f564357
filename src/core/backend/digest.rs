//! The digest of a commit's entries, and the seal that stores it in the commit.
//!
//! LMDB reuses a few pages in turn, so a lost write leaves an older page that is well-formed and
//! has valid checksums. The digest reveals it. It is a sum, so a batch updates it without reading
//! the entries that it does not change, and a batch that builds on a stale page cannot hide that.

use super::table::{CRC_BYTES, Table};

/// The seal's key in the tree. It is the neighbour of [`APPLIED_KEY`], so that they share a leaf.
pub(super) const SEAL_KEY: &[u8] = b"mapplied_digest";
/// The key of the applied index, which orders the commits of a member across files and releases.
pub(super) const APPLIED_KEY: &[u8] = b"mapplied_index";
/// The first byte of an encoded seal. A seal of another version is ignored.
const VERSION: u8 = 1;
/// Length of an encoded seal.
pub(super) const SEAL_BYTES: usize = 1 + 4 * 8;

/// An order-independent digest of the checksums of all entries but the seal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest {
    /// Covers the tables before the rows, which startup reads and verifies first.
    pub tables: u64,
    pub rows: u64,
}

impl Digest {
    /// Adds an entry. `stored` starts with its checksum.
    pub fn add(&mut self, key: &[u8], stored: &[u8]) {
        self.update(key, term(stored));
    }

    /// Removes an entry. `stored` starts with its checksum.
    pub fn remove(&mut self, key: &[u8], stored: &[u8]) {
        self.update(key, term(stored).wrapping_neg());
    }

    fn update(&mut self, key: &[u8], term: u64) {
        if key.first() == Some(&(Table::Row as u8)) {
            self.rows = self.rows.wrapping_add(term);
        } else if key != SEAL_KEY {
            self.tables = self.tables.wrapping_add(term);
        }
    }
}

/// Spreads a checksum over 64 bits. CRCs are linear, so similar changes to two entries could cancel
/// out in a plain sum.
fn term(stored: &[u8]) -> u64 {
    let crc = stored.first_chunk::<CRC_BYTES>().map_or(0, |crc| u32::from_le_bytes(*crc));
    let product = (u64::from(crc) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (product ^ (product >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The record that each commit holds of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seal {
    pub digest: Digest,
    /// LMDB's transaction id.
    pub txn: u64,
    /// The applied index, or 0 if the commit has none.
    pub applied: u64,
}

impl Seal {
    pub fn encode(&self) -> Vec<u8> {
        let numbers = [self.digest.tables, self.digest.rows, self.txn, self.applied];
        [VERSION].into_iter().chain(numbers.into_iter().flat_map(u64::to_be_bytes)).collect()
    }

    pub fn decode(value: &[u8]) -> Option<Seal> {
        let (&[tables, rows, txn, applied], []) = value.strip_prefix(&[VERSION])?.as_chunks::<8>()
        else {
            return None;
        };
        let digest = Digest { tables: u64::from_be_bytes(tables), rows: u64::from_be_bytes(rows) };
        Some(Seal { digest, txn: u64::from_be_bytes(txn), applied: u64::from_be_bytes(applied) })
    }
}

/// Decodes the value at [`APPLIED_KEY`].
pub(super) fn applied_index(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored files depend on these bytes.
    #[test]
    fn version_1_is_stable() {
        let mut digest = Digest::default();
        digest.add(b"mformat", &[1, 2, 3, 4]);
        digest.add(b"~row", &[5, 6, 7, 8]);
        digest.add(SEAL_KEY, &[9; 4]);
        let seal = Seal { digest, txn: 7, applied: 9 };
        assert_eq!(
            data_encoding::HEXLOWER.encode(&seal.encode()),
            "01bdb53e568fb578c737b3b2407d3d394000000000000000070000000000000009"
        );
        assert_eq!(Seal::decode(&seal.encode()), Some(seal));
    }
}
