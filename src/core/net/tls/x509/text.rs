//! Quotes the parts of a certificate in messages.

use x509_parser::asn1_rs::Oid;

/// Longest text from a certificate that a message quotes, in characters.
const MAX_QUOTED_CHARS: usize = 200;

/// An object identifier in dotted form, truncated.
pub fn printable_oid(oid: &Oid<'_>) -> String {
    // Formatting takes quadratic time in the length of an arc.
    let bytes = oid.as_bytes();
    printable(&Oid::new(bytes[..bytes.len().min(MAX_QUOTED_CHARS)].into()).to_id_string())
}

/// Truncates and escapes text from a certificate, which the remote side controls.
pub fn printable(text: &str) -> String {
    text.chars().take(MAX_QUOTED_CHARS).collect::<String>().escape_debug().to_string()
}
