//! The settings of authentication.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::table::RawArgs;
use super::{Notice, lossless};
use crate::go::{parse_duration, quote};

const DEFAULT_TOKEN_TTL: Duration = Duration::from_mins(5);
const DEFAULT_BCRYPT_COST: u32 = 10;
const BCRYPT_COSTS: RangeInclusive<u32> = 4..=31;

/// How a member issues and verifies credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Auth {
    /// `--auth-token`
    pub tokens: TokenType,
    /// `--auth-token-ttl`: how long an unused simple token stays valid.
    pub token_ttl: Duration,
    /// `--bcrypt-cost`, 4 to 31.
    pub bcrypt_cost: u32,
}

/// The kind of tokens that Authenticate returns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TokenType {
    /// No tokens: only certificates identify callers.
    None,
    /// Random tokens, which are replicated through the log.
    Simple,
    /// Signed tokens.
    Jwt(JwtOptions),
}

/// The options after `--auth-token=jwt`. The server validates the method and the keys when it
/// starts.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JwtOptions {
    /// `sign-method`
    pub sign_method: String,
    /// `priv-key`
    pub private_key: Option<PathBuf>,
    /// `pub-key`
    pub public_key: Option<PathBuf>,
    /// `ttl`: how long a token is valid after it is issued.
    pub ttl: Duration,
}

impl Auth {
    pub(super) fn from_flags(raw: &RawArgs, notices: &mut Vec<Notice>) -> Result<Auth, String> {
        let tokens = TokenType::parse(raw.auth_token.as_deref().unwrap_or("simple"), notices);
        let tokens = tokens.map_err(|cause| {
            // The error is etcd's text, which names no cause.
            notices.push(Notice::warn(&format!("--auth-token {cause}")));
            "auth: invalid auth options".to_owned()
        })?;
        let token_ttl = raw
            .auth_token_ttl
            .filter(|secs| *secs > 0)
            .map_or(DEFAULT_TOKEN_TTL, Duration::from_secs);
        let given = raw.bcrypt_cost.unwrap_or(DEFAULT_BCRYPT_COST.into());
        let bcrypt_cost = u32::try_from(given)
            .ok()
            .filter(|cost| BCRYPT_COSTS.contains(cost))
            .unwrap_or_else(|| {
                notices.push(
                    Notice::warn("--bcrypt-cost must be 4 to 31: using the default of 10")
                        .with("given", &given.to_string()),
                );
                DEFAULT_BCRYPT_COST
            });
        Ok(Auth { tokens, token_ttl, bcrypt_cost })
    }
}

impl TokenType {
    /// Parses `TYPE,NAME=VALUE,...`.
    fn parse(text: &str, notices: &mut Vec<Notice>) -> Result<TokenType, String> {
        let mut parts = text.split(',');
        let kind = parts.next().unwrap_or_default();
        let mut options = BTreeMap::new();
        for part in parts {
            let option = part.split_once('=').filter(|(_, value)| !value.contains('='));
            let (name, value) = option.ok_or_else(|| {
                format!("has the option {}, which is not NAME=VALUE", quote(part))
            })?;
            if options.insert(name, value).is_some() {
                return Err(format!("has the option {} twice", quote(name)));
            }
        }
        match kind {
            "" => Ok(TokenType::None),
            "simple" => Ok(TokenType::Simple),
            "jwt" => JwtOptions::parse(options, notices).map(TokenType::Jwt),
            _ => Err(format!("must start with simple or jwt, not {}", quote(kind))),
        }
    }
}

impl JwtOptions {
    fn parse(
        mut options: BTreeMap<&str, &str>,
        notices: &mut Vec<Notice>,
    ) -> Result<JwtOptions, String> {
        let mut take = |name: &str| options.remove(name).filter(|value| !value.is_empty());
        let ttl = take("ttl")
            .map(parse_duration)
            .transpose()
            .map_err(|cause| format!("has an invalid ttl: {cause}"))?;
        let parsed = JwtOptions {
            sign_method: take("sign-method").unwrap_or_default().to_owned(),
            private_key: take("priv-key").map(lossless::path),
            public_key: take("pub-key").map(lossless::path),
            ttl: ttl.map_or(DEFAULT_TOKEN_TTL, |ttl| ttl.to_duration()),
        };
        notices.extend(options.keys().map(|name| {
            Notice::warn("ignoring an unknown option of --auth-token").with("option", name)
        }));
        Ok(parsed)
    }
}
