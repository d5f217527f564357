//! k3s's choice of a datastore.
//!
//! ```text
//! config.rs     reads k3s's settings
//! datastore.rs  finds the datastore that they select
//! drop_in.rs    the file in which Bramble selects one
//! follow.rs     gives k3s the endpoints and certificates of an installed folder
//! journal.rs    the record of an unfinished `k3s switch` or `k3s leave`
//! ```

pub mod config;
pub mod datastore;
pub mod drop_in;
mod follow;
pub mod journal;

pub use follow::{follow, names_a_board};
