//! Tests of JWTs. `tests/e2e/auth/tokens.rs` exchanges tokens of every signing method with etcd.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::Jwt;
use super::jwt::MAX_CACHED;
use super::keys::Keys;
use crate::auth::{AuthError, Caller};

const TTL: Duration = Duration::from_secs(60);

fn at(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn key_file(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/../../tests/compat/fixtures/jwt/{name}", env!("CARGO_MANIFEST_DIR")))
        .unwrap()
}

fn hs256() -> Jwt {
    Jwt::new("HS256", b"secret", b"", TTL).unwrap()
}

/// A token with a valid HS256 signature over arbitrary contents.
fn signed(header: &str, claims: &str) -> String {
    let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let signature = Keys::parse("HS256", b"secret", b"").unwrap().sign(message.as_bytes()).unwrap();
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
}

#[test]
fn token_expires_even_when_cached() {
    let jwt = hs256();
    let ann = Caller::user("ann", 7);
    let token = jwt.issue(&ann, at(100)).unwrap();
    assert_eq!(jwt.cached(token.as_bytes(), at(100)), None);
    assert_eq!(jwt.verify(token.as_bytes(), at(100)).as_ref(), Ok(&ann));
    assert_eq!(jwt.cached(token.as_bytes(), at(159)), Some(Ok(ann)));
    assert_eq!(jwt.cached(token.as_bytes(), at(160)), Some(Err(AuthError::InvalidToken)));
    assert_eq!(jwt.verify(token.as_bytes(), at(160)), Err(AuthError::InvalidToken));
}

#[test]
fn altered_token_is_invalid_although_the_original_is_cached() {
    let jwt = hs256();
    let token = jwt.issue(&Caller::user("ann", 7), at(0)).unwrap().into_bytes();
    jwt.verify(&token, at(0)).unwrap();
    for position in 0..token.len() {
        let mut altered = token.clone();
        altered[position] ^= 1;
        for bad in [&altered[..], &token[..position]] {
            assert_eq!(
                (jwt.cached(bad, at(0)), jwt.verify(bad, at(0))),
                (None, Err(AuthError::InvalidToken))
            );
        }
    }
}

#[test]
fn header_and_claims_are_checked() {
    let header = r#"{"alg":"HS256"}"#;
    for (header, claims, is_valid) in [
        (header, r#"{"username":"ann","revision":7.0,"other":[]}"#, true),
        (header, r#"{"username":"ann","revision":7,"nbf":101}"#, false),
        (header, r#"{"username":"ann","revision":7,"exp":"never"}"#, false),
        (header, r#"{"username":"ann"}"#, false),
        (header, r#"{"revision":7}"#, false),
        (r#"{"alg":"none"}"#, r#"{"username":"ann","revision":7}"#, false),
    ] {
        assert_eq!(
            hs256().verify(signed(header, claims).as_bytes(), at(100)).is_ok(),
            is_valid,
            "{header} {claims}"
        );
    }
}

#[test]
fn cache_is_bounded() {
    let jwt = hs256();
    for revision in 0..=MAX_CACHED as u64 {
        jwt.verify(jwt.issue(&Caller::user("ann", revision), at(0)).unwrap().as_bytes(), at(0))
            .unwrap();
    }
    assert!((MAX_CACHED / 2..=MAX_CACHED).contains(&jwt.cached_count()));
}

#[test]
fn public_key_verifies_but_does_not_sign() {
    let parameters =
        b"-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";
    let signer =
        Jwt::new("ES256", &[parameters, &key_file("p256.key")[..]].concat(), b"", TTL).unwrap();
    let verifier = Jwt::new("ES256", b"", &key_file("p256.pub"), TTL).unwrap();
    let ann = Caller::user("ann", 7);
    assert_eq!(verifier.issue(&ann, at(0)), Err(AuthError::VerifyOnly));
    assert_eq!(verifier.verify(signer.issue(&ann, at(0)).unwrap().as_bytes(), at(0)), Ok(ann));
}

#[test]
fn unsuitable_keys_are_reported() {
    let file = |name: &str| if name.is_empty() { Vec::new() } else { key_file(name) };
    for (method, private_key, public_key, cause) in [
        ("none", "rsa.key", "", "invalid auth signature method"),
        ("HS256", "", "rsa.pub", "missing key data"),
        ("RS256", "", "", "missing key data"),
        ("RS256", "p256.key", "", "priv-key is not"),
        ("ES384", "p256.key", "", "priv-key is not"),
        ("ES512", "p256.key", "", "priv-key is not"),
        ("ES256", "", "p384.pub", "pub-key is not"),
        ("EdDSA", "", "ed25519.key", "pub-key is not"),
        ("ES256", "p256.key", "p384.pub", "don't match"),
    ] {
        let error = Jwt::new(method, &file(private_key), &file(public_key), TTL).err().unwrap();
        assert!(error.contains(cause), "{method}: {error}");
    }
}
