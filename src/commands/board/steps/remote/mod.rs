//! Runs a command on another board.
//!
//! ```text
//! link.rs  the connection to the agent there
//! ssh.rs   logs in
//! ```

pub mod link;
pub mod ssh;
