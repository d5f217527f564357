//! The map. Rooms in arrow order; a room may use the rooms to its right, never up or sideways:
//!
//! ```text
//! main -> cli -+-> rpc -+-> server -+-> transport -> raft
//!              |        |           +-> wal -------> raft
//!              |        |           +-> lease
//!              |        |           +-> mvcc -> backend
//!              |        +-> http2
//!              +-> ctl -> client -> rpc, http2
//!
//! cli, ctl, rpc -> backup -> server, bbolt
//! ```
//!
//! [`ctl`] are the commands of whoever runs a cluster, and [`client`] is how they ask; a server uses neither.
//!
//! [`error`], [`pb`], [`config`], [`metrics`], [`json`], [`host`], [`net`] and [`outgoing`] are leaves for all of them; [`raft`],
//! [`lease`] and [`http2`] are pure and use only the words of [`error`]. `tests/tidy.rs` holds the arrows.

#![deny(missing_docs)]
#![allow(rustdoc::private_intra_doc_links)] // the documentation is built with private items: its readers work on them

pub mod backend;
pub mod backup;
pub mod bbolt;
pub mod cli;
pub mod client;
pub mod config;
pub mod ctl;
pub mod error;
pub mod grpc;
pub mod host;
pub mod http2;
pub mod json;
pub mod lease;
pub mod logging;
pub mod metrics;
pub mod mvcc;
pub mod net;
pub mod outgoing;
#[allow(missing_docs)] // generated
pub mod pb;
pub mod raft;
pub mod rpc;
pub mod server;
#[cfg(test)]
mod testing;
pub mod transport;
pub mod wal;
