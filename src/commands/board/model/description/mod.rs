//! The description of a server: everything beside the store that a new card needs.
//!
//! ```text
//! capture.rs    describes this board
//! service.rs    the record of Bramble's own settings
//! variables.rs  which of those a new card gets
//! identify.rs   finds out whose description this board has been given, and finds its own
//! adapt.rs      takes one board's own settings out, without I/O
//! rewrite.rs    removes settings from a configuration file
//! ```
//!
//! A description is a set of files. Two of them are records, which exist on no board: k3s's and the
//! service's. Backups, the data directory and invitations all carry the same set, and none of them
//! is trusted.

mod adapt;
mod capture;
mod identify;
pub mod rewrite;
pub mod service;
#[cfg(test)]
mod tests;
pub mod variables;

pub use adapt::Description;
pub use capture::{KUBEADM_PKI, capture};
pub use identify::{Earlier, for_this_board};
pub use service::{BackupTarget, ServiceRecord};
