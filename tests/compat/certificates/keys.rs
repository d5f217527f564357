//! Private keys of every type, which sign certificates and handshakes with any hash.
//!
//! Algorithms are named by their TLS signature scheme. As in TLS 1.2, the curve in the name of an
//! ECDSA scheme means nothing.

use std::convert::Infallible;

use p521::ecdsa::signature::hazmat::PrehashSigner;
use ring::digest;
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, Ed25519KeyPair};
use rsa::rand_core::{TryCryptoRng, TryRng};
use rsa::{BoxedUint, Pkcs1v15Sign};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::{Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme as Scheme};
use sha2::{Sha256, Sha384, Sha512};

use super::der::{NULL, bit_string, children, content, der, oid, sequence};

/// The type of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// ECDSA on P-256.
    P256,
    /// ECDSA on P-384.
    P384,
    /// ECDSA on P-521.
    P521,
    /// Ed25519.
    Ed25519,
    /// RSA with this many bits. Generating one takes too long, so the keys are in `rsa_keys/`. They
    /// come from `openssl genpkey -algorithm RSA` and protect nothing.
    Rsa(u32),
}

impl KeyType {
    /// The scheme that TLS 1.3 uses with this type.
    pub fn usual_scheme(self) -> Scheme {
        match self {
            KeyType::P256 => Scheme::ECDSA_NISTP256_SHA256,
            KeyType::P384 => Scheme::ECDSA_NISTP384_SHA384,
            KeyType::P521 => Scheme::ECDSA_NISTP521_SHA512,
            KeyType::Ed25519 => Scheme::ED25519,
            KeyType::Rsa(_) => Scheme::RSA_PSS_SHA256,
        }
    }
}

/// A private key and the scheme with which it signs.
#[derive(Clone, Debug)]
pub struct Key {
    kind: KeyType,
    /// The scheme of all signatures, even if the remote side does not offer it.
    pub scheme: Scheme,
    /// The `PrivateKeyInfo`.
    pub pkcs8: Vec<u8>,
    /// The `SubjectPublicKeyInfo`.
    pub public: Vec<u8>,
}

impl Key {
    /// Generates a key, or loads it if it is an RSA key.
    pub fn new(kind: KeyType, scheme: Scheme) -> Key {
        let (pkcs8, public) = match kind {
            KeyType::P256 => generate(&rcgen::PKCS_ECDSA_P256_SHA256),
            KeyType::P384 => generate(&rcgen::PKCS_ECDSA_P384_SHA384),
            KeyType::Ed25519 => generate(&rcgen::PKCS_ED25519),
            KeyType::P521 => generate_p521(),
            KeyType::Rsa(bits) => load_rsa(bits),
        };
        Key { kind, scheme, pkcs8, public }
    }

    /// The `SubjectPublicKeyInfo` of another key of the same type.
    pub fn other_public(&self) -> Vec<u8> {
        let KeyType::Rsa(_) = self.kind else { return Key::new(self.kind, self.scheme).public };
        let mut public = self.public.clone();
        let inside_modulus = public.len() - 20;
        public[inside_modulus] ^= 1;
        public
    }

    /// The `AlgorithmIdentifier` of this key's signatures.
    pub fn algorithm_identifier(&self) -> Vec<u8> {
        let pkcs1 = |last| sequence(&[&pkcs1_oid(last), NULL]);
        match self.scheme {
            Scheme::ED25519 => sequence(&[&oid(&[1, 3, 101, 112])]),
            Scheme::ECDSA_SHA1_Legacy => sequence(&[&oid(&[1, 2, 840, 10045, 4, 1])]),
            Scheme::ECDSA_NISTP256_SHA256 => sequence(&[&oid(&[1, 2, 840, 10045, 4, 3, 2])]),
            Scheme::ECDSA_NISTP384_SHA384 => sequence(&[&oid(&[1, 2, 840, 10045, 4, 3, 3])]),
            Scheme::ECDSA_NISTP521_SHA512 => sequence(&[&oid(&[1, 2, 840, 10045, 4, 3, 4])]),
            Scheme::RSA_PKCS1_SHA1 => pkcs1(5),
            Scheme::RSA_PKCS1_SHA256 => pkcs1(11),
            Scheme::RSA_PKCS1_SHA384 => pkcs1(12),
            Scheme::RSA_PKCS1_SHA512 => pkcs1(13),
            pss => pss_identifier(pss, NULL, hash(pss).0.output_len() as u8),
        }
    }

    /// Signs `message`.
    pub fn signature(&self, message: &[u8]) -> Vec<u8> {
        let private = content(children(&self.pkcs8)[2]);
        macro_rules! ecdsa {
            ($curve:ident) => {{
                let key =
                    $curve::ecdsa::SigningKey::from_slice(content(children(private)[1])).unwrap();
                let digest = digest::digest(hash(self.scheme).0, message);
                let signature: $curve::ecdsa::Signature =
                    key.sign_prehash(digest.as_ref()).unwrap();
                signature.to_der().as_bytes().to_vec()
            }};
        }
        match self.kind {
            // Most rows use this pair, and ring is much faster.
            KeyType::P256 if self.scheme == Scheme::ECDSA_NISTP256_SHA256 => {
                let key = EcdsaKeyPair::from_pkcs8(
                    &ECDSA_P256_SHA256_ASN1_SIGNING,
                    &self.pkcs8,
                    &SystemRandom::new(),
                )
                .unwrap();
                key.sign(&SystemRandom::new(), message).unwrap().as_ref().to_vec()
            }
            KeyType::P256 => ecdsa!(p256),
            KeyType::P384 => ecdsa!(p384),
            KeyType::P521 => ecdsa!(p521),
            KeyType::Ed25519 => Ed25519KeyPair::from_seed_unchecked(content(private))
                .unwrap()
                .sign(message)
                .as_ref()
                .to_vec(),
            KeyType::Rsa(_) => sign_rsa(private, self.scheme, message),
        }
    }
}

impl SigningKey for Key {
    fn choose_scheme(&self, _offered: &[Scheme]) -> Option<Box<dyn Signer>> {
        Some(Box::new(self.clone()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        if matches!(self.kind, KeyType::Rsa(_)) {
            SignatureAlgorithm::RSA
        } else {
            SignatureAlgorithm::ECDSA
        }
    }
}

impl Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        Ok(self.signature(message))
    }

    fn scheme(&self) -> Scheme {
        self.scheme
    }
}

/// rcgen uses the key only to derive identifiers: `chain.rs` replaces the key and algorithm that it
/// writes, and signs the result.
impl rcgen::PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

impl rcgen::SigningKey for Key {
    fn sign(&self, _: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(Vec::new())
    }
}

/// The OID of an algorithm of PKCS #1.
pub fn pkcs1_oid(last_arc: u64) -> Vec<u8> {
    oid(&[1, 2, 840, 113_549, 1, 1, last_arc])
}

/// The `AlgorithmIdentifier` of RSA-PSS (RFC 4055 §3.1).
pub fn pss_identifier(scheme: Scheme, hash_parameters: &[u8], salt_bytes: u8) -> Vec<u8> {
    let hash = sequence(&[&hash(scheme).1, hash_parameters]);
    let mask = sequence(&[&pkcs1_oid(8), &hash]);
    sequence(&[
        &pkcs1_oid(10),
        &sequence(&[
            &der(0xa0, &[&hash]),
            &der(0xa1, &[&mask]),
            &der(0xa2, &[&[2, 1, salt_bytes]]),
        ]),
    ])
}

/// The hash function of a scheme, and its OID.
fn hash(scheme: Scheme) -> (&'static digest::Algorithm, Vec<u8>) {
    let sha2 = |last_arc| oid(&[2, 16, 840, 1, 101, 3, 4, 2, last_arc]);
    match scheme {
        Scheme::ECDSA_SHA1_Legacy | Scheme::RSA_PKCS1_SHA1 => {
            (&digest::SHA1_FOR_LEGACY_USE_ONLY, oid(&[1, 3, 14, 3, 2, 26]))
        }
        Scheme::ECDSA_NISTP256_SHA256 | Scheme::RSA_PKCS1_SHA256 | Scheme::RSA_PSS_SHA256 => {
            (&digest::SHA256, sha2(1))
        }
        Scheme::ECDSA_NISTP384_SHA384 | Scheme::RSA_PKCS1_SHA384 | Scheme::RSA_PSS_SHA384 => {
            (&digest::SHA384, sha2(2))
        }
        Scheme::ECDSA_NISTP521_SHA512 | Scheme::RSA_PKCS1_SHA512 | Scheme::RSA_PSS_SHA512 => {
            (&digest::SHA512, sha2(3))
        }
        other => panic!("{other:?} has no separate hash"),
    }
}

fn generate(algorithm: &'static rcgen::SignatureAlgorithm) -> (Vec<u8>, Vec<u8>) {
    let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
    let public = rcgen::PublicKeyData::subject_public_key_info(&key);
    (key.serialize_der(), public)
}

fn generate_p521() -> (Vec<u8>, Vec<u8>) {
    // The leading zero keeps the scalar below the order of the curve.
    let mut scalar = [0; 66];
    SystemRandom::new().fill(&mut scalar[1..]).unwrap();
    let point =
        p521::ecdsa::SigningKey::from_slice(&scalar).unwrap().verifying_key().to_sec1_point(false);
    let algorithm = sequence(&[&oid(&[1, 2, 840, 10045, 2, 1]), &oid(&[1, 3, 132, 0, 35])]);
    let private = sequence(&[&[2, 1, 1], &der(0x04, &[&scalar])]);
    (
        sequence(&[&[2, 1, 0], &algorithm, &der(0x04, &[&private])]),
        sequence(&[&algorithm, &bit_string(point.as_bytes())]),
    )
}

fn load_rsa(bits: u32) -> (Vec<u8>, Vec<u8>) {
    let path = format!("{}/compat/certificates/rsa_keys/rsa{bits}.pem", env!("CARGO_MANIFEST_DIR"));
    let pkcs8 = PrivatePkcs8KeyDer::from_pem_file(path).unwrap().secret_pkcs8_der().to_vec();
    let fields = children(&pkcs8);
    let public =
        sequence(&[fields[1], &bit_string(&sequence(&children(content(fields[2]))[1..3]))]);
    (pkcs8, public)
}

/// Signs with an `RSAPrivateKey`.
fn sign_rsa(private: &[u8], scheme: Scheme, message: &[u8]) -> Vec<u8> {
    let fields = children(private);
    let number = |index: usize| {
        let bytes = content(fields[index]);
        BoxedUint::from_be_slice_vartime(bytes.strip_prefix(&[0]).unwrap_or(bytes))
    };
    let key = rsa::PrivateKey::from_components(
        number(1),
        number(2),
        number(3),
        vec![number(4), number(5)],
    )
    .unwrap();
    let signature = match scheme {
        Scheme::RSA_PSS_SHA256 => key.pss_sign_with_rng::<Sha256, _>(&mut Salt, message),
        Scheme::RSA_PSS_SHA384 => key.pss_sign_with_rng::<Sha384, _>(&mut Salt, message),
        Scheme::RSA_PSS_SHA512 => key.pss_sign_with_rng::<Sha512, _>(&mut Salt, message),
        _ => {
            let (hash, oid) = hash(scheme);
            let digest_info = sequence(&[
                &sequence(&[&oid, NULL]),
                &der(0x04, &[digest::digest(hash, message).as_ref()]),
            ]);
            key.sign_with_rng(&mut Salt, Pkcs1v15Sign::new_unprefixed(), &digest_info)
        }
    };
    signature.unwrap()
}

/// The random source of RSA's salts and blinding.
struct Salt;

impl TryRng for Salt {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        self.try_next_u64().map(|number| number as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        let mut bytes = [0; 8];
        self.try_fill_bytes(&mut bytes).map(|()| u64::from_ne_bytes(bytes))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        SystemRandom::new().fill(bytes).unwrap();
        Ok(())
    }
}

impl TryCryptoRng for Salt {}
