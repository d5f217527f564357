//! HPACK header compression (RFC 7541). Each direction has a dynamic table of recent fields, which
//! later header blocks refer to by index.

mod decoder;
mod encoder;
mod huffman;
mod table;

pub(crate) use decoder::Decoder;
pub(crate) use encoder::Encoder;
pub use table::Field;
#[cfg(test)]
mod tests;

/// The initial SETTINGS_HEADER_TABLE_SIZE in bytes (RFC 9113 §6.5.2).
const DEFAULT_TABLE_SIZE: usize = 4096;

/// Appends an integer with a prefix of `prefix_bits` bits (RFC 7541 §5.1). `first` supplies the
/// remaining high bits of the first byte.
fn put_integer(out: &mut Vec<u8>, first: u8, prefix_bits: u32, number: usize) {
    let prefix_max = (1 << prefix_bits) - 1;
    if number < prefix_max {
        return out.push(first | number as u8);
    }
    out.push(first | prefix_max as u8);
    let mut rest = number - prefix_max;
    while rest >= 0x80 {
        out.push((rest & 0x7f) as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}
