//! Reads and writes the volumes' repository through restic.
//!
//! ```text
//! restic.rs   runs restic, and passes its messages on
//! catalog.rs  lists the repository's copies
//! fill.rs     restores one volume
//! salvage.rs  tells which files are intact after a failed restore
//! ```

pub mod catalog;
pub mod fill;
pub mod restic;
mod salvage;
