//! Rows. A row is one revision of a key, stored as an encoded `mvccpb.KeyValue`, so that range
//! responses, events and HashKV use its bytes without re-encoding. A tombstone holds only the key,
//! as in etcd.

use std::ops::Range;

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, encoded_len_varint, skip_field};

use crate::pb::field;

const KEY: u32 = 1;
const CREATE_REVISION: u32 = 2;
const MOD_REVISION: u32 = 3;
const VERSION: u32 = 4;
const VALUE: u32 = 5;
const LEASE: u32 = 6;

/// The fields of a row, borrowed from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowFields<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Main revision of the put that created this generation; 0 in a tombstone.
    pub create_revision: i64,
    /// Main revision of this row; 0 in a tombstone.
    pub mod_revision: i64,
    /// Puts since creation; 0 in a tombstone.
    pub version: i64,
    /// The value.
    pub value: &'a [u8],
    /// The lease that the key is attached to; 0 for none.
    pub lease: i64,
}

impl<'a> RowFields<'a> {
    /// Parses a row. Returns `None` if the bytes are not an encoded `KeyValue`.
    pub fn parse(row: &'a [u8]) -> Option<RowFields<'a>> {
        let mut fields = RowFields::default();
        let mut rest = row;
        // The tag of each known field is one byte.
        while let Some((&tag, mut after)) = rest.split_first() {
            match (u32::from(tag >> 3), WireType::try_from(u64::from(tag & 7)).ok()?) {
                (KEY, WireType::LengthDelimited) => fields.key = take_bytes(&mut after)?,
                (CREATE_REVISION, WireType::Varint) => {
                    fields.create_revision = take_number(&mut after)?;
                }
                (MOD_REVISION, WireType::Varint) => fields.mod_revision = take_number(&mut after)?,
                (VERSION, WireType::Varint) => fields.version = take_number(&mut after)?,
                (VALUE, WireType::LengthDelimited) => fields.value = take_bytes(&mut after)?,
                (LEASE, WireType::Varint) => fields.lease = take_number(&mut after)?,
                _ => after = skip_unknown_field(rest)?,
            }
            rest = after;
        }
        Some(fields)
    }

    /// Whether these fields are a valid put or tombstone for main revision `main`. Used on rows
    /// read from disk.
    pub fn is_valid(&self, main: i64) -> bool {
        let is_put = self.mod_revision == main
            && (1..=main).contains(&self.create_revision)
            && (1..=main).contains(&self.version);
        let is_tombstone = *self == RowFields { key: self.key, ..RowFields::default() };
        !self.key.is_empty() && (is_put || is_tombstone)
    }

    /// Whether the row is a tombstone.
    pub fn is_tombstone(&self) -> bool {
        self.create_revision == 0
    }

    /// The length of the encoded row.
    #[inline]
    pub(crate) fn encoded_len(&self) -> usize {
        let bytes = |b: &[u8]| {
            if b.is_empty() { 0 } else { 1 + encoded_len_varint(b.len() as u64) + b.len() }
        };
        let number = |n: i64| if n == 0 { 0 } else { 1 + encoded_len_varint(n.cast_unsigned()) };
        bytes(self.key)
            + number(self.create_revision)
            + number(self.mod_revision)
            + number(self.version)
            + bytes(self.value)
            + number(self.lease)
    }

    /// Appends the encoding of [`encode_row`] to `row`.
    #[inline]
    pub(crate) fn encode_into(&self, row: &mut Vec<u8>) {
        put_bytes(row, KEY, self.key);
        put_number(row, CREATE_REVISION, self.create_revision);
        put_number(row, MOD_REVISION, self.mod_revision);
        put_number(row, VERSION, self.version);
        put_bytes(row, VALUE, self.value);
        put_number(row, LEASE, self.lease);
    }
}

#[inline(always)]
fn take_number(rest: &mut &[u8]) -> Option<i64> {
    field::take_varint(rest).map(u64::cast_signed)
}

#[inline(always)]
fn take_bytes<'r>(rest: &mut &'r [u8]) -> Option<&'r [u8]> {
    let length = usize::try_from(field::take_varint(rest)?).ok()?;
    rest.split_off(..length)
}

/// Returns the bytes after the first field. `None` if that is malformed or has a known number.
#[cold]
fn skip_unknown_field(mut rest: &[u8]) -> Option<&[u8]> {
    let (number, wire_type) = decode_key(&mut rest).ok().filter(|(number, _)| *number > LEASE)?;
    skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
    Some(rest)
}

/// Parses a row that is known to be valid.
pub(super) fn parse_row(row: &[u8]) -> RowFields<'_> {
    RowFields::parse(row).expect("rows are validated when written and when loaded")
}

/// Encodes a row (or, with the zeros of a tombstone, the key alone). Field order and omitted zeros
/// are those of etcd's encoder, so that equal stores have equal hashes.
pub fn encode_row(fields: &RowFields<'_>) -> Bytes {
    let mut row = Vec::with_capacity(fields.encoded_len());
    fields.encode_into(&mut row);
    row.into()
}

/// Encodes the tombstone of `key`.
pub(super) fn encode_tombstone(key: &[u8]) -> Bytes {
    encode_row(&RowFields { key, ..RowFields::default() })
}

/// Encodes the `kv` of a delete event: the key and the revision that deleted it.
pub fn encode_delete(key: &[u8], mod_revision: i64) -> Bytes {
    encode_row(&RowFields { key, mod_revision, ..RowFields::default() })
}

/// The key of an encoded row: its first field. Empty if there is none.
#[inline]
pub fn key_of(row: &[u8]) -> &[u8] {
    // Skip the tag, which is one byte for field 1.
    take_bytes(&mut row.get(1..).unwrap_or_default()).unwrap_or_default()
}

/// Whether a valid row is a tombstone, which ends after its key.
pub(crate) fn is_tombstone(row: &[u8]) -> bool {
    key_in_row(key_of(row)).end == row.len()
}

/// The byte range of `key` in its encoded row. The key is the first field, after a tag byte and its
/// length.
pub fn key_in_row(key: &[u8]) -> Range<usize> {
    if key.is_empty() {
        return 0..0;
    }
    let start = 1 + encoded_len_varint(key.len() as u64);
    start..start + key.len()
}

fn put_bytes(row: &mut Vec<u8>, tag: u32, bytes: &[u8]) {
    if !bytes.is_empty() {
        field::put_length(row, tag, bytes.len());
        row.extend_from_slice(bytes);
    }
}

fn put_number(row: &mut Vec<u8>, tag: u32, number: i64) {
    if number != 0 {
        field::put_number(row, tag, number.cast_unsigned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::mvccpb::KeyValue;
    use prost::Message;

    #[test]
    fn row_is_an_encoded_key_value() {
        let row = encode_row(&RowFields {
            key: b"k",
            create_revision: 2,
            mod_revision: 300,
            version: 4,
            value: b"v",
            lease: -5,
        });
        let kv = KeyValue::decode(row.clone()).unwrap();
        assert_eq!(kv.encode_to_vec(), row);
        assert_eq!((kv.create_revision, kv.mod_revision, kv.version, kv.lease), (2, 300, 4, -5));
        let fields = RowFields::parse(&row).unwrap();
        assert_eq!(
            (fields.key, fields.value, fields.lease, fields.is_tombstone()),
            (&b"k"[..], &b"v"[..], -5, false)
        );
        assert_eq!((key_of(&row), key_of(b""), key_of(b"\n\xff")), (&b"k"[..], &b""[..], &b""[..]));
    }

    #[test]
    fn tombstone_holds_only_the_key() {
        let row = encode_row(&RowFields { key: b"gone", ..RowFields::default() });
        assert_eq!(row[..], *b"\x0a\x04gone");
        assert!(RowFields::parse(&row).unwrap().is_tombstone() && is_tombstone(&row));
        let put = RowFields { key: b"gone", create_revision: 1, ..RowFields::default() };
        assert!(!is_tombstone(&encode_row(&put)));
    }

    #[test]
    fn key_in_row_locates_the_key() {
        for length in [0, 1, 127, 128, 20_000] {
            let key = vec![b'k'; length];
            let row =
                encode_row(&RowFields { key: &key, create_revision: 1, ..RowFields::default() });
            assert_eq!(row[key_in_row(&key)], key);
        }
    }

    #[test]
    fn malformed_row_is_rejected() {
        let row = encode_row(&RowFields {
            key: b"key",
            create_revision: 1,
            mod_revision: 1,
            version: 1,
            value: b"value",
            lease: 0,
        });
        assert_eq!(RowFields::parse(&row[..row.len() - 1]), None);
        assert_eq!(RowFields::parse(&row[..3]), None);
        // prost also rejects a known field with the wrong wire type.
        assert_eq!(RowFields::parse(&[(KEY << 3) as u8, 5]), None);
    }

    #[test]
    fn unknown_fields_are_skipped() {
        // Field 7 is a number, and field 20 has a tag of two bytes.
        let fields = RowFields::parse(b"\x38\x01\x0a\x01k\xa2\x01\x02ab\x20\x03");
        assert_eq!(fields, Some(RowFields { key: b"k", version: 3, ..RowFields::default() }));
    }

    #[test]
    fn inconsistent_row_is_invalid() {
        let put = RowFields {
            key: b"k",
            create_revision: 2,
            mod_revision: 5,
            version: 3,
            value: b"v",
            lease: 1,
        };
        let delete = RowFields { key: b"k", ..RowFields::default() };
        assert!(put.is_valid(5) && delete.is_valid(5));
        assert!(!put.is_valid(6));
        for fields in [
            RowFields { key: b"", ..put },
            RowFields { create_revision: 6, ..put },
            RowFields { create_revision: -1, ..put },
            RowFields { version: 0, ..put },
            RowFields { version: i64::MAX, ..put },
            RowFields { key: b"", ..delete },
            RowFields { lease: 1, ..delete },
        ] {
            assert!(!fields.is_valid(5), "{fields:?}");
        }
    }
}
