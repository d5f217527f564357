//! Simple tokens: random secrets that every member learns of through the Raft log.
//!
//! A token is `SECRET.INDEX`, where the index is that of its log entry. The entry holds only the
//! secret's digest, so the WAL reveals no token. Each member expires tokens by its own clock and
//! forgets them at a restart, as in etcd. A Raft snapshot carries the digests, in place of the
//! entries that it covers.
//!
//! A login proposes the secret's SHA-256, and each member that applies the entry adds it to a table
//! in memory. A member that has not reached the index waits for a read index first. Entries
//! replayed at startup create no tokens, since those may have expired. A Raft snapshot brings the
//! leader's unexpired tokens, and revokes all others if its auth state differs.
//!
//! A member keeps the 20,000 most recently used tokens.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ring::digest::{SHA256, digest};

use super::Login;

/// Most tokens per member. Beyond that, the least recently used one is dropped.
pub(super) const MAX_TOKENS: usize = if cfg!(test) { 100 } else { 20_000 };
/// Length of the tick in which uses are recorded, in milliseconds. Threads that share a token then
/// rarely write to it.
const TICK_MS: u32 = 100;

/// The secret part of a token: 16 ASCII letters, as in etcd, which are 91 bits.
#[derive(Clone, Copy)]
pub(crate) struct TokenSecret([u8; 16]);

impl TokenSecret {
    /// Draws a secret from a cryptographically secure source.
    pub fn generate(random: impl Fn() -> u64) -> TokenSecret {
        const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
        TokenSecret(std::array::from_fn(|_| LETTERS[(random() % LETTERS.len() as u64) as usize]))
    }

    /// The log entry that makes this secret a token of user `name`.
    pub fn login(&self, name: &str) -> Login {
        Login { name: name.to_owned(), digest: digest(&SHA256, &self.0).as_ref().to_vec() }
    }
}

/// A token as a client presents it.
pub(crate) struct SimpleToken {
    secret: TokenSecret,
    /// The index of the log entry that created the token.
    pub index: u64,
}

impl SimpleToken {
    pub fn parse(token: &[u8]) -> Option<SimpleToken> {
        let (secret, rest) = token.split_first_chunk()?;
        let index = str::from_utf8(rest.strip_prefix(b".")?).ok()?.parse().ok()?;
        Some(SimpleToken { secret: TokenSecret(*secret), index })
    }
}

/// The valid tokens of one member, by log index.
#[derive(Default)]
pub(crate) struct SimpleTokens {
    sessions: BTreeMap<u64, Session>,
    /// How long an unused token stays valid, in ticks.
    ttl: u64,
}

struct Session {
    user: Arc<str>,
    digest: Vec<u8>,
    /// The secret, once a request has presented it. Later requests then need no hashing.
    secret: OnceLock<TokenSecret>,
    /// The tick of the last use.
    used: AtomicU64,
}

/// The tokens in a Raft snapshot. Its encoding follows that of [`StoredAuth`](super::StoredAuth) in
/// the same row, so the tag is one that the latter skips.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SnapshotTokens {
    /// By log index.
    #[prost(btree_map = "uint64, message", tag = "100")]
    logins: BTreeMap<u64, Login>,
}

impl Session {
    fn new(login: &Login, now: u64) -> Session {
        Session {
            user: login.name.as_str().into(),
            digest: login.digest.clone(),
            secret: OnceLock::new(),
            used: now.into(),
        }
    }

    /// Whether the token was used within the last `ttl` ticks.
    fn is_live(&self, now: u64, ttl: u64) -> bool {
        now.saturating_sub(self.used.load(Ordering::Relaxed)) <= ttl
    }
}

impl SimpleTokens {
    /// Creates a table whose tokens expire when unused for `ttl`.
    pub fn new(ttl: Duration) -> SimpleTokens {
        SimpleTokens { sessions: BTreeMap::new(), ttl: ticks(ttl) }
    }

    /// Adds the token of the entry at `index`, and drops expired ones.
    pub fn insert(&mut self, index: u64, login: &Login, now: Duration) {
        let now = ticks(now);
        let ttl = self.ttl;
        self.sessions.retain(|_, session| session.is_live(now, ttl));
        if self.sessions.len() >= MAX_TOKENS {
            let idlest = self
                .sessions
                .iter()
                .min_by_key(|(_, session)| session.used.load(Ordering::Relaxed));
            let idlest = *idlest.expect("the table is full").0;
            self.sessions.remove(&idlest);
        }
        self.sessions.insert(index, Session::new(login, now));
    }

    /// The tokens that have not expired.
    pub fn to_snapshot(&self, now: Duration) -> SnapshotTokens {
        let login = |session: &Session| Login {
            name: session.user.to_string(),
            digest: session.digest.clone(),
        };
        let valid =
            self.sessions.iter().filter(|(_, session)| session.is_live(ticks(now), self.ttl));
        SnapshotTokens { logins: valid.map(|(index, session)| (*index, login(session))).collect() }
    }

    /// Adds the tokens of a Raft snapshot, newest first until the table is full. Their TTLs start
    /// now, as if their entries were applied.
    pub fn add_snapshot(&mut self, tokens: &SnapshotTokens, now: Duration) {
        for (index, login) in tokens.logins.iter().rev() {
            if self.sessions.len() < MAX_TOKENS {
                self.sessions.insert(*index, Session::new(login, ticks(now)));
            }
        }
    }

    /// The token to return to the client, once the entry for `secret` is applied and unless it was
    /// revoked since.
    pub fn token_of(&self, secret: &TokenSecret) -> Option<String> {
        let digest = digest(&SHA256, &secret.0);
        let (index, _) =
            self.sessions.iter().rev().find(|(_, session)| session.digest == digest.as_ref())?;
        Some(format!("{}.{index}", secret.0.escape_ascii()))
    }

    /// The user of a valid token. This use restarts the token's TTL.
    pub fn user_of(&self, token: &SimpleToken, now: Duration) -> Option<Arc<str>> {
        let session = self.sessions.get(&token.index)?;
        let is_genuine = match session.secret.get() {
            Some(known) => secrets_are_equal(&known.0, &token.secret.0),
            None => digest(&SHA256, &token.secret.0).as_ref() == session.digest,
        };
        let now = ticks(now);
        if !is_genuine || !session.is_live(now, self.ttl) {
            return None;
        }
        session.secret.get_or_init(|| token.secret);
        if now > session.used.load(Ordering::Relaxed) {
            session.used.store(now, Ordering::Relaxed);
        }
        Some(session.user.clone())
    }

    /// Revokes the tokens of user `name`.
    pub fn revoke_user(&mut self, name: &str) {
        self.sessions.retain(|_, session| *session.user != *name);
    }

    /// Revokes all tokens.
    pub fn clear(&mut self) {
        self.sessions.clear();
    }
}

fn ticks(time: Duration) -> u64 {
    let per_second = u64::from(1000 / TICK_MS);
    time.as_secs()
        .saturating_mul(per_second)
        .saturating_add(u64::from(time.subsec_millis() / TICK_MS))
}

/// Compares in a time that does not depend on where the first difference is.
pub(crate) fn secrets_are_equal(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len()
        && std::hint::black_box(a.iter().zip(b).fold(0, |differs, (a, b)| differs | (a ^ b))) == 0
}
