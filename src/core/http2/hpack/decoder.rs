//! The HPACK decoder.

use bytes::Bytes;

use super::table::{Field, Table};
use super::{DEFAULT_TABLE_SIZE, huffman};

/// A decoding error. Fatal for the connection, because the dynamic tables may have diverged (RFC
/// 9113 §4.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Decodes the header blocks of one connection. They must be passed in the order received.
pub struct Decoder {
    table: Table,
}

/// The unread part of a header block.
struct Cursor<'a>(&'a [u8]);

impl Decoder {
    /// Creates a decoder with an empty dynamic table.
    pub fn new() -> Decoder {
        Decoder { table: Table::new(DEFAULT_TABLE_SIZE) }
    }

    /// Decodes a complete block and calls `each` with every field in order. Returns whether the
    /// dynamic table changed. While it does not, the same block decodes to the same fields.
    pub fn decode(&mut self, block: &[u8], mut each: impl FnMut(Field)) -> Result<bool, Malformed> {
        let mut cursor = Cursor(block);
        let mut is_first = true;
        let mut has_changed = false;
        while let Some(&first) = cursor.0.first() {
            // Representations, RFC 7541 §6.
            match first {
                0x80.. => {
                    let index = cursor.integer(7)?;
                    each(self.table.get(index).ok_or(Malformed)?);
                }
                0x40..0x80 => {
                    let field = self.literal(&mut cursor, 6)?;
                    each(field.clone());
                    self.table.insert(field);
                    has_changed = true;
                }
                0x20..0x40 => {
                    let size = cursor.integer(5)?;
                    if !is_first || size > DEFAULT_TABLE_SIZE {
                        return Err(Malformed);
                    }
                    self.table.set_max_size(size);
                    has_changed = true;
                    continue;
                }
                0..0x20 => each(self.literal(&mut cursor, 4)?),
            }
            is_first = false;
        }
        Ok(has_changed)
    }

    fn literal(&self, cursor: &mut Cursor<'_>, prefix_bits: u32) -> Result<Field, Malformed> {
        let name = match cursor.integer(prefix_bits)? {
            0 => cursor.string()?,
            index => self.table.get(index).ok_or(Malformed)?.name,
        };
        Ok(Field { name, value: cursor.string()? })
    }
}

impl Cursor<'_> {
    fn byte(&mut self) -> Result<u8, Malformed> {
        let (&byte, rest) = self.0.split_first().ok_or(Malformed)?;
        self.0 = rest;
        Ok(byte)
    }

    fn integer(&mut self, prefix_bits: u32) -> Result<usize, Malformed> {
        let prefix_max = (1 << prefix_bits) - 1;
        let mut number = usize::from(self.byte()?) & prefix_max;
        if number < prefix_max {
            return Ok(number);
        }
        // Four continuation bytes cover any length or index that this module accepts.
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            number += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(Malformed)
    }

    fn string(&mut self) -> Result<Bytes, Malformed> {
        let is_huffman = self.0.first().is_some_and(|first| first & 0x80 != 0);
        let length = self.integer(7)?;
        let (text, rest) = self.0.split_at_checked(length).ok_or(Malformed)?;
        self.0 = rest;
        if is_huffman {
            huffman::decode(text).map(Bytes::from).ok_or(Malformed)
        } else {
            Ok(Bytes::copy_from_slice(text))
        }
    }
}
