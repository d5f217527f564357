//! Requests to running members.
//!
//! ```text
//! membership.rs    finds the running cluster, and changes its members
//! probe.rs         asks members that may have no quorum
//! waiting.rs       asks members that wait at startup
//! ```

pub mod membership;
pub mod probe;
pub mod waiting;
