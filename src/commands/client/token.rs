//! Obtains the authentication token, and decides when to renew it. The rules are those of etcd's Go
//! client.

use bramble_core::auth::AuthError;
use bramble_core::grpc::Code;

use super::{Connection, Credentials, Failure, reports};

/// Most retries of one request. A new token is rejected only if users or roles change
/// again at once, and each renewal costs the server a bcrypt check.
const MAX_RENEWALS: u8 = 10;

/// Counts the token renewals for one request.
#[derive(Default)]
pub(crate) struct Renewals(u8);

/// The state of a client's token.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Token {
    /// The client must log in before its next request.
    Needed,
    /// The token to send. It is empty if there are no credentials or authentication is disabled.
    Known(String),
}

impl Token {
    pub(super) fn new(credentials: &Credentials) -> Token {
        match credentials {
            Credentials::None => Token::Known(String::new()),
            Credentials::Token(token) => Token::Known(token.clone()),
            Credentials::User(..) => Token::Needed,
        }
    }

    /// Makes `connection` send the token, after logging in on it if necessary. Fails with
    /// [`Failure::Lost`] if another attempt or another member may succeed.
    pub(super) async fn attach(
        &mut self,
        credentials: &Credentials,
        connection: &mut Connection,
    ) -> Result<(), Failure> {
        if let (Token::Needed, Credentials::User(name, password)) = (&*self, credentials) {
            connection.set_token(String::new());
            *self = Token::Known(match connection.authenticate(name, password).await {
                Ok(token) => token,
                Err(failure) if failure.is(AuthError::NotEnabled) => String::new(),
                Err(Failure::Status { code: Code::Unavailable, message }) => {
                    return Err(Failure::Lost(message));
                }
                Err(failure) => return Err(failure),
            });
        }
        if let Token::Known(token) = self {
            connection.set_token(token.clone());
        }
        Ok(())
    }

    /// Discards the token if the error `message` rejects it. Returns whether to send the request
    /// again, which is safe because a server executes no request that it rejects in this way.
    pub(super) fn on_error(
        &mut self,
        credentials: &Credentials,
        message: &str,
        renewals: &mut Renewals,
    ) -> bool {
        let is_any_of = |errors: &[AuthError]| errors.iter().any(|error| reports(message, *error));
        let is_curable = match credentials {
            // A request has no user if authentication was enabled after the login.
            Credentials::User(..) => {
                is_any_of(&[AuthError::InvalidToken, AuthError::UserEmpty, AuthError::OldRevision])
            }
            // The identity from a client certificate gets the current revision with each request.
            Credentials::None => is_any_of(&[AuthError::OldRevision]),
            Credentials::Token(_) => false,
        };
        if !is_curable || renewals.0 == MAX_RENEWALS {
            return false;
        }
        renewals.0 += 1;
        *self = Token::new(credentials);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
    const NO_TOKEN: &str = "etcdserver: user name is empty";
    const OLD_REVISION: &str = "etcdserver: revision of auth store is old";

    /// The number of retries of a request that always fails with `message`.
    fn retries(credentials: &Credentials, message: &str) -> usize {
        let mut token = Token::Known("old".into());
        let mut renewals = Renewals::default();
        (0..1000).take_while(|_| token.on_error(credentials, message, &mut renewals)).count()
    }

    #[test]
    fn only_curable_errors_are_retried_and_not_forever() {
        let user = Credentials::User("a".into(), "b".into());
        let max = usize::from(MAX_RENEWALS);
        for message in [INVALID_TOKEN, NO_TOKEN, OLD_REVISION] {
            assert_eq!(retries(&user, message), max);
            assert_eq!(retries(&Credentials::Token("fixed".into()), message), 0);
        }
        assert_eq!(retries(&user, "etcdserver: permission denied"), 0);
        assert_eq!(retries(&Credentials::None, NO_TOKEN), 0);
        assert_eq!(retries(&Credentials::None, OLD_REVISION), max);
    }
}
