//! Which request belongs to which method, and what its answer is.

use std::fmt::Debug;

use prost::Message;

use crate::pb::etcdserverpb::*;

/// A request of any method.
pub trait Method: Message {
    /// `/package.Service/Method`
    const PATH: &'static str;
    /// What is answered.
    type Reply: Message + Default + Debug;
    /// Whether it changes nothing, so that it may be asked twice.
    const ONLY_READS: bool;
}

/// A request that has one answer.
pub trait Unary: Method {}

macro_rules! methods {
    ($($request:ty, $path:literal, $reply:ty, $only_reads:literal;)*) => {
        $(impl Method for $request {
            const PATH: &'static str = concat!("/etcdserverpb.", $path);
            type Reply = $reply;
            const ONLY_READS: bool = $only_reads;
        })*
    };
}

macro_rules! unary {
    ($($request:ty, $path:literal, $reply:ty, $only_reads:literal;)*) => {
        methods! { $($request, $path, $reply, $only_reads;)* }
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
}

/// Takes a [`RangeRequest`] too, and answers it in parts.
pub const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
