//! A sans-I/O implementation of HTTP/2 (RFC 9113) and HPACK (RFC 7541).
//!
//! [`Connection`] is the server side of one connection. The task that owns the socket feeds it the
//! client's bytes, split anywhere, and writes out the bytes it queues. Handlers take requests and
//! bodies from it and send responses through it. It never reads, writes or blocks. [`Client`] is
//! the client side; it shares the framing and HPACK code and covers what the CLI needs.
//!
//! # Why not the `h2` crate
//! Under etcd's benchmark a put took 51,900 instructions with `h2` and 18,700 with this module
//! (callgrind, glibc build). A repeated header block costs one comparison instead of a decode, a
//! body is copied once, and the responses to all requests from one read go out in one write. The
//! client avoids nine crates.
//!
//! # Invariants
//! - A protocol violation by the client causes a stream error (RST_STREAM) or a connection error
//!   (GOAWAY), as in RFC 9113 §5.4.
//! - Buffered request data never exceeds the flow-control windows granted to the client (§5.2),
//!   except on streams that it opened before it acknowledged a reduced window.
//! - Response data is accepted for sending only within the client's flow-control windows.
//! - A stream's state is kept until the stream is closed and all its holders have released it.
//!
//! Server push, priorities and `CONNECT` are not implemented, because no etcd client needs them.

mod client;
mod connection;
mod frame;
mod headers;
mod hpack;
mod open_streams;
mod stream;

#[cfg(test)]
mod tests;

pub use client::{Client, Event};
pub(crate) use connection::ConnectionError;
pub use connection::{Activity, Connection, Request, Settings};
pub use frame::Reason;
pub(crate) use headers::RequestHeaders;
pub use hpack::Field;
pub(crate) use stream::StreamId;

/// The client connection preface (RFC 9113 §3.4).
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
