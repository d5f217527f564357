//! Replaces a corrupt checkpoint at startup, if that provably loses nothing.
//!
//! The state is any checkpoint that the member once committed, plus the log after it. A replacement
//! therefore loses nothing if it is exactly such a checkpoint, and if the WAL continues it at least
//! as far as any trace in the corrupt file shows that the member had come.
//!
//! Above 128 MiB of WAL, a member with an anchor does not try to rebuild its checkpoint from an
//! empty store, which would hold all entries in memory. A salvage without the backup still does.

#[cfg(test)]
mod tests;

use std::fs;
use std::path::Path;
use std::sync::Arc;

use super::replay::Replay;
use super::{CheckpointBuilder, LEASE_CONFIG, LoadedCheckpoint};
use crate::backend::{Backend, Commit, DamagedFile, Proof, Salvaged, Table};
use crate::data_dir::DataDir;
use crate::error::{Fault, FaultKind};
use crate::host::{Host, free_bytes};
use crate::mvcc::Revision;
use crate::raft::Index;
use crate::server::state::LoadedState;
use crate::server::storage::checkpoint::Stored;
use crate::server::storage::{WAL_NUMBERS, wal_dir};
use crate::wal::{Checkpointed, Identity, Recovered, Wal};

/// The largest WAL that is replayed onto an empty store, in memory, if a backup can be rolled
/// forward instead.
const MAX_REPLAYED_BYTES: u64 = 128 << 20;

/// How far the member is known to have come, from the traces in its checkpoint file.
#[derive(Clone, Copy, Default)]
pub(super) struct Reached {
    pub index: Index,
    pub revision: i64,
}

impl Reached {
    /// The traces in the checkpoint `db` and in the copy of its head, either of which may be
    /// missing.
    pub fn by_path(db: &Path) -> Result<Reached, Fault> {
        let of_head = || Reached { index: Index(Backend::index_in_head(db)), revision: 0 };
        Ok(unless_corrupt(DamagedFile::open(db))?
            .flatten()
            .map_or_else(of_head, |file| Reached::by(&file)))
    }

    pub fn by(file: &DamagedFile) -> Reached {
        let revision =
            file.last_row().and_then(|key| Revision::from_key(key.get(..Revision::KEY_BYTES)?));
        Reached {
            index: Index(file.applied()),
            revision: revision.map_or(0, |revision| revision.main),
        }
    }
}

/// The highest applied index of which the checkpoint `db` has a trace, however damaged it is.
pub(crate) fn reached_index(db: &Path) -> Result<Index, Fault> {
    Ok(Reached::by_path(db)?.index)
}

/// Repairs the checkpoint in the directory `member`, and returns a sentence on what it did. Returns
/// `None`, and has changed nothing, if the checkpoint is intact or no repair is provably lossless.
///
/// The caller holds the data directory's lock, and has no backend open. The repaired file is built
/// beside the old one and renamed, so a crash leaves one of the two.
///
/// `snap/db.head` belongs to `snap/db`: move or delete them together. While it records a later
/// commit, a `db` whose meta page was reverted counts as corrupt.
///
/// # Errors
/// A fault other than corruption, such as a missing permission, or a lack of space for the repaired
/// file.
pub(crate) fn repair_checkpoint(
    host: &Host,
    member: &Path,
    wal_root: &Path,
    no_fsync: bool,
) -> Result<Option<String>, Fault> {
    let db = DataDir::of_member(member).db;
    let Some(file) = unless_corrupt(DamagedFile::open(&db))?.flatten() else { return Ok(None) };
    let repair = Repair { host, member, db: &db, wal_root, no_fsync, reached: Reached::by(&file) };
    let intact = unless_corrupt(intact_index(&db))?;
    if intact.is_some_and(|index| index >= repair.reached.index) {
        return Ok(None);
    }
    let commits = file.commits();
    // A WAL that belongs to another member must not replace this file, even if it goes back to the
    // first entry.
    let mut owner = None;
    let mut lack_of_space = None;
    // The last attempt starts from an empty store.
    let empty_store = if repair.prefers_backup() { None } else { Some(None) };
    for commit in commits.iter().map(Some).chain(empty_store) {
        // Everything that can be checked without a copy of the rows comes first, to spare a failing
        // card those writes.
        let Some((stored, bytes)) = unless_corrupt(repair.survey(commit))? else { continue };
        owner = owner.or(stored.identity);
        let applied = stored.applied.index;
        // An intact checkpoint was not the cause of the failure, unless a later one has been lost.
        if intact.is_some_and(|index| applied <= index) {
            continue;
        }
        let Some(wal) = unless_corrupt(repair.continuation(&stored, owner))?.flatten() else {
            continue;
        };
        if let Err(fault) = repair.check_space(bytes) {
            lack_of_space = Some(fault);
            continue;
        }
        let Some(backend) = unless_corrupt(repair.copy(commit, bytes))? else { continue };
        if unless_corrupt(repair.catches_up(&backend, stored, wal))? != Some(true) {
            continue;
        }
        backend.sync()?;
        backend.scrub(&mut |_| true)?;
        backend.install()?;
        let origin = commit.map_or_else(|| "an empty store".to_owned(), Commit::origin);
        return Ok(Some(format!("rebuilt {} from {origin} and the WAL", db.display())));
    }
    lack_of_space.map_or(Ok(None), Err)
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
    /// Whether the member has an anchored backup, and has pinned more of the WAL for it than a
    /// replay may hold in memory.
    fn prefers_backup(&self) -> bool {
        let files = fs::read_dir(self.wal_root).into_iter().flatten().flatten();
        let segments =
            files.filter(|file| file.file_name().to_str().is_some_and(Wal::is_overwritten_name));
        let bytes: u64 = segments.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        bytes > MAX_REPLAYED_BYTES && DataDir::of_member(self.member).anchor().exists()
    }

    /// Verifies `commit`. Returns its metadata, and the size of its rows in bytes.
    fn survey(&self, commit: Option<&Commit<'_>>) -> Result<(Stored, u64), Fault> {
        let Some(commit) = commit else { return Ok((Stored::default(), 0)) };
        let mut bytes = 0;
        let mut tables = Vec::new();
        scan_intact(commit, &mut |table, key, value| {
            bytes += (key.len() + value.len()) as u64;
            if table != Table::Row {
                tables.push((table, key.to_vec(), value.to_vec()));
            }
            Ok(())
        })?;
        let mut builder = CheckpointBuilder::create(self.db, bytes, true)?;
        builder.write(|writer| {
            tables.iter().try_for_each(|(table, key, value)| writer.put(*table, key, value))
        })?;
        let backend = builder.into_backend()?;
        backend.verify()?;
        Ok((Stored::read(&backend)?, bytes))
    }

    /// Fails if rows of this size certainly do not fit on the disk.
    fn check_space(&self, bytes: u64) -> Result<(), Fault> {
        let Some(free) = free_bytes(self.member).ok().filter(|free| *free < bytes) else {
            return Ok(());
        };
        let needed =
            fs::metadata(self.db).map_or(0, |file| file.len()).max(bytes).div_ceil(1_000_000);
        let cause = format!(
            "a repaired copy needs about {needed} MB of disk space, and {} MB are free",
            free / 1_000_000
        );
        Err(Fault::of(FaultKind::NoSpace, cause))
    }

    /// Copies `commit` to a staged file.
    fn copy(&self, commit: Option<&Commit<'_>>, bytes: u64) -> Result<Arc<Backend>, Fault> {
        // Small rows take up to four times their size in LMDB.
        let mut builder =
            CheckpointBuilder::create(self.db, bytes.saturating_mul(2), self.no_fsync)?;
        let mut tables = Vec::new();
        if let Some(commit) = commit {
            scan_intact(commit, &mut |table, key, value| match Revision::from_key(key)
                .filter(|_| table == Table::Row)
            {
                Some(revision) => builder.copy_row(revision, value),
                None => {
                    tables.push((table, key.to_vec(), value.to_vec()));
                    Ok(())
                }
            })?;
        }
        builder.write(|writer| {
            tables.iter().try_for_each(|(table, key, value)| writer.put(*table, key, value))
        })?;
        builder.into_backend()
    }

    /// The WAL of `owner` that continues `stored`, unless it ends before the index that the member
    /// had reached.
    fn continuation(
        &self,
        stored: &Stored,
        owner: Option<Identity>,
    ) -> Result<Option<Recovered>, Fault> {
        let Stored { identity, applied, log, kept, .. } = *stored;
        // Without a checkpoint to name the WAL, another one may be the successor of this one.
        for other in WAL_NUMBERS.into_iter().filter(|number| identity.is_none() && *number != log) {
            if Wal::exists(self.host, &wal_dir(self.wal_root, other))? {
                return Ok(None);
            }
        }
        let checkpoint = Checkpointed { identity: owner, kept: kept.index, applied };
        let recovery = Wal::inspect(
            &*self.host.disk,
            &wal_dir(self.wal_root, log),
            checkpoint,
            Some(self.member),
        )?;
        Ok(Some(recovery.log).filter(|wal| wal.last.index >= self.reached.index.max(Index(1))))
    }

    /// Loads `backend` as startup would, and returns whether `wal` takes it to the revision that
    /// the member had reached.
    fn catches_up(
        &self,
        backend: &Arc<Backend>,
        stored: Stored,
        wal: Recovered,
    ) -> Result<bool, Fault> {
        let loaded =
            LoadedState::load(backend.clone(), stored.leases, stored.tables, LEASE_CONFIG)?
                .check_leases()?;
        let mut replay = Replay::new(loaded, stored.applied);
        replay.apply(wal.entries)?;
        Ok(replay.applied.index == wal.last.index
            && replay.state.store.current() >= self.reached.revision)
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
    Ok(LoadedCheckpoint::load(Arc::new(backend), &mut |_, _| {})?.replay.applied.index)
}

/// Turns a corruption fault into `None`.
pub(super) fn unless_corrupt<T>(result: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match result {
        Err(fault) if fault.is_corruption() => Ok(None),
        other => other.map(Some),
    }
}
