//! The layout of a data directory: its paths and marker files. `docs/internals/formats.md`
//! describes their contents.
//!
//! A module that owns a file's format may be given one of these directories, and name its own files
//! in it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::error::{Fault, IoContext as _, Verdict};

/// The name of the directory that holds the store.
pub(crate) const MEMBER: &str = "member";
/// The name of [`Marker::Restored`].
pub(crate) const RESTORED: &str = "restored";
/// The name of the directory with the certificates of `--auto-tls`.
pub const FIXTURES: &str = "fixtures";

/// The paths of one member. None of them needs to exist.
#[derive(Clone, Debug)]
pub struct DataDir {
    /// `--data-dir`.
    pub root: PathBuf,
    pub member: PathBuf,
    /// The checkpoint's directory.
    pub snap: PathBuf,
    /// The checkpoint.
    pub db: PathBuf,
    /// The root of the WAL's directories.
    pub wal: PathBuf,
}

/// An empty file whose existence tells the next start something. It needs no data block, so it fits
/// on a full disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker {
    /// The operator has restored the directory from a copy, so clients may have seen revisions that
    /// it lacks.
    Restored,
    /// `cluster recover` asks the next start to force a new cluster and to skip revisions.
    Recover,
    /// The member was converted from etcd, and must compare its hash with the others' before it
    /// serves.
    Unverified,
    /// `--restore-if-empty` is writing the checkpoint and the WAL of a member that had none.
    Filling,
    /// The member has deleted its checkpoint to make room for a peer's, so its absence is no
    /// corruption.
    Discarded,
    /// The packaged service may start without a store, whatever backups it has. It is in the data
    /// directory itself, and lasts until the next start.
    MayStartEmpty,
    /// The member has stopped for this reason.
    Verdict(Verdict),
}

impl DataDir {
    /// The data directory `root`, with the WAL in its default place.
    pub fn at(root: &Path) -> DataDir {
        DataDir { root: root.to_owned(), ..DataDir::of_member(&root.join(MEMBER)) }
    }

    /// The store in `member`, which may have another name because it is being built or was moved
    /// aside.
    pub fn of_member(member: &Path) -> DataDir {
        let root = member.parent().unwrap_or(member).to_owned();
        let snap = member.join("snap");
        DataDir {
            root,
            member: member.to_owned(),
            db: snap.join("db"),
            snap,
            wal: member.join("wal"),
        }
    }

    /// The store whose checkpoint is `db`, if that has the name of one.
    pub fn of_checkpoint(db: &Path) -> Option<DataDir> {
        db.ancestors().nth(2).map(DataDir::of_member).filter(|dirs| dirs.db == db)
    }

    /// The store that a user means by `dir`: the one in it, or else `dir` itself, under whatever
    /// name it was moved aside.
    pub fn find(dir: &Path) -> DataDir {
        let inner = DataDir::at(dir);
        let itself = DataDir::of_member(dir);
        let is_member = !inner.member.exists()
            && (itself.db.exists() || itself.lock().is_file() && itself.wal.is_dir());
        if is_member { itself } else { inner }
    }

    /// Applies `--wal-dir`.
    pub(crate) fn with_wal(self, wal_dir: Option<&Path>) -> DataDir {
        DataDir { wal: wal_dir.map_or(self.wal, Path::to_owned), ..self }
    }

    /// Whether the WAL is in its default place.
    pub(crate) fn has_default_wal(&self) -> bool {
        self.wal == DataDir::of_member(&self.member).wal
    }

    /// Whether the WAL is in a place that can be unmounted without the rest: by `--wal-dir`, a link
    /// or a mount point.
    pub(crate) fn is_wal_separate(&self) -> bool {
        let device = |dir: &Path| fs::metadata(dir).map(|dir| dir.dev()).ok();
        let is_mounted =
            device(&self.wal).zip(device(&self.member)).is_some_and(|(wal, member)| wal != member);
        !self.has_default_wal() || self.wal.is_symlink() || is_mounted
    }

    /// The file that a running server keeps locked.
    pub fn lock(&self) -> PathBuf {
        self.member.join("lock")
    }

    pub(crate) fn repair_log(&self) -> PathBuf {
        self.member.join("repair.json")
    }

    /// The position of the newest full backup in the WAL.
    pub(crate) fn anchor(&self) -> PathBuf {
        self.member.join("anchor")
    }

    /// The record of how the last process ended.
    pub fn boot_marker(&self) -> PathBuf {
        self.member.join("boot")
    }

    /// The record of the source of `bramble migrate`.
    pub(crate) fn migration_origin(&self) -> PathBuf {
        self.member.join("migrated")
    }

    /// The revision of the last restore, in decimal. It outlives a replaced `member`.
    pub fn restore_record(&self) -> PathBuf {
        self.root.join("member.revision")
    }

    /// Root's copy of the Kubernetes files that backups carry. It outlives a replaced `member`.
    pub fn carried_files(&self) -> PathBuf {
        self.root.join("member.files")
    }

    /// `member` while a restore or a migration builds it. It is inside the data directory, which
    /// may be a mount point.
    pub fn staging(&self) -> PathBuf {
        self.root.join("member.restoring")
    }

    /// A link to the data directory to which `bramble disk` has taken the store. A restore removes
    /// it.
    pub fn moved_link(&self) -> PathBuf {
        self.staging().join("moved-to")
    }

    /// Where a repair keeps the old files. A separate WAL stays on its own file system.
    pub(crate) fn damaged(&self) -> DataDir {
        let wal = (!self.has_default_wal()).then(|| self.wal.join("damaged"));
        DataDir::at(&self.member.join("damaged")).with_wal(wal.as_deref())
    }

    pub fn marker(&self, marker: Marker) -> PathBuf {
        match marker {
            Marker::Restored => self.root.join(RESTORED),
            Marker::MayStartEmpty => self.root.join("member.may-start-empty"),
            Marker::Recover => self.member.join("recover"),
            Marker::Filling => self.member.join("filling"),
            Marker::Discarded => self.member.join("discarded"),
            Marker::Unverified => self.snap.join("unverified"),
            Marker::Verdict(verdict) => self.member.join(format!("verdict.{}", verdict.name())),
        }
    }

    pub fn has(&self, marker: Marker) -> bool {
        self.marker(marker).exists()
    }

    /// The recorded verdict with the highest precedence.
    pub fn verdict(&self) -> Option<Verdict> {
        Verdict::ALL.into_iter().find(|verdict| self.has(Marker::Verdict(*verdict)))
    }

    /// Durably creates `marker`, unless it exists.
    pub fn set(&self, marker: Marker) -> Result<(), Fault> {
        let path = self.marker(marker);
        // A command may run as root in the service's directory, and an exclusive creation follows
        // no link.
        match File::create_new(&path).and_then(|file| file.sync_all()) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => sync_parent(&path),
        }
        .at("create", &path)
    }

    /// Durably removes `marker`, if it exists.
    pub fn clear(&self, marker: Marker) -> Result<(), Fault> {
        let path = self.marker(marker);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| sync_parent(&path)).at("remove", &path),
        }
    }
}

/// The places where k3s's `server/db` may be, given that directory, `server` or k3s's data
/// directory. An operator may name any of them, or a copy.
pub(crate) fn k3s_db_dirs(named: &Path) -> [PathBuf; 3] {
    ["", "db", "server/db"].map(|below| named.join(below))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name("."))?.sync_all()
}
