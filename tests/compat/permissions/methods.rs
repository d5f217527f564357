//! One case for each method, and a second where the verdict depends on the kind of request.

use bramble::pb::authpb::permission::Type::Read;
use bramble::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble::pb::etcdserverpb::{
    AlarmRequest, AlarmType, AuthDisableRequest, AuthEnableRequest, AuthRoleDeleteRequest,
    AuthRoleGetRequest, AuthRoleListRequest, AuthRoleRevokePermissionRequest, AuthStatusRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest, AuthUserListRequest,
    AuthUserRevokeRoleRequest, DefragmentRequest, DowngradeRequest, HashKvRequest, HashRequest,
    LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, MoveLeaderRequest, SnapshotRequest, StatusRequest,
};
use bramble::pb::health::HealthCheckRequest;
use bramble::pb::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use bramble::pb::v3lockpb::{LockRequest, UnlockRequest};

use super::Caller::{Anonymous, Owner, Root, Stranger};
use super::Case;
use super::fixture::{OWN_LEASE, OWNER, SPARE_LEASE, TTL};
use super::traps::watch_case;
use crate::support::Client;
use crate::support::requests::{
    IntoOp, KEEP_ALIVE, OBSERVE, RANGE_STREAM, authenticate, compact, delete, grant,
    grant_permission, grant_role, key, prefix, put, put_leased, role_add, then, user_add, watch,
};

/// The name of a user and of a role that the cases add and delete.
const SPARE: &str = "spare";
/// A member id that is not in use.
const NOBODY: u64 = 1;

/// All cases. `peer_url` belongs to an existing member.
pub fn cases(peer_url: &str) -> Vec<Case> {
    [keys(), leases(), cluster(peer_url), maintenance(), users(), roles(), concurrency()]
        .into_iter()
        .flatten()
        .collect()
}

fn keys() -> Vec<Case> {
    vec![
        Case::unary(Owner, put("own/a", "")),
        Case::unary(Owner, key("own/a")),
        Case::at(RANGE_STREAM, Owner, prefix("own/")),
        Case::unary(Owner, then(vec![put("own/a", "").op()])),
        Case::unary(Owner, delete("own/a")).after(|root| drop(root.call(&put("own/a", "")))),
        Case::unary(Root, compact(i64::MAX)).failing(),
        watch_case(Owner, watch("own/a")),
    ]
}

fn leases() -> Vec<Case> {
    let revoke_spare = |root: &Client| drop(root.try_call(&LeaseRevokeRequest { id: SPARE_LEASE }));
    let grant_spare = |root: &Client| {
        let _ = root.try_call(&grant(TTL, SPARE_LEASE));
        root.call(&put_leased("own/spare", "", SPARE_LEASE));
    };
    vec![
        Case::unary(Stranger, grant(TTL, SPARE_LEASE)).after(revoke_spare),
        Case::unary(Owner, LeaseRevokeRequest { id: SPARE_LEASE }).after(grant_spare),
        Case::at(KEEP_ALIVE, Owner, LeaseKeepAliveRequest { id: OWN_LEASE }),
        Case::unary(Stranger, LeaseTimeToLiveRequest { id: OWN_LEASE, keys: false }),
        Case::unary(Owner, LeaseTimeToLiveRequest { id: OWN_LEASE, keys: true }),
        // The caller must be able to read the keys of every lease.
        Case::unary(Root, LeaseLeasesRequest {}),
    ]
}

fn cluster(peer_url: &str) -> Vec<Case> {
    let urls = vec![peer_url.to_owned()];
    vec![
        Case::unary(Stranger, MemberListRequest { linearizable: false }),
        Case::unary(Root, MemberAddRequest { peer_ur_ls: urls.clone(), is_learner: true })
            .failing(),
        Case::unary(Root, MemberUpdateRequest { id: NOBODY, peer_ur_ls: urls }).failing(),
        Case::unary(Root, MemberRemoveRequest { id: NOBODY }).failing(),
        Case::unary(Root, MemberPromoteRequest { id: NOBODY }).failing(),
    ]
}

fn maintenance() -> Vec<Case> {
    let alarm = |action: AlarmAction| AlarmRequest {
        action: action as i32,
        member_id: NOBODY,
        alarm: AlarmType::Nospace as i32,
    };
    vec![
        Case::at("/grpc.health.v1.Health/Check", Anonymous, HealthCheckRequest::default()),
        Case::at("/grpc.health.v1.Health/Watch", Anonymous, HealthCheckRequest::default()),
        Case::unary(Stranger, StatusRequest {}),
        Case::unary(Stranger, alarm(AlarmAction::Get)),
        Case::unary(Root, alarm(AlarmAction::Activate)),
        Case::unary(Root, alarm(AlarmAction::Deactivate)),
        Case::unary(Root, DefragmentRequest {}),
        Case::unary(Root, HashRequest {}),
        Case::unary(Root, HashKvRequest { revision: 0 }),
        Case::at("/etcdserverpb.Maintenance/Snapshot", Root, SnapshotRequest {}),
        Case::unary(Root, MoveLeaderRequest { target_id: NOBODY }).failing(),
        Case::unary(Root, DowngradeRequest { action: 0, version: "4.0".to_owned() }).failing(),
    ]
}

fn add_spares(root: &Client) {
    // Each may exist already.
    let _ = root.try_call(&user_add(SPARE, SPARE));
    let _ = root.try_call(&role_add(SPARE));
    root.call(&grant_role(SPARE, SPARE));
    root.call(&grant_permission(SPARE, Read, "a", ""));
}

fn users() -> Vec<Case> {
    let delete_spare =
        |root: &Client| drop(root.try_call(&AuthUserDeleteRequest { name: SPARE.into() }));
    let change_password = AuthUserChangePasswordRequest {
        name: SPARE.into(),
        password: "new".into(),
        ..Default::default()
    };
    vec![
        Case::unary(Anonymous, authenticate(OWNER, OWNER)),
        Case::unary(Anonymous, authenticate(OWNER, "wrong")).failing(),
        Case::unary(Anonymous, AuthStatusRequest {}),
        Case::unary(Root, AuthEnableRequest {}),
        Case::unary(Root, AuthDisableRequest {}),
        Case::unary(Root, user_add(SPARE, SPARE)).after(delete_spare),
        Case::unary(Owner, AuthUserGetRequest { name: OWNER.into() }),
        Case::unary(Root, AuthUserGetRequest { name: "root".into() }),
        Case::unary(Root, AuthUserListRequest {}),
        Case::unary(Root, change_password).after(add_spares),
        Case::unary(Root, grant_role(SPARE, "root")).after(add_spares),
        Case::unary(Root, AuthUserRevokeRoleRequest { name: SPARE.into(), role: SPARE.into() })
            .after(add_spares),
        Case::unary(Root, AuthUserDeleteRequest { name: SPARE.into() }).after(add_spares),
    ]
}

fn roles() -> Vec<Case> {
    let delete_spare =
        |root: &Client| drop(root.try_call(&AuthRoleDeleteRequest { role: SPARE.into() }));
    let revoke = AuthRoleRevokePermissionRequest {
        role: SPARE.into(),
        key: "a".into(),
        ..Default::default()
    };
    vec![
        Case::unary(Root, role_add(SPARE)).after(delete_spare),
        Case::unary(Owner, AuthRoleGetRequest { role: OWNER.into() }),
        Case::unary(Root, AuthRoleGetRequest { role: SPARE.into() }).after(add_spares),
        Case::unary(Root, AuthRoleListRequest {}),
        Case::unary(Root, grant_permission(SPARE, Read, "b", "")).after(add_spares),
        Case::unary(Root, revoke).after(add_spares),
        Case::unary(Root, AuthRoleDeleteRequest { role: SPARE.into() }).after(add_spares),
    ]
}

/// All callers use one lease and therefore one key, so no call waits.
fn concurrency() -> Vec<Case> {
    let name = || "own/election".into();
    let lease = OWN_LEASE;
    // A key that does not exist has the create revision 0, so this leader key is valid while it is
    // absent.
    let leader =
        || Some(LeaderKey { name: "own/other".into(), key: "own/other/1".into(), rev: 0, lease });
    let delete_leader_key = |root: &Client| drop(root.call(&delete("own/other/1")));
    vec![
        Case::unary(Owner, LockRequest { name: "own/lock".into(), lease }),
        Case::unary(Owner, UnlockRequest { key: "own/lock/1".into() })
            .after(|root| drop(root.call(&put("own/lock/1", "")))),
        Case::unary(Owner, CampaignRequest { name: name(), lease, value: "value".into() }),
        Case::unary(Owner, LeaderRequest { name: name() }),
        Case::at(OBSERVE, Owner, LeaderRequest { name: name() }),
        Case::unary(Owner, ProclaimRequest { leader: leader(), value: "value".into() })
            .after(delete_leader_key),
        Case::unary(Owner, ResignRequest { leader: leader() }),
    ]
}
