//! Converts the data of etcd and of k3s's SQLite datastore, keeping every revision.
//!
//! | Module | Job |
//! |---|---|
//! | [`run`] | The steps of `bramble migrate` |
//! | [`source`] | Detects the kind of source and dispatches to its reader |
//! | [`etcd`] | etcd's data directory |
//! | [`kine`], [`sqlite`] | kine's table, and the SQLite file that holds it |
//! | [`target`] | Writes the rows, reads them back and compares them |
//! | [`survey`] | Counts and digests rows, to compare the result with the source |
//! | [`space`] | Checks disk space and the quota |
//! | [`changes`] | Decides whether the result has had writes since |
//!
//! The serving path does not depend on this module.
//!
//! Leases start again with their full TTL, or the last recorded remainder. The conversion of etcd's
//! directory keeps the member and cluster ids, alarms, users, roles, the writes that are only in
//! etcd's WAL, and the certificates of `--auto-tls` and `--peer-auto-tls`. Clients with an auth
//! token must log in again. After a kill, the server refuses to start on the directory until
//! `migrate` has run again.

mod changes;
mod etcd;
mod kine;
mod run;
mod source;
mod space;
mod sqlite;
mod survey;
mod target;

pub use changes::has_writes_after;
pub use etcd::{EtcdMember, prepare_data_dir};
pub use kine::{History, KineExport};
pub use run::{Options, Outcome, Report, migrate};
pub use space::check as check_space;

/// The contents of a source.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The kind of source, such as "etcd snapshot".
    pub description: String,
    /// The store's revision.
    pub revision: i64,
    /// The compacted revision; -1 if the store was never compacted.
    pub compacted: i64,
    /// Number of live keys.
    pub keys: usize,
    /// Number of leases.
    pub leases: usize,
    /// Estimated size of the checkpoint; see [`space::Footprint`].
    pub store_bytes: u64,
    /// Findings that do not prevent the migration, one sentence each.
    pub notes: Vec<String>,
}
