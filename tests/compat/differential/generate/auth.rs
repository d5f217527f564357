//! Random users, roles, permissions and callers. A few users share a few roles, and most requests
//! touch the bounds of a permission that was granted earlier.

use bramble::pb::authpb::{Permission, UserAddOptions};
use bramble::pb::etcdserverpb::watch_request::RequestUnion;
use bramble::pb::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleDeleteRequest, AuthRoleGetRequest,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleRevokePermissionRequest,
    AuthStatusRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGetRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, Compare,
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, WatchCreateRequest, WatchRequest,
};
use bramble::pb::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use bramble::pb::v3lockpb::{LockRequest, UnlockRequest};
use bytes::Bytes;
use prost::Message;

use super::Generator;
use crate::compat::differential::callers::{ADMIN, UNKNOWN_TOKEN};
use crate::compat::differential::normalise::MAX_STABLE_SORT;
use crate::compat::differential::step::{Caller, End, Step};
use crate::support::requests::{IntoOp, authenticate, grant_role, role_add, then, txn, user_add};

const USERS: [&str; 3] = ["ann", "bob", "cy"];
const ROLES: [&str; 4] = ["r1", "r2", "r3", "r4"];
const PASSWORD: &str = "secret";

impl Generator {
    /// Queues the steps that create the users and roles.
    pub(super) fn plan_users(&mut self) {
        self.planned.extend(ROLES.map(|role| Step::call("Auth/RoleAdd", &role_add(role))));
        self.planned
            .extend(USERS.map(|user| Step::call("Auth/UserAdd", &user_add(user, PASSWORD))));
        for _ in 0..8 {
            let role = grant_role(self.one_of(&USERS), self.one_of(&ROLES));
            let steps = [
                Step::call("Auth/UserGrantRole", &role),
                self.grant_permission(),
                self.grant_permission(),
            ];
            self.planned.extend(steps);
        }
    }

    /// Queues the next steps of a case with auth.
    pub(super) fn plan_with_auth(&mut self, is_enabled: bool) {
        let step = match self.random.below(200) {
            0..50 if !is_enabled => return self.plan_enable(),
            0..20 => return self.plan_caller(),
            20..40 => return self.plan_change(),
            40..56 => self.auth_query(),
            56..62 => self.auth_change(),
            62..72 => self.concurrency(),
            72..80 => self.lease_step(),
            80 => Step::Restart(self.one_of(&[End::Kill, End::Terminate])),
            81..145 => self.near_permission(),
            _ => self.step(),
        };
        self.planned.push_back(step);
    }

    fn plan_enable(&mut self) {
        self.planned.extend([
            Step::call("Auth/UserAdd", &user_add("root", PASSWORD)),
            Step::call("Auth/UserGrantRole", &grant_role("root", "root")),
            Step::call("Auth/AuthEnable", &AuthEnableRequest {}),
        ]);
        self.plan_caller();
    }

    /// Switches to a random caller. A user who does not log in again may have a stale token.
    fn plan_caller(&mut self) {
        let caller = match self.random.below(20) {
            0 => Caller::Anonymous,
            1 => Caller::Token(
                self.one_of(&[UNKNOWN_TOKEN, "garbage", "a.b", "a.b.c", "Bearer x", "."])
                    .to_owned(),
            ),
            2 => Caller::User("root".to_owned()),
            _ => Caller::User(self.one_of(&USERS).to_owned()),
        };
        if let Caller::User(user) = &caller
            && !self.chance(6)
        {
            self.planned.push_back(Step::call("Auth/Authenticate", &authenticate(user, PASSWORD)));
        }
        self.planned.push_back(Step::As(caller));
    }

    /// Makes a change as the administrator.
    fn plan_change(&mut self) {
        let login = Step::call("Auth/Authenticate", &authenticate(ADMIN, ADMIN));
        let change = if self.chance(8) { self.step() } else { self.auth_change() };
        self.planned.extend([login, Step::As(Caller::User(ADMIN.to_owned())), change]);
        self.plan_caller();
    }

    fn user(&mut self) -> String {
        if self.chance(5) { self.one_of(&["root", "", "dee"]) } else { self.one_of(&USERS) }
            .to_owned()
    }

    fn role(&mut self) -> String {
        if self.chance(5) { self.one_of(&["root", "", "r5"]) } else { self.one_of(&ROLES) }
            .to_owned()
    }

    fn password(&mut self) -> String {
        if self.chance(4) { self.one_of(&["", "other"]) } else { PASSWORD }.to_owned()
    }

    fn auth_query(&mut self) -> Step {
        match self.random.below(8) {
            0 => Step::call("Auth/AuthStatus", &AuthStatusRequest {}),
            1 => Step::call("Auth/UserList", &AuthUserListRequest {}),
            2 => Step::call("Auth/RoleList", &AuthRoleListRequest {}),
            3..5 => Step::call("Auth/UserGet", &AuthUserGetRequest { name: self.user() }),
            5..7 => Step::call("Auth/RoleGet", &AuthRoleGetRequest { role: self.role() }),
            _ => Step::call("Auth/Authenticate", &authenticate(&self.user(), &self.password())),
        }
    }

    fn auth_change(&mut self) -> Step {
        let name = self.user();
        let role = self.role();
        let password = self.password();
        match self.random.below(30) {
            0 => Step::call("Auth/AuthEnable", &AuthEnableRequest {}),
            1..3 => Step::call("Auth/AuthDisable", &AuthDisableRequest {}),
            3..7 => {
                let options =
                    self.chance(3).then(|| UserAddOptions { no_password: self.chance(2) });
                Step::call(
                    "Auth/UserAdd",
                    &AuthUserAddRequest { options, ..user_add(&name, &password) },
                )
            }
            7 => Step::call("Auth/UserDelete", &AuthUserDeleteRequest { name }),
            8..11 => {
                let request =
                    AuthUserChangePasswordRequest { name, password, ..Default::default() };
                Step::call("Auth/UserChangePassword", &request)
            }
            11..15 => Step::call("Auth/UserGrantRole", &grant_role(&name, &role)),
            15..17 => Step::call("Auth/UserRevokeRole", &AuthUserRevokeRoleRequest { name, role }),
            17..20 => Step::call("Auth/RoleAdd", &role_add(&role)),
            20 => Step::call("Auth/RoleDelete", &AuthRoleDeleteRequest { role }),
            21..24 => self.revoke_permission(),
            _ => self.grant_permission(),
        }
    }

    fn earlier_grant(&mut self) -> Option<(String, Permission)> {
        let at = self.random.below(self.grants.len().max(1) as u64);
        self.grants.get(at as usize).cloned()
    }

    /// Grants a key, a range, a prefix or an open-ended range. It often begins where an earlier one
    /// begins or ends.
    fn grant_permission(&mut self) -> Step {
        let name = self.role();
        // The order of a role's permissions with the same key decides which one a grant replaces,
        // and etcd's sort is stable only for a few.
        if self.grants.iter().filter(|(role, _)| *role == name).count() >= MAX_STABLE_SORT as usize
        {
            return self.revoke_permission();
        }
        let key = match (self.random.below(6), self.earlier_grant()) {
            (0, Some((_, earlier))) => earlier.key,
            (1 | 2, Some((_, earlier))) if !earlier.range_end.is_empty() => earlier.range_end,
            _ => self.random_key(),
        };
        let perm = Permission {
            perm_type: self.one_of(&[0, 0, 1, 1, 2, 2, 2, 2, 2, 3]),
            range_end: self.end(&key),
            key,
        };
        self.grants.push((name.clone(), perm.clone()));
        Step::call(
            "Auth/RoleGrantPermission",
            &AuthRoleGrantPermissionRequest { name, perm: (!self.chance(30)).then_some(perm) },
        )
    }

    fn revoke_permission(&mut self) -> Step {
        let (role, Permission { key, range_end, .. }) = self.earlier_grant().unwrap_or_default();
        let range_end = if self.chance(6) { self.end(&key) } else { range_end };
        Step::call(
            "Auth/RoleRevokePermission",
            &AuthRoleRevokePermissionRequest { role, key, range_end },
        )
    }

    /// A key and a range end that coincide with the bounds of one or two permissions.
    fn granted_range(&mut self) -> (Bytes, Bytes) {
        let [first, second] = [(); 2].map(|()| self.earlier_grant().unwrap_or_default().1);
        match self.random.below(8) {
            0..3 => (first.key, first.range_end),
            3 => (first.key, second.range_end),
            4 => (first.range_end, Bytes::new()),
            5 => (first.key.clone(), self.end(&first.key)),
            _ => (first.key, Bytes::new()),
        }
    }

    fn near_permission(&mut self) -> Step {
        let (key, range_end) = self.granted_range();
        match self.random.below(12) {
            0..3 => Step::call("KV/Range", &RangeRequest { key, range_end, ..self.range() }),
            3 => Step::call("KV/RangeStream", &RangeRequest { key, range_end, ..self.range() }),
            4..7 => Step::call("KV/Put", &PutRequest { key, ..self.put() }),
            7 => Step::call(
                "KV/DeleteRange",
                &DeleteRangeRequest { key, range_end, ..self.delete_range() },
            ),
            8 => {
                let create = RequestUnion::CreateRequest(WatchCreateRequest {
                    key,
                    range_end,
                    ..self.watch()
                });
                Step::Watch(WatchRequest { request_union: Some(create) }.encode_to_vec().into())
            }
            _ => {
                let compares = Vec::from_iter(self.chance(2).then(|| Compare {
                    key,
                    range_end,
                    ..self.compare()
                }));
                let failure = Vec::from_iter(self.chance(3).then(|| self.op_near_permission()));
                Step::call("KV/Txn", &txn(compares, vec![self.op_near_permission()], failure))
            }
        }
    }

    fn op_near_permission(&mut self) -> RequestOp {
        let (key, range_end) = self.granted_range();
        match self.random.below(4) {
            0 => RangeRequest { key, range_end, ..RangeRequest::default() }.op(),
            1 => PutRequest { key, ..self.put() }.op(),
            2 => DeleteRangeRequest { key, range_end, ..self.delete_range() }.op(),
            _ => then(vec![self.op_near_permission()]).op(),
        }
    }

    /// A call of the Lock or Election service. Each lease has its own names, so no call waits.
    fn concurrency(&mut self) -> Step {
        let lease = 1 + self.random.below(3) as i64;
        let value = self.value();
        let name = format!("{}{lease}", self.one_of(&["a", "b", "z"]));
        let key = Bytes::from(format!("{name}/{lease}"));
        let name = Bytes::from(name);
        let leader =
            Some(LeaderKey { name: name.clone(), key: key.clone(), rev: self.revision, lease });
        match self.random.below(8) {
            0..2 => Step::call("Lock/Lock", &LockRequest { name, lease }),
            2 => Step::call("Lock/Unlock", &UnlockRequest { key }),
            3..5 => Step::call("Election/Campaign", &CampaignRequest { name, lease, value }),
            5 => Step::call("Election/Proclaim", &ProclaimRequest { leader, value }),
            6 => Step::call("Election/Leader", &LeaderRequest { name }),
            _ => Step::call("Election/Resign", &ResignRequest { leader }),
        }
    }
}
