//! Reads PEM files (RFC 7468) as leniently as Go's `encoding/pem`: text around the blocks, headers
//! inside them and malformed blocks are skipped. rustls's reader fails on the last two, and drops
//! blocks whose label it does not know.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use crate::text_file;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// One well-formed block of a PEM file.
pub struct Block {
    /// The text after `BEGIN`, such as `CERTIFICATE`.
    pub label: String,
    /// Whether the block has headers, as a key that OpenSSL has encrypted in its legacy format
    /// does.
    pub has_headers: bool,
    /// The decoded content.
    pub der: Vec<u8>,
}

/// The well-formed blocks of a file, in order.
pub fn blocks(file: &[u8]) -> Vec<Block> {
    let mut blocks = Vec::new();
    // The block being read. Its `der` holds Base64 text until the end marker.
    let mut open: Option<Block> = None;
    for line in text_file::decode(file).lines().map(str::trim_end) {
        if let Some(label) = line.strip_prefix("-----BEGIN ") {
            open = label.strip_suffix("-----").map(|label| Block {
                label: label.into(),
                has_headers: false,
                der: Vec::new(),
            });
        } else if let Some(end) = line.strip_prefix("-----END ") {
            let closed = open.take().filter(|block| {
                end.strip_prefix(&block.label).is_some_and(|rest| rest.starts_with("-----"))
            });
            blocks.extend(
                closed.and_then(|block| {
                    Some(Block { der: BASE64.decode(&block.der).ok()?, ..block })
                }),
            );
        } else if let Some(block) = &mut open {
            if block.der.is_empty() && line.contains(':') {
                block.has_headers = true;
            } else {
                block.der.extend(line.bytes().filter(|byte| !byte.is_ascii_whitespace()));
            }
        }
    }
    blocks
}

/// Explains why a file has no block of the wanted `kind`, "certificate" or "private key". The text
/// follows the file's name.
pub(super) fn explain_missing(kind: &str, file: &[u8]) -> String {
    const DER_SEQUENCE: u8 = 0x30;
    let blocks = blocks(file);
    if text_file::decode(file).matches("-----BEGIN ").count() > blocks.len() {
        "is malformed PEM: check that it is complete, and that its BEGIN and END lines are not indented".into()
    } else if let Some(block) = blocks.first() {
        format!(
            "contains no PEM {kind}, but a block of type {:?}: check that the file flags are not switched",
            block.label
        )
    } else if matches!(file, [DER_SEQUENCE, 0x80..=0xff, ..]) {
        format!(
            "contains no PEM {kind}, but looks like DER or PKCS #12: convert it to PEM with openssl"
        )
    } else {
        format!("contains no PEM {kind} (tls: failed to find any PEM data)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_does_not_hide_the_first_block() {
        let text = "\u{feff}-----BEGIN A-----\r\nAQID\r\n-----END A-----\r\n";
        for file in [text.into(), Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))] {
            assert_eq!(blocks(&file)[0].der, [1, 2, 3]);
        }
    }

    #[test]
    fn malformed_blocks_and_other_text_are_skipped() {
        let file = b"Bag Attributes: \xff\n-----BEGIN CUT-----\nAQ\n-----BEGIN A-----  \r\nComment: x\r\n\r\n AQ\tID\r\n-----END A-----\r\n\
            -----BEGIN B-----\n!\n-----END B-----\n-----BEGIN C-----\nAQID\n-----END CD-----\n-----BEGIN E F-----\nBA==\n-----END E F-----";
        let found: Vec<_> = blocks(file)
            .into_iter()
            .map(|block| (block.label, block.has_headers, block.der))
            .collect();
        assert_eq!(
            found,
            [("A".to_owned(), true, vec![1, 2, 3]), ("E F".to_owned(), false, vec![4])]
        );
    }
}
