//! This member's means to issue and verify credentials, and the limits on that expensive work.

mod jwt;
mod keys;
#[cfg(test)]
mod tests;

use std::num::NonZero;
use std::sync::Arc;

use smol::lock::Semaphore;

use crate::config::{self, TokenType};
use crate::error::Fault;
pub(super) use jwt::Jwt;

/// The kind of tokens that this member issues and accepts.
pub(super) enum Tokens {
    /// Callers are identified only by their certificates.
    None,
    Simple,
    Jwt(Arc<Jwt>),
}

pub(super) struct Credentials {
    pub tokens: Tokens,
    pub bcrypt_cost: u32,
    /// Hashes passwords and signs tokens.
    pub hashing: Workers,
    /// Verifies JWTs. It is separate so that clients with tokens do not wait behind logins.
    pub verifying: Workers,
}

impl Credentials {
    /// Reads the key files that `--auth-token` names.
    pub fn load(config: &config::Auth) -> Result<Credentials, Fault> {
        let tokens = match &config.tokens {
            TokenType::None => Tokens::None,
            TokenType::Simple => Tokens::Simple,
            TokenType::Jwt(options) => {
                let jwt = Jwt::load(options).map_err(|cause| {
                    Fault::new(format!("cannot set up --auth-token=jwt: {cause}"))
                })?;
                Tokens::Jwt(Arc::new(jwt))
            }
        };
        Ok(Credentials {
            tokens,
            bcrypt_cost: config.bcrypt_cost,
            hashing: Workers::new(),
            verifying: Workers::new(),
        })
    }
}

/// Runs CPU-bound work on the blocking pool, on at most half of the cores. Anyone can cause such
/// work, so it must leave capacity for other requests.
pub(super) struct Workers(Arc<Semaphore>);

impl Workers {
    fn new() -> Workers {
        Workers(Arc::new(Semaphore::new(
            (std::thread::available_parallelism().map_or(1, NonZero::get) / 2).max(1),
        )))
    }

    /// The permit moves with the work, which runs to its end even if the client cancels.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let permit = self.0.acquire_arc().await;
        smol::unblock(move || {
            let _permit = permit;
            work()
        })
        .await
    }
}
