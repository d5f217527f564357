//! Bramble: an etcd-compatible key-value store for small machines.
//!
//! To run Bramble inside another program, start at [`embed`]. That needs only [`cli`], [`config`], [`error`] and [`pb`] besides.
//! The other modules are public for the tests and for programs written against earlier releases, and are hidden here. To read
//! about them, run `RUSTDOCFLAGS="--cfg internal_docs" cargo doc --no-deps --document-private-items`.
//!
//! # Layers
//!
//! The tables below are the module map. `tests/tidy` reads them and fails on an import that they
//! do not allow, and on import cycles.
//!
//! A module uses only modules below it. Any of them may also use the support modules, except the
//! sans-I/O ones, which list everything they use.
//!
//! | Module | Job | May use |
//! |---|---|---|
//! | `main` | The binary's entry point | [`cli`] |
//! | [`cli`] | Picks the command; starts and stops a server; discovery | [`ctl`], [`client`], [`relay`], [`api`], [`migrate`], [`backup`], [`rpc`], [`server`], [`transport`], [`wal`], [`grpc`], [`pb`] |
//! | [`ctl`] | Operator commands, compatible with etcdctl | [`registry`], [`frontend`], [`board`], [`terminal`], [`client`], [`migrate`], [`backup`], [`server::offline`], [`mvcc::HashKv`], [`grpc`], [`pb`] |
//! | [`registry`] | Reads Kubernetes's objects and their past, and undoes deletions | [`frontend`], [`board`], [`terminal`], [`client`], [`backup`], [`grpc`], [`pb`] |
//! | [`frontend`] | The flags, help, connection and output formats that the commands share | [`board`], [`terminal`], [`client`], [`backup`], [`mvcc::HashKv`], [`grpc`], [`pb`] |
//! | [`board`] | Administers the installed service and its cluster | [`terminal`], [`client`], [`migrate`], [`backup`], [`server`], [`pb`] |
//! | [`terminal`] | A command's messages, progress, prompts and exit code | [`client`], [`backup`] |
//! | [`client`] | The gRPC client of those commands and of discovery | [`grpc`], [`http2`], [`pb`] |
//! | [`relay`] | Passes local clients to another member while this one cannot serve | [`rpc`], [`server`], [`transport`] |
//! | [`api`] | etcd's gRPC services and HTTP endpoints | [`backup`], [`rpc`], [`server`], [`mvcc`], [`auth`], [`raft`], [`grpc`], [`pb`] |
//! | [`migrate`] | Converts etcd's data directory and kine's SQLite file | [`backup`], [`server`], [`transport`], [`wal`], [`mvcc`], [`bbolt`], [`auth`], [`raft`], [`lease`], [`pb`] |
//! | [`backup`] | Backups in etcd's snapshot format, and restore | [`server`], [`wal`], [`mvcc`], [`bbolt`], [`auth`], [`raft`], [`lease`], [`pb`] |
//! | [`rpc`] | A gRPC and HTTP server, independent of etcd's API | [`grpc`], [`http2`] |
//! | [`server`] | The event loop: proposes, applies, checkpoints, recovers | [`transport`], [`wal`], [`mvcc`], [`backend`], [`auth`], [`raft`], [`lease`], [`pb`] |
//! | [`transport`] | Connections between members | [`raft`] |
//! | [`wal`] | The write-ahead log | [`raft`] |
//! | [`mvcc`] | The revisioned key-value store and the watch hub | [`backend`], [`pb`] |
//! | [`backend`] | The LMDB checkpoint file | |
//! | [`bbolt`] | etcd's database file format | |
//! | [`auth`] | Users, roles and permission checks (sans-I/O) | [`pb`], [`error`] |
//! | [`raft`] | Consensus (sans-I/O) | [`error`] |
//! | [`lease`] | Lease expiry (sans-I/O) | [`error`] |
//! | [`grpc`] | gRPC status codes, framing and metadata (sans-I/O) | |
//! | [`http2`] | The HTTP/2 protocol (sans-I/O) | [`outgoing`] |
//! | [`pb`] | Generated protobuf messages | |
//!
//! # Support modules
//!
//! | Module | Job | May use |
//! |---|---|---|
//! | [`net`] | Sockets, name resolution, TLS, timers and the poller | [`config`], [`pending_file`], [`host`], [`time_text`], [`escape`], [`error`] |
//! | [`logging`] | Log formats and outputs | [`config`], [`host`], [`time_text`], [`json`], [`escape`], [`error`] |
//! | [`config`] | Flags, environment variables and the configuration file | [`data_dir`], [`memory`], [`go`], [`error`] |
//! | [`pending_file`] | Atomic creation and replacement of a file | [`host`], [`error`] |
//! | [`host`] | File system, clocks and randomness, replaceable in tests | [`data_dir`] |
//! | [`data_dir`] | The paths and marker files of a data directory | [`error`] |
//! | [`memory`] | The table of memory budgets, and their accounting | |
//! | [`metrics`] | Counters, histograms and Prometheus's text format | |
//! | [`go`] | Go's syntax for strings, numbers, durations and sizes | |
//! | [`time_text`] | Formats dates and elapsed times | |
//! | [`json`] | JSON with Go's escaping | |
//! | [`finding`] | A problem or an advice in a status | [`escape`] |
//! | [`unit_status`] | The status text of the systemd unit | |
//! | [`escape`] | Escapes untrusted text for terminals and logs | |
//! | [`outgoing`] | The output buffer of a connection | |
//! | [`error`] | `Error`, which goes to a client, and `Fault`, which ends the process | |
//!
//! [`embed`] only re-exports, and the private `aliases` module keeps the public names of earlier releases. Neither is on the map.

#![deny(missing_docs)]
#![allow(rustdoc::private_intra_doc_links)] // the documentation is built with private items

// `doc(hidden)` is conditional, because it also turns off `missing_docs` and the check of links.

// First, because the other modules use its macros.
#[macro_use]
mod terminal;

mod aliases;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod api;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod auth;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod backend;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod backup;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod bbolt;
mod board;
pub mod cli;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod client;
pub mod config;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod ctl;
mod data_dir;
pub mod embed;
pub mod error;
mod escape;
mod finding;
mod frontend;
mod go;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod grpc;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod host;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod http2;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod json;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod lease;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod logging;
mod memory;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod metrics;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod migrate;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod mvcc;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod net;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod outgoing;
#[allow(missing_docs)] // generated
pub mod pb;
mod pending_file;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod raft;
mod registry;
mod relay;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod rpc;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod server;
#[cfg(test)]
mod testing;
mod time_text;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod transport;
mod unit_status;
#[cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
pub mod wal;
