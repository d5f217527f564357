//! Varints and protobuf fields, for the hand-written codecs of rows, log entries and responses.
//!
//! prost's functions append each byte as a slice, which takes several times more instructions.
//! Field numbers must be below 16, so that a tag takes one byte.

use prost::encoding::{WireType, decode_varint};

/// Appends a varint field.
pub(crate) fn put_number(buf: &mut Vec<u8>, field: u32, number: u64) {
    put_tagged(buf, field, WireType::Varint, number);
}

/// Appends the tag and length of a length-delimited field. The caller appends its `len` bytes.
#[inline]
pub(crate) fn put_length(buf: &mut Vec<u8>, field: u32, len: usize) {
    put_tagged(buf, field, WireType::LengthDelimited, len as u64);
}

#[inline]
fn put_tagged(buf: &mut Vec<u8>, field: u32, wire_type: WireType, value: u64) {
    debug_assert!(field < 16, "the tag of field {field} takes two bytes");
    buf.push((field << 3) as u8 | wire_type as u8);
    write_varint(value, |byte| buf.push(byte));
}

/// Passes each byte of the varint for `value` to `push`: ten at most.
#[inline]
pub(crate) fn write_varint(mut value: u64, mut push: impl FnMut(u8)) {
    while value >= 0x80 {
        push(value as u8 | 0x80);
        value >>= 7;
    }
    push(value as u8);
}

/// Removes a varint from the start of `rest`. Those of up to two bytes cost no function call.
#[inline(always)]
pub(crate) fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let (value, after) = match **rest {
        [low @ ..0x80, ref after @ ..] => (u64::from(low), after),
        [low, high @ ..0x80, ref after @ ..] => {
            (u64::from(low & 0x7f) | u64::from(high) << 7, after)
        }
        _ => {
            let mut after = *rest;
            (decode_varint(&mut after).ok()?, after)
        }
    };
    *rest = after;
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varint_is_read_back_unless_it_is_cut_short() {
        for value in (0..64).flat_map(|bits| [1 << bits, (1 << bits) - 1]).chain([u64::MAX]) {
            let mut bytes = Vec::new();
            write_varint(value, |byte| bytes.push(byte));
            assert_eq!(take_varint(&mut &bytes[..bytes.len() - 1]), None, "{value}");
            bytes.push(7);
            let mut rest = &bytes[..];
            assert_eq!((take_varint(&mut rest), rest), (Some(value), &[7][..]));
        }
    }
}
