//! Connections, from `accept` to close.
//!
//! A [`Listener`] accepts a socket and completes TLS. The [`ConnectionServer`] then detects the
//! protocol, by ALPN or from the first bytes, and serves it as HTTP/2, HTTP/1.1 or an
//! [`ExtraProtocol`].
//!
//! # Limits per connection
//!
//! - **Request bytes that a client may send ahead:** 16 KiB per stream, or 1 MiB (`rpc/intake.rs`),
//!   and the rest of a large request when it has its turn (gateway: 256 KiB); 4 MiB per connection.
//!   Beyond that: HTTP/2 flow control stops the client.
//! - **Acknowledgements and error responses that the client has not read:** about 32 KiB. Beyond
//!   that: the server stops reading from that client. If too many calls are open as well, it closes
//!   the connection.
//! - **Abusive frames:** bursts of 1,024 stream errors, 100 empty DATA frames and 100 changes of
//!   the initial window, and as many again every 10 s. Beyond that: GOAWAY.
//! - **HTTP/1.1:** one request at a time, and its response (`/metrics`: about 0.4 MB). Beyond that:
//!   the next request is not read.
//! - **An HTTP/1.1 or chunked HTTP/2 response that the client does not read:** 5 minutes. Beyond
//!   that: the connection is closed.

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

pub use context::ListenerServices;
pub(crate) use context::{ExtraProtocol, MarkIdentified};
pub(crate) use listener::{Incoming, Listener};
pub use server::ConnectionServer;
pub(crate) use settings::{GRPC_OVERHEAD, raise_file_limit};
pub use settings::{ProcessBudgets, Settings};
