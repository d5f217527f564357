//! Bramble: an etcd-compatible key-value store for small machines.
//!
//! To run Bramble inside another program, start at [`embed`].
//!
//! Depend only on this crate. The packages `bramble-core` and `bramble-commands` are its internals,
//! and promise nothing. Neither does an item that this documentation hides.

#![deny(missing_docs)]

pub mod cli;
pub mod embed;

/// Turns flags, environment variables and the configuration file into one validated
/// [`Config`](config::Config).
pub mod config {
    pub use bramble_core::config::{
        Auth, AutoCompaction, Backups, Command, Config, ConfigError, ConfigErrorKind,
        DiscoveryService, ETCD_VERSION, Env, JwtOptions, ListenAddr, ListenUrl, Log, LogRotation,
        MemberSource, Notice, OnCorruption, Program, Relaxed, Scheme, Tls, TlsVersion, TokenType,
        Url, help, read, same_urls, usage,
    };
}

/// The two error types. An [`Error`](error::Error) is returned to a client; the API layer maps it
/// to a gRPC code and etcd's text. A [`Fault`](error::Fault) is fatal: the process exits, and
/// replays the WAL at the next startup.
pub mod error {
    pub use bramble_core::error::{Error, Fault, is_no_space};
}

/// etcd's protobuf messages.
pub mod pb {
    pub use bramble_core::pb::{authpb, etcdserverpb, health, mvccpb, v3electionpb, v3lockpb};
}
