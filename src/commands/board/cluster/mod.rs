//! The `cluster` commands.
//!
//! ```text
//! member/       the commands that run on a board
//! agent/        a board's answers to a coordinator
//! coordinator/  the commands that run where the CA's key is
//! ```

pub mod agent;
pub mod coordinator;
pub mod member;
