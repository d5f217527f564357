//! The `k3s` commands.
//!
//! ```text
//! model/    the state of this board's k3s, which every command and the status use
//! single/   `switch` and `leave` for one server
//! several/  the same for several servers, and `step`
//! pause.rs  stops a sole server for `undo`
//! ```

pub mod model;
pub mod pause;
pub mod several;
pub mod single;
