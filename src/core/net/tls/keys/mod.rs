//! Private keys for TLS handshakes and JWTs: those that Go's `tls.X509KeyPair` reads, except P-224
//! and RSA outside 2048 to 8192 bits. The crates pkcs8 and sec1 refuse some of those files.
//!
//! ```text
//! encodings.rs   PKCS #1, PKCS #8 and SEC 1
//! rsa.rs         RSA signatures
//! ```
//!
//! # Signatures
//!
//! ring signs with P-256, P-384 and Ed25519 keys, and with RSA keys of 2048, 3072 and 4096 bits.
//! The `p521` crate signs with P-521 keys, which etcd's auto TLS generates, and the `rsa` crate
//! with the other RSA keys.
//!
//! Every new connection costs one signature. An RSA signature's cost grows with the cube of the
//! key's size, so 8192 bits take at least 64 times as long as 2048. Listeners sign in the
//! background, two handshakes at a time, so with such a key, clients that reconnect together wait
//! for each other. A member signs for its outbound connections on the thread that carries
//! heartbeats, so a slow peer key delays those.
//!
//! # Files
//!
//! The first PEM block whose label ends in `PRIVATE KEY` is used, so one file can hold both a key
//! and its certificate. Encrypted keys are refused, as in etcd.

mod encodings;
mod rsa;

use std::fmt;
use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use p521::elliptic_curve::sec1::ToSec1Point as _;
use ring::rand::SystemRandom;
use ring::signature::{self as alg, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _};
use rustls::sign::{Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme as Scheme};

use self::encodings::{Curve, Decoded, ENCRYPTED, MALFORMED};
use self::rsa::RsaKey;
use super::pem::Block;

/// A validated private key.
pub(crate) struct PrivateKey {
    secret: Secret,
    /// The schemes with which the key can sign, in order of preference.
    pub schemes: &'static [Scheme],
    /// The public key, as in the bit string of a `SubjectPublicKeyInfo`.
    pub public_key: Vec<u8>,
}

enum Secret {
    Rsa(RsaKey),
    /// P-256 or P-384.
    Ecdsa(EcdsaKeyPair),
    P521(p521::ecdsa::SigningKey, EcdsaFormat),
    Ed25519(Ed25519KeyPair),
}

/// How the two numbers of an ECDSA signature are encoded.
#[derive(Clone, Copy)]
pub(crate) enum EcdsaFormat {
    /// A DER sequence, for TLS.
    Der,
    /// Concatenated with a fixed width, for JWTs.
    Fixed,
}

impl PrivateKey {
    /// Parses a key whatever the block's label. The error gives the cause and the remedy.
    pub fn parse(block: &Block, format: EcdsaFormat) -> Result<PrivateKey, String> {
        let decoded = encodings::decode(&block.der);
        match decoded.map_err(|why| {
            if block.has_headers && why == MALFORMED { ENCRYPTED.into() } else { why }
        })? {
            Decoded::Rsa(key) => Ok(PrivateKey {
                secret: Secret::Rsa(RsaKey::new(&key)?),
                schemes: rsa::SCHEMES,
                public_key: key.public_key,
            }),
            Decoded::Ecdsa(curve, scalar) => {
                Ok(PrivateKey::ecdsa(curve, &scalar, format).ok_or(MALFORMED)?)
            }
            Decoded::Ed25519(seed) => {
                let key = Ed25519KeyPair::from_seed_unchecked(seed).map_err(|_| MALFORMED)?;
                let public_key = key.public_key().as_ref().to_vec();
                Ok(PrivateKey {
                    secret: Secret::Ed25519(key),
                    schemes: &[Scheme::ED25519],
                    public_key,
                })
            }
        }
    }

    /// Derives the public key, which the file may lack and which ring requires.
    fn ecdsa(curve: Curve, scalar: &[u8], format: EcdsaFormat) -> Option<PrivateKey> {
        let (schemes, public_key, [der, fixed]): (&[Scheme], _, _) = match curve {
            Curve::P256 => (
                &[Scheme::ECDSA_NISTP256_SHA256],
                p256::SecretKey::from_slice(scalar)
                    .ok()?
                    .public_key()
                    .to_sec1_point(false)
                    .as_bytes()
                    .to_vec(),
                [&alg::ECDSA_P256_SHA256_ASN1_SIGNING, &alg::ECDSA_P256_SHA256_FIXED_SIGNING],
            ),
            Curve::P384 => (
                &[Scheme::ECDSA_NISTP384_SHA384],
                p384::SecretKey::from_slice(scalar)
                    .ok()?
                    .public_key()
                    .to_sec1_point(false)
                    .as_bytes()
                    .to_vec(),
                [&alg::ECDSA_P384_SHA384_ASN1_SIGNING, &alg::ECDSA_P384_SHA384_FIXED_SIGNING],
            ),
            Curve::P521 => {
                let key = p521::ecdsa::SigningKey::from_slice(scalar).ok()?;
                let public_key = key.verifying_key().to_sec1_point(false).as_bytes().to_vec();
                return Some(PrivateKey {
                    secret: Secret::P521(key, format),
                    schemes: &[Scheme::ECDSA_NISTP521_SHA512],
                    public_key,
                });
            }
        };
        let algorithm = match format {
            EcdsaFormat::Der => der,
            EcdsaFormat::Fixed => fixed,
        };
        let key = EcdsaKeyPair::from_private_key_and_public_key(
            algorithm,
            scalar,
            &public_key,
            &SystemRandom::new(),
        )
        .ok()?;
        Some(PrivateKey { secret: Secret::Ecdsa(key), schemes, public_key })
    }

    /// Signs `message` with one of the key's schemes. Fails if the kernel has no random source, or
    /// if the precomputed values of an RSA key are wrong, which ring detects only now.
    pub fn sign(&self, scheme: Scheme, message: &[u8]) -> Option<Vec<u8>> {
        Some(match &self.secret {
            Secret::Rsa(key) => key.sign(scheme, message)?,
            Secret::Ecdsa(key) => key.sign(&SystemRandom::new(), message).ok()?.as_ref().to_vec(),
            Secret::P521(key, format) => {
                let signature: p521::ecdsa::Signature = key.try_sign(message).ok()?;
                match format {
                    EcdsaFormat::Der => signature.to_der().as_bytes().to_vec(),
                    EcdsaFormat::Fixed => signature.to_bytes().to_vec(),
                }
            }
            Secret::Ed25519(key) => key.sign(message).as_ref().to_vec(),
        })
    }
}

// Omits the secret.
impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey")
    }
}

/// Adapts a key with [`EcdsaFormat::Der`] to rustls.
#[derive(Debug)]
pub struct TlsKey(pub(super) Arc<PrivateKey>);

impl SigningKey for TlsKey {
    fn choose_scheme(&self, offered: &[Scheme]) -> Option<Box<dyn Signer>> {
        let scheme = *self.0.schemes.iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(TlsSigner { key: self.0.clone(), scheme }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.0.secret {
            Secret::Rsa(_) => SignatureAlgorithm::RSA,
            Secret::Ecdsa(_) | Secret::P521(..) => SignatureAlgorithm::ECDSA,
            Secret::Ed25519(_) => SignatureAlgorithm::ED25519,
        }
    }
}

#[derive(Debug)]
struct TlsSigner {
    key: Arc<PrivateKey>,
    scheme: Scheme,
}

impl Signer for TlsSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let failed = || {
            rustls::Error::General(
                "cannot sign with the private key: check it with `openssl pkey -check`".into(),
            )
        };
        self.key.sign(self.scheme, message).ok_or_else(failed)
    }

    fn scheme(&self) -> Scheme {
        self.scheme
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::tls::pem::blocks;

    /// A key that ring refuses.
    fn exponent_3() -> Block {
        blocks(include_bytes!("../../../../../tests/e2e/serving/tls/key_files/rsa-exponent-3.pem"))
            .remove(0)
    }

    #[test]
    fn ring_verifies_the_rsa_crates_signatures() {
        let key = PrivateKey::parse(&exponent_3(), EcdsaFormat::Der).unwrap();
        assert!(matches!(key.secret, Secret::Rsa(RsaKey::RustCrypto(_))));
        let algorithms = [
            &alg::RSA_PSS_2048_8192_SHA512,
            &alg::RSA_PSS_2048_8192_SHA384,
            &alg::RSA_PSS_2048_8192_SHA256,
            &alg::RSA_PKCS1_2048_8192_SHA512,
            &alg::RSA_PKCS1_2048_8192_SHA384,
            &alg::RSA_PKCS1_2048_8192_SHA256,
        ];
        for (scheme, algorithm) in key.schemes.iter().zip(algorithms) {
            let signature = key.sign(*scheme, b"message").unwrap();
            assert!(
                alg::UnparsedPublicKey::new(algorithm, &key.public_key)
                    .verify(b"message", &signature)
                    .is_ok(),
                "{scheme:?}"
            );
        }
    }

    #[test]
    fn corrupt_rsa_numbers_are_refused() {
        // The first 800 bytes hold the framing, the modulus, the exponents and the primes.
        for at in (0..40).chain((40..800).step_by(19)) {
            let mut block = exponent_3();
            block.der[at] ^= 0x81;
            // As in Go, the PKCS #8 version and the algorithm's parameters are ignored.
            let is_ignored = matches!(at, 6 | 20);
            assert!(
                is_ignored || PrivateKey::parse(&block, EcdsaFormat::Der).is_err(),
                "byte {at}"
            );
        }
    }
}
