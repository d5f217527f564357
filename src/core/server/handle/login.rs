//! Turns passwords into tokens, and tokens and certificates into callers.

use bytes::Bytes;

use super::{Handle, RequestError};
use crate::auth::{AuthChange, AuthError, Caller, SimpleToken, TokenSecret, password};
use crate::server::credentials::Tokens;
use crate::server::state::command::Command;
use crate::server::state::request::Request;

/// Most attempts of one login while users or roles keep changing.
const LOGIN_ATTEMPTS: usize = 16;

impl Handle {
    /// The user that a verified certificate names.
    pub(crate) fn caller_of_common_name(&self, name: &str) -> Caller {
        self.read_auth(|auth| auth.caller(name))
    }

    /// The fast path of [`Handle::caller_of_token`]. Returns `None` if it would have to wait.
    pub(crate) fn try_caller_of_token(&self, token: &[u8]) -> Option<Result<Caller, AuthError>> {
        let clock = &self.shared.host.clock;
        match &self.shared.credentials.tokens {
            Tokens::None => Some(Err(AuthError::InvalidToken)),
            Tokens::Jwt(jwt) => jwt.cached(token, clock.unix_time()),
            Tokens::Simple => {
                let Some(token) = SimpleToken::parse(token) else {
                    return Some(Err(AuthError::InvalidToken));
                };
                let is_applied = token.index <= self.shared.raft.applied().0;
                let auth = self.shared.state.auth.read();
                match auth.tokens.user_of(&token, clock.now()) {
                    Some(name) => Some(Ok(Caller::user(name, auth.state.revision()))),
                    None => is_applied.then_some(Err(AuthError::InvalidToken)),
                }
            }
        }
    }

    /// The user of a token.
    ///
    /// # Errors
    /// `InvalidToken`.
    pub(crate) async fn caller_of_token(&self, token: &[u8]) -> Result<Caller, AuthError> {
        if let Some(known) = self.try_caller_of_token(token) {
            return known;
        }
        if let Tokens::Jwt(jwt) = &self.shared.credentials.tokens {
            let jwt = jwt.clone();
            let token = token.to_vec();
            let clock = self.shared.host.clock.clone();
            // A request ahead in the queue may have verified the same token.
            let verify = move || {
                jwt.cached(&token, clock.unix_time())
                    .unwrap_or_else(|| jwt.verify(&token, clock.unix_time()))
            };
            return self.shared.credentials.verifying.run(verify).await;
        }
        // Another member has issued the token, and this one has yet to apply its entry.
        self.read_index().await.or(Err(AuthError::InvalidToken))?;
        self.try_caller_of_token(token).unwrap_or(Err(AuthError::InvalidToken))
    }

    /// Hashes a new password with a random salt, off the calling thread.
    pub(crate) async fn hash_password(&self, plain: String) -> Result<String, AuthError> {
        let random = &self.shared.host.random;
        let credentials = &self.shared.credentials;
        let salt =
            (u128::from(random.next_u64()) << 64 | u128::from(random.next_u64())).to_le_bytes();
        let cost = credentials.bcrypt_cost;
        credentials.hashing.run(move || password::hash(&plain, cost, salt)).await
    }

    /// Verifies a password and issues a token.
    ///
    /// # Errors
    /// `NotEnabled`, `AuthFailed`, `NoPasswordUser`, `VerifyOnly`, or as [`Handle::put`].
    pub(crate) async fn authenticate(
        &self,
        name: &str,
        plain: &str,
    ) -> Result<String, RequestError> {
        self.read_index().await?;
        let mut verified: Option<Bytes> = None;
        for _ in 0..LOGIN_ATTEMPTS {
            let (hash, caller) =
                self.read_auth(|auth| (auth.password_hash(name), auth.caller(name)));
            if hash == Err(AuthError::AuthFailed) {
                // Take as long as for a wrong password, so that the time does not reveal which
                // users exist.
                let _ = self.hash_password(String::new()).await;
            }
            let hash = hash?;
            if verified.as_ref() != Some(&hash) {
                self.verify_password(plain, hash.clone()).await?;
                // The token is issued at the revision of the next pass, if the hash is still the
                // same then.
                verified = Some(hash);
            } else if let Some(token) = self.issue_token(caller).await? {
                return Ok(token);
            }
        }
        Err(AuthError::OldRevision.into())
    }

    async fn verify_password(&self, plain: &str, hash: Bytes) -> Result<(), AuthError> {
        let plain = plain.to_owned();
        let matches =
            self.shared.credentials.hashing.run(move || password::verify(&plain, &hash)).await;
        if matches { Ok(()) } else { Err(AuthError::AuthFailed) }
    }

    /// Returns `None` if users or roles have changed since `caller` was identified.
    async fn issue_token(&self, caller: Caller) -> Result<Option<String>, RequestError> {
        match &self.shared.credentials.tokens {
            Tokens::None => Err(AuthError::AuthFailed.into()),
            Tokens::Jwt(jwt) => {
                let jwt = jwt.clone();
                let clock = self.shared.host.clock.clone();
                Ok(Some(
                    self.shared
                        .credentials
                        .hashing
                        .run(move || jwt.issue(&caller, clock.unix_time()))
                        .await?,
                ))
            }
            Tokens::Simple => {
                let secret = TokenSecret::generate(|| self.shared.host.random.next_u64());
                let login = Command::Auth(Box::new(AuthChange::Login(secret.login(caller.name()))));
                match self.submit(Request::new(login, caller)).await {
                    Ok(_) => Ok(self.shared.state.auth.read().tokens.token_of(&secret)),
                    Err(RequestError::Auth(AuthError::OldRevision)) => Ok(None),
                    Err(error) => Err(error),
                }
            }
        }
    }
}
