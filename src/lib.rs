//! Bramble: an etcd-compatible key-value store for small machines.
//!
//! To run Bramble inside another program, start at [`embed`]. That needs only [`cli`], [`config`],
//! [`error`] and [`pb`] besides. The other modules are public for the tests and for programs
//! written against earlier releases, and are hidden here.
//!
//! Depend only on this crate. The packages `bramble-core` and `bramble-commands` are its internals,
//! and promise nothing.

#![deny(missing_docs)]

pub mod cli;
pub mod embed;
mod hidden;

#[doc(hidden)]
pub use hidden::*;

/// Turns flags, environment variables and the configuration file into one validated
/// [`Config`](config::Config).
pub mod config {
    pub use bramble_core::config::{
        Auth, AutoCompaction, Backups, Command, Config, ConfigError, ConfigErrorKind, ETCD_VERSION,
        Env, JwtOptions, ListenAddr, ListenUrl, Log, LogRotation, Notice, Program, Relaxed, Scheme,
        Tls, TlsVersion, TokenType, Url, help, read, same_urls, usage,
    };
    #[doc(hidden)]
    pub use bramble_core::config::{Cause, Refusal};

    /// Parses URLs as etcd does: `http` and `https` with a port and no path, `unix` and `unixs`.
    /// The error texts are those of Go's `net/url` and of etcd.
    #[doc(hidden)]
    pub mod url {
        pub use bramble_core::config::url::{Origins, Scheme, Url, Urls, split_host_port};
    }

    /// The types of flag values. They parse as in Go's `flag` package, so that a typo gets the same
    /// error as in etcd. An error is the part of Go's message after the flag's name.
    #[doc(hidden)]
    pub mod value {
        pub use bramble_core::config::value::{
            ClusterState, FallbackProxy, Form, Gates, List, ProxyOff, Set, V2Deprecation, Value,
        };
        #[doc(hidden)]
        pub use bramble_core::config::value::{
            Nanos, duration, format_bytes, format_duration, quote, quote_bytes, show_bytes,
            show_duration,
        };
    }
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
