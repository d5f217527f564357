//! JSON Web Tokens (RFC 7519) with etcd's claims, in the compact serialization of RFC 7515 §7.1.
//! The crate jsonwebtoken lacks ES512, which etcd supports.
//!
//! A JWT needs no log entry. Its signature is verified once, off the serving threads; up to 4096
//! verified tokens are cached.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::RwLock;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::keys::Keys;
use crate::auth::{AuthError, Caller, secrets_are_equal};
use crate::config::JwtOptions;

/// Most tokens whose signature is remembered as valid.
pub(super) const MAX_CACHED: usize = 4096;

/// The end of a token's signature, which is its key in the cache.
type Suffix = [u8; 16];

pub(crate) struct Jwt {
    method: String,
    keys: Keys,
    ttl: Duration,
    cache: RwLock<HashMap<Suffix, Verified>>,
}

struct Verified {
    token: Box<[u8]>,
    caller: Caller,
    /// The Unix time in seconds during which the token is valid.
    validity: std::ops::Range<f64>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
}

/// Tokens may come from another issuer, which can write any JSON number.
#[derive(Deserialize)]
struct Claims {
    username: String,
    revision: f64,
    exp: Option<f64>,
    nbf: Option<f64>,
}

impl Jwt {
    /// # Errors
    /// The reason why a key file is unreadable or does not suit the signing method.
    pub fn load(options: &JwtOptions) -> Result<Jwt, String> {
        let read = |path: &Option<PathBuf>| match path {
            Some(path) => std::fs::read(path)
                .map_err(|error| format!("cannot read {}: {error}", path.display())),
            None => Ok(Vec::new()),
        };
        Jwt::new(
            &options.sign_method,
            &read(&options.private_key)?,
            &read(&options.public_key)?,
            options.ttl,
        )
    }

    /// An empty key counts as absent.
    pub(super) fn new(
        method: &str,
        private_key: &[u8],
        public_key: &[u8],
        ttl: Duration,
    ) -> Result<Jwt, String> {
        Ok(Jwt {
            method: method.to_owned(),
            keys: Keys::parse(method, private_key, public_key)?,
            ttl,
            cache: RwLock::default(),
        })
    }

    /// Issues a token for `caller` at Unix time `now`.
    pub fn issue(&self, caller: &Caller, now: Duration) -> Result<String, AuthError> {
        let header = json!({ "alg": self.method, "typ": "JWT" });
        let claims = json!({ "exp": now.saturating_add(self.ttl).as_secs(), "revision": caller.revision(), "username": caller.name() });
        let message =
            [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.keys.sign(message.as_bytes()).ok_or(AuthError::VerifyOnly)?;
        Ok(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// The result of [`Jwt::verify`], if it needs no signature check.
    pub fn cached(&self, token: &[u8], now: Duration) -> Option<Result<Caller, AuthError>> {
        let cache = self.cache.read().expect("a panic aborts the process");
        let verified = cache
            .get(token.last_chunk::<16>()?)
            .filter(|verified| secrets_are_equal(&verified.token, token))?;
        Some(verified.caller_at(now))
    }

    /// The caller of a token that is valid at Unix time `now`. This may take milliseconds.
    pub fn verify(&self, token: &[u8], now: Duration) -> Result<Caller, AuthError> {
        let verified = self.decode(token).ok_or(AuthError::InvalidToken)?;
        let caller = verified.caller_at(now)?;
        let mut cache = self.cache.write().expect("a panic aborts the process");
        if cache.len() >= MAX_CACHED {
            cache.retain(|_, cached| cached.caller_at(now).is_ok());
            // Free a share of the entries, so that the scan above is rare.
            let excess = cache.len().saturating_sub(MAX_CACHED / 8 * 7);
            cache.extract_if(|_, _| true).take(excess).for_each(drop);
        }
        cache.insert(*token.last_chunk().expect("a signature is longer than the suffix"), verified);
        Ok(caller)
    }

    /// The signature is checked first and with the configured method, so the token cannot choose
    /// either.
    fn decode(&self, token: &[u8]) -> Option<Verified> {
        let (message, signature) = str::from_utf8(token).ok()?.rsplit_once('.')?;
        if !self.keys.verify(message.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?) {
            return None;
        }
        let (header, claims) = message.split_once('.')?;
        let (header, claims): (Header, Claims) = (decode_part(header)?, decode_part(claims)?);
        (header.alg == self.method).then(|| Verified {
            token: token.into(),
            caller: Caller::from_header(&claims.username, claims.revision as u64),
            validity: claims.nbf.unwrap_or(f64::MIN)..claims.exp.unwrap_or(f64::MAX),
        })
    }

    #[cfg(test)]
    pub(super) fn cached_count(&self) -> usize {
        self.cache.read().unwrap().len()
    }
}

impl Verified {
    fn caller_at(&self, now: Duration) -> Result<Caller, AuthError> {
        if self.validity.contains(&now.as_secs_f64()) {
            Ok(self.caller.clone())
        } else {
            Err(AuthError::InvalidToken)
        }
    }
}

fn decode_part<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}
