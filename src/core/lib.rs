//! Bramble's server: the whole request path, storage, replication and backups.
//!
//! **This package is internal, and promises nothing:** any item may change or vanish. Other
//! programs use the crate `bramble`.
//!
//! `bramble` lists the names that it re-exports, so a new `pub` item here stays internal. A `pub`
//! method or field of a type on that list does not, unless it has `#[doc(hidden)]`.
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
//! | [`cli`] | Starts and stops the server's process | [`relay`], [`api`], [`migrate`], [`backup`], [`rpc`], [`server`], [`transport`], [`wal`] |
//! | [`relay`] | Passes local clients to another member while this one cannot serve | [`rpc`], [`server`], [`transport`], [`pb`] |
//! | [`api`] | etcd's gRPC services and HTTP endpoints | [`backup`], [`rpc`], [`server`], [`mvcc`], [`auth`], [`raft`], [`grpc`], [`pb`] |
//! | [`migrate`] | Converts etcd's data directory and kine's SQLite file | [`backup`], [`server`], [`transport`], [`wal`], [`mvcc`], [`bbolt`], [`auth`], [`raft`], [`lease`], [`pb`] |
//! | [`backup`] | Backups in etcd's snapshot format, and restore | [`server`], [`wal`], [`mvcc`], [`bbolt`], [`auth`], [`raft`], [`lease`], [`pb`] |
//! | [`rpc`] | A gRPC and HTTP server, independent of etcd's API | [`grpc`], [`http2`] |
//! | [`server`] | The event loop: proposes, applies, checkpoints, recovers | [`transport`], [`wal`], [`mvcc`], [`backend`], [`auth`], [`raft`], [`lease`], [`pb`] |
//! | [`transport`] | Connections between members | [`raft`], [`pb`] |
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
//! | [`net`] | Sockets, name resolution, TLS, timers and the poller | [`config`], [`pending_file`], [`host`], [`text_file`], [`time_text`], [`escape`], [`error`] |
//! | [`logging`] | Log formats and outputs | [`config`], [`host`], [`time_text`], [`json`], [`escape`], [`error`] |
//! | [`config`] | Flags, environment variables and the configuration file | [`data_dir`], [`memory`], [`go`], [`text_file`], [`error`] |
//! | [`kube_value`] | Removes the encryption and compression of a value that Kubernetes has stored | [`host`] |
//! | [`pending_file`] | Atomic creation and replacement of a file | [`host`], [`error`] |
//! | [`host`] | File system, clocks and randomness, replaceable in tests | [`data_dir`] |
//! | [`data_dir`] | The paths and marker files of a data directory | [`error`] |
//! | [`memory`] | The table of memory budgets, and their accounting | |
//! | [`metrics`] | Counters, histograms and Prometheus's text format | |
//! | [`go`] | Go's syntax for strings, numbers, durations and sizes | |
//! | [`plural`] | Counts in messages | |
//! | [`time_text`] | Formats dates and elapsed times | |
//! | [`text_file`] | Decodes a text file, however an editor has saved it | |
//! | [`json`] | JSON with Go's escaping | |
//! | [`status`] | The JSON of the status page | [`finding`], [`metrics`] |
//! | [`finding`] | A problem or an advice in a status | [`escape`] |
//! | [`unit_status`] | The status text of the systemd unit | |
//! | [`escape`] | Escapes untrusted text for terminals and logs | |
//! | [`outgoing`] | The output buffer of a connection | |
//! | [`error`] | `Error`, which goes to a client, and `Fault`, which ends the process | |

#![allow(rustdoc::private_intra_doc_links)] // the documentation is built with private items

pub mod api;
pub mod auth;
pub mod backend;
pub mod backup;
pub mod bbolt;
pub mod cli;
pub mod config;
pub mod data_dir;
pub mod error;
pub mod escape;
pub mod finding;
pub mod go;
pub mod grpc;
pub mod host;
pub mod http2;
pub mod json;
pub mod kube_value;
pub mod lease;
pub mod logging;
pub mod memory;
pub mod metrics;
pub mod migrate;
pub mod mvcc;
pub mod net;
pub(crate) mod outgoing;
pub mod pb;
pub mod pending_file;
pub mod plural;
pub mod raft;
mod relay;
pub mod rpc;
pub mod server;
pub mod status;
#[cfg(test)]
mod testing;
pub mod text_file;
pub mod time_text;
pub mod transport;
pub mod unit_status;
pub mod wal;
