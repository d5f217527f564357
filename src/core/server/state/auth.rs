//! The live auth state, which the event loop changes and every request may read.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use crate::auth::{AuthChange, AuthError, AuthState, Caller, SimpleTokens, SnapshotTokens};
use crate::raft::Index;

/// The state and the simple tokens share a lock, so that a revoked token is never paired with the
/// revision that revoked it.
pub(crate) struct AuthData {
    pub state: AuthState,
    pub tokens: SimpleTokens,
}

pub(crate) struct LiveAuth {
    data: RwLock<AuthData>,
    /// An [`AuthEpoch`], so that requests take no lock while auth is disabled.
    epoch: AtomicU64,
}

/// Identifies one version of the auth state: its revision, and two flags in the low bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AuthEpoch(u64);

impl AuthEpoch {
    const ENABLED: u64 = 1;
    const USED: u64 = 2;

    fn of(state: &AuthState) -> AuthEpoch {
        let flag = |is_set: bool, flag: u64| if is_set { flag } else { 0 };
        AuthEpoch(
            state.revision() << 2
                | flag(state.is_enabled(), Self::ENABLED)
                | flag(state.is_used(), Self::USED),
        )
    }

    /// See [`AuthState::is_enabled`].
    pub fn is_enabled(self) -> bool {
        self.0 & Self::ENABLED != 0
    }

    /// See [`AuthState::is_used`].
    pub fn is_used(self) -> bool {
        self.0 & Self::USED != 0
    }
}

impl LiveAuth {
    pub fn new(state: AuthState) -> LiveAuth {
        LiveAuth {
            epoch: AuthEpoch::of(&state).0.into(),
            data: RwLock::new(AuthData { state, tokens: SimpleTokens::default() }),
        }
    }

    pub fn epoch(&self) -> AuthEpoch {
        AuthEpoch(self.epoch.load(Ordering::Acquire))
    }

    /// Locks the state for reading. The lessor may be locked after it, but not before.
    pub fn read(&self) -> RwLockReadGuard<'_, AuthData> {
        self.data.read().expect("a panic aborts the process")
    }

    /// Runs a permission check, unless auth is disabled.
    pub fn check(
        &self,
        check: impl FnOnce(&AuthState) -> Result<(), AuthError>,
    ) -> Result<(), AuthError> {
        if self.epoch().is_enabled() { check(&self.read().state) } else { Ok(()) }
    }

    /// Sets the table of simple tokens, at startup.
    pub fn set_tokens(&self, tokens: SimpleTokens) {
        self.write().tokens = tokens;
    }

    /// Applies a change, and creates or revokes the tokens that it concerns. Without the entry's
    /// `index`, it creates none.
    pub fn apply(
        &self,
        caller: &Caller,
        change: &AuthChange,
        index: Option<Index>,
        now: Duration,
    ) -> Result<(), AuthError> {
        let AuthData { state, tokens } = &mut *self.write();
        state.apply(caller, change)?;
        match change {
            AuthChange::Login(login) => {
                if let Some(index) = index {
                    tokens.insert(index.0, login, now);
                }
            }
            AuthChange::Disable(_) => tokens.clear(),
            AuthChange::UserDelete(delete) => tokens.revoke_user(&delete.name),
            AuthChange::UserChangePassword(change) => tokens.revoke_user(&change.name),
            _ => {}
        }
        self.epoch.store(AuthEpoch::of(state).0, Ordering::Release);
        Ok(())
    }

    /// Replaces the state with that of a Raft snapshot.
    pub fn install(&self, state: AuthState) {
        let mut data = self.write();
        if data.state != state {
            // The entries that the snapshot skips may have revoked any token.
            data.tokens.clear();
        }
        self.epoch.store(AuthEpoch::of(&state).0, Ordering::Release);
        data.state = state;
    }

    /// Adds the tokens of the Raft snapshot that was just installed.
    pub fn add_tokens(&self, tokens: &SnapshotTokens, now: Duration) {
        self.write().tokens.add_snapshot(tokens, now);
    }

    fn write(&self) -> RwLockWriteGuard<'_, AuthData> {
        self.data.write().expect("a panic aborts the process")
    }
}
