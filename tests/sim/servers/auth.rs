//! Changes users, roles and permissions, and writes as those users.
//!
//! Members with the same auth revision must have the same auth state. A caller carries the revision
//! at which it was identified, so the state at that revision decides its write, whichever member
//! applies it.

use std::collections::BTreeMap;

use bramble_core::auth::{AuthChange, AuthError, AuthState, Caller};
use bramble_core::pb::authpb::{Permission, UserAddOptions};
use bramble_core::pb::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserDeleteRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, TxnRequest,
};
use bramble_core::server::Handle;

use crate::checker::CheckResult;
use crate::random::Rng;

const USERS: [&str; 2] = ["ann", "bob"];
const ROLES: [&str; 2] = ["r1", "r2"];
/// The ranges that roles are granted. They cover the clients' keys wholly or in part.
const RANGES: [(&str, &str); 5] = [("k", "\0"), ("k", "k3"), ("k3", "l"), ("k1", ""), ("s", "t")];

/// The auth revision, and whether auth is enabled. Enabling keeps the revision and disabling
/// increments it, so versions are ordered as they occur.
pub type Version = (u64, bool);

/// A run's use of auth, and the auth states that its members have had.
#[derive(Default)]
pub struct Auth {
    is_used: bool,
    /// Whether the run may disable auth again, which lets any outstanding write through.
    may_disable: bool,
    /// The changes that remain before auth is enabled, last first.
    setup: Vec<AuthChange>,
    states: BTreeMap<Version, AuthState>,
}

/// A write's caller, and its verdict in the state in which the caller was identified.
pub struct Claim {
    pub caller: Caller,
    /// `None` if auth was disabled in that state.
    verdict: Option<Result<(), AuthError>>,
}

impl Auth {
    pub fn new(rng: &mut Rng) -> Auth {
        let mut setup = vec![
            add_user("root"),
            grant_role("root", "root"),
            add_user(USERS[0]),
            add_role(ROLES[0]),
        ];
        setup.extend([
            grant_role(USERS[0], ROLES[0]),
            grant(ROLES[0], 2, RANGES[0]),
            AuthChange::Enable(AuthEnableRequest {}),
        ]);
        setup.reverse();
        Auth {
            is_used: rng.permille(500),
            may_disable: rng.permille(300),
            setup,
            states: BTreeMap::new(),
        }
    }

    /// A change for a client to request instead of its ordinary operation, now and then.
    pub fn pick_change(&self, rng: &mut Rng) -> Option<AuthChange> {
        match self.setup.last() {
            _ if !self.is_used => None,
            Some(next) => rng.permille(500).then(|| next.clone()),
            None => rng.permille(100).then(|| self.random_change(rng)),
        }
    }

    fn random_change(&self, rng: &mut Rng) -> AuthChange {
        let user = rng.pick(&USERS).expect("there are users");
        let role = rng.pick(&ROLES).expect("there are roles");
        let range = rng.pick(&RANGES).expect("there are ranges");
        match rng.below(20) {
            0 if self.may_disable => AuthChange::Disable(AuthDisableRequest {}),
            0..3 => AuthChange::Enable(AuthEnableRequest {}),
            3 => AuthChange::UserDelete(AuthUserDeleteRequest { name: user.into() }),
            4 => AuthChange::RoleDelete(AuthRoleDeleteRequest { role: role.into() }),
            5 => AuthChange::UserRevokeRole(AuthUserRevokeRoleRequest {
                name: user.into(),
                role: role.into(),
            }),
            6..9 => {
                let role = role.into();
                let key = range.0.into();
                let range_end = range.1.into();
                AuthChange::RoleRevokePermission(AuthRoleRevokePermissionRequest {
                    role,
                    key,
                    range_end,
                })
            }
            9..11 => add_user(user),
            11..13 => add_role(role),
            13..16 => grant_role(user, role),
            _ => grant(role, rng.below(3) as i32, range),
        }
    }

    /// Records that a change was applied, now or earlier.
    pub fn changed(&mut self, change: &AuthChange) {
        self.setup.pop_if(|next| next == change);
    }

    /// Picks the caller of a write at a member: a user, rarely with outdated credentials, or an
    /// anonymous caller. `None` stands for the server's trusted caller.
    pub fn pick_caller(&self, rng: &mut Rng, handle: &Handle) -> Option<Caller> {
        if !self.is_used || rng.permille(300) {
            return None;
        }
        let user = rng.pick(&USERS).expect("there are users");
        let revision = handle.auth_revision();
        Some(match rng.below(12) {
            0 => Caller::anonymous(),
            1 => Caller::user(user, revision - 1),
            _ => Caller::user(user, revision),
        })
    }

    /// Whether a write must never take effect, even if its client gets no response.
    pub fn forbids(&self, claim: &Claim) -> bool {
        !self.may_disable && matches!(claim.verdict, Some(Err(_)))
    }

    /// Checks the error with which a write was denied.
    pub fn check_denial(&self, claim: &Claim, error: AuthError) -> CheckResult {
        let is_outdated =
            self.latest().is_some_and(|latest| latest.revision() > claim.caller.revision());
        match (error, claim.verdict) {
            (AuthError::OldRevision, _) if is_outdated => Ok(()),
            (AuthError::UserEmpty | AuthError::PermissionDenied, None) => Ok(()),
            (_, Some(Err(expected))) if error == expected => Ok(()),
            (_, verdict) => Err(format!(
                "{:?} is denied with {error:?}, but its verdict was {verdict:?}",
                claim.caller
            )),
        }
    }

    /// Compares a member's auth state with the others', if it has changed since version `seen`.
    pub fn observe(&mut self, handle: &Handle, seen: &mut Version) -> CheckResult {
        let version = (handle.auth_revision(), handle.auth_enabled());
        let before = std::mem::replace(seen, version);
        if version == before {
            return Ok(());
        }
        if version < before {
            return Err(format!("the auth state goes back from {before:?} to {version:?}"));
        }
        let state = handle.auth_state();
        match self.states.entry(version).or_insert_with(|| state.clone()) {
            first if *first == state => Ok(()),
            first => Err(format!(
                "the auth state is {state:?}, but was {first:?} at another member or before a restart"
            )),
        }
    }

    /// Whether any member has had auth enabled.
    pub fn was_enabled(&self) -> bool {
        self.states.values().any(AuthState::is_enabled)
    }

    /// The newest state that any member has had.
    pub fn latest(&self) -> Option<&AuthState> {
        self.states.values().next_back()
    }
}

impl Claim {
    /// Decides `write` for `caller` in the member's current state.
    pub fn new(handle: &Handle, caller: Caller, write: &TxnRequest) -> Claim {
        Claim { verdict: handle.auth_enabled().then(|| handle.check_txn(&caller, write)), caller }
    }
}

fn add_user(name: &str) -> AuthChange {
    let options = Some(UserAddOptions { no_password: true });
    AuthChange::UserAdd(AuthUserAddRequest {
        name: name.into(),
        options,
        ..AuthUserAddRequest::default()
    })
}

fn add_role(name: &str) -> AuthChange {
    AuthChange::RoleAdd(AuthRoleAddRequest { name: name.into() })
}

fn grant_role(user: &str, role: &str) -> AuthChange {
    AuthChange::UserGrantRole(AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

fn grant(role: &str, perm_type: i32, (key, end): (&'static str, &'static str)) -> AuthChange {
    let perm = Some(Permission { perm_type, key: key.into(), range_end: end.into() });
    AuthChange::RoleGrantPermission(AuthRoleGrantPermissionRequest { name: role.into(), perm })
}
