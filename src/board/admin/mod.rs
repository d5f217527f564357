//! The cluster commands that run where the CA's key is.
//!
//! ```text
//! workspace.rs     the directory with the CA
//! places.rs        gives a board its place in the roster
//! prepare.rs       `init`, `add`, `replace`, `renew`, `move` and `remove`, which write the folders
//! revoke.rs        `revoke`, which ends the access of a card or a client
//! clients.rs       `client`, which writes an application's folder
//! steps.rs         the installs that follow these commands
//! ssh.rs           runs them on the boards
//! ```

pub mod clients;
pub mod places;
pub mod prepare;
pub mod revoke;
pub mod ssh;
pub mod steps;
pub mod workspace;
