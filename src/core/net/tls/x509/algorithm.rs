//! The signature algorithms that Go accepts, and their identifiers in certificates.

use x509_parser::asn1_rs::{Any, Class, Tag};
use x509_parser::x509::AlgorithmIdentifier;

use super::Cause;
use super::text::printable_oid;

/// A signature algorithm. ECDSA may combine any hash with any curve.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Algorithm {
    /// RSASSA-PKCS1-v1_5.
    RsaPkcs1(Hash),
    /// RSASSA-PSS, with MGF1 over the same hash and a salt as long as the digest.
    RsaPss(Hash),
    /// ECDSA with a DER-encoded signature.
    Ecdsa(Hash),
    /// Ed25519 without prehashing.
    Ed25519,
}

/// A hash function of the SHA-2 family.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Hash {
    /// SHA-256.
    Sha256,
    /// SHA-384.
    Sha384,
    /// SHA-512.
    Sha512,
}

impl Algorithm {
    /// Looks up the algorithm of a certificate's signature. The error names any other algorithm.
    pub fn identified_by(identifier: &AlgorithmIdentifier<'_>) -> Result<Algorithm, Cause> {
        let parameters = identifier.parameters.as_ref();
        let oid = printable_oid(&identifier.algorithm);
        // RFC 4055 §5 and §3.1, RFC 5758 §3.2, RFC 8410 §3. Go ignores the parameters of the first
        // six.
        let unsupported = match oid.as_str() {
            "1.2.840.113549.1.1.11" => return Ok(Algorithm::RsaPkcs1(Hash::Sha256)),
            "1.2.840.113549.1.1.12" => return Ok(Algorithm::RsaPkcs1(Hash::Sha384)),
            "1.2.840.113549.1.1.13" => return Ok(Algorithm::RsaPkcs1(Hash::Sha512)),
            "1.2.840.10045.4.3.2" => return Ok(Algorithm::Ecdsa(Hash::Sha256)),
            "1.2.840.10045.4.3.3" => return Ok(Algorithm::Ecdsa(Hash::Sha384)),
            "1.2.840.10045.4.3.4" => return Ok(Algorithm::Ecdsa(Hash::Sha512)),
            "1.2.840.113549.1.1.10" => match parameters.and_then(pss_hash) {
                Some(hash) => return Ok(Algorithm::RsaPss(hash)),
                None => "RSA-PSS with a salt length other than the digest's, or another hash",
            },
            "1.3.101.112" if parameters.is_none() => return Ok(Algorithm::Ed25519),
            "1.2.840.113549.1.1.4" => "MD5-RSA",
            "1.2.840.113549.1.1.5" | "1.3.14.3.2.29" => "SHA1-RSA",
            "1.2.840.113549.1.1.14" => "SHA224-RSA",
            "1.2.840.10045.4.1" => "ECDSA-SHA1",
            "1.2.840.10045.4.3.1" => "ECDSA-SHA224",
            "1.3.101.113" => "Ed448",
            oid => oid,
        };
        Err(Cause::UnsupportedAlgorithm(unsupported.into()))
    }
}

/// The hash of `RSASSA-PSS-params` (RFC 4055 §3.1), if they describe [`Algorithm::RsaPss`].
///
/// Each of the two hash identifiers may have NULL parameters or none, so there are four encodings.
fn pss_hash(parameters: &Any<'_>) -> Option<Hash> {
    const MGF1: &[u8] = &[0x06, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 8];
    const DEFAULT_TRAILER: &[u8] = &[0xa3, 3, 0x02, 1, 1];
    if parameters.tag() != Tag::Sequence
        || parameters.class() != Class::Universal
        || parameters.header.is_primitive()
    {
        return None;
    }
    let fields = parameters.data.trim_suffix(DEFAULT_TRAILER);
    let (hash, last_arc) = match fields.last()? {
        32 => (Hash::Sha256, 1),
        48 => (Hash::Sha384, 2),
        64 => (Hash::Sha512, 3),
        _ => return None,
    };
    let element =
        |tag: u8, parts: &[&[u8]]| [vec![tag, parts.concat().len() as u8], parts.concat()].concat();
    let oid = element(0x06, &[&[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, last_arc]]);
    let identifiers = [element(0x30, &[&oid]), element(0x30, &[&oid, &[0x05, 0]])];
    let rest = identifiers.iter().find_map(|hash| fields.strip_prefix(&*element(0xa0, &[hash])))?;
    let rest = identifiers
        .iter()
        .find_map(|hash| rest.strip_prefix(&*element(0xa1, &[&element(0x30, &[MGF1, hash])])))?;
    matches!(rest, [0xa2, 3, 0x02, 1, _]).then_some(hash)
}
