//! Maps each request type to its gRPC method and response type.

use std::fmt::Debug;

use bramble_core::pb::etcdserverpb::*;
use prost::Message;

/// A request message, which identifies a gRPC method.
pub trait Method: Message {
    /// The HTTP/2 path: `/package.Service/Method`.
    const PATH: &'static str;
    /// The response message.
    type Reply: Message + Default + Debug;
    /// Whether the request is safe to retry after a connection failure.
    const ONLY_READS: bool;
}

/// A method with exactly one request and one response.
pub trait Unary: Method {}

macro_rules! methods {
    ($($request:ty, $path:literal, $response:ty, $read_only:literal;)*) => {
        $(impl Method for $request {
            const PATH: &'static str = concat!("/etcdserverpb.", $path);
            type Reply = $response;
            const ONLY_READS: bool = $read_only;
        })*
    };
}

macro_rules! unary {
    ($($request:ty, $path:literal, $response:ty, $read_only:literal;)*) => {
        methods! { $($request, $path, $response, $read_only;)* }
        $(impl Unary for $request {})*
    };
}

methods! {
    SnapshotRequest, "Maintenance/Snapshot", SnapshotResponse, true;
    WatchRequest, "Watch/Watch", WatchResponse, true;
    LeaseKeepAliveRequest, "Lease/LeaseKeepAlive", LeaseKeepAliveResponse, true;
}

unary! {
    RangeRequest, "KV/Range", RangeResponse, true;
    PutRequest, "KV/Put", PutResponse, false;
    DeleteRangeRequest, "KV/DeleteRange", DeleteRangeResponse, false;
    TxnRequest, "KV/Txn", TxnResponse, false;
    CompactionRequest, "KV/Compact", CompactionResponse, false;
    LeaseGrantRequest, "Lease/LeaseGrant", LeaseGrantResponse, false;
    LeaseRevokeRequest, "Lease/LeaseRevoke", LeaseRevokeResponse, false;
    LeaseTimeToLiveRequest, "Lease/LeaseTimeToLive", LeaseTimeToLiveResponse, true;
    LeaseLeasesRequest, "Lease/LeaseLeases", LeaseLeasesResponse, true;
    MemberAddRequest, "Cluster/MemberAdd", MemberAddResponse, false;
    MemberRemoveRequest, "Cluster/MemberRemove", MemberRemoveResponse, false;
    MemberUpdateRequest, "Cluster/MemberUpdate", MemberUpdateResponse, false;
    MemberListRequest, "Cluster/MemberList", MemberListResponse, true;
    MemberPromoteRequest, "Cluster/MemberPromote", MemberPromoteResponse, false;
    AlarmRequest, "Maintenance/Alarm", AlarmResponse, false;
    StatusRequest, "Maintenance/Status", StatusResponse, true;
    DefragmentRequest, "Maintenance/Defragment", DefragmentResponse, false;
    HashKvRequest, "Maintenance/HashKV", HashKvResponse, true;
    MoveLeaderRequest, "Maintenance/MoveLeader", MoveLeaderResponse, false;
    AuthenticateRequest, "Auth/Authenticate", AuthenticateResponse, true;
    AuthEnableRequest, "Auth/AuthEnable", AuthEnableResponse, false;
    AuthDisableRequest, "Auth/AuthDisable", AuthDisableResponse, false;
    AuthStatusRequest, "Auth/AuthStatus", AuthStatusResponse, true;
    AuthUserAddRequest, "Auth/UserAdd", AuthUserAddResponse, false;
    AuthUserGetRequest, "Auth/UserGet", AuthUserGetResponse, true;
    AuthUserListRequest, "Auth/UserList", AuthUserListResponse, true;
    AuthUserDeleteRequest, "Auth/UserDelete", AuthUserDeleteResponse, false;
    AuthUserChangePasswordRequest, "Auth/UserChangePassword", AuthUserChangePasswordResponse, false;
    AuthUserGrantRoleRequest, "Auth/UserGrantRole", AuthUserGrantRoleResponse, false;
    AuthUserRevokeRoleRequest, "Auth/UserRevokeRole", AuthUserRevokeRoleResponse, false;
    AuthRoleAddRequest, "Auth/RoleAdd", AuthRoleAddResponse, false;
    AuthRoleGetRequest, "Auth/RoleGet", AuthRoleGetResponse, true;
    AuthRoleListRequest, "Auth/RoleList", AuthRoleListResponse, true;
    AuthRoleDeleteRequest, "Auth/RoleDelete", AuthRoleDeleteResponse, false;
    AuthRoleGrantPermissionRequest, "Auth/RoleGrantPermission", AuthRoleGrantPermissionResponse, false;
    AuthRoleRevokePermissionRequest, "Auth/RoleRevokePermission", AuthRoleRevokePermissionResponse, false;
}

/// The path of `RangeStream`, which takes a [`RangeRequest`] and streams the response in chunks.
pub const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
