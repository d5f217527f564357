//! Checks the DER structure of a certificate (RFC 5280 §4.1, X.690 §10) before x509-parser reads
//! it.
//!
//! x509-parser tolerates BER, ignores the class of many tags, and skips some elements that it
//! cannot read. Without this check it would accept certificates that Go refuses, or find other
//! names and constraints in them.

use x509_parser::asn1_rs::{Any, FromDer};

use self::Rule::*;

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const INTEGER: Rule = Integer(0x02);
const OCTET_STRING: Rule = Opaque(0x04);

/// Describes one DER element. A `u8` is its identifier octet: class, form and tag number.
enum Rule {
    Anything,
    Boolean,
    Integer(u8),
    BitString,
    /// An object identifier whose arcs fit in 31 bits.
    Oid,
    /// An object identifier with arcs of any size, which Go allows only for policies.
    PolicyOid,
    Time,
    /// The value of a name attribute.
    Text,
    GeneralName,
    /// Has any content.
    Opaque(u8),
    /// Contains these elements and no others.
    Fields(u8, &'static [Rule]),
    /// Contains any number of this element.
    List(u8, &'static Rule),
    Optional(&'static Rule),
    /// Stands for all remaining bytes, where neither parser reads them.
    Rest,
}

const ALGORITHM: Rule = Fields(SEQUENCE, &[Oid, Optional(&Anything)]);
const NAME: Rule = List(SEQUENCE, &List(SET, &Fields(SEQUENCE, &[Oid, Text])));
const EXTENSION: Rule = Fields(SEQUENCE, &[Oid, Optional(&Boolean), OCTET_STRING]);
const TBS_CERTIFICATE: Rule = Fields(
    SEQUENCE,
    &[
        Optional(&Fields(0xa0, &[INTEGER])), // version
        INTEGER,                             // serialNumber
        ALGORITHM,
        NAME,
        Fields(SEQUENCE, &[Time, Time]),
        NAME,
        Fields(SEQUENCE, &[ALGORITHM, BitString]), // subjectPublicKeyInfo
        Optional(&Opaque(0x81)),                   // issuerUniqueID
        Optional(&Opaque(0x82)),                   // subjectUniqueID
        Optional(&Fields(0xa3, &[List(SEQUENCE, &EXTENSION)])),
    ],
);
const SUBTREE: Rule = Fields(SEQUENCE, &[GeneralName, Rest]);
const DISTRIBUTION_POINT: Rule =
    Fields(SEQUENCE, &[Optional(&Fields(0xa0, &[List(0xa0, &Anything)])), Rest]);

/// Whether `der` is exactly one certificate. The values of its extensions are not examined.
pub fn is_certificate(der: &[u8]) -> bool {
    matches_all(&[Fields(SEQUENCE, &[TBS_CERTIFICATE, ALGORITHM, BitString])], der)
}

/// Whether `value` is well-formed for the extension `oid`, or `None` if Go does not read that
/// extension.
pub fn is_extension_value(oid: &[u8], value: &[u8]) -> Option<bool> {
    // 0x55 0x1d is the arc 2.5.29. Each comment gives the name in RFC 5280 §4.2.
    let rules: &[Rule] = match oid {
        // subjectKeyIdentifier
        [0x55, 0x1d, 14] => &[OCTET_STRING, Rest],
        // keyUsage
        [0x55, 0x1d, 15] => &[BitString, Rest],
        // subjectAltName
        [0x55, 0x1d, 17] => &[List(SEQUENCE, &GeneralName), Rest],
        // basicConstraints
        [0x55, 0x1d, 19] => &[Fields(SEQUENCE, &[Optional(&Boolean), Optional(&INTEGER)]), Rest],
        // nameConstraints
        [0x55, 0x1d, 30] => {
            &[Fields(SEQUENCE, &[Optional(&List(0xa0, &SUBTREE)), Optional(&List(0xa1, &SUBTREE))])]
        }
        // cRLDistributionPoints
        [0x55, 0x1d, 31] => &[List(SEQUENCE, &DISTRIBUTION_POINT), Rest],
        // certificatePolicies
        [0x55, 0x1d, 32] => &[List(SEQUENCE, &Fields(SEQUENCE, &[PolicyOid, Rest])), Rest],
        // policyMappings
        [0x55, 0x1d, 33] => &[List(SEQUENCE, &Fields(SEQUENCE, &[PolicyOid, PolicyOid])), Rest],
        // authorityKeyIdentifier
        [0x55, 0x1d, 35] => &[Fields(SEQUENCE, &[Optional(&Opaque(0x80)), Rest]), Rest],
        // policyConstraints
        [0x55, 0x1d, 36] => {
            &[Fields(SEQUENCE, &[Optional(&Integer(0x80)), Optional(&Integer(0x81))]), Rest]
        }
        // extKeyUsage
        [0x55, 0x1d, 37] => &[List(SEQUENCE, &Oid), Rest],
        // inhibitAnyPolicy
        [0x55, 0x1d, 54] => &[INTEGER, Rest],
        // authorityInfoAccess
        [0x2b, 6, 1, 5, 5, 7, 1, 1] => {
            &[List(SEQUENCE, &Fields(SEQUENCE, &[Oid, Optional(&Opaque(0x86)), Rest])), Rest]
        }
        _ => return None,
    };
    Some(matches_all(rules, value))
}

/// The contents of the modulus and the exponent of an `RSAPublicKey` (RFC 8017 §A.1.1).
pub fn rsa_public_key(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut fields = take(&Opaque(SEQUENCE), &mut { der })?;
    Some((take(&INTEGER, &mut fields)?, take(&INTEGER, &mut fields)?))
}

fn matches_all(rules: &[Rule], mut input: &[u8]) -> bool {
    for rule in rules {
        let is_match = match rule {
            Rest => return true,
            Optional(rule) => {
                input.first().is_none_or(|tag| !rule.allows_tag(*tag))
                    || take(rule, &mut input).is_some()
            }
            rule => take(rule, &mut input).is_some(),
        };
        if !is_match {
            return false;
        }
    }
    input.is_empty()
}

/// Consumes one element that matches `rule`, and returns its content.
fn take<'a>(rule: &Rule, input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let tag = *input.first()?;
    let (rest, Any { data: content, .. }) = Any::from_der(input).ok()?;
    let extra_length_bytes =
        if content.len() < 0x80 { 0 } else { content.len().ilog2() as usize / 8 + 1 };
    let is_shortest = input.len() - rest.len() == 2 + extra_length_bytes + content.len();
    *input = rest;
    (is_shortest && rule.allows_tag(tag) && rule.allows_content(tag, content)).then_some(content)
}

impl Rule {
    fn allows_tag(&self, tag: u8) -> bool {
        match self {
            // The tag number 31 introduces a tag of several bytes.
            Anything | Rest => tag & 0x1f != 0x1f,
            Boolean => tag == 0x01,
            BitString => tag == 0x03,
            Oid | PolicyOid => tag == 0x06,
            Time => matches!(tag, 0x17 | 0x18),
            Text => matches!(tag, 0x0c | 0x12..=0x14 | 0x16 | 0x1e),
            // Email addresses, DNS names, URIs and IP addresses must be primitive.
            GeneralName => matches!(tag, 0x80..=0x9e | 0xa0 | 0xa3..=0xa5 | 0xa8..=0xbe),
            Integer(expected) | Opaque(expected) | Fields(expected, _) | List(expected, _) => {
                tag == *expected
            }
            Optional(rule) => rule.allows_tag(tag),
        }
    }

    fn allows_content(&self, tag: u8, mut content: &[u8]) -> bool {
        match self {
            Anything | Rest | GeneralName | Opaque(_) => true,
            Boolean => matches!(content, [0 | 0xff]),
            Integer(_) => !matches!(content, [] | [0, ..0x80, ..] | [0xff, 0x80..=0xff, ..]),
            BitString => match content {
                [unused @ ..8, .., last] => last.trailing_zeros() >= u32::from(*unused),
                content => content == [0],
            },
            Oid => is_oid(content, |arc| arc.len() < 5 || matches!(arc, [..0x88, _, _, _, _])),
            PolicyOid => is_oid(content, |_| true),
            Time => is_time(tag, content),
            Text => decode_text(tag, content).is_some(),
            Fields(_, rules) => matches_all(rules, content),
            List(_, rule) => {
                while !content.is_empty() {
                    if take(rule, &mut content).is_none() {
                        return false;
                    }
                }
                true
            }
            Optional(rule) => rule.allows_content(tag, content),
        }
    }
}

/// Whether `content` consists of complete arcs in base 128 without leading zeros.
fn is_oid(content: &[u8], fits: fn(&[u8]) -> bool) -> bool {
    content.last().is_some_and(|byte| *byte < 0x80)
        && content.split_inclusive(|byte| *byte < 0x80).all(|arc| arc[0] != 0x80 && fits(arc))
}

/// Checks the format of a time; x509-parser checks the ranges of its fields. Go also reads a
/// `UTCTime` without seconds or with a time zone, which RFC 5280 forbids.
fn is_time(tag: u8, content: &[u8]) -> bool {
    let (digits, zone) =
        content.split_at(content.iter().take_while(|byte| byte.is_ascii_digit()).count());
    match (tag, digits.len(), zone) {
        (0x17, 10 | 12, b"Z") | (0x18, 14, b"Z") => true,
        (0x17, 10 | 12, [b'+' | b'-', offset @ ..]) => {
            offset.len() == 4
                && offset.iter().all(u8::is_ascii_digit)
                && (&b"0100"[..]..&b"2400"[..]).contains(&offset)
        }
        _ => false,
    }
}

/// Decodes the value of a name attribute, if it is a valid string of a type that Go reads.
pub fn decode_text(tag: u8, content: &[u8]) -> Option<String> {
    let is_valid = match tag {
        // UTF8String
        0x0c => return String::from_utf8(content.to_vec()).ok(),
        // NumericString
        0x12 => content.iter().all(|byte| byte.is_ascii_digit() || *byte == b' '),
        // PrintableString. Go tolerates `*` and `&`, which X.680 does not allow.
        0x13 => content
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)),
        // T61String, which Go reads as Latin-1.
        0x14 => true,
        // IA5String
        0x16 => content.is_ascii(),
        // BMPString: UCS-2, with an optional terminator.
        0x1e => {
            let (units, []) = content.trim_suffix(&[0, 0]).as_chunks() else {
                return None;
            };
            let decode = |unit: &[u8; 2]| match u16::from_be_bytes(*unit) {
                0xfdd0..=0xfdef | 0xfffe.. => None,
                point => char::from_u32(point.into()),
            };
            return units.iter().map(decode).collect();
        }
        _ => false,
    };
    is_valid.then(|| content.iter().copied().map(char::from).collect())
}
