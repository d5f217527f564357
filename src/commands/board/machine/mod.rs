//! This board's files, disks and store.
//!
//! ```text
//! paths.rs   the files that commands write
//! folder.rs  the names in a board's folder, and atomic writes
//! mounts.rs  the mounted file systems
//! disks.rs   finds backups on them
//! access.rs  the service's user, and its access to other disks
//! program.rs runs other programs
//! environment.rs  parses the variables of units and environment files
//! store/     inspects a store, and moves it aside
//! ```

pub mod access;
pub mod disks;
pub mod environment;
pub mod folder;
pub mod mounts;
pub mod paths;
pub mod program;
pub mod store;
