//! Replaces a corrupt checkpoint at startup, if that provably loses nothing.
//!
//! The state is any checkpoint that the member once committed, plus the log after it. A replacement
//! therefore loses nothing if it is exactly such a checkpoint, and if the WAL continues it at least
//! as far as any trace in the corrupt file shows that the member had come.

#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::replay::Replay;
use super::{CheckpointBuilder, LEASE_CONFIG};
use crate::backend::{Backend, Commit, DamagedFile, Proof, Salvaged, Table};
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::host::Host;
use crate::mvcc::Revision;
use crate::raft::Index;
use crate::server::state::LoadedState;
use crate::server::storage::checkpoint::Stored;
use crate::server::storage::{WAL_NUMBERS, wal_dir};
use crate::wal::{Checkpointed, Identity, Wal};

/// How far the member is known to have come, from the traces in its checkpoint file.
#[derive(Clone, Copy, Default)]
pub(super) struct Reached {
    pub index: Index,
    pub revision: i64,
}

impl Reached {
    pub fn by(file: &DamagedFile) -> Reached {
        let revision = file.last_row().and_then(|key| Revision::from_key(key.get(..Revision::KEY_BYTES)?));
        Reached { index: Index(file.applied()), revision: revision.map_or(0, |revision| revision.main) }
    }
}

/// Repairs the checkpoint in the directory `member`, and returns a sentence on what it did. Returns
/// `None`, and has changed nothing, if the checkpoint is intact or no repair is provably lossless.
///
/// The caller holds the data directory's lock, and has no backend open. The repaired file is built
/// beside the old one and renamed, so a crash leaves one of the two.
///
/// `snap/db.head` belongs to `snap/db`: move or delete them together. While it records a later commit,
/// a `db` whose meta page was reverted counts as corrupt.
///
/// # Errors
/// A fault other than corruption, such as a missing permission.
pub(crate) fn repair_checkpoint(host: &Host, member: &Path, wal_root: &Path, no_fsync: bool) -> Result<Option<String>, Fault> {
    let db = DataDir::of_member(member).db;
    let Some(file) = unless_corrupt(DamagedFile::open(&db))?.flatten() else { return Ok(None) };
    let repair = Repair { host, member, db: &db, wal_root, no_fsync, reached: Reached::by(&file) };
    let intact = unless_corrupt(intact_index(&db))?;
    if intact.is_some_and(|index| index >= repair.reached.index) {
        return Ok(None);
    }
    let commits = file.commits();
    // A WAL that belongs to another member must not replace this file, even if it goes back to the first entry.
    let mut owner = None;
    // The last attempt starts from an empty store.
    for commit in commits.iter().map(Some).chain([None]) {
        let Some(backend) = repair.copy(commit)? else { continue };
        owner = owner.or(unless_corrupt(Stored::read(&backend))?.and_then(|stored| stored.identity));
        let Some((applied, last)) = unless_corrupt(repair.check(&backend, owner))?.flatten() else { continue };
        // An intact checkpoint was not the cause of the failure, unless a later one has been lost.
        if intact.is_some_and(|index| applied <= index) {
            continue;
        }
        backend.sync()?;
        backend.scrub(&mut |_| true)?;
        backend.install()?;
        let origin = commit.map_or_else(|| "an empty store".to_owned(), Commit::origin);
        return Ok(Some(format!(
            "rebuilt {} from {origin}, at index {applied}; the WAL continues it up to index {last}",
            db.display()
        )));
    }
    Ok(None)
}

struct Repair<'a> {
    host: &'a Host,
    member: &'a Path,
    db: &'a Path,
    wal_root: &'a Path,
    no_fsync: bool,
    reached: Reached,
}

impl Repair<'_> {
    /// Copies `commit` to a staged file, if it is complete and intact and the disk has space for it.
    fn copy(&self, commit: Option<&Commit<'_>>) -> Result<Option<Arc<Backend>>, Fault> {
        let mut bytes = 0;
        if let Some(commit) = commit {
            // The first pass spares the card the writes of a useless copy.
            let scanned = scan_intact(commit, &mut |_, key, value| {
                bytes += (key.len() + value.len()) as u64;
                Ok(())
            });
            if unless_corrupt(scanned)?.is_none() {
                return Ok(None);
            }
        }
        let copied = self.write_copy(commit, bytes);
        let warn = |fault: &Fault| log::warn!(error:% = fault.cause(); "cannot write a repaired checkpoint");
        Ok(copied.inspect_err(warn).ok())
    }

    fn write_copy(&self, commit: Option<&Commit<'_>>, bytes: u64) -> Result<Arc<Backend>, Fault> {
        // Small rows take up to four times their size in LMDB.
        let mut builder = CheckpointBuilder::create_with(self.db, bytes.saturating_mul(2), self.no_fsync)?;
        let mut tables = Vec::new();
        if let Some(commit) = commit {
            scan_intact(commit, &mut |table, key, value| match Revision::from_key(key).filter(|_| table == Table::Row) {
                Some(revision) => builder.append_row(revision, Bytes::copy_from_slice(value)),
                None => {
                    tables.push((table, key.to_vec(), value.to_vec()));
                    Ok(())
                }
            })?;
        }
        builder.write(|writer| tables.iter().try_for_each(|(table, key, value)| writer.put(*table, key, value)))?;
        builder.into_backend()
    }

    /// Loads `backend` as startup would, and replays the WAL of `owner` on it. Returns its applied index and the
    /// WAL's last index, unless the result is behind what the member had reached.
    fn check(&self, backend: &Arc<Backend>, owner: Option<Identity>) -> Result<Option<(Index, Index)>, Fault> {
        let Stored { identity, applied, log, kept, leases, tables } = Stored::read(backend)?;
        // Without a checkpoint to name the WAL, another one may be the successor of this one.
        for other in WAL_NUMBERS.into_iter().filter(|number| identity.is_none() && *number != log) {
            if Wal::exists(self.host, &wal_dir(self.wal_root, other))? {
                return Ok(None);
            }
        }
        let checkpoint = Checkpointed { identity: owner, kept: kept.index, applied };
        let recovery = Wal::inspect(&*self.host.disk, &wal_dir(self.wal_root, log), checkpoint, Some(self.member))?;
        let last = recovery.log.last.index;
        let mut replay = Replay::new(LoadedState::load(backend.clone(), leases, tables, LEASE_CONFIG)?.check_leases()?, applied);
        replay.apply(recovery.log.entries)?;
        let is_continued = last > Index(0) && replay.applied.index == last;
        let has_caught_up = last >= self.reached.index && replay.state.store.current() >= self.reached.revision;
        Ok((is_continued && has_caught_up).then_some((applied.index, last)))
    }
}

/// Receives a row's table, key and value.
type RowVisitor<'a> = &'a mut dyn FnMut(Table, &[u8], &[u8]) -> Result<(), Fault>;

/// Visits the rows of `commit`, and fails with corruption unless they are all there and intact.
fn scan_intact(commit: &Commit<'_>, each: RowVisitor<'_>) -> Result<(), Fault> {
    let incomplete = || Fault::corrupt("the commit is incomplete");
    let mut is_intact = true;
    let proof = commit.scan(&mut |found| {
        match found {
            Salvaged::Row(table, key, value) => each(table, key, value)?,
            Salvaged::Deleted(..) => {}
            Salvaged::Corrupt(..) | Salvaged::Gap => is_intact = false,
        }
        Ok(())
    })?;
    if is_intact && proof == Proof::Complete { Ok(()) } else { Err(incomplete()) }
}

/// The applied index of the checkpoint at `db`, if it passes every check of startup.
fn intact_index(db: &Path) -> Result<Index, Fault> {
    let Some(backend) = Backend::open_read_only(db)? else { return Ok(Index(0)) };
    let Stored { applied, leases, tables, .. } = Stored::read(&backend)?;
    LoadedState::load(Arc::new(backend), leases, tables, LEASE_CONFIG)?.check_leases()?;
    Ok(applied.index)
}

/// Turns a corruption fault into `None`.
pub(super) fn unless_corrupt<T>(result: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match result {
        Err(fault) if fault.is_corruption() => Ok(None),
        other => other.map(Some),
    }
}
