//! Requests to members.
//!
//! ```text
//! membership.rs  connects to a member, and decides the next change of the members
//! probe.rs       asks members that may have no quorum
//! waiting.rs     asks members that wait at startup
//! version.rs     refuses boards with another release
//! ```

pub mod membership;
pub mod probe;
pub mod version;
pub mod waiting;
