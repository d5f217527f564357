//! The table of gRPC methods. Routing, dispatch and metric labels are all generated from it.

use crate::rpc::service::{MethodId, Route};

const KV: &str = "etcdserverpb.KV";
const WATCH: &str = "etcdserverpb.Watch";
const LEASE: &str = "etcdserverpb.Lease";
const CLUSTER: &str = "etcdserverpb.Cluster";
const MAINTENANCE: &str = "etcdserverpb.Maintenance";
const HEALTH: &str = "grpc.health.v1.Health";

/// Passes every row of the table to the macro `$consumer`.
///
/// The columns are the [`Rpc`] variant, the service, the method name, the [`Mode`], the
/// [`OnLearner`] policy and the handler in [`super::v3`]. Routing searches in order, so frequent
/// methods come first. Add new rows at the end, because a row's position is its public [`MethodId`].
macro_rules! method_table {
    ($consumer:ident) => {
        $consumer! {
            Range:           KV,          "Range",           Unary,        IfSerializable, kv::range;
            Txn:             KV,          "Txn",             UnaryEncoded, Reject,         kv::txn;
            Put:             KV,          "Put",             Unary,        Reject,         kv::put;
            DeleteRange:     KV,          "DeleteRange",     Unary,        Reject,         kv::delete_range;
            Compact:         KV,          "Compact",         Unary,        Reject,         kv::compact;
            RangeStream:     KV,          "RangeStream",     Download,     Reject,         kv::range_stream;
            Watch:           WATCH,       "Watch",           Bidi,         Reject,         watch::watch;
            LeaseGrant:      LEASE,       "LeaseGrant",      Unary,        Reject,         lease::grant;
            LeaseRevoke:     LEASE,       "LeaseRevoke",     Unary,        Reject,         lease::revoke;
            LeaseKeepAlive:  LEASE,       "LeaseKeepAlive",  InlineBidi,   Reject,         lease::keep_alive;
            LeaseTimeToLive: LEASE,       "LeaseTimeToLive", Unary,        Reject,         lease::time_to_live;
            LeaseLeases:     LEASE,       "LeaseLeases",     Unary,        Reject,         lease::leases;
            MemberAdd:       CLUSTER,     "MemberAdd",       Unary,        Reject,         cluster::add;
            MemberRemove:    CLUSTER,     "MemberRemove",    Unary,        Reject,         cluster::remove;
            MemberUpdate:    CLUSTER,     "MemberUpdate",    Unary,        Reject,         cluster::update;
            MemberList:      CLUSTER,     "MemberList",      Unary,        Reject,         cluster::list;
            MemberPromote:   CLUSTER,     "MemberPromote",   Unary,        Reject,         cluster::promote;
            Alarm:           MAINTENANCE, "Alarm",           Unary,        Reject,         maintenance::alarm;
            Status:          MAINTENANCE, "Status",          Unary,        Allow,          maintenance::status;
            Defragment:      MAINTENANCE, "Defragment",      Unary,        Reject,         maintenance::defragment;
            Hash:            MAINTENANCE, "Hash",            Unary,        Reject,         maintenance::hash;
            HashKv:          MAINTENANCE, "HashKV",          Unary,        Reject,         maintenance::hash_kv;
            MoveLeader:      MAINTENANCE, "MoveLeader",      Unary,        Reject,         maintenance::move_leader;
            Downgrade:       MAINTENANCE, "Downgrade",       Unary,        Reject,         maintenance::downgrade;
            HealthCheck:     HEALTH,      "Check",           Unary,        Reject,         health::check;
            HealthWatch:     HEALTH,      "Watch",           Subscription, Reject,         health::watch;
            Snapshot:        MAINTENANCE, "Snapshot",        Download,     Allow,          snapshot::download;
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
    /// One request and a finite stream of responses, which may finish during shutdown. The handler
    /// takes the decoded request and the response sink.
    Download,
    /// Like `Download`, but the stream has no end of its own, so shutdown ends it.
    Subscription,
    /// Streams in both directions, ended by shutdown. The handler takes both.
    Bidi,
    /// Like `Bidi`, for messages so cheap that the handler runs inside the connection's task.
    InlineBidi,
}

impl Mode {
    /// The value of the `grpc_type` metric label.
    pub fn grpc_type(self) -> &'static str {
        match self {
            Mode::Unary | Mode::UnaryEncoded => "unary",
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

macro_rules! define_methods {
    ($($variant:ident: $service:ident, $name:literal, $mode:ident, $learner:ident, $handler:path;)*) => {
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
                    Mode::Download | Mode::Subscription => Route::ServerStream(id),
                    Mode::Bidi => Route::BidiStream(id),
                    Mode::InlineBidi => Route::LightStream(id),
                };
            }
        }
        if service_is_known { Route::UnknownMethod } else { Route::UnknownService }
    }
}
