//! Keeps k3s connected to Bramble.
//!
//! ```text
//! config.rs  reads k3s's settings
//! follow.rs  gives k3s the endpoints and certificates of an installed folder
//! ```

mod config;
mod follow;

pub use follow::follow;
