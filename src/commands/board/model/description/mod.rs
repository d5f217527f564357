//! The description of a server: everything beside the store that a new card needs.
//!
//! ```text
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
//!
//! # What is carried
//!
//! A token that fits the store yields only to another that does, and k3s's settings are updated
//! only while k3s runs on the store. The token and the encryption key are carried under their
//! default paths, whatever k3s's `data-dir` is. The two records are JSON:
//!
//! - **`bramble-installation.json`, format 1:** k3s's version, flags, variables and directory, and
//!   the service's settings from `k3s switch`. Optional are the host name, the list of what is left
//!   out, the `.skip` files, the mount points of k3s's data and the links to it, and whether its
//!   configuration directory is private.
//! - **`service-record-1.json`:** the owner's portable variables, the names of the others, the
//!   destination without its keys, the recipients, and the cluster's boards. Optional are whether
//!   the volumes still await their files, the choice of `--no-encryption`, and whether the board is
//!   a k3s server.
//!
//! # What a new card gets
//!
//! `board/new_card/` applies a description, for `restore`, `disk`, `k3s switch --continue` and the
//! cluster commands. `restore` puts the files back by these rules:
//!
//! - If the board already has the backup's `ca.crt`, it adds only the missing PKI files.
//! - A k3s with another datastore keeps all of its files. `k3s switch --continue` takes them from
//!   `member.files` later.
//! - Unless the running store has the same bootstrap data, it renames k3s's `tls` and `cred`, which
//!   k3s recreates from the store.
//! - The encryption key gets a date in 1970, so that k3s prefers any key in the store. If the
//!   backup has none, the board keeps its own.
//! - It creates k3s's missing configuration files on a board that lacks the token or k3s. It
//!   replaces only an encryption configuration that does not open the store's Secrets. A
//!   `--config` file returns at the default path.
//! - It adds the service's recorded settings before the start, and removes none. A cluster's record
//!   asks for TLS on loopback.
//! - A description is this board's if it is a single member's, or else by the board's address or
//!   host name. Another board's loses its node password and its own settings. The description in
//!   this board's newest backup takes its place, with the cluster's current token, key and version.
//!   The search never passes an unreadable backup of an earlier card.
//! - A file is public again only if it was, and if its directory was too. Backups of releases
//!   before 0.7.0 know only the file's mode.
//! - A recorded `data-dir` must be outside the system's directories, and its `server` directory
//!   must be unused or k3s's. If it is missing or unmounted, its files go to the default directory.
//! - Files with a path other than the known ones go below `/var/lib/bramble-restore/files`.

mod adapt;
mod identify;
pub mod rewrite;
pub mod service;
#[cfg(test)]
mod tests;
pub mod variables;

pub use adapt::Description;
pub use identify::{Earlier, for_this_board};
pub use service::{BackupTarget, ServiceRecord};

/// kubeadm's CAs, certificates and service account key.
pub const KUBEADM_PKI: &str = "/etc/kubernetes/pki";
