//! Computes the HashKV of a file, as `etcdutl hashkv` does.

use std::path::{Path, PathBuf};

use super::{Backup, Identities, Progress, import_member, is_checkpoint_file, scratch_dir};
use crate::data_dir::DataDir;
use crate::error::{Error, Fault};
use crate::mvcc::HashKv;
use crate::server::Membership;
use crate::server::offline::{CheckpointBuilder, StoppedMember, member_of_checkpoint};

/// The outcome of [`hash_kv`].
pub struct Hashed {
    /// The error is `Compacted` or `FutureRevision`.
    pub hash: Result<HashKv, Error>,
    /// See [`Backup::warnings`].
    pub warnings: Vec<String>,
}

/// Hashes the history up to `revision` of any source that a restore accepts. A member's `snap/db`
/// is read with the WAL beside it, so that the hash is the one that the member would serve.
pub fn hash_kv(
    path: &Path,
    identities: &Identities,
    revision: i64,
    progress: Progress<'_>,
) -> Result<Hashed, Fault> {
    let scratch = scratch_dir(path);
    if let Some(dir) = member_with_wal(path) {
        let mut member = StoppedMember::open(&dir, None, &scratch)?;
        let verified = member.verify()?;
        return Ok(Hashed {
            hash: verified.view.keyspace.hash_kv(revision)?,
            warnings: verified.notes,
        });
    }
    Backup::inspect(path, identities, progress, |backup| {
        let mut checkpoint = CheckpointBuilder::unnamed(&scratch, backup.database.size())?;
        let imported = import_member(
            &backup.database,
            Membership::of(Vec::new(), [], None),
            &mut checkpoint,
            progress,
        )?;
        let hash = checkpoint.into_view(imported.state)?.keyspace.hash_kv(revision)?;
        Ok(Hashed { hash, warnings: [backup.warnings, imported.warnings].concat() })
    })
}

/// The `member` directory that holds both `file`, a Bramble checkpoint, and its WAL.
fn member_with_wal(file: &Path) -> Option<PathBuf> {
    let member =
        member_of_checkpoint(file).filter(|member| DataDir::of_member(member).wal.is_dir())?;
    is_checkpoint_file(file).then_some(member)
}
