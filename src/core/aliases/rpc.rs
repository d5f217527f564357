//! The released paths under `bramble::rpc`. `rpc/mod.rs` re-exports every module in this file.

pub mod allowance {
    use std::sync::Arc;

    pub use crate::rpc::budget::{
        Budget as Allowance, CapacityWaiter as Room, Reservation as Ticket,
    };

    #[doc(hidden)]
    impl Allowance {
        pub fn share(self: &Arc<Self>, limit: usize, floor: usize) -> Arc<Allowance> {
            self.child(limit, floor)
        }

        pub fn ticket(self: &Arc<Self>, bytes: usize) -> Ticket {
            self.charge(bytes)
        }

        pub async fn room(self: &Arc<Self>) {
            self.wait_for_capacity().await;
        }

        pub fn has_room(&self) -> bool {
            self.has_capacity()
        }

        pub fn at_once(&self, wish: usize) -> usize {
            self.chunk_size(wish)
        }
    }
}

pub mod endpoints {
    pub use crate::api::http::{HttpEndpoints as Served, PeerEndpoints as Peers};
}

pub mod frame {
    use std::sync::Arc;

    use crate::grpc::Status;
    pub use crate::grpc::frame::{Encoding, PREFIX, Reader};
    use crate::http2::RequestHeaders;
    use crate::rpc::budget::Budget;
    pub use crate::rpc::stream::Segment;

    #[doc(hidden)]
    impl Encoding {
        pub fn of(head: &RequestHeaders) -> Result<Encoding, Status> {
            Encoding::parse(head.get("grpc-encoding"))
        }
    }

    #[doc(hidden)]
    impl Segment {
        pub fn ticketed(self, budget: &Arc<Budget>) -> Segment {
            self.charged_to(budget)
        }
    }
}

pub mod front {
    pub use crate::rpc::conn::{
        ConnectionBudgets as Budget, ConnectionContext as Link, ConnectionServer as Front,
        ExtraProtocol as Besides, ListenerServices as Offer, MarkIdentified as Introduction,
        ProcessBudgets as Memory, Settings, overloaded_response as no_room, plain_text,
    };
}

pub mod grpc {
    use bytes::Bytes;

    pub use crate::rpc::service::{
        Call, MethodId, Peer, PeerAddr, Route, Services, UnaryResponse as Reply,
    };
    pub use crate::rpc::stream::{
        ClientGone as Gone, RequestStream as Requests, ResponseSender as Replies,
    };

    #[doc(hidden)]
    impl Reply {
        pub fn held(message: Bytes, reservation: impl Send + 'static) -> Reply {
            Reply::buffered(message, reservation)
        }
    }
}

pub mod http {
    pub use crate::rpc::service::{Body, Endpoints};
}

pub mod listen {
    pub use crate::rpc::conn::{ConnectionLimits as Places, Listener, raise_file_limit};
}

pub mod services {
    use crate::api::methods::{Mode, Rpc};
    pub use crate::api::v3::{Api, Limits};
    use crate::rpc::service::{MethodId, Route};

    /// How many messages go each way.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Kind {
        Unary,
        ServerStream,
        BidiStream,
    }

    macro_rules! released_methods {
        ($($variant:ident)*) => {
            /// The methods of release 0.1.0. Callers match on this enum exhaustively, so it cannot
            /// grow.
            #[derive(Clone, Copy, Debug, PartialEq, Eq)]
            pub enum Method {
                $($variant = Rpc::$variant as isize,)*
            }

            impl Method {
                /// All variants, indexed by [`MethodId`].
                pub const ALL: [Method; 26] = [$(Method::$variant),*];
            }
        };
    }

    released_methods! {
        Range Txn Put DeleteRange Compact RangeStream Watch LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases
        MemberAdd MemberRemove MemberUpdate MemberList MemberPromote Alarm Status Defragment Hash HashKv MoveLeader Downgrade
        HealthCheck HealthWatch
    }

    impl Method {
        /// The method with an id that [`Method::find`] returned.
        pub fn of(id: MethodId) -> Method {
            Method::ALL[usize::from(id.0)]
        }

        pub fn id(self) -> MethodId {
            MethodId(self as u16)
        }

        /// The service name, method name and kind.
        pub fn path(self) -> (&'static str, &'static str, Kind) {
            let rpc = Rpc::of(self.id());
            let (service, name) = rpc.path();
            let kind = match rpc.mode() {
                Mode::Unary | Mode::UnaryEncoded | Mode::LongUnary => Kind::Unary,
                Mode::Download | Mode::Subscription => Kind::ServerStream,
                Mode::Bidi | Mode::InlineBidi => Kind::BidiStream,
            };
            (service, name, kind)
        }

        /// Routes a request path to one of these methods. Newer methods are unknown.
        pub fn find(service: &str, method: &str) -> Route {
            if !Method::ALL.iter().any(|released| released.path().0 == service) {
                return Route::UnknownService;
            }
            let is_newer =
                Rpc::ALL[Method::ALL.len()..].iter().any(|rpc| rpc.path() == (service, method));
            if is_newer { Route::UnknownMethod } else { Rpc::find(service, method) }
        }
    }
}

pub mod status {
    pub use crate::grpc::{Code, Status};
}

pub mod watch {
    pub use crate::api::v3::watch::{Offload, WatchServer, Work};
    pub use crate::rpc::stream::{Inbound, Outbound};
}

#[cfg(test)]
mod tests {
    use super::services::{Kind, Method};
    use crate::rpc::service::{MethodId, Route};

    #[test]
    fn released_methods_keep_their_paths_and_ids() {
        for (index, method) in Method::ALL.into_iter().enumerate() {
            let id = MethodId(u16::try_from(index).unwrap());
            assert_eq!((method.id(), Method::of(id)), (id, method));
            let (service, name, kind) = method.path();
            let expected = match kind {
                Kind::Unary => Route::Unary(id),
                Kind::ServerStream if name == "Watch" => Route::BidiStream(id),
                Kind::ServerStream => Route::ServerStream(id),
                Kind::BidiStream if method == Method::LeaseKeepAlive => Route::LightStream(id),
                Kind::BidiStream => Route::BidiStream(id),
            };
            assert_eq!(Method::find(service, name), expected);
        }
        assert_eq!(Method::find("etcdserverpb.KV", "Nothing"), Route::UnknownMethod);
        assert_eq!(Method::find("etcdserverpb.Maintenance", "Snapshot"), Route::UnknownMethod);
        assert_eq!(Method::find("etcdserverpb.Auth", "AuthEnable"), Route::UnknownService);
        assert_eq!(Method::find("v3lockpb.Lock", "Lock"), Route::UnknownService);
        assert_eq!(Method::find("etcdserverpb.kv", "Range"), Route::UnknownService);
    }
}
