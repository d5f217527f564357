//! The signature algorithms of JWTs (RFC 7518 §3, RFC 8037) and their key files.

use p521::ecdsa::signature::{Signer as _, Verifier as _};
use p521::pkcs8::DecodePrivateKey as _;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{self as alg, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair, UnparsedPublicKey};
use x509_parser::der_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::pem::Pem;
use x509_parser::prelude::{SubjectPublicKeyInfo, X509Certificate};

/// etcd's text.
const MISSING_KEY: &str = "auth: missing key data";

/// The keys of one signing method.
pub(super) struct Keys {
    /// `None` if only a public key is configured.
    signer: Option<Signer>,
    verifier: Verifier,
}

enum Signer {
    Hmac(hmac::Key),
    Rsa(RsaKeyPair, &'static dyn alg::RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    P521(p521::ecdsa::SigningKey),
    Ed25519(Ed25519KeyPair),
}

enum Verifier {
    Hmac(hmac::Key),
    Ring(UnparsedPublicKey<Vec<u8>>),
    P521(p521::ecdsa::VerifyingKey),
}

/// An asymmetric signing method.
#[derive(Clone, Copy)]
enum Method {
    Rsa(&'static dyn alg::RsaEncoding, &'static alg::RsaParameters),
    Ecdsa(&'static alg::EcdsaSigningAlgorithm, &'static alg::EcdsaVerificationAlgorithm),
    P521,
    Ed25519,
}

impl Keys {
    /// Parses the contents of the key files, either of which may be empty. They are PEM, except
    /// that an HMAC key is the whole private key file.
    pub fn parse(method: &str, private_key: &[u8], public_key: &[u8]) -> Result<Keys, String> {
        let asymmetric = match method {
            "HS256" => return Keys::hmac(hmac::HMAC_SHA256, private_key),
            "HS384" => return Keys::hmac(hmac::HMAC_SHA384, private_key),
            "HS512" => return Keys::hmac(hmac::HMAC_SHA512, private_key),
            "RS256" => Method::Rsa(&alg::RSA_PKCS1_SHA256, &alg::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Method::Rsa(&alg::RSA_PKCS1_SHA384, &alg::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Method::Rsa(&alg::RSA_PKCS1_SHA512, &alg::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Method::Rsa(&alg::RSA_PSS_SHA256, &alg::RSA_PSS_2048_8192_SHA256),
            "PS384" => Method::Rsa(&alg::RSA_PSS_SHA384, &alg::RSA_PSS_2048_8192_SHA384),
            "PS512" => Method::Rsa(&alg::RSA_PSS_SHA512, &alg::RSA_PSS_2048_8192_SHA512),
            "ES256" => Method::Ecdsa(&alg::ECDSA_P256_SHA256_FIXED_SIGNING, &alg::ECDSA_P256_SHA256_FIXED),
            "ES384" => Method::Ecdsa(&alg::ECDSA_P384_SHA384_FIXED_SIGNING, &alg::ECDSA_P384_SHA384_FIXED),
            "ES512" => Method::P521,
            "EdDSA" => Method::Ed25519,
            _ => {
                let methods = "HS, RS, PS or ES followed by 256, 384 or 512, or EdDSA";
                return Err(format!("auth: invalid auth signature method {method:?}: sign-method must be {methods}"));
            }
        };
        let unusable =
            |option: &str| format!("{option} is not an unencrypted PEM file with {}, as {method} needs", asymmetric.key_kind());
        let signer =
            (!private_key.is_empty()).then(|| asymmetric.signer(private_key).ok_or_else(|| unusable("priv-key"))).transpose()?;
        let given =
            (!public_key.is_empty()).then(|| raw_public_key(public_key).ok_or_else(|| unusable("pub-key"))).transpose()?;
        let public_key = match (signer.as_ref().map(Signer::public_key), given) {
            (Some(derived), Some(given)) if derived != given => return Err("auth: public and private keys don't match".into()),
            (derived, given) => derived.or(given).ok_or_else(|| format!("{MISSING_KEY}: set priv-key or pub-key"))?,
        };
        Ok(Keys { signer, verifier: asymmetric.verifier(public_key).ok_or_else(|| unusable("pub-key"))? })
    }

    fn hmac(algorithm: hmac::Algorithm, secret: &[u8]) -> Result<Keys, String> {
        if secret.is_empty() {
            return Err(format!("{MISSING_KEY}: set priv-key to a file with the shared secret"));
        }
        let key = hmac::Key::new(algorithm, secret);
        Ok(Keys { signer: Some(Signer::Hmac(key.clone())), verifier: Verifier::Hmac(key) })
    }

    /// Signs `message`. Returns `None` without a private key.
    pub fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        const NO_RANDOM: &str = "the kernel has no random source";
        Some(match self.signer.as_ref()? {
            Signer::Hmac(key) => hmac::sign(key, message).as_ref().to_vec(),
            Signer::Rsa(key, padding) => {
                let mut signature = vec![0; key.public().modulus_len()];
                key.sign(*padding, &SystemRandom::new(), message, &mut signature)
                    .expect("the key was validated when it was parsed");
                signature
            }
            Signer::Ecdsa(key) => key.sign(&SystemRandom::new(), message).expect(NO_RANDOM).as_ref().to_vec(),
            Signer::P521(key) => {
                let signature: p521::ecdsa::Signature = key.sign(message);
                signature.to_bytes().to_vec()
            }
            Signer::Ed25519(key) => key.sign(message).as_ref().to_vec(),
        })
    }

    pub fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.verifier {
            Verifier::Hmac(key) => hmac::verify(key, message, signature).is_ok(),
            Verifier::Ring(key) => key.verify(message, signature).is_ok(),
            Verifier::P521(key) => {
                p521::ecdsa::Signature::from_slice(signature).is_ok_and(|parsed| key.verify(message, &parsed).is_ok())
            }
        }
    }
}

impl Method {
    fn key_kind(self) -> &'static str {
        match self {
            Method::Rsa(..) => "an RSA key of 2048 to 4096 bits",
            Method::Ecdsa(..) | Method::P521 => "an ECDSA key on the matching curve",
            Method::Ed25519 => "an Ed25519 key",
        }
    }

    /// Parses a private key in PKCS #8, or in the algorithm's own format (PKCS #1, SEC 1).
    fn signer(self, pem: &[u8]) -> Option<Signer> {
        let der = &first_key(pem)?.contents[..];
        Some(match self {
            Method::Rsa(padding, _) => {
                Signer::Rsa(RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der)).ok()?, padding)
            }
            Method::Ecdsa(curve, _) => {
                let random = SystemRandom::new();
                let from_sec1 = || {
                    let (private, public) = split_sec1(der)?;
                    EcdsaKeyPair::from_private_key_and_public_key(curve, private, public, &random).ok()
                };
                Signer::Ecdsa(EcdsaKeyPair::from_pkcs8(curve, der, &random).ok().or_else(from_sec1)?)
            }
            Method::P521 => Signer::P521(
                p521::SecretKey::from_pkcs8_der(der).ok().or_else(|| p521::SecretKey::from_sec1_der(der).ok())?.into(),
            ),
            Method::Ed25519 => Signer::Ed25519(Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?),
        })
    }

    /// ring parses a public key only when it verifies, so its size is checked here to report a wrong file at startup.
    fn verifier(self, key: Vec<u8>) -> Option<Verifier> {
        let (algorithm, is_plausible): (&'static dyn alg::VerificationAlgorithm, bool) = match self {
            Method::Rsa(_, parameters) => (parameters, key.len() > 2048 / 8),
            Method::Ecdsa(curve, parameters) => {
                (parameters, key.len() == if *curve == alg::ECDSA_P256_SHA256_FIXED_SIGNING { 1 + 2 * 32 } else { 1 + 2 * 48 })
            }
            Method::Ed25519 => (&alg::ED25519, key.len() == alg::ED25519_PUBLIC_KEY_LEN),
            Method::P521 => return p521::ecdsa::VerifyingKey::from_sec1_bytes(&key).ok().map(Verifier::P521),
        };
        is_plausible.then(|| Verifier::Ring(UnparsedPublicKey::new(algorithm, key)))
    }
}

impl Signer {
    /// The public key, as in the bit string of a `SubjectPublicKeyInfo`.
    fn public_key(&self) -> Vec<u8> {
        match self {
            Signer::Hmac(_) => Vec::new(),
            Signer::Rsa(key, _) => key.public_key().as_ref().to_vec(),
            Signer::Ecdsa(key) => key.public_key().as_ref().to_vec(),
            Signer::P521(key) => key.verifying_key().to_sec1_point(false).as_bytes().to_vec(),
            Signer::Ed25519(key) => key.public_key().as_ref().to_vec(),
        }
    }
}

/// The first PEM block, other than the parameters that `openssl ecparam` writes before a key.
fn first_key(pem: &[u8]) -> Option<Pem> {
    Pem::iter_from_buffer(pem).map_while(Result::ok).find(|block| block.label != "EC PARAMETERS")
}

/// The key in a public key file or a certificate.
fn raw_public_key(pem: &[u8]) -> Option<Vec<u8>> {
    let Pem { label, contents } = first_key(pem)?;
    match label.as_str() {
        "RSA PUBLIC KEY" => Some(contents),
        "CERTIFICATE" => Some(X509Certificate::from_der(&contents).ok()?.1.public_key().subject_public_key.data.to_vec()),
        _ => Some(SubjectPublicKeyInfo::from_der(&contents).ok()?.1.subject_public_key.data.to_vec()),
    }
}

/// The private scalar and the public point of an `ECPrivateKey` (RFC 5915 §3).
fn split_sec1(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (mut rest, mut fields) = (Any::from_der(der).ok()?.1.data, Vec::new());
    while let Ok((after, field)) = Any::from_der(rest) {
        fields.push(field.data);
        rest = after;
    }
    let [_version, private, .., public] = fields[..] else { return None };
    // A bit string starts with its number of unused bits.
    Some((private, Any::from_der(public).ok()?.1.data.strip_prefix(&[0])?))
}
