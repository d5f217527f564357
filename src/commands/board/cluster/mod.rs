//! The `cluster` commands.
//!
//! ```text
//! pki/          the CA, its keys and the roster
//! member/       the commands that run on a board
//! coordinator/  the commands that run where the CA's key is
//! ```

pub mod coordinator;
pub mod member;
pub mod pki;
