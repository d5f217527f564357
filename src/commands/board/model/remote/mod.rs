//! Requests to members, and commands on other boards.
//!
//! ```text
//! membership.rs  finds the running cluster, and changes its members
//! probe.rs       asks members that may have no quorum
//! waiting.rs     asks members that wait at startup
//! version.rs     refuses boards with another release
//! link.rs        the connection to the agent on another board
//! ssh.rs         logs in to other boards
//! ```

pub mod link;
pub mod membership;
pub mod probe;
pub mod ssh;
pub mod version;
pub mod waiting;
