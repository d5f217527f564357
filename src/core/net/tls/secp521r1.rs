//! The ECDHE key exchange on P-521, which ring lacks.
//!
//! Go supports it, so a client may offer nothing else. In TLS 1.2, a client must also list the
//! curve to be sent a P-521 certificate (RFC 8422 §5.3).

use p521::elliptic_curve::sec1::ToSec1Point as _;
use p521::{PublicKey, SecretKey};
use ring::rand::{SecureRandom as _, SystemRandom};
use rustls::crypto::{ActiveKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved};

/// The length of a scalar, in bytes.
const SCALAR_LEN: usize = 66;
/// The first byte of an uncompressed point, the only form that TLS allows (RFC 8446 §4.2.8.2).
const UNCOMPRESSED: u8 = 4;

/// The group, for a `CryptoProvider`.
#[derive(Debug)]
pub struct Secp521r1;

struct Exchange {
    secret: SecretKey,
    public_key: Vec<u8>,
}

impl SupportedKxGroup for Secp521r1 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let mut scalar = [0; SCALAR_LEN];
        SystemRandom::new().fill(&mut scalar).map_err(|_| Error::FailedToGetRandomBytes)?;
        // A random number of 521 bits is out of range with a probability below 2^-256.
        scalar[0] &= 1;
        let secret = SecretKey::from_slice(&scalar).map_err(|_| Error::FailedToGetRandomBytes)?;
        let public_key = secret.public_key().to_sec1_point(false).as_bytes().to_vec();
        Ok(Box::new(Exchange { secret, public_key }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, remote_key: &[u8]) -> Result<SharedSecret, Error> {
        // Decoding checks that the point is on the curve and is not the identity.
        let point = remote_key
            .starts_with(&[UNCOMPRESSED])
            .then(|| PublicKey::from_sec1_bytes(remote_key).ok())
            .flatten();
        let shared = self.secret.diffie_hellman(&point.ok_or(PeerMisbehaved::InvalidKeyShare)?);
        Ok(SharedSecret::from(&shared.raw_secret_bytes()[..]))
    }

    fn pub_key(&self) -> &[u8] {
        &self.public_key
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_uncompressed_points_on_the_curve_are_accepted() {
        let start = || Secp521r1.start().unwrap();
        let one = start();
        let other = start();
        let mut point = one.pub_key().to_vec();
        let others_point = other.pub_key().to_vec();
        assert_eq!(
            one.complete(&others_point).unwrap().secret_bytes(),
            other.complete(&point).unwrap().secret_bytes()
        );
        let compressed = [&[2][..], &point[1..=SCALAR_LEN]].concat();
        point[100] ^= 1;
        for invalid in [&point[..], &compressed, &[0], &[]] {
            assert!(start().complete(invalid).is_err());
        }
    }
}
