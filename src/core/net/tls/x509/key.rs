//! Public keys, and the verification of signatures: with ring where it has the algorithm, and
//! otherwise with the slower RustCrypto crates.

use std::fmt;

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use ring::digest;
use ring::signature::{
    self as ring_signature, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use rsa::BoxedUint;
use sha2::{Sha256, Sha384, Sha512};
use x509_parser::asn1_rs::{Any, Class, Tag};
use x509_parser::x509::SubjectPublicKeyInfo;

use super::algorithm::{Algorithm, Hash};
use super::text::printable_oid;
use super::{Cause, grammar};

/// Smallest RSA modulus whose signatures Go accepts, in bits.
pub const MIN_RSA_BITS: usize = 1024;
/// Largest RSA modulus that Go accepts from the remote side, in bits. It bounds the work of a
/// handshake, and does not apply to the CA file.
pub const MAX_PRESENTED_RSA_BITS: usize = 8192;
/// Largest RSA exponent whose signatures Go accepts.
const MAX_RSA_EXPONENT: u64 = (1 << 31) - 1;

/// The public key of a certificate.
pub enum PublicKey<'a> {
    /// Big-endian numbers without leading zeros.
    Rsa { modulus: &'a [u8], exponent: &'a [u8] },
    /// An uncompressed point on the curve.
    Ecdsa(Curve, &'a [u8]),
    /// The 32 bytes of RFC 8032.
    Ed25519(&'a [u8]),
    /// A key that Go does not parse, and that verifies no signature. Holds its algorithm's OID.
    Unknown(String),
}

/// A NIST curve.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Curve {
    /// Also known as prime256v1.
    P256,
    /// Also known as secp384r1.
    P384,
    /// Also known as secp521r1.
    P521,
}

impl<'a> PublicKey<'a> {
    /// Parses the key `bits` of `info`, which are passed separately because they outlive it.
    pub fn parse(info: &SubjectPublicKeyInfo<'_>, bits: &'a [u8]) -> Result<PublicKey<'a>, Cause> {
        let parameters = info.algorithm.parameters.as_ref();
        let key = match info.algorithm.algorithm.as_bytes() {
            // rsaEncryption (RFC 3279 §2.3.1)
            [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1] => {
                parse_rsa(bits).filter(|_| content(parameters, Tag::Null) == Some(&[]))
            }
            // id-ecPublicKey (RFC 5480 §2.1.1)
            [0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1] => {
                let curve = Curve::named(parameters)?;
                curve.contains(bits).then_some(PublicKey::Ecdsa(curve, bits))
            }
            // id-Ed25519 (RFC 8410 §3)
            [0x2b, 0x65, 0x70] => {
                (parameters.is_none() && bits.len() == 32).then_some(PublicKey::Ed25519(bits))
            }
            // id-dsa
            [0x2a, 0x86, 0x48, 0xce, 0x38, 4, 1] => {
                return Err(Cause::UnsupportedKey("DSA".into()));
            }
            _ => return Ok(PublicKey::Unknown(printable_oid(&info.algorithm.algorithm))),
        };
        key.filter(|_| info.subject_public_key.unused_bits == 0)
            .ok_or_else(|| Cause::Malformed("public key".into()))
    }

    /// The size of the modulus in bits, if this is an RSA key.
    pub fn rsa_bits(&self) -> Option<usize> {
        let PublicKey::Rsa { modulus, .. } = self else { return None };
        Some(modulus.len() * 8 - modulus[0].leading_zeros() as usize)
    }

    /// Fails if no signature by this key is acceptable.
    pub fn check_usable(&self) -> Result<(), Cause> {
        let is_usable = match self {
            PublicKey::Rsa { .. } => self.rsa_bits() >= Some(MIN_RSA_BITS),
            PublicKey::Ecdsa(..) | PublicKey::Ed25519(_) => true,
            PublicKey::Unknown(_) => false,
        };
        if is_usable { Ok(()) } else { Err(Cause::UnsupportedKey(self.to_string())) }
    }

    /// Whether `signature` is this key's signature of `message`. The caller has checked that the
    /// key is usable.
    pub fn verifies(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        match (self, algorithm) {
            (
                &PublicKey::Rsa { modulus, exponent },
                Algorithm::RsaPkcs1(_) | Algorithm::RsaPss(_),
            ) => {
                let key = RsaPublicKeyComponents { n: modulus, e: exponent };
                let is_in_rings_range = matches!(self.rsa_bits(), Some(2048..=8192));
                let verify =
                    if is_in_rings_range { verify_rsa_with_ring } else { verify_rsa_of_any_size };
                exponent.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
                    <= MAX_RSA_EXPONENT
                    && verify(key, algorithm, message, signature)
            }
            (PublicKey::Ecdsa(curve, point), Algorithm::Ecdsa(hash)) => {
                verify_ecdsa(*curve, point, hash, message, signature)
            }
            (PublicKey::Ed25519(key), Algorithm::Ed25519) => {
                verify_with_ring(&ring_signature::ED25519, key, message, signature)
            }
            _ => false,
        }
    }
}

impl fmt::Display for PublicKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PublicKey::Rsa { .. } => {
                write!(f, "RSA with {} bits", self.rsa_bits().unwrap_or_default())
            }
            PublicKey::Ecdsa(Curve::P256, _) => f.write_str("ECDSA on P-256"),
            PublicKey::Ecdsa(Curve::P384, _) => f.write_str("ECDSA on P-384"),
            PublicKey::Ecdsa(Curve::P521, _) => f.write_str("ECDSA on P-521"),
            PublicKey::Ed25519(_) => f.write_str("Ed25519"),
            PublicKey::Unknown(oid) => f.write_str(match oid.as_str() {
                "1.2.840.113549.1.1.10" => "RSA restricted to PSS",
                "1.3.101.110" => "X25519",
                "1.3.101.113" => "Ed448",
                oid => oid,
            }),
        }
    }
}

impl Curve {
    fn named(parameters: Option<&Any<'_>>) -> Result<Curve, Cause> {
        let name = match content(parameters, Tag::Oid) {
            Some([0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7]) => return Ok(Curve::P256),
            Some([0x2b, 0x81, 4, 0, 34]) => return Ok(Curve::P384),
            Some([0x2b, 0x81, 4, 0, 35]) => return Ok(Curve::P521),
            Some([0x2b, 0x81, 4, 0, 33]) => "P-224",
            Some([0x2b, 0x81, 4, 0, 10]) => "secp256k1",
            Some([0x2b, 0x24, 3, 3, 2, 8, ..]) => "a Brainpool curve",
            Some(_) => "an unknown curve",
            None => "a curve with explicit parameters",
        };
        Err(Cause::UnsupportedKey(format!("ECDSA on {name}")))
    }

    /// Whether `point` is an uncompressed point on this curve (SEC 1 §2.3.3).
    fn contains(self, point: &[u8]) -> bool {
        point.first() == Some(&4)
            && match self {
                Curve::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(point).is_ok(),
                Curve::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(point).is_ok(),
                Curve::P521 => p521::ecdsa::VerifyingKey::from_sec1_bytes(point).is_ok(),
            }
    }
}

/// The content of an algorithm's parameters, if they are a primitive of the universal type `tag`.
fn content<'a>(parameters: Option<&Any<'a>>, tag: Tag) -> Option<&'a [u8]> {
    parameters
        .filter(|any| {
            any.tag() == tag && any.class() == Class::Universal && any.header.is_primitive()
        })
        .map(|any| any.data)
}

fn parse_rsa(bits: &[u8]) -> Option<PublicKey<'_>> {
    let (modulus, exponent) = grammar::rsa_public_key(bits)?;
    // Go reads the exponent into a signed 64-bit integer.
    Some(PublicKey::Rsa {
        modulus: positive(modulus)?,
        exponent: positive(exponent).filter(|_| exponent.len() <= 8)?,
    })
}

/// The magnitude of a DER integer, if it is above zero.
fn positive(integer: &[u8]) -> Option<&[u8]> {
    match integer {
        [] | [0] | [0x80..=0xff, ..] => None,
        [0, magnitude @ ..] | magnitude => Some(magnitude),
    }
}

fn verify_with_ring(
    algorithm: &'static dyn VerificationAlgorithm,
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    UnparsedPublicKey::new(algorithm, key).verify(message, signature).is_ok()
}

fn verify_rsa_with_ring(
    key: RsaPublicKeyComponents<&[u8]>,
    algorithm: Algorithm,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let parameters = match algorithm {
        Algorithm::RsaPkcs1(Hash::Sha256) => &ring_signature::RSA_PKCS1_2048_8192_SHA256,
        Algorithm::RsaPkcs1(Hash::Sha384) => &ring_signature::RSA_PKCS1_2048_8192_SHA384,
        Algorithm::RsaPkcs1(Hash::Sha512) => &ring_signature::RSA_PKCS1_2048_8192_SHA512,
        Algorithm::RsaPss(Hash::Sha256) => &ring_signature::RSA_PSS_2048_8192_SHA256,
        Algorithm::RsaPss(Hash::Sha384) => &ring_signature::RSA_PSS_2048_8192_SHA384,
        Algorithm::RsaPss(Hash::Sha512) => &ring_signature::RSA_PSS_2048_8192_SHA512,
        Algorithm::Ecdsa(_) | Algorithm::Ed25519 => return false,
    };
    key.verify(parameters, message, signature).is_ok()
}

fn verify_rsa_of_any_size(
    key: RsaPublicKeyComponents<&[u8]>,
    algorithm: Algorithm,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let modulus = BoxedUint::from_be_slice_vartime(key.n);
    let exponent = BoxedUint::from_be_slice_vartime(key.e);
    let Ok(key) =
        rsa::PublicKey::new_with_size_limits(modulus, exponent, MIN_RSA_BITS..=usize::MAX)
    else {
        return false;
    };
    let verified = match algorithm {
        Algorithm::RsaPkcs1(Hash::Sha256) => key.pkcs1v15_verify::<Sha256>(message, signature),
        Algorithm::RsaPkcs1(Hash::Sha384) => key.pkcs1v15_verify::<Sha384>(message, signature),
        Algorithm::RsaPkcs1(Hash::Sha512) => key.pkcs1v15_verify::<Sha512>(message, signature),
        Algorithm::RsaPss(Hash::Sha256) => key.pss_verify::<Sha256>(message, signature),
        Algorithm::RsaPss(Hash::Sha384) => key.pss_verify::<Sha384>(message, signature),
        Algorithm::RsaPss(Hash::Sha512) => key.pss_verify::<Sha512>(message, signature),
        Algorithm::Ecdsa(_) | Algorithm::Ed25519 => return false,
    };
    verified.is_ok()
}

fn verify_ecdsa(curve: Curve, point: &[u8], hash: Hash, message: &[u8], signature: &[u8]) -> bool {
    macro_rules! verify_with {
        ($curve:ident) => {{
            let hash = match hash {
                Hash::Sha256 => &digest::SHA256,
                Hash::Sha384 => &digest::SHA384,
                Hash::Sha512 => &digest::SHA512,
            };
            let key = $curve::ecdsa::VerifyingKey::from_sec1_bytes(point);
            let signature = $curve::ecdsa::Signature::from_der(signature);
            let (Ok(key), Ok(signature)) = (key, signature) else { return false };
            key.verify_prehash(digest::digest(hash, message).as_ref(), &signature).is_ok()
        }};
    }
    let algorithm = match (curve, hash) {
        (Curve::P256, Hash::Sha256) => &ring_signature::ECDSA_P256_SHA256_ASN1,
        (Curve::P256, Hash::Sha384) => &ring_signature::ECDSA_P256_SHA384_ASN1,
        (Curve::P384, Hash::Sha256) => &ring_signature::ECDSA_P384_SHA256_ASN1,
        (Curve::P384, Hash::Sha384) => &ring_signature::ECDSA_P384_SHA384_ASN1,
        (Curve::P256, Hash::Sha512) => return verify_with!(p256),
        (Curve::P384, Hash::Sha512) => return verify_with!(p384),
        (Curve::P521, _) => return verify_with!(p521),
    };
    verify_with_ring(algorithm, point, message, signature)
}
