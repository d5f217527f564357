//! Backup and restore in etcd's snapshot format: a bbolt database followed by its SHA-256.
//!
//! | Module | Job |
//! |---|---|
//! | [`schema`] | etcd's buckets and their encodings |
//! | [`export`], [`stream`] | Turn the replicated state into a snapshot; do so on a thread while the member serves |
//! | [`throttle`] | Slow that thread down while clients write |
//! | [`input`], [`output`], [`checksum`] | Open, create and check snapshot files |
//! | [`status`] | The figures of `snapshot status` |
//! | [`keyspace`] | Read a snapshot's keys and their history without restoring it |
//! | [`mod@import`], [`mod@restore`], [`staging`] | Turn a snapshot into a checkpoint; create a data directory around it |
//! | [`schedule`], [`directory`] | Scheduled backups and their retention |
//!
//! Every file and directory is built under a temporary name, synced and then renamed, so an interruption leaves either the
//! complete result or the previous state.

mod auth;
mod checksum;
mod directory;
mod export;
mod import;
pub(crate) mod input;
mod keyspace;
mod output;
mod restore;
mod schedule;
pub(crate) mod schema;
mod staging;
mod status;
mod stream;
mod throttle;

pub(crate) use checksum::Verifier;
pub(crate) use export::save;
pub(crate) use import::{Imported, import, import_member};
pub(crate) use keyspace::{Keyspace, Location};
pub(crate) use output::{PendingFile, parent, sync_dir};
pub(crate) use restore::new_cluster;
pub use restore::{RestoreOptions, Restored, restore};
pub(crate) use schedule::{WORKER_THREAD, start_schedule};
pub(crate) use staging::{STAGING_DIR, Staging};
pub use status::SnapshotStatus;
pub(crate) use status::scratch_dir;
pub(crate) use stream::{STALL_TIMEOUT, SnapshotStream};

pub(crate) use crate::server::offline::{Salvage, StoppedMember, Verified};

/// Receives progress reports: the name of the current step, the bytes done, and an upper bound on the step's total.
pub type Progress<'a> = &'a dyn Fn(&'static str, u64, u64);
