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
// `tests/compat/public_api` compiles and runs the example, which is cheaper than linking a doctest.

#[doc(inline)]
pub use bramble_core::{
    host::Host,
    mvcc::{BudgetedResponse, RangeResult, Rows},
    server::{Handle, Server},
    wal::{Metered, Observer},
};
