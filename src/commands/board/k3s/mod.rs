//! The `k3s` commands.
//!
//! ```text
//! arguments.rs  their arguments, and the help
//! single/       `switch` and `leave` for one server
//! several/      the same for several servers, and `step`
//! pause.rs      stops a sole server for `undo`
//! ```

pub mod arguments;
pub mod pause;
pub mod several;
pub mod single;
