//! etcd's client API, between the transport ([`crate::rpc`]) and the server ([`crate::server`]).
//!
//! | Module | Job |
//! |---|---|
//! | [`v3`] | The gRPC services: dispatch, and one file of handlers per service |
//! | [`http`] | Health probes, metrics, version and status page |
//! | [`context`] | The per-request context that every gRPC handler takes |
//! | [`identity`] | Identifies the caller by its token or certificate |
//! | [`methods`] | The table of gRPC methods |
//! | [`validate`] | Stateless checks of KV requests |
//! | [`errors`] | The gRPC code and text of every [`crate::error::Error`] |
//! | [`metrics`] | Call counts and durations |
//!
//! To add a method, write its handler in [`v3`] and add one row to the table in [`methods`].

// Handlers must use the methods of `Handle` that take a caller. `.clippy.toml` lists the others.
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod context;
mod errors;
pub mod http;
mod identity;
pub mod methods;
mod metrics;
pub mod v3;
mod validate;

/// The storage version in etcd's sense: which stored fields a member must understand.
const STORAGE_VERSION: &str = "3.7.0";
