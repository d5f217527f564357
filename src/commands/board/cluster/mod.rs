//! The `cluster` commands.
//!
//! ```text
//! member/       the commands that run on a board
//! coordinator/  the commands that run where the CA's key is
//! ```

pub mod coordinator;
pub mod member;
