//! Writes and splits DER, for what rcgen cannot express.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use x509_parser::asn1_rs::{Any, FromDer, Oid};

/// The element `NULL`.
pub const NULL: &[u8] = &[0x05, 0];

/// An element whose content is the concatenation of `parts`.
pub fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let header = match u16::try_from(content.len()).unwrap().to_be_bytes() {
        [0, low @ ..0x80] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [header, content].concat()
}

/// A `SEQUENCE`.
pub fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    der(0x30, parts)
}

/// An `OBJECT IDENTIFIER`.
pub fn oid(arcs: &[u64]) -> Vec<u8> {
    der(0x06, &[Oid::from(arcs).unwrap().as_bytes()])
}

/// A `BIT STRING` of whole bytes.
pub fn bit_string(bytes: &[u8]) -> Vec<u8> {
    der(0x03, &[&[0], bytes])
}

/// The content of `element`.
pub fn content(element: &[u8]) -> &[u8] {
    Any::from_der(element).unwrap().1.data
}

/// The elements inside `element`, with their headers.
pub fn children(element: &[u8]) -> Vec<&[u8]> {
    let mut rest = content(element);
    let mut children = Vec::new();
    while !rest.is_empty() {
        let length = rest.len() - Any::from_der(rest).unwrap().0.len();
        children.push(rest.split_off(..length).unwrap());
    }
    children
}

/// A PEM block.
pub fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
}
