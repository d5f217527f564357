//! Decodes private keys in PKCS #1 (RFC 8017 §A.1.2), PKCS #8 (RFC 5958) and SEC 1 (RFC 5915).
//!
//! As in Go, the content decides the format, and everything that can be derived from the secret is
//! optional. The decoders of ring and RustCrypto are stricter.

use x509_parser::der_parser::asn1_rs::{Any, FromDer as _};

const INTEGER: u8 = 0x02;
const OCTET_STRING: u8 = 0x04;
const OID: u8 = 0x06;
const SEQUENCE: u8 = 0x30;
/// The tag of the curve in an `ECPrivateKey`.
const EC_PARAMETERS: u8 = 0xa0;

const OID_RSA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";
const OID_RSA_PSS: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a";
const OID_DSA: &[u8] = b"\x2a\x86\x48\xce\x38\x04\x01";
const OID_EC: &[u8] = b"\x2a\x86\x48\xce\x3d\x02\x01";
const OID_X25519: &[u8] = b"\x2b\x65\x6e";
const OID_ED25519: &[u8] = b"\x2b\x65\x70";
const OID_ED448: &[u8] = b"\x2b\x65\x71";
const OID_P224: &[u8] = b"\x2b\x81\x04\x00\x21";
const OID_P256: &[u8] = b"\x2a\x86\x48\xce\x3d\x03\x01\x07";
const OID_P384: &[u8] = b"\x2b\x81\x04\x00\x22";
const OID_P521: &[u8] = b"\x2b\x81\x04\x00\x23";
const OID_SECP256K1: &[u8] = b"\x2b\x81\x04\x00\x0a";

pub const MALFORMED: &str = "it is not a valid PKCS #1, PKCS #8 or SEC 1 key (tls: failed to parse private key): restore the \
                             file, or generate a new key";
pub const ENCRYPTED: &str =
    "it is encrypted (tls: failed to parse private key): decrypt it with `openssl pkey -in FILE`";

/// The secret of a private key.
pub enum Decoded<'a> {
    Rsa(RsaComponents<'a>),
    /// The scalar is big-endian and has the curve's length.
    Ecdsa(Curve, Vec<u8>),
    /// The seed.
    Ed25519(&'a [u8]),
}

#[derive(Clone, Copy)]
pub enum Curve {
    P256,
    P384,
    P521,
}

/// The numbers of an RSA key, big-endian.
pub struct RsaComponents<'a> {
    /// The whole `RSAPrivateKey`.
    pub der: &'a [u8],
    /// The matching `RSAPublicKey`.
    pub public_key: Vec<u8>,
    pub modulus: &'a [u8],
    pub public_exponent: &'a [u8],
    pub private_exponent: &'a [u8],
    pub primes: Vec<&'a [u8]>,
}

/// A DER value.
#[derive(Clone, Copy)]
struct Field<'a> {
    tag: u8,
    content: &'a [u8],
    /// The tag, the length and the content.
    encoded: &'a [u8],
}

/// Decodes a key in any of the three formats. The error gives the cause and the remedy.
pub fn decode(der: &[u8]) -> Result<Decoded<'_>, String> {
    match sequence(der).ok_or(MALFORMED)?[..] {
        [Field { tag: INTEGER, .. }, Field { tag: INTEGER, .. }, ..] => {
            Ok(pkcs1(der).ok_or(MALFORMED)?)
        }
        [Field { tag: INTEGER, .. }, Field { tag: OCTET_STRING, .. }, ..] => sec1(der, None),
        [Field { tag: INTEGER, .. }, algorithm, Field { tag: OCTET_STRING, content, .. }, ..] => {
            pkcs8(algorithm.encoded, content)
        }
        [Field { tag: SEQUENCE, .. }, Field { tag: OCTET_STRING, .. }] => Err(ENCRYPTED.into()),
        _ => Err(MALFORMED.into()),
    }
}

fn pkcs8<'a>(algorithm: &[u8], key: &'a [u8]) -> Result<Decoded<'a>, String> {
    let algorithm = sequence(algorithm).ok_or(MALFORMED)?;
    let [Field { tag: OID, content: oid, .. }, ref parameters @ ..] = algorithm[..] else {
        return Err(MALFORMED.into());
    };
    match oid {
        OID_RSA => Ok(pkcs1(key).ok_or(MALFORMED)?),
        OID_EC => sec1(
            key,
            parameters.first().filter(|curve| curve.tag == OID).map(|curve| curve.content),
        ),
        OID_ED25519 => Ok(Decoded::Ed25519(
            first(key).filter(|seed| seed.tag == OCTET_STRING).ok_or(MALFORMED)?.content,
        )),
        _ => Err(unsupported("algorithm", oid)),
    }
}

fn pkcs1(der: &[u8]) -> Option<Decoded<'_>> {
    let fields = sequence(der)?;
    let [version, n, e, d, p, q, ref optional @ ..] = fields[..] else { return None };
    let mut primes = vec![natural(p)?, natural(q)?];
    if let Some(other_primes) = optional.iter().find(|field| field.tag == SEQUENCE) {
        for info in sequence(other_primes.encoded)? {
            primes.push(natural(first(info.content)?)?);
        }
    }
    // The length takes two bytes for every accepted size of modulus.
    let length = u16::try_from(n.encoded.len() + e.encoded.len()).ok()?.to_be_bytes();
    let public_key = [&[SEQUENCE, 0x82][..], &length, n.encoded, e.encoded].concat();
    let modulus = natural(n)?;
    let public_exponent = natural(e)?;
    let private_exponent = natural(d)?;
    let components =
        RsaComponents { der, public_key, modulus, public_exponent, private_exponent, primes };
    matches!(version.encoded, [INTEGER, 1, 0 | 1]).then_some(Decoded::Rsa(components))
}

/// `outer_curve` is the curve that PKCS #8 names. It overrides the key's own.
fn sec1(der: &[u8], outer_curve: Option<&[u8]>) -> Result<Decoded<'static>, String> {
    let fields = sequence(der).ok_or(MALFORMED)?;
    let [
        Field { content: [1], .. },
        Field { tag: OCTET_STRING, content: scalar, .. },
        ref optional @ ..,
    ] = fields[..]
    else {
        return Err(MALFORMED.into());
    };
    let parameters = optional
        .first()
        .filter(|field| field.tag == EC_PARAMETERS)
        .and_then(|field| first(field.content));
    let oid = outer_curve.or(parameters.filter(|curve| curve.tag == OID).map(|curve| curve.content)).ok_or(
        "it does not name its curve (x509: unknown elliptic curve): convert it with `openssl ec -param_enc named_curve -in FILE`",
    )?;
    let (curve, length) = match oid {
        OID_P256 => (Curve::P256, 32_usize),
        OID_P384 => (Curve::P384, 48),
        OID_P521 => (Curve::P521, 66),
        _ => return Err(unsupported("curve", oid)),
    };
    // Some encoders add leading zeros, and old versions of OpenSSL removed them.
    let (excess, scalar) = scalar.split_at(scalar.len().saturating_sub(length));
    if excess.iter().any(|byte| *byte != 0) {
        return Err(MALFORMED.into());
    }
    Ok(Decoded::Ecdsa(curve, [vec![0; length - scalar.len()].as_slice(), scalar].concat()))
}

fn unsupported(what: &str, oid: &[u8]) -> String {
    let name = match oid {
        OID_RSA_PSS => "RSA-PSS".into(),
        OID_DSA => "DSA".into(),
        OID_X25519 => "X25519".into(),
        OID_ED448 => "Ed448".into(),
        OID_P224 => "P-224".into(),
        OID_SECP256K1 => "secp256k1".into(),
        _ => x509_parser::der_parser::Oid::new(oid.into()).to_id_string(),
    };
    format!(
        "its {what}, {name}, is not supported: generate an RSA, P-256, P-384, P-521 or Ed25519 key"
    )
}

/// The first value in `der`.
fn first(der: &[u8]) -> Option<Field<'_>> {
    let (rest, value) = Any::from_der(der).ok()?;
    Some(Field { tag: der[0], content: value.data, encoded: &der[..der.len() - rest.len()] })
}

/// The fields of the sequence at the start of `der`.
fn sequence(der: &[u8]) -> Option<Vec<Field<'_>>> {
    let mut rest = first(der).filter(|field| field.tag == SEQUENCE)?.content;
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let field = first(rest)?;
        rest = &rest[field.encoded.len()..];
        fields.push(field);
    }
    Some(fields)
}

/// The magnitude of a positive integer, without the sign byte.
fn natural(field: Field<'_>) -> Option<&[u8]> {
    match (field.tag, field.content) {
        (INTEGER, [0, 0x80..=0xff, ..]) => Some(&field.content[1..]),
        (INTEGER, [1..=0x7f, ..]) => Some(field.content),
        _ => None,
    }
}
