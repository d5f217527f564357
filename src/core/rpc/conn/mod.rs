//! Connections, from `accept` to close.
//!
//! A [`Listener`] accepts a socket and completes TLS. The [`ConnectionServer`] then detects the
//! protocol, by ALPN or from the first bytes, and serves it as HTTP/2, HTTP/1.1 or an
//! [`ExtraProtocol`].

mod context;
mod endpoints;
mod http1;
mod http2;
mod http2_endpoints;
mod keepalive;
mod listener;
mod server;
mod settings;
mod shutdown;
mod stall;

pub use context::{
    ConnectionContext, ExtraProtocol, ListenerServices, MarkIdentified, overloaded_response,
    plain_text,
};
pub(crate) use listener::Incoming;
pub use listener::Listener;
pub use server::ConnectionServer;
pub(crate) use settings::GRPC_OVERHEAD;
pub use settings::{
    ConnectionBudgets, ConnectionLimits, ProcessBudgets, Settings, raise_file_limit,
};
