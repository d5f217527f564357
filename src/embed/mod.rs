//! Runs Bramble inside another program.
//!
//! - To be the whole server or its commands, with listeners, signal handling and logging, call
//!   [`cli::main`](crate::cli::main).
//! - To use a single member as a library, without any listener, start a [`Server`] and send
//!   requests through its [`Handle`].
//!
//! A handle's futures run on any executor. Its methods without a caller, such as [`Handle::put`],
//! check no permissions. Metrics are global, so run one server per process, and build with
//! `panic = "abort"`: the server does not survive a panic in one of its threads.
//!
//! # Example
//!
//! ```ignore
#![doc = include_str!("example.rs")]
//! ```
// `tests/compat/embed.rs` compiles and runs the example, which is cheaper than linking a doctest.

#[doc(inline)]
pub use bramble_core::{
    auth::{AuthChange, AuthError, AuthState, Caller, Login},
    host::Host,
    metrics::WriteStats,
    mvcc::watch::{
        CatchUp, Counters, Delivery, EventBatch, NewWatch, PageRead, Refusal, WatchOptions,
        WatchStream,
    },
    mvcc::{BudgetedResponse, HashKv, RangeResult, Rows, Stats},
    raft::{Index, MemberId, Term},
    server::{Handle, LeaseTimes, Member, RequestError, Server, Status},
    wal::{Metered, Observer},
};
