//! The signature algorithms of JWTs (RFC 7518 §3, RFC 8037) and their key files.

use p521::ecdsa::signature::Verifier as _;
use ring::hmac;
use ring::signature::{self as alg, UnparsedPublicKey};
use rustls::SignatureScheme as Scheme;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};

use crate::net::tls::keys::{EcdsaFormat, PrivateKey};
use crate::net::tls::pem::{self, Block};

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
    Asymmetric(Box<PrivateKey>, Scheme),
}

enum Verifier {
    Hmac(hmac::Key),
    Ring(UnparsedPublicKey<Vec<u8>>),
    P521(p521::ecdsa::VerifyingKey),
}

/// An asymmetric signing method.
#[derive(Clone, Copy)]
enum Method {
    Rsa(Scheme, &'static alg::RsaParameters),
    P256,
    P384,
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
            "RS256" => Method::Rsa(Scheme::RSA_PKCS1_SHA256, &alg::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Method::Rsa(Scheme::RSA_PKCS1_SHA384, &alg::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Method::Rsa(Scheme::RSA_PKCS1_SHA512, &alg::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Method::Rsa(Scheme::RSA_PSS_SHA256, &alg::RSA_PSS_2048_8192_SHA256),
            "PS384" => Method::Rsa(Scheme::RSA_PSS_SHA384, &alg::RSA_PSS_2048_8192_SHA384),
            "PS512" => Method::Rsa(Scheme::RSA_PSS_SHA512, &alg::RSA_PSS_2048_8192_SHA512),
            "ES256" => Method::P256,
            "ES384" => Method::P384,
            "ES512" => Method::P521,
            "EdDSA" => Method::Ed25519,
            _ => {
                let methods = "HS, RS, PS or ES followed by 256, 384 or 512, or EdDSA";
                return Err(format!(
                    "auth: invalid auth signature method {method:?}: sign-method must be {methods}"
                ));
            }
        };
        let unusable = |option: &str| {
            format!(
                "{option} is not an unencrypted PEM file with {}, as {method} needs",
                asymmetric.key_kind()
            )
        };
        let private_key =
            (!private_key.is_empty()).then(|| asymmetric.private_key(private_key)).transpose();
        let private_key = private_key.map_err(|why| format!("{}: {why}", unusable("priv-key")))?;
        let given = (!public_key.is_empty())
            .then(|| raw_public_key(public_key).ok_or_else(|| unusable("pub-key")))
            .transpose()?;
        let public_key = match (private_key.as_ref().map(|key| key.public_key.clone()), given) {
            (Some(derived), Some(given)) if derived != given => {
                return Err("auth: public and private keys don't match".into());
            }
            (derived, given) => derived
                .or(given)
                .ok_or_else(|| format!("{MISSING_KEY}: set priv-key or pub-key"))?,
        };
        let signer = private_key.map(|key| Signer::Asymmetric(Box::new(key), asymmetric.scheme()));
        Ok(Keys {
            signer,
            verifier: asymmetric.verifier(public_key).ok_or_else(|| unusable("pub-key"))?,
        })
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
        Some(match self.signer.as_ref()? {
            Signer::Hmac(key) => hmac::sign(key, message).as_ref().to_vec(),
            Signer::Asymmetric(key, scheme) => {
                key.sign(*scheme, message).expect("the key signed when it was parsed")
            }
        })
    }

    pub fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.verifier {
            Verifier::Hmac(key) => hmac::verify(key, message, signature).is_ok(),
            Verifier::Ring(key) => key.verify(message, signature).is_ok(),
            Verifier::P521(key) => p521::ecdsa::Signature::from_slice(signature)
                .is_ok_and(|parsed| key.verify(message, &parsed).is_ok()),
        }
    }
}

impl Method {
    fn key_kind(self) -> &'static str {
        match self {
            Method::Rsa(..) => "an RSA key of 2048 to 8192 bits",
            Method::P256 | Method::P384 | Method::P521 => "an ECDSA key on the matching curve",
            Method::Ed25519 => "an Ed25519 key",
        }
    }

    fn scheme(self) -> Scheme {
        match self {
            Method::Rsa(scheme, _) => scheme,
            Method::P256 => Scheme::ECDSA_NISTP256_SHA256,
            Method::P384 => Scheme::ECDSA_NISTP384_SHA384,
            Method::P521 => Scheme::ECDSA_NISTP521_SHA512,
            Method::Ed25519 => Scheme::ED25519,
        }
    }

    /// Parses a private key, and checks that it can sign with this method.
    fn private_key(self, pem: &[u8]) -> Result<PrivateKey, String> {
        let key =
            PrivateKey::parse(&first_key(pem).ok_or("it has no PEM block")?, EcdsaFormat::Fixed)?;
        if !key.schemes.contains(&self.scheme()) {
            return Err("it is a key of another type".into());
        }
        key.sign(self.scheme(), b"").ok_or("it is corrupt")?;
        Ok(key)
    }

    /// ring parses a public key only when it verifies, so its size is checked here to report a
    /// wrong file at startup.
    fn verifier(self, key: Vec<u8>) -> Option<Verifier> {
        let (algorithm, is_plausible): (&'static dyn alg::VerificationAlgorithm, bool) = match self
        {
            Method::Rsa(_, parameters) => (parameters, key.len() > 2048 / 8),
            Method::P256 => (&alg::ECDSA_P256_SHA256_FIXED, key.len() == 1 + 2 * 32),
            Method::P384 => (&alg::ECDSA_P384_SHA384_FIXED, key.len() == 1 + 2 * 48),
            Method::Ed25519 => (&alg::ED25519, key.len() == alg::ED25519_PUBLIC_KEY_LEN),
            Method::P521 => {
                return p521::ecdsa::VerifyingKey::from_sec1_bytes(&key).ok().map(Verifier::P521);
            }
        };
        is_plausible.then(|| Verifier::Ring(UnparsedPublicKey::new(algorithm, key)))
    }
}

/// The first PEM block, other than the parameters that `openssl ecparam` writes before a key.
fn first_key(pem: &[u8]) -> Option<Block> {
    pem::blocks(pem).into_iter().find(|block| block.label != "EC PARAMETERS")
}

/// The key in a public key file or a certificate.
fn raw_public_key(pem: &[u8]) -> Option<Vec<u8>> {
    let Block { label, der: contents, .. } = first_key(pem)?;
    match label.as_str() {
        "RSA PUBLIC KEY" => Some(contents),
        "CERTIFICATE" => Some(
            X509Certificate::from_der(&contents)
                .ok()?
                .1
                .public_key()
                .subject_public_key
                .data
                .to_vec(),
        ),
        _ => {
            Some(SubjectPublicKeyInfo::from_der(&contents).ok()?.1.subject_public_key.data.to_vec())
        }
    }
}
