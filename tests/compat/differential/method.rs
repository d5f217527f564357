//! The gRPC methods under test, and the text form of their requests.

use bramble::pb::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, AuthenticateRequest,
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, DowngradeRequest, HashKvRequest,
    HashRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MemberUpdateRequest, MoveLeaderRequest, PutRequest, RangeRequest,
    StatusRequest, TxnRequest, WatchRequest,
};
use bramble::pb::health::HealthCheckRequest;
use bramble::pb::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use bramble::pb::v3lockpb::{LockRequest, UnlockRequest};
use bytes::Bytes;
use prost::{DecodeError, Message};
use prost_reflect::text_format::FormatOptions;
use prost_reflect::{DynamicMessage, MessageDescriptor};

use super::outcome::{self, Outcome};
use crate::support::grpc::gateway::descriptor;

/// A gRPC method.
pub struct Method {
    /// `Service/Method`, without the package.
    pub name: &'static str,
    /// The HTTP/2 path.
    pub path: &'static str,
    /// The full name of the request message.
    message: &'static str,
    /// Renders the responses to a request.
    pub render: fn(&Bytes, &[Bytes]) -> Outcome,
    /// Checks whether bytes decode as the request message.
    pub decodes: fn(&Bytes) -> Result<(), DecodeError>,
}

macro_rules! methods {
    ($($package:literal $name:literal $request:ident $render:expr;)*) => {
        /// All methods under test.
        pub static METHODS: &[Method] = &[$(Method {
            name: $name,
            path: concat!("/", $package, ".", $name),
            message: concat!($package, ".", stringify!($request)),
            render: $render,
            decodes: |bytes| $request::decode(bytes.clone()).map(drop),
        }),*];
    };
}

methods! {
    "etcdserverpb" "KV/Range" RangeRequest outcome::unary::<RangeRequest>;
    "etcdserverpb" "KV/RangeStream" RangeRequest outcome::range_stream;
    "etcdserverpb" "KV/Put" PutRequest outcome::unary::<PutRequest>;
    "etcdserverpb" "KV/DeleteRange" DeleteRangeRequest outcome::unary::<DeleteRangeRequest>;
    "etcdserverpb" "KV/Txn" TxnRequest outcome::unary::<TxnRequest>;
    "etcdserverpb" "KV/Compact" CompactionRequest outcome::unary::<CompactionRequest>;
    "etcdserverpb" "Watch/Watch" WatchRequest outcome::watch;
    "etcdserverpb" "Lease/LeaseGrant" LeaseGrantRequest outcome::unary::<LeaseGrantRequest>;
    "etcdserverpb" "Lease/LeaseRevoke" LeaseRevokeRequest outcome::unary::<LeaseRevokeRequest>;
    "etcdserverpb" "Lease/LeaseKeepAlive" LeaseKeepAliveRequest outcome::keep_alive;
    "etcdserverpb" "Lease/LeaseTimeToLive" LeaseTimeToLiveRequest outcome::unary::<LeaseTimeToLiveRequest>;
    "etcdserverpb" "Lease/LeaseLeases" LeaseLeasesRequest outcome::unary::<LeaseLeasesRequest>;
    "etcdserverpb" "Cluster/MemberAdd" MemberAddRequest outcome::unary::<MemberAddRequest>;
    "etcdserverpb" "Cluster/MemberRemove" MemberRemoveRequest outcome::unary::<MemberRemoveRequest>;
    "etcdserverpb" "Cluster/MemberUpdate" MemberUpdateRequest outcome::unary::<MemberUpdateRequest>;
    "etcdserverpb" "Cluster/MemberList" MemberListRequest outcome::unary::<MemberListRequest>;
    "etcdserverpb" "Cluster/MemberPromote" MemberPromoteRequest outcome::unary::<MemberPromoteRequest>;
    "etcdserverpb" "Maintenance/Alarm" AlarmRequest outcome::unary::<AlarmRequest>;
    "etcdserverpb" "Maintenance/Status" StatusRequest outcome::unary::<StatusRequest>;
    "etcdserverpb" "Maintenance/Defragment" DefragmentRequest outcome::unary::<DefragmentRequest>;
    "etcdserverpb" "Maintenance/Hash" HashRequest outcome::unary::<HashRequest>;
    "etcdserverpb" "Maintenance/HashKV" HashKvRequest outcome::unary::<HashKvRequest>;
    "etcdserverpb" "Maintenance/MoveLeader" MoveLeaderRequest outcome::unary::<MoveLeaderRequest>;
    "etcdserverpb" "Maintenance/Downgrade" DowngradeRequest outcome::unary::<DowngradeRequest>;
    "grpc.health.v1" "Health/Check" HealthCheckRequest outcome::health;
    "etcdserverpb" "Auth/AuthEnable" AuthEnableRequest outcome::verbatim::<AuthEnableRequest>;
    "etcdserverpb" "Auth/AuthDisable" AuthDisableRequest outcome::verbatim::<AuthDisableRequest>;
    "etcdserverpb" "Auth/AuthStatus" AuthStatusRequest outcome::verbatim::<AuthStatusRequest>;
    "etcdserverpb" "Auth/Authenticate" AuthenticateRequest outcome::authenticate;
    "etcdserverpb" "Auth/UserAdd" AuthUserAddRequest outcome::verbatim::<AuthUserAddRequest>;
    "etcdserverpb" "Auth/UserGet" AuthUserGetRequest outcome::verbatim::<AuthUserGetRequest>;
    "etcdserverpb" "Auth/UserList" AuthUserListRequest outcome::verbatim::<AuthUserListRequest>;
    "etcdserverpb" "Auth/UserDelete" AuthUserDeleteRequest outcome::verbatim::<AuthUserDeleteRequest>;
    "etcdserverpb" "Auth/UserChangePassword" AuthUserChangePasswordRequest outcome::verbatim::<AuthUserChangePasswordRequest>;
    "etcdserverpb" "Auth/UserGrantRole" AuthUserGrantRoleRequest outcome::verbatim::<AuthUserGrantRoleRequest>;
    "etcdserverpb" "Auth/UserRevokeRole" AuthUserRevokeRoleRequest outcome::verbatim::<AuthUserRevokeRoleRequest>;
    "etcdserverpb" "Auth/RoleAdd" AuthRoleAddRequest outcome::verbatim::<AuthRoleAddRequest>;
    "etcdserverpb" "Auth/RoleGet" AuthRoleGetRequest outcome::verbatim::<AuthRoleGetRequest>;
    "etcdserverpb" "Auth/RoleList" AuthRoleListRequest outcome::verbatim::<AuthRoleListRequest>;
    "etcdserverpb" "Auth/RoleDelete" AuthRoleDeleteRequest outcome::verbatim::<AuthRoleDeleteRequest>;
    "etcdserverpb" "Auth/RoleGrantPermission" AuthRoleGrantPermissionRequest outcome::verbatim::<AuthRoleGrantPermissionRequest>;
    "etcdserverpb" "Auth/RoleRevokePermission" AuthRoleRevokePermissionRequest outcome::verbatim::<AuthRoleRevokePermissionRequest>;
    "v3lockpb" "Lock/Lock" LockRequest outcome::verbatim::<LockRequest>;
    "v3lockpb" "Lock/Unlock" UnlockRequest outcome::verbatim::<UnlockRequest>;
    "v3electionpb" "Election/Campaign" CampaignRequest outcome::verbatim::<CampaignRequest>;
    "v3electionpb" "Election/Proclaim" ProclaimRequest outcome::verbatim::<ProclaimRequest>;
    "v3electionpb" "Election/Leader" LeaderRequest outcome::verbatim::<LeaderRequest>;
    "v3electionpb" "Election/Resign" ResignRequest outcome::verbatim::<ResignRequest>;
}

/// Looks up a method by name.
///
/// # Panics
/// If the name is unknown.
pub fn method(name: &str) -> &'static Method {
    METHODS
        .iter()
        .find(|method| method.name == name)
        .unwrap_or_else(|| panic!("no method {name:?}"))
}

impl PartialEq for Method {
    fn eq(&self, other: &Method) -> bool {
        self.path == other.path
    }
}

impl std::fmt::Debug for Method {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl Method {
    /// The descriptor of the request message.
    pub fn request(&self) -> MessageDescriptor {
        descriptor(self.message)
    }

    /// Formats a request in protobuf's text format if that round-trips, and in hexadecimal
    /// otherwise.
    pub fn text(&self, message: &Bytes) -> String {
        let Ok(dynamic) = DynamicMessage::decode(self.request(), message.clone()) else {
            return hex(message);
        };
        let text =
            dynamic.to_text_format_with_options(&FormatOptions::new().skip_unknown_fields(true));
        match DynamicMessage::parse_text_format(self.request(), &text) {
            Ok(again) if again.encode_to_vec() == message[..] => text,
            _ => hex(message),
        }
    }

    /// The inverse of [`Method::text`].
    ///
    /// # Panics
    /// If `text` is in neither form.
    pub fn parse(&self, text: &str) -> Bytes {
        match text.starts_with("0x") {
            true => unhex(text),
            false => DynamicMessage::parse_text_format(self.request(), text)
                .unwrap_or_else(|error| panic!("invalid {}: {text}: {error}", self.message))
                .encode_to_vec()
                .into(),
        }
    }
}

/// Formats bytes in hexadecimal, with a `0x` prefix.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold("0x".to_owned(), |text, byte| text + &format!("{byte:02x}"))
}

/// The inverse of [`hex`].
///
/// # Panics
/// If `text` is not hexadecimal.
pub fn unhex(text: &str) -> Bytes {
    let digits = text.strip_prefix("0x").unwrap_or_else(|| panic!("no hexadecimal digits: {text}"));
    let byte = |at| {
        u8::from_str_radix(&digits[at..at + 2], 16)
            .unwrap_or_else(|_| panic!("no hexadecimal digits: {text}"))
    };
    (0..digits.len()).step_by(2).map(byte).collect()
}
