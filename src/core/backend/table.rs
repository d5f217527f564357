//! The checkpoint's tables, and the encoding of their keys and values.

use std::cmp::Ordering;
use std::path::Path;

use data_encoding::HEXLOWER;

use crate::error::Fault;
use crate::host::crc32c::{crc32c, crc32c_append};

/// A table in the checkpoint. The discriminant is the first byte of its keys. `Row` sorts last, so
/// that new revisions are appended at the end of the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Table {
    /// Active alarms. The key is a 4-byte big-endian counter, and the value an encoded
    /// `AlarmMember`.
    Alarm = b'a',
    /// Cluster members, by member id. The value is an encoded `Member`, or empty for a removed
    /// member.
    Member = b'c',
    /// Leases, by lease id. The value is the granted and the remaining TTL.
    Lease = b'l',
    /// Metadata by name, such as the format version, the member's identity and the applied index.
    Meta = b'm',
    /// The MVCC store, by main and sub revision. The value is an encoded `mvccpb.KeyValue`.
    Row = b'~',
}

impl Table {
    /// Every table, in key order.
    pub(crate) const ALL: [Table; 5] =
        [Table::Alarm, Table::Member, Table::Lease, Table::Meta, Table::Row];

    /// The table whose keys begin with `prefix`.
    pub(crate) fn from_prefix(prefix: u8) -> Option<Table> {
        Table::ALL.into_iter().find(|table| *table as u8 == prefix)
    }
}

/// Length of a revision's key in the tree. Only entries with such keys are split.
pub(super) const ROW_KEY: usize = 1 + 12;

/// The order of LMDB's own comparison, bytewise. That one calls `memcmp`, whereas this one compares
/// two rows' keys as integers.
pub(super) enum KeyOrder {}

impl heed::Comparator for KeyOrder {
    #[inline]
    fn compare(left: &[u8], right: &[u8]) -> Ordering {
        let words = |key: &[u8; ROW_KEY]| {
            let word =
                |bytes: Option<&[u8; 8]>| bytes.map_or(0, |bytes| u64::from_be_bytes(*bytes));
            u128::from(word(key.first_chunk())) << 64 | u128::from(word(key.last_chunk()))
        };
        match (left.first_chunk().map(words), right.first_chunk().map(words)) {
            (Some(left), Some(right)) if left != right => left.cmp(&right),
            _ => compare_bytes(left, right),
        }
    }
}

#[cold]
fn compare_bytes(left: &[u8], right: &[u8]) -> Ordering {
    left.cmp(right)
}

/// Bytes of the checksum in front of each value.
pub(super) const CRC_BYTES: usize = 4;

/// Writes the LMDB key, which is the table prefix followed by `key`, to `buf`.
pub(super) fn tree_key(table: Table, key: &[u8], buf: &mut Vec<u8>) {
    buf.clear();
    buf.push(table as u8);
    buf.extend_from_slice(key);
}

/// Writes the LMDB value to `buf`: a little-endian CRC-32C of the key and `value`, followed by
/// `value`.
pub(super) fn add_checksum(tree_key: &[u8], value: &[u8], buf: &mut Vec<u8>) {
    add_checksum_to_part(tree_key, &[], value, buf);
}

/// Like [`add_checksum`], for a value that consists of `head` followed by `rest`.
pub(super) fn add_checksum_to_part(tree_key: &[u8], head: &[u8], rest: &[u8], buf: &mut Vec<u8>) {
    buf.clear();
    buf.extend_from_slice(&crc32c_append(checksum(tree_key, head), rest).to_le_bytes());
    buf.extend_from_slice(head);
    buf.extend_from_slice(rest);
}

/// Verifies and strips the checksum. Returns `None` if the key or the value is corrupt.
pub(super) fn verify_checksum<'a>(tree_key: &[u8], stored: &'a [u8]) -> Option<&'a [u8]> {
    let (crc, value) = stored.split_first_chunk::<CRC_BYTES>()?;
    (u32::from_le_bytes(*crc) == checksum(tree_key, value)).then_some(value)
}

/// The fault for an entry that fails [`verify_checksum`].
pub(super) fn checksum_fault(path: &Path, tree_key: &[u8]) -> Fault {
    Fault::corrupt(format!(
        "{} is corrupt: the row {} has a wrong checksum",
        path.display(),
        HEXLOWER.encode(tree_key)
    ))
}

fn checksum(tree_key: &[u8], value: &[u8]) -> u32 {
    crc32c_append(crc32c(tree_key), value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_bytewise() {
        let changed = |length: usize, at: usize, byte| {
            Vec::from_iter((0..length).map(|position| if position == at { byte } else { 1 }))
        };
        let keys = Vec::from_iter((0..=ROW_KEY + 2).flat_map(|length| {
            (0..=length).flat_map(move |at| [0, 0xff].map(|byte| changed(length, at, byte)))
        }));
        for left in &keys {
            for right in &keys {
                let found = <KeyOrder as heed::Comparator>::compare(left, right);
                assert_eq!(found, left.cmp(right), "{left:?} {right:?}");
            }
        }
    }

    #[test]
    fn checksum_covers_key_and_value() {
        let mut stored = Vec::new();
        add_checksum(b"~key", b"value", &mut stored);
        assert_eq!(verify_checksum(b"~key", &stored), Some(&b"value"[..]));
        assert_eq!(verify_checksum(b"~kez", &stored), None);
        for bit in 0..stored.len() * 8 {
            let mut corrupt = stored.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(verify_checksum(b"~key", &corrupt), None, "bit {bit}");
        }
        assert_eq!(verify_checksum(b"~key", &stored[..3]), None);
    }
}
