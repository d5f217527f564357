//! RSA signatures: by ring if it accepts the key, otherwise by the `rsa` crate.
//!
//! ring refuses keys above 4096 bits, sizes that are not a multiple of 1024 bits, exponents below
//! 65537 and more than two primes. `rsa` fixed its timing side channel (RUSTSEC-2023-0071) in 0.10.
//! Given a random source, it also blinds the message, the exponents and the primes, and it verifies
//! each signature before returning it. Nothing here decrypts, so there is no padding oracle.

use ring::rand::{SecureRandom as _, SystemRandom};
use ring::signature::{self as alg, RsaKeyPair};
use rsa::rand_core::{TryCryptoRng, TryRng};
use rsa::{BoxedUint, Pkcs1v15Sign, Pss};
use rustls::SignatureScheme as Scheme;
use sha2::{Digest as _, Sha256, Sha384, Sha512};

use super::encodings::{MALFORMED, RsaComponents};

/// The smallest modulus, in bits. Smaller ones are too weak (NIST SP 800-131A).
const MIN_BITS: usize = 2048;
/// The largest modulus, in bits. Go's TLS clients and servers reject larger ones.
const MAX_BITS: usize = 8192;

/// The schemes of an RSA key, in order of preference.
pub const SCHEMES: &[Scheme] = &[
    Scheme::RSA_PSS_SHA512,
    Scheme::RSA_PSS_SHA384,
    Scheme::RSA_PSS_SHA256,
    Scheme::RSA_PKCS1_SHA512,
    Scheme::RSA_PKCS1_SHA384,
    Scheme::RSA_PKCS1_SHA256,
];

/// An RSA private key.
pub enum RsaKey {
    Ring(RsaKeyPair),
    RustCrypto(rsa::PrivateKey),
}

impl RsaKey {
    /// Validates the key. The error gives the cause and the remedy.
    pub fn new(key: &RsaComponents<'_>) -> Result<RsaKey, String> {
        let bits = 8 * key.modulus.len() - key.modulus[0].leading_zeros() as usize;
        if !(MIN_BITS..=MAX_BITS).contains(&bits) {
            return Err(format!(
                "it is an RSA key of {bits} bits: generate one of {MIN_BITS} to {MAX_BITS} bits"
            ));
        }
        if let Ok(pair) = RsaKeyPair::from_der(key.der) {
            return Ok(RsaKey::Ring(pair));
        }
        Ok(RsaKey::RustCrypto(from_components(key, bits).ok_or(MALFORMED)?))
    }

    /// Signs `message` with one of [`SCHEMES`].
    pub fn sign(&self, scheme: Scheme, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            RsaKey::Ring(key) => sign_with_ring(key, scheme, message),
            RsaKey::RustCrypto(key) => sign_blinded(key, scheme, message),
        }
    }
}

fn from_components(key: &RsaComponents<'_>, bits: usize) -> Option<rsa::PrivateKey> {
    // Bounds the arithmetic on a malformed key: the lengths of the primes add up to that of the
    // modulus.
    if key.primes.iter().map(|prime| 8 * prime.len() - 7).sum::<usize>() > bits + key.primes.len()
        || key.primes.len() > 16
    {
        return None;
    }
    let number = |bytes: &[u8]| BoxedUint::from_be_slice(bytes, bits as u32).ok();
    let n = number(key.modulus)?;
    let e = BoxedUint::from_be_slice(key.public_exponent, 64).ok()?;
    let d = number(key.private_exponent)?;
    let primes: Vec<_> = key.primes.iter().map(|prime| number(prime)).collect::<Option<_>>()?;
    // Primes of unequal length need the wider representation, which signs several times more
    // slowly.
    rsa::PrivateKey::from_components(n.clone(), e.clone(), d.clone(), primes.clone())
        .or_else(|_| rsa::PrivateKey::from_components_with_wide_primes(n, e, d, primes))
        .ok()
}

fn sign_with_ring(key: &RsaKeyPair, scheme: Scheme, message: &[u8]) -> Option<Vec<u8>> {
    let padding: &dyn alg::RsaEncoding = match scheme {
        Scheme::RSA_PSS_SHA512 => &alg::RSA_PSS_SHA512,
        Scheme::RSA_PSS_SHA384 => &alg::RSA_PSS_SHA384,
        Scheme::RSA_PSS_SHA256 => &alg::RSA_PSS_SHA256,
        Scheme::RSA_PKCS1_SHA512 => &alg::RSA_PKCS1_SHA512,
        Scheme::RSA_PKCS1_SHA384 => &alg::RSA_PKCS1_SHA384,
        Scheme::RSA_PKCS1_SHA256 => &alg::RSA_PKCS1_SHA256,
        _ => return None,
    };
    let mut signature = vec![0; key.public().modulus_len()];
    key.sign(padding, &SystemRandom::new(), message, &mut signature).ok()?;
    Some(signature)
}

fn sign_blinded(key: &rsa::PrivateKey, scheme: Scheme, message: &[u8]) -> Option<Vec<u8>> {
    let random = &mut KernelRandom;
    let signature = match scheme {
        Scheme::RSA_PSS_SHA512 => {
            key.sign_with_rng(random, Pss::<Sha512>::new_blinded(), &Sha512::digest(message))
        }
        Scheme::RSA_PSS_SHA384 => {
            key.sign_with_rng(random, Pss::<Sha384>::new_blinded(), &Sha384::digest(message))
        }
        Scheme::RSA_PSS_SHA256 => {
            key.sign_with_rng(random, Pss::<Sha256>::new_blinded(), &Sha256::digest(message))
        }
        Scheme::RSA_PKCS1_SHA512 => {
            key.sign_with_rng(random, Pkcs1v15Sign::new::<Sha512>(), &Sha512::digest(message))
        }
        Scheme::RSA_PKCS1_SHA384 => {
            key.sign_with_rng(random, Pkcs1v15Sign::new::<Sha384>(), &Sha384::digest(message))
        }
        Scheme::RSA_PKCS1_SHA256 => {
            key.sign_with_rng(random, Pkcs1v15Sign::new::<Sha256>(), &Sha256::digest(message))
        }
        _ => return None,
    };
    signature.ok()
}

/// ring's random source, behind the trait that `rsa` needs.
struct KernelRandom;

impl TryRng for KernelRandom {
    type Error = rsa::Error;

    fn try_next_u32(&mut self) -> Result<u32, rsa::Error> {
        self.try_next_u64().map(|number| number as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, rsa::Error> {
        let mut bytes = [0; 8];
        self.try_fill_bytes(&mut bytes).map(|()| u64::from_ne_bytes(bytes))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), rsa::Error> {
        SystemRandom::new().fill(bytes).map_err(|_| rsa::Error::Rng)
    }
}

impl TryCryptoRng for KernelRandom {}
