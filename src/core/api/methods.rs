//! The table of gRPC methods. Routing, permissions, dispatch and metric labels are all generated
//! from it.

use crate::rpc::service::{MethodId, Route};

const KV: &str = "etcdserverpb.KV";
const WATCH: &str = "etcdserverpb.Watch";
const LEASE: &str = "etcdserverpb.Lease";
const CLUSTER: &str = "etcdserverpb.Cluster";
const MAINTENANCE: &str = "etcdserverpb.Maintenance";
const AUTH: &str = "etcdserverpb.Auth";
const LOCK: &str = "v3lockpb.Lock";
const ELECTION: &str = "v3electionpb.Election";
const HEALTH: &str = "grpc.health.v1.Health";

/// Passes every row of the table to the macro `$consumer`.
///
/// The columns are the [`Rpc`] variant, the service, the method name, the [`Mode`], the
/// [`OnLearner`] policy, the [`Permission`], the handler in [`super::v3`] and the paths of the JSON
/// gateway. Routing searches in order, so frequent methods come first.
///
/// A row's position is its [`MethodId`]. Add new rows at the end, because the fuzzer's corpus picks
/// methods by position.
macro_rules! method_table {
    ($consumer:ident) => {
        $consumer! {
            Range: KV, "Range", Unary, IfSerializable, Keys, kv::range, ["/v3/kv/range"];
            Txn: KV, "Txn", UnaryEncoded, Reject, Keys, kv::txn, ["/v3/kv/txn"];
            Put: KV, "Put", Unary, Reject, Keys, kv::put, ["/v3/kv/put"];
            DeleteRange: KV, "DeleteRange", Unary, Reject, Keys, kv::delete_range, ["/v3/kv/deleterange"];
            Compact: KV, "Compact", Unary, Reject, Root, kv::compact, ["/v3/kv/compaction"];
            RangeStream: KV, "RangeStream", Download, Reject, Keys, kv::range_stream, [];
            Watch: WATCH, "Watch", Bidi, Reject, Keys, watch::watch, ["/v3/watch"];
            LeaseGrant: LEASE, "LeaseGrant", Unary, Reject, User, lease::grant, ["/v3/lease/grant"];
            LeaseRevoke: LEASE, "LeaseRevoke", Unary, Reject, User, lease::revoke, ["/v3/lease/revoke", "/v3/kv/lease/revoke"];
            LeaseKeepAlive: LEASE, "LeaseKeepAlive", InlineBidi, Reject, Keys, lease::keep_alive, ["/v3/lease/keepalive"];
            LeaseTimeToLive: LEASE, "LeaseTimeToLive", Unary, Reject, User, lease::time_to_live,
                ["/v3/lease/timetolive", "/v3/kv/lease/timetolive"];
            LeaseLeases: LEASE, "LeaseLeases", Unary, Reject, User, lease::leases, ["/v3/lease/leases", "/v3/kv/lease/leases"];
            MemberAdd: CLUSTER, "MemberAdd", Unary, Reject, Root, cluster::add, ["/v3/cluster/member/add"];
            MemberRemove: CLUSTER, "MemberRemove", Unary, Reject, Root, cluster::remove, ["/v3/cluster/member/remove"];
            MemberUpdate: CLUSTER, "MemberUpdate", Unary, Reject, Root, cluster::update, ["/v3/cluster/member/update"];
            MemberList: CLUSTER, "MemberList", Unary, Reject, User, cluster::list, ["/v3/cluster/member/list"];
            MemberPromote: CLUSTER, "MemberPromote", Unary, Reject, Root, cluster::promote, ["/v3/cluster/member/promote"];
            Alarm: MAINTENANCE, "Alarm", Unary, Reject, User, maintenance::alarm, ["/v3/maintenance/alarm"];
            Status: MAINTENANCE, "Status", Unary, Allow, User, maintenance::status, ["/v3/maintenance/status"];
            Defragment: MAINTENANCE, "Defragment", Unary, Reject, Root, maintenance::defragment, ["/v3/maintenance/defragment"];
            Hash: MAINTENANCE, "Hash", Unary, Reject, Root, maintenance::hash, ["/v3/maintenance/hash"];
            HashKv: MAINTENANCE, "HashKV", Unary, Reject, Root, maintenance::hash_kv, ["/v3/maintenance/hashkv"];
            MoveLeader: MAINTENANCE, "MoveLeader", Unary, Reject, Root, maintenance::move_leader,
                ["/v3/maintenance/transfer-leadership"];
            Downgrade: MAINTENANCE, "Downgrade", Unary, Reject, Root, maintenance::downgrade, ["/v3/maintenance/downgrade"];
            HealthCheck: HEALTH, "Check", Unary, Reject, Public, health::check, [];
            HealthWatch: HEALTH, "Watch", Subscription, Reject, Public, health::watch, [];
            Snapshot: MAINTENANCE, "Snapshot", Download, Allow, Root, snapshot::download, ["/v3/maintenance/snapshot"];
            Authenticate: AUTH, "Authenticate", Unary, Reject, Public, auth::authenticate, ["/v3/auth/authenticate"];
            AuthEnable: AUTH, "AuthEnable", Unary, Reject, Root, auth::enable, ["/v3/auth/enable"];
            AuthDisable: AUTH, "AuthDisable", Unary, Reject, Root, auth::disable, ["/v3/auth/disable"];
            AuthStatus: AUTH, "AuthStatus", Unary, Reject, Public, auth::status, ["/v3/auth/status"];
            UserAdd: AUTH, "UserAdd", Unary, Reject, Root, auth::user_add, ["/v3/auth/user/add"];
            UserGet: AUTH, "UserGet", Unary, Reject, User, auth::user_get, ["/v3/auth/user/get"];
            UserList: AUTH, "UserList", Unary, Reject, Root, auth::user_list, ["/v3/auth/user/list"];
            UserDelete: AUTH, "UserDelete", Unary, Reject, Root, auth::user_delete, ["/v3/auth/user/delete"];
            UserChangePassword: AUTH, "UserChangePassword", Unary, Reject, Root, auth::user_change_password,
                ["/v3/auth/user/changepw"];
            UserGrantRole: AUTH, "UserGrantRole", Unary, Reject, Root, auth::user_grant_role, ["/v3/auth/user/grant"];
            UserRevokeRole: AUTH, "UserRevokeRole", Unary, Reject, Root, auth::user_revoke_role, ["/v3/auth/user/revoke"];
            RoleAdd: AUTH, "RoleAdd", Unary, Reject, Root, auth::role_add, ["/v3/auth/role/add"];
            RoleGet: AUTH, "RoleGet", Unary, Reject, User, auth::role_get, ["/v3/auth/role/get"];
            RoleList: AUTH, "RoleList", Unary, Reject, Root, auth::role_list, ["/v3/auth/role/list"];
            RoleDelete: AUTH, "RoleDelete", Unary, Reject, Root, auth::role_delete, ["/v3/auth/role/delete"];
            RoleGrantPermission: AUTH, "RoleGrantPermission", Unary, Reject, Root, auth::role_grant_permission,
                ["/v3/auth/role/grant"];
            RoleRevokePermission: AUTH, "RoleRevokePermission", Unary, Reject, Root, auth::role_revoke_permission,
                ["/v3/auth/role/revoke"];
            Lock: LOCK, "Lock", LongUnary, Reject, Keys, concurrency::lock, ["/v3/lock/lock"];
            Unlock: LOCK, "Unlock", Unary, Reject, Keys, concurrency::unlock, ["/v3/lock/unlock"];
            Campaign: ELECTION, "Campaign", LongUnary, Reject, Keys, concurrency::campaign, ["/v3/election/campaign"];
            Proclaim: ELECTION, "Proclaim", Unary, Reject, Keys, concurrency::proclaim, ["/v3/election/proclaim"];
            Leader: ELECTION, "Leader", Unary, Reject, Keys, concurrency::leader, ["/v3/election/leader"];
            Observe: ELECTION, "Observe", Subscription, Reject, Keys, concurrency::observe, ["/v3/election/observe"];
            Resign: ELECTION, "Resign", Unary, Reject, Keys, concurrency::resign, ["/v3/election/resign"];
        }
    };
}
pub(super) use method_table;

/// How a method is called. This fixes the arguments that its handler takes after the API and the
/// request context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// One request and one response. The handler takes the decoded request.
    Unary,
    /// Like `Unary`, but the handler takes the encoded request. It must decode it and check the
    /// metadata itself.
    UnaryEncoded,
    /// Like `Unary`, for a call that may wait indefinitely. It runs as a stream, so it holds no
    /// unary slot and shutdown ends it. The handler returns the encoded response.
    LongUnary,
    /// One request and a finite stream of responses, which may finish during shutdown. The handler
    /// takes the decoded request and the response sink.
    Download,
    /// Like `Download`, but the stream has no end of its own, so shutdown or a drain ends it.
    Subscription,
    /// Streams in both directions, ended by shutdown. The handler takes both.
    Bidi,
    /// Like `Bidi`, for messages so cheap that the handler runs inside the connection's task.
    InlineBidi,
}

impl Mode {
    /// The value of the `grpc_type` metric label.
    pub(crate) fn grpc_type(self) -> &'static str {
        match self {
            Mode::Unary | Mode::UnaryEncoded | Mode::LongUnary => "unary",
            Mode::Download | Mode::Subscription => "server_stream",
            Mode::Bidi | Mode::InlineBidi => "bidi_stream",
        }
    }
}

/// Whether a learner serves a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnLearner {
    Allow,
    /// Only if the request is a serializable `RangeRequest`.
    IfSerializable,
    Reject,
}

/// The permission that a method requires while auth is enabled. Dispatch checks this before it
/// calls the handler. A row without a permission does not compile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Anyone, even without credentials.
    Public,
    /// A user with permission for the keys in the request, which only the handler knows. It checks
    /// reads itself, and passes the caller to the server with each write.
    Keys,
    /// Any authenticated user. The handler may require more, depending on the request.
    User,
    /// A user with the root role.
    Root,
}

macro_rules! define_methods {
    ($(
        $variant:ident: $service:ident, $name:literal, $mode:ident, $learner:ident, $permission:ident, $handler:path, $paths:tt;
    )*) => {
        /// A gRPC method that the server implements.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Rpc {
            $($variant,)*
        }

        impl Rpc {
            /// All methods, indexed by [`MethodId`].
            pub const ALL: [Rpc; [$($name),*].len()] = [$(Rpc::$variant),*];

            /// The service name and method name, as used on the wire and in metrics.
            pub fn path(self) -> (&'static str, &'static str) {
                match self {
                    $(Rpc::$variant => ($service, $name),)*
                }
            }

            pub fn mode(self) -> Mode {
                match self {
                    $(Rpc::$variant => Mode::$mode,)*
                }
            }

            pub fn permission(self) -> Permission {
                match self {
                    $(Rpc::$variant => Permission::$permission,)*
                }
            }

            /// The paths at which the JSON gateway serves this method, if any.
            pub fn gateway_paths(self) -> &'static [&'static str] {
                match self {
                    $(Rpc::$variant => &$paths,)*
                }
            }

            pub fn on_learner(self) -> OnLearner {
                match self {
                    $(Rpc::$variant => OnLearner::$learner,)*
                }
            }
        }
    };
}
method_table!(define_methods);

impl Rpc {
    /// The method with an id that [`Rpc::find`] returned.
    pub fn of(id: MethodId) -> Rpc {
        Rpc::ALL[usize::from(id.0)]
    }

    pub fn id(self) -> MethodId {
        MethodId(self as u16)
    }

    /// Routes a request path.
    pub fn find(service: &str, method: &str) -> Route {
        let mut service_is_known = false;
        for candidate in Rpc::ALL {
            let (of_service, name) = candidate.path();
            if of_service != service {
                continue;
            }
            service_is_known = true;
            if name == method {
                let id = candidate.id();
                return match candidate.mode() {
                    Mode::Unary | Mode::UnaryEncoded => Route::Unary(id),
                    Mode::LongUnary | Mode::Download => Route::ServerStream(id),
                    // A drain ends the streams of this route. One that stayed would keep a relayed
                    // connection open forever.
                    Mode::Subscription | Mode::Bidi => Route::BidiStream(id),
                    Mode::InlineBidi => Route::LightStream(id),
                };
            }
        }
        if service_is_known { Route::UnknownMethod } else { Route::UnknownService }
    }
}
