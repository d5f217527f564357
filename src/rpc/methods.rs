//! The table of gRPC methods.

use super::grpc::{MethodId, Route};

const KV: &str = "etcdserverpb.KV";
const WATCH: &str = "etcdserverpb.Watch";
const LEASE: &str = "etcdserverpb.Lease";
const CLUSTER: &str = "etcdserverpb.Cluster";
const MAINTENANCE: &str = "etcdserverpb.Maintenance";
const HEALTH: &str = "grpc.health.v1.Health";

/// How many messages go each way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One request, one reply.
    Unary,
    /// One request, any number of replies.
    ServerStream,
    /// Any number of both.
    BidiStream,
}

macro_rules! methods {
    ($($variant:ident: $service:ident, $name:literal, $kind:ident;)*) => {
        /// A gRPC method that the server implements.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Rpc {
            $($variant,)*
        }

        impl Rpc {
            /// All methods, indexed by [`MethodId`].
            pub const ALL: [Rpc; [$($name),*].len()] = [$(Rpc::$variant),*];

            /// The service name, method name and kind, as used on the wire and in metrics.
            pub fn path(self) -> (&'static str, &'static str, Kind) {
                match self {
                    $(Rpc::$variant => ($service, $name, Kind::$kind),)*
                }
            }
        }
    };
}

// Routing searches in this order, so the frequent methods come first. Add new methods at the end: the ids are public.
methods! {
    Range: KV, "Range", Unary;
    Txn: KV, "Txn", Unary;
    Put: KV, "Put", Unary;
    DeleteRange: KV, "DeleteRange", Unary;
    Compact: KV, "Compact", Unary;
    RangeStream: KV, "RangeStream", ServerStream;
    Watch: WATCH, "Watch", BidiStream;
    LeaseGrant: LEASE, "LeaseGrant", Unary;
    LeaseRevoke: LEASE, "LeaseRevoke", Unary;
    LeaseKeepAlive: LEASE, "LeaseKeepAlive", BidiStream;
    LeaseTimeToLive: LEASE, "LeaseTimeToLive", Unary;
    LeaseLeases: LEASE, "LeaseLeases", Unary;
    MemberAdd: CLUSTER, "MemberAdd", Unary;
    MemberRemove: CLUSTER, "MemberRemove", Unary;
    MemberUpdate: CLUSTER, "MemberUpdate", Unary;
    MemberList: CLUSTER, "MemberList", Unary;
    MemberPromote: CLUSTER, "MemberPromote", Unary;
    Alarm: MAINTENANCE, "Alarm", Unary;
    Status: MAINTENANCE, "Status", Unary;
    Defragment: MAINTENANCE, "Defragment", Unary;
    Hash: MAINTENANCE, "Hash", Unary;
    HashKv: MAINTENANCE, "HashKV", Unary;
    MoveLeader: MAINTENANCE, "MoveLeader", Unary;
    Downgrade: MAINTENANCE, "Downgrade", Unary;
    HealthCheck: HEALTH, "Check", Unary;
    HealthWatch: HEALTH, "Watch", ServerStream;
    Snapshot: MAINTENANCE, "Snapshot", ServerStream;
}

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
            let (of_service, name, kind) = candidate.path();
            if of_service != service {
                continue;
            }
            service_is_known = true;
            if name == method {
                let id = candidate.id();
                return match kind {
                    Kind::Unary => Route::Unary(id),
                    Kind::ServerStream => Route::ServerStream(id),
                    Kind::BidiStream if candidate == Rpc::LeaseKeepAlive => Route::LightStream(id),
                    Kind::BidiStream => Route::BidiStream(id),
                };
            }
        }
        if service_is_known { Route::UnknownMethod } else { Route::UnknownService }
    }
}

macro_rules! public_methods {
    ($($variant:ident)*) => {
        /// The methods of the first release. Callers match on this enum exhaustively, so it cannot grow.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)] // named after the methods
        pub enum Method {
            $($variant = Rpc::$variant as isize,)*
        }

        impl Method {
            /// All variants, indexed by [`MethodId`].
            pub const ALL: [Method; 26] = [$(Method::$variant),*];
        }
    };
}

public_methods! {
    Range Txn Put DeleteRange Compact RangeStream Watch LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases
    MemberAdd MemberRemove MemberUpdate MemberList MemberPromote Alarm Status Defragment Hash HashKv MoveLeader Downgrade
    HealthCheck HealthWatch
}

impl Method {
    /// The method with an id that [`Method::find`] returned.
    pub fn of(id: MethodId) -> Method {
        Method::ALL[usize::from(id.0)]
    }

    /// The method's id.
    pub fn id(self) -> MethodId {
        MethodId(self as u16)
    }

    /// The service name, method name and kind, as used on the wire and in metrics.
    pub fn path(self) -> (&'static str, &'static str, Kind) {
        Rpc::of(self.id()).path()
    }

    /// Routes a request path to one of these methods.
    pub fn find(service: &str, method: &str) -> Route {
        let is_newer =
            Rpc::ALL[Method::ALL.len()..].iter().map(|rpc| rpc.path()).any(|(of, name, _)| (of, name) == (service, method));
        if is_newer { Route::UnknownMethod } else { Rpc::find(service, method) }
    }
}
