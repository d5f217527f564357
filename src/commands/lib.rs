//! Bramble's commands: those of etcdctl, and those that administer a board. A release optimises
//! them for size.
//!
//! **This package is internal, and promises nothing:** any item may change or vanish. Other
//! programs use the crate `bramble`.
//!
//! This table continues the module map of `src/core/lib.rs`, whose support modules are open to all.
//!
//! | Module | Job | May use |
//! |---|---|---|
//! | [`ctl`] | Operator commands, compatible with etcdctl | [`registry`], [`frontend`], [`board`], [`terminal`], [`client`], `migrate`, `backup`, `server::offline`, `mvcc::HashKv`, `auth::AuthError`, `grpc`, `pb` |
//! | [`registry`] | Reads Kubernetes's objects and their past, and undoes deletions | [`frontend`], [`board`], [`terminal`], [`client`], `backup`, `grpc`, `pb` |
//! | [`frontend`] | The flags, help, connection and output formats that the commands share | [`board`], [`terminal`], [`client`], `backup`, `mvcc::HashKv`, `grpc`, `pb` |
//! | [`board`] | Administers the installed service and its cluster | [`terminal`], [`client`], `migrate`, `backup`, `server`, `pb` |
//! | [`terminal`] | A command's messages, progress, prompts and exit code | [`client`], `backup` |
//! | [`client`] | The gRPC client of those commands and of discovery | `auth::AuthError`, `grpc`, `http2`, `pb` |

#![allow(rustdoc::private_intra_doc_links)] // the documentation is built with private items

// First, because the other modules use its macros.
#[macro_use]
mod terminal;

#[cfg(test)]
#[path = "../core/net/testing/blackhole.rs"]
mod blackhole;
mod board;
pub mod client;
pub mod ctl;
mod frontend;
mod registry;
