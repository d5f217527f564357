//! The tokens that one server has issued, and the caller on whose behalf a case sends its requests.

use std::collections::BTreeMap;

use bramble::pb::etcdserverpb::{AuthRoleDeleteRequest, AuthenticateRequest, AuthenticateResponse};
use bytes::Bytes;
use prost::Message;

use super::step::Caller;
use crate::support::Client;
use crate::support::requests::{grant_role, user_add};

/// The name and password of a user with the root role that no generated request changes. The suite
/// makes its own calls as this user.
pub const ADMIN: &str = "admin";

/// A well-formed simple token that no server has issued. Its index is 1, because etcd waits until
/// it has applied a token's index.
pub const UNKNOWN_TOKEN: &str = "abcdefghijklmnop.1";

/// The auth state of one side of a case.
#[derive(Default)]
pub struct Callers {
    /// The caller of the next requests.
    pub current: Caller,
    /// Whether auth is enabled.
    pub is_enabled: bool,
    /// Each user's latest token, which may have become invalid.
    tokens: BTreeMap<String, String>,
}

impl Callers {
    /// Adds [`ADMIN`] to a server on which auth is disabled.
    pub fn add_admin(client: &Client) {
        client.call(&user_add(ADMIN, ADMIN));
        client.call(&grant_role(ADMIN, "root"));
    }

    /// A client that may make any call.
    pub fn admin(&self, client: &Client) -> Client {
        if self.is_enabled { client.login(ADMIN, ADMIN) } else { client.clone() }
    }

    /// The token of the current caller.
    pub fn token(&self) -> Option<&str> {
        match &self.current {
            Caller::Anonymous => None,
            Caller::User(name) => Some(self.tokens.get(name).map_or(UNKNOWN_TOKEN, String::as_str)),
            Caller::Token(token) => Some(token),
        }
    }

    /// Tracks the effects of a successful call of the method `name`.
    pub fn track(&mut self, client: &Client, name: &str, request: &Bytes, responses: &[Bytes]) {
        match name {
            "Auth/AuthEnable" => self.is_enabled = true,
            "Auth/AuthDisable" => self.is_enabled = false,
            "Auth/Authenticate" => {
                let user =
                    AuthenticateRequest::decode(request.clone()).expect("it was accepted").name;
                let token = AuthenticateResponse::decode(responses[0].clone())
                    .expect("the response decodes")
                    .token;
                self.tokens.insert(user, token);
            }
            // This took the role from every user. It is only possible while auth is disabled.
            "Auth/RoleDelete"
                if AuthRoleDeleteRequest::decode(request.clone())
                    .is_ok_and(|request| request.role == "root") =>
            {
                client.call(&grant_role(ADMIN, "root"));
            }
            _ => {}
        }
    }

    /// Forgets the simple tokens after a restart. etcd keeps those that it replays from its WAL,
    /// which depends on when it last committed its backend. A JWT, which has two dots, stays valid.
    pub fn forget_simple_tokens(&mut self) {
        self.tokens.retain(|_, token| token.matches('.').count() == 2);
    }
}
