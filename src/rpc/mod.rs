//! From bytes on a socket to a call, and back. The only room that knows that HTTP/2 exists ([`crate::http2`] speaks it).
//!
//! ```text
//! listen.rs     sockets -> connections           front.rs      what a connection speaks: sniff or ALPN, then ...
//! http2.rs      ... one task per connection      http1.rs      ... or hyper's HTTP/1.1
//! streams.rs    its streams, for those who answer
//! keepalive.rs  clients that are gone without a word, and such as ask too often whether we are
//! call.rs       one gRPC call on one stream      frame.rs      gRPC's length-prefixed messages, gzip
//! sender.rs     our half of its stream           outlet.rs     a stream's replies on their way there
//! metadata.rs   timeouts, percent and base64     status.rs     every [`crate::error::Error`] as code and text
//! allowance.rs  memory that clients may take     stop.rs       the end of all connections
//! grpc.rs       what the services implement      http.rs       what the HTTP endpoints implement
//! services.rs   etcd's gRPC services             endpoints/    /health, /metrics, /version
//! methods.rs    the table of their methods       snapshot.rs   the backup stream
//! ```
//!
//! In: connections, as any `AsyncRead + AsyncWrite`. Out: [`grpc::Services`] and [`http::Endpoints`] are asked, and their answers sent.
//! Always: what clients can make us hold is bounded, together and for each connection (`ARCHITECTURE.md` has the table); nothing from
//! a client panics; a handler that waits never keeps its connection from reading, writing or answering PINGs.

pub mod allowance;
mod call;
mod calls;
mod check;
mod cluster;
mod encode;
pub mod endpoints;
pub mod frame;
pub mod front;
pub mod grpc;
mod health;
pub mod http;
mod http1;
mod http2;
mod keepalive;
mod kv;
mod lease;
pub mod listen;
mod maintenance;
mod methods;
mod outlet;
mod sender;
pub mod services;
mod snapshot;
pub mod status;
mod stop;
mod streams;
pub mod watch;

#[cfg(test)]
mod tests;
