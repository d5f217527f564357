//! The description of a server: everything beside the store that a new card needs.

mod apply;

pub use apply::{Files, Incoming, keep_aside};
