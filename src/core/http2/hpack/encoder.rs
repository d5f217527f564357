//! The HPACK encoder. It does not use Huffman coding.

use bytes::Bytes;

use super::table::{Field, Table, find_static};
use super::{DEFAULT_TABLE_SIZE, put_integer};

/// Encodes the header blocks of one connection. They must be sent in the order encoded.
pub struct Encoder {
    table: Table,
    /// The smallest and the final table size since the last block. The next block must signal both
    /// (RFC 7541 §4.2).
    pending_size_update: Option<(usize, usize)>,
}

impl Encoder {
    /// Creates an encoder with an empty dynamic table.
    pub fn new() -> Encoder {
        Encoder { table: Table::new(DEFAULT_TABLE_SIZE), pending_size_update: None }
    }

    /// Applies the peer's SETTINGS_HEADER_TABLE_SIZE, in bytes. The table never grows beyond the
    /// default size.
    pub fn set_max_size(&mut self, max_size: usize) {
        let last = max_size.min(DEFAULT_TABLE_SIZE);
        self.table.set_max_size(last);
        let smallest = self.pending_size_update.map_or(last, |(smallest, _)| smallest.min(last));
        self.pending_size_update = Some((smallest, last));
    }

    /// Starts a block by appending any pending dynamic table size updates (RFC 7541 §6.3).
    pub fn begin(&mut self, block: &mut Vec<u8>) {
        if let Some((smallest, last)) = self.pending_size_update.take() {
            if smallest < last {
                put_integer(block, 0x20, 5, smallest);
            }
            put_integer(block, 0x20, 5, last);
        }
    }

    /// Appends the `:status` pseudo-header.
    pub fn status(&mut self, block: &mut Vec<u8>, status: u16) {
        match status {
            200 => block.push(0x88),
            _ => self.field(block, b":status", status.to_string().as_bytes(), false),
        }
    }

    /// Appends a field. With `should_index` it is added to the dynamic table, so that repeats are
    /// encoded as an index (RFC 7541 §6.2.1).
    pub fn field(&mut self, block: &mut Vec<u8>, name: &[u8], value: &[u8], should_index: bool) {
        if let Some(index) = self.table.find(name, value) {
            return put_integer(block, 0x80, 7, index);
        }
        let (whole, named) = find_static(name, value);
        if let Some(index) = whole {
            return put_integer(block, 0x80, 7, index);
        }
        let should_index = should_index && self.table.can_hold(name, value);
        let (first, prefix_bits) = if should_index { (0x40, 6) } else { (0, 4) };
        put_integer(block, first, prefix_bits, named.unwrap_or(0));
        if named.is_none() {
            put_string(block, name);
        }
        put_string(block, value);
        if should_index {
            self.table.insert(Field {
                name: Bytes::copy_from_slice(name),
                value: Bytes::copy_from_slice(value),
            });
        }
    }
}

fn put_string(block: &mut Vec<u8>, text: &[u8]) {
    put_integer(block, 0, 7, text.len());
    block.extend_from_slice(text);
}
