//! Byte streams for client connections (`rpc`) and peer connections (`transport`), independent of
//! the protocol spoken over them.
//!
//! ```text
//! stream.rs    one stream type for TCP, Unix sockets, TLS and simulated pipes
//! poller.rs    a per-thread epoll reactor for accepted sockets
//! timers.rs    the timer trait, and many deadlines on one timer
//! reach.rs     outbound connections to a host and port
//! local.rs     this machine's addresses, and the choice of a source address
//! resolver/    cached lookups in DNS and mDNS
//! tls/         TLS handshakes for both sides, and certificate files
//! ```

use std::pin::Pin;

pub mod local;
pub(crate) mod poller;
pub mod reach;
pub mod resolver;
pub mod stream;
pub mod timers;
pub mod tls;

#[cfg(test)]
pub(crate) mod testing;

/// A boxed future that may move between threads.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
