//! Summarises a snapshot as `etcdutl snapshot status` does.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::encryption::Identities;
use super::input::{Backup, HashCheck, OpenError, ReadOptions};
use super::{Progress, schema};
use crate::bbolt::Database;
use crate::error::Fault;
use crate::host::crc32c::crc32c_append;
use crate::pending_file::parent;

/// The summary of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// CRC-32C of all bucket names, keys and values.
    pub hash: u32,
    /// Revision of the last row; 0 if there is none.
    pub revision: i64,
    /// Number of keys that exist at that revision.
    pub keys: u64,
    /// Size of the uncompressed database in bytes.
    pub size: u64,
    /// etcd's storage version; empty if the snapshot records none.
    pub version: String,
}

impl Backup {
    /// Opens `path` for a command that only reads it, and runs `read`. An error of either step
    /// names the path.
    pub fn inspect<T>(
        path: &Path,
        identities: &Identities,
        progress: Progress<'_>,
        read: impl FnOnce(Backup) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let options =
            ReadOptions { identities, scratch: &scratch_dir(path), check: HashCheck::IfPresent };
        let result =
            Backup::open(path, options, progress).map_err(OpenError::into_fault).and_then(read);
        result.map_err(|fault| Fault::new(format!("cannot read snapshot {path:?}: {fault}")))
    }

    /// Reads every bucket.
    pub fn status(&self, progress: Progress<'_>) -> Result<SnapshotStatus, Fault> {
        summarise(&self.database, progress)
    }
}

/// `/tmp` is often in memory, and a container may have no temporary directory at all.
pub fn scratch_dir(snapshot: &Path) -> PathBuf {
    let mut candidates =
        std::env::var_os("TMPDIR").into_iter().chain(["/var/tmp".into()]).map(PathBuf::from);
    candidates.find(|dir| dir.is_dir()).unwrap_or_else(|| parent(snapshot).to_owned())
}

fn summarise(database: &Database, progress: Progress<'_>) -> Result<SnapshotStatus, Fault> {
    let mut hash = 0;
    let mut revision = 0;
    let mut done = 0;
    let mut live: BTreeSet<Box<[u8]>> = BTreeSet::new();
    for bucket in database.buckets() {
        hash = crc32c_append(hash, bucket);
        database.scan(bucket, &mut |key, value| {
            hash = crc32c_append(crc32c_append(hash, key), value);
            done += (key.len() + value.len()) as u64;
            progress("Reading", done, database.size());
            if bucket == schema::KEY {
                let (key, row) = schema::decode_row(key, value)?;
                revision = key.revision.main;
                if key.is_tombstone {
                    live.remove(row.key);
                } else {
                    live.insert(row.key.into());
                }
            }
            Ok(())
        })?;
    }
    let version = schema::storage_version(database)?
        .map(|[major, minor, patch]| format!("{major}.{minor}.{patch}"));
    Ok(SnapshotStatus {
        hash,
        revision,
        keys: live.len() as u64,
        size: database.size(),
        version: version.unwrap_or_default(),
    })
}
