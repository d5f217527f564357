//! Short constructors for requests, and the paths of their methods.

use std::fmt::Debug;

use bramble::pb::authpb::{Permission, permission};
use bramble::pb::etcdserverpb::{
    AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, Compare, DefragmentRequest,
    DefragmentResponse, DeleteRangeRequest, DeleteRangeResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, LeaseGrantRequest,
    LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, MemberAddRequest, MemberAddResponse, MemberListRequest,
    MemberListResponse, MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest,
    MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse, MoveLeaderRequest,
    MoveLeaderResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, StatusRequest, StatusResponse, TxnRequest, TxnResponse, WatchCancelRequest,
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse, compare, request_op,
    watch_request,
};
use bramble::pb::{etcdserverpb, v3electionpb, v3lockpb};
use bytes::Bytes;
use prost::Message;

use super::grpc::{Client, Stream};

/// A request of a unary method.
pub trait Unary: Message {
    /// `/package.Service/Method`
    const PATH: &'static str;
    /// The response type.
    type Response: Message + Default + Debug;
}

macro_rules! unary {
    ($package:literal: $($request:ty, $path:literal, $response:ty;)*) => {
        $(impl Unary for $request {
            const PATH: &'static str = concat!("/", $package, ".", $path);
            type Response = $response;
        })*
    };
}

unary! { "etcdserverpb":
    RangeRequest, "KV/Range", RangeResponse;
    PutRequest, "KV/Put", PutResponse;
    DeleteRangeRequest, "KV/DeleteRange", DeleteRangeResponse;
    TxnRequest, "KV/Txn", TxnResponse;
    CompactionRequest, "KV/Compact", CompactionResponse;
    LeaseGrantRequest, "Lease/LeaseGrant", LeaseGrantResponse;
    LeaseRevokeRequest, "Lease/LeaseRevoke", LeaseRevokeResponse;
    LeaseTimeToLiveRequest, "Lease/LeaseTimeToLive", LeaseTimeToLiveResponse;
    LeaseLeasesRequest, "Lease/LeaseLeases", LeaseLeasesResponse;
    MemberAddRequest, "Cluster/MemberAdd", MemberAddResponse;
    MemberRemoveRequest, "Cluster/MemberRemove", MemberRemoveResponse;
    MemberUpdateRequest, "Cluster/MemberUpdate", MemberUpdateResponse;
    MemberListRequest, "Cluster/MemberList", MemberListResponse;
    MemberPromoteRequest, "Cluster/MemberPromote", MemberPromoteResponse;
    AlarmRequest, "Maintenance/Alarm", AlarmResponse;
    StatusRequest, "Maintenance/Status", StatusResponse;
    DefragmentRequest, "Maintenance/Defragment", DefragmentResponse;
    HashRequest, "Maintenance/Hash", HashResponse;
    HashKvRequest, "Maintenance/HashKV", HashKvResponse;
    MoveLeaderRequest, "Maintenance/MoveLeader", MoveLeaderResponse;
    DowngradeRequest, "Maintenance/Downgrade", DowngradeResponse;
    etcdserverpb::AuthEnableRequest, "Auth/AuthEnable", etcdserverpb::AuthEnableResponse;
    etcdserverpb::AuthDisableRequest, "Auth/AuthDisable", etcdserverpb::AuthDisableResponse;
    etcdserverpb::AuthStatusRequest, "Auth/AuthStatus", etcdserverpb::AuthStatusResponse;
    etcdserverpb::AuthenticateRequest, "Auth/Authenticate", etcdserverpb::AuthenticateResponse;
    etcdserverpb::AuthUserAddRequest, "Auth/UserAdd", etcdserverpb::AuthUserAddResponse;
    etcdserverpb::AuthUserGetRequest, "Auth/UserGet", etcdserverpb::AuthUserGetResponse;
    etcdserverpb::AuthUserListRequest, "Auth/UserList", etcdserverpb::AuthUserListResponse;
    etcdserverpb::AuthUserDeleteRequest, "Auth/UserDelete", etcdserverpb::AuthUserDeleteResponse;
    etcdserverpb::AuthUserChangePasswordRequest, "Auth/UserChangePassword", etcdserverpb::AuthUserChangePasswordResponse;
    etcdserverpb::AuthUserGrantRoleRequest, "Auth/UserGrantRole", etcdserverpb::AuthUserGrantRoleResponse;
    etcdserverpb::AuthUserRevokeRoleRequest, "Auth/UserRevokeRole", etcdserverpb::AuthUserRevokeRoleResponse;
    etcdserverpb::AuthRoleAddRequest, "Auth/RoleAdd", etcdserverpb::AuthRoleAddResponse;
    etcdserverpb::AuthRoleGetRequest, "Auth/RoleGet", etcdserverpb::AuthRoleGetResponse;
    etcdserverpb::AuthRoleListRequest, "Auth/RoleList", etcdserverpb::AuthRoleListResponse;
    etcdserverpb::AuthRoleDeleteRequest, "Auth/RoleDelete", etcdserverpb::AuthRoleDeleteResponse;
    etcdserverpb::AuthRoleGrantPermissionRequest, "Auth/RoleGrantPermission", etcdserverpb::AuthRoleGrantPermissionResponse;
    etcdserverpb::AuthRoleRevokePermissionRequest, "Auth/RoleRevokePermission", etcdserverpb::AuthRoleRevokePermissionResponse;
}

unary! { "v3lockpb":
    v3lockpb::LockRequest, "Lock/Lock", v3lockpb::LockResponse;
    v3lockpb::UnlockRequest, "Lock/Unlock", v3lockpb::UnlockResponse;
}

unary! { "v3electionpb":
    v3electionpb::CampaignRequest, "Election/Campaign", v3electionpb::CampaignResponse;
    v3electionpb::ProclaimRequest, "Election/Proclaim", v3electionpb::ProclaimResponse;
    v3electionpb::LeaderRequest, "Election/Leader", v3electionpb::LeaderResponse;
    v3electionpb::ResignRequest, "Election/Resign", v3electionpb::ResignResponse;
}

/// The path of RangeStream, which takes a [`RangeRequest`] too.
pub const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
/// The path of Watch.
pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// The path of LeaseKeepAlive.
pub const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// The path of Observe, which takes a `LeaderRequest` too.
pub const OBSERVE: &str = "/v3electionpb.Election/Observe";

/// Copies a key or a value into `Bytes`.
pub fn bytes(text: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(text.as_ref())
}

/// The end of the range of all keys that begin with `prefix`.
pub fn prefix_end(prefix: impl AsRef<[u8]>) -> Bytes {
    let mut end = prefix.as_ref().to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(b"\0")
}

/// A range of one key.
pub fn key(key: impl AsRef<[u8]>) -> RangeRequest {
    RangeRequest { key: bytes(key), ..Default::default() }
}

/// A range of `[from, to)`.
pub fn range(from: impl AsRef<[u8]>, to: impl AsRef<[u8]>) -> RangeRequest {
    RangeRequest { key: bytes(from), range_end: bytes(to), ..Default::default() }
}

/// A range of all keys that begin with `prefix`.
pub fn prefix(prefix: impl AsRef<[u8]>) -> RangeRequest {
    range(prefix.as_ref(), prefix_end(prefix.as_ref()))
}

/// A range of all keys.
pub fn everything() -> RangeRequest {
    range(b"\0", b"\0")
}

/// A put.
pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

/// A put that attaches its key to a lease.
pub fn put_leased(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: i64) -> PutRequest {
    PutRequest { lease, ..put(key, value) }
}

/// A deletion of one key.
pub fn delete(key: impl AsRef<[u8]>) -> DeleteRangeRequest {
    DeleteRangeRequest { key: bytes(key), ..Default::default() }
}

/// A deletion of `[from, to)`.
pub fn delete_range(from: impl AsRef<[u8]>, to: impl AsRef<[u8]>) -> DeleteRangeRequest {
    DeleteRangeRequest { key: bytes(from), range_end: bytes(to), ..Default::default() }
}

/// A physical compaction.
pub fn compact(revision: i64) -> CompactionRequest {
    CompactionRequest { revision, physical: true }
}

/// A lease grant.
pub fn grant(ttl: i64, id: i64) -> LeaseGrantRequest {
    LeaseGrantRequest { ttl, id }
}

/// A request for an auth token.
pub fn authenticate(user: &str, password: &str) -> etcdserverpb::AuthenticateRequest {
    etcdserverpb::AuthenticateRequest { name: user.into(), password: password.into() }
}

/// Adds a user with a password.
pub fn user_add(user: &str, password: &str) -> etcdserverpb::AuthUserAddRequest {
    etcdserverpb::AuthUserAddRequest {
        name: user.into(),
        password: password.into(),
        ..Default::default()
    }
}

/// Adds a role.
pub fn role_add(role: &str) -> etcdserverpb::AuthRoleAddRequest {
    etcdserverpb::AuthRoleAddRequest { name: role.into() }
}

/// Grants a role to a user.
pub fn grant_role(user: &str, role: &str) -> etcdserverpb::AuthUserGrantRoleRequest {
    etcdserverpb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() }
}

/// Grants a role access to `[key, end)`, or to one key if `end` is empty.
pub fn grant_permission(
    role: &str,
    access: permission::Type,
    key: impl AsRef<[u8]>,
    end: impl AsRef<[u8]>,
) -> etcdserverpb::AuthRoleGrantPermissionRequest {
    let perm = Permission { perm_type: access as i32, key: bytes(key), range_end: bytes(end) };
    etcdserverpb::AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(perm) }
}

/// Adds a user and a role of the same name with `access` to the keys that begin with `prefix`. The
/// password equals the name.
#[track_caller]
pub fn add_user_with_prefix(root: &Client, name: &str, access: permission::Type, prefix: &str) {
    root.call(&user_add(name, name));
    root.call(&role_add(name));
    root.call(&grant_permission(name, access, prefix, prefix_end(prefix)));
    root.call(&grant_role(name, name));
}

/// Adds the user `root` with the password `root`, enables auth, and returns a client logged in as
/// that user.
#[track_caller]
pub fn enable_auth(client: &Client) -> Client {
    client.call(&user_add("root", "root"));
    client.call(&grant_role("root", "root"));
    client.call(&etcdserverpb::AuthEnableRequest {});
    client.login("root", "root")
}

/// A request that can be part of a transaction.
pub trait IntoOp {
    /// Wraps the request as a transaction operation.
    fn op(self) -> RequestOp;
}

macro_rules! into_op {
    ($($request:ty, $variant:ident;)*) => {
        $(impl IntoOp for $request {
            fn op(self) -> RequestOp {
                RequestOp { request: Some(request_op::Request::$variant(self)) }
            }
        })*
    };
}

into_op! {
    RangeRequest, RequestRange;
    PutRequest, RequestPut;
    DeleteRangeRequest, RequestDeleteRange;
    TxnRequest, RequestTxn;
}

/// A transaction.
pub fn txn(compare: Vec<Compare>, success: Vec<RequestOp>, failure: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { compare, success, failure }
}

/// A transaction without compares.
pub fn then(success: Vec<RequestOp>) -> TxnRequest {
    txn(Vec::new(), success, Vec::new())
}

/// A comparison; its target follows from the union.
pub fn cmp(
    key: impl AsRef<[u8]>,
    result: compare::CompareResult,
    with: compare::TargetUnion,
) -> Compare {
    use compare::{CompareTarget as Target, TargetUnion as Union};
    let target = match with {
        Union::Version(_) => Target::Version,
        Union::CreateRevision(_) => Target::Create,
        Union::ModRevision(_) => Target::Mod,
        Union::Value(_) => Target::Value,
        Union::Lease(_) => Target::Lease,
    };
    Compare {
        result: result as i32,
        target: target as i32,
        key: bytes(key),
        target_union: Some(with),
        ..Default::default()
    }
}

/// A watch of one key.
pub fn watch(key: impl AsRef<[u8]>) -> WatchCreateRequest {
    WatchCreateRequest { key: bytes(key), ..Default::default() }
}

/// A watch of all keys that begin with `prefix`.
pub fn watch_prefix(prefix: impl AsRef<[u8]>) -> WatchCreateRequest {
    WatchCreateRequest { range_end: prefix_end(prefix.as_ref()), ..watch(prefix) }
}

/// A watch stream.
pub struct Watch {
    /// The stream itself.
    pub stream: Stream<WatchRequest, WatchResponse>,
}

impl Watch {
    /// Opens a stream without any watch.
    #[track_caller]
    pub fn open(client: &Client) -> Watch {
        Watch { stream: client.open(WATCH, &[]) }
    }

    /// Sends a create request without waiting for the response.
    #[track_caller]
    pub fn send_create(&mut self, request: WatchCreateRequest) {
        self.send(watch_request::RequestUnion::CreateRequest(request));
    }

    /// Creates a watch and returns its id.
    #[track_caller]
    pub fn create(&mut self, request: WatchCreateRequest) -> i64 {
        self.send_create(request);
        let response = self.recv();
        assert!(
            response.created && !response.canceled && response.events.is_empty(),
            "not a plain `created`: {response:?}"
        );
        response.watch_id
    }

    /// Sends a cancel request without waiting for the response.
    #[track_caller]
    pub fn cancel(&mut self, watch_id: i64) {
        self.send(watch_request::RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    /// Sends a progress request without waiting for the response.
    #[track_caller]
    pub fn request_progress(&mut self) {
        self.send(watch_request::RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    #[track_caller]
    fn send(&mut self, request: watch_request::RequestUnion) {
        self.stream.send(&WatchRequest { request_union: Some(request) });
    }

    /// Receives the next response.
    #[track_caller]
    pub fn recv(&mut self) -> WatchResponse {
        self.stream.recv()
    }

    /// Receives the next response, which must contain events.
    #[track_caller]
    pub fn events(&mut self) -> WatchResponse {
        let response = self.recv();
        assert!(
            !response.events.is_empty() && !response.created && !response.canceled,
            "events were expected: {response:?}"
        );
        response
    }
}

/// A keepalive stream.
#[track_caller]
pub fn keep_alive(client: &Client) -> Stream<LeaseKeepAliveRequest, LeaseKeepAliveResponse> {
    client.open(KEEP_ALIVE, &[])
}

/// Access to a response's header and revision.
pub trait Revision {
    /// `header`
    fn header(&self) -> &ResponseHeader;

    /// `header.revision`
    fn revision(&self) -> i64 {
        self.header().revision
    }
}

macro_rules! revision {
    ($($response:ty)*) => {
        $(impl Revision for $response {
            fn header(&self) -> &ResponseHeader {
                self.header.as_ref().expect("a header")
            }
        })*
    };
}

revision! {
    RangeResponse PutResponse DeleteRangeResponse TxnResponse CompactionResponse WatchResponse LeaseGrantResponse
    LeaseRevokeResponse LeaseKeepAliveResponse LeaseTimeToLiveResponse LeaseLeasesResponse AlarmResponse StatusResponse
    HashResponse HashKvResponse MemberListResponse
}
