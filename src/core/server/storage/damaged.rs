//! Keeps the files that a repair from the peers has superseded, one generation of them.
//!
//! `member/damaged` is laid out as a data directory, so `bramble verify` can read it. The files of
//! a separate `--wal-dir` go to `damaged` within that directory, because it may be on another file
//! system.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::{WAL_NUMBERS, wal_dir};
use crate::data_dir::DataDir;
use crate::error::{Fault, IoContext as _};
use crate::host::{Disk, Host, OsDisk};
use crate::wal::Wal;

/// Free space that a replaced member needs besides that of its checkpoint, in bytes.
const HEADROOM_BYTES: u64 = 64 << 20;

/// The place of a member's damaged files.
pub(crate) struct DamagedFiles<'a> {
    host: &'a Host,
    dirs: &'a DataDir,
    /// Where the files go.
    pub kept: DataDir,
}

impl<'a> DamagedFiles<'a> {
    pub fn of(host: &'a Host, dirs: &'a DataDir) -> DamagedFiles<'a> {
        DamagedFiles { host, dirs, kept: dirs.damaged() }
    }

    /// Durably moves the checkpoint and the WAL here. After an interruption, it moves the rest.
    pub fn set_aside(&self) -> Result<(), Fault> {
        WAL_NUMBERS.into_iter().try_for_each(|number| self.set_wal_aside(number))?;
        move_files(&OsDisk, &self.dirs.snap, &self.kept.snap, is_checkpoint_file)
    }

    /// Durably moves the WAL with this number here.
    pub fn set_wal_aside(&self, number: u64) -> Result<(), Fault> {
        let dir = wal_dir(&self.dirs.wal, number);
        if Wal::exists(self.host, &dir)? {
            let disk = &*self.host.disk;
            let kept = wal_dir(&self.kept.wal, number);
            let names = disk.list(&dir).at("list", &dir)?;
            // The newest segment goes last, as in `Wal::remove`.
            let newest =
                names.iter().map(String::as_str).filter(|name| Wal::is_segment_name(name)).max();
            move_files(disk, &dir, &kept, |name| {
                Wal::is_segment_name(name) && Some(name) != newest
            })?;
            move_files(disk, &dir, &kept, Wal::is_segment_name)?;
        }
        // Spares on a damaged disk are not worth reusing.
        Wal::remove(self.host, &dir)
    }

    /// Starts a new generation with the checkpoint, which is about to be replaced. A hard link
    /// leaves the file in its place, and shows after an interruption that the generation has begun.
    pub fn keep_checkpoint(&self) -> Result<(), Fault> {
        let db = &self.dirs.db;
        let inode = |path: &Path| fs::metadata(path).map(|file| file.ino()).ok();
        if inode(db).is_none() || inode(db) == inode(&self.kept.db) {
            return Ok(());
        }
        self.discard()?;
        OsDisk.create_dir(&self.kept.snap).at("create", &self.kept.snap)?;
        // Some file systems have no hard links.
        let linked = fs::hard_link(db, &self.kept.db).or_else(|_| fs::rename(db, &self.kept.db));
        linked.at("keep", db)?;
        move_files(&OsDisk, &self.dirs.snap, &self.kept.snap, |name| name == "db.head")
    }

    /// Deletes the files if the disk could not hold a new checkpoint of the same size beside them.
    pub fn discard_if_space_is_short(&self) -> Result<(), Fault> {
        let needed = fs::metadata(&self.kept.db).map_or(0, |file| file.len()) + HEADROOM_BYTES;
        let is_short =
            |dir: &Path, needed| self.host.disk.free_bytes(dir).is_ok_and(|free| free < needed);
        if is_short(&self.dirs.root, needed) || is_short(&self.dirs.wal, HEADROOM_BYTES) {
            self.discard_for_space()?;
        }
        Ok(())
    }

    /// Deletes the files because their space is needed.
    pub fn discard_for_space(&self) -> Result<(), Fault> {
        if !self.kept.root.exists() {
            return Ok(());
        }
        log::warn!(path:% = self.kept.root.display(); "deleting the damaged files: their disk space is needed");
        self.discard()
    }

    /// Deletes the files. The cluster has continued without them.
    pub fn discard(&self) -> Result<(), Fault> {
        WAL_NUMBERS
            .into_iter()
            .try_for_each(|number| Wal::remove(self.host, &wal_dir(&self.kept.wal, number)))?;
        match fs::remove_dir_all(&self.kept.root) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Fault::io("remove", &self.kept.root, &error))
            }
            _ => Ok(()),
        }
    }
}

/// The checkpoint and the files that accompany it, but not the database that etcd left.
fn is_checkpoint_file(name: &str) -> bool {
    name == "db" || name.starts_with("db.") && name != "db.etcd"
}

fn move_files(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<(), Fault> {
    disk.create_dir(to).at("create", to)?;
    let names = disk.list(from).at("list", from)?;
    for name in names.iter().filter(|name| is_wanted(name)) {
        let path = from.join(name);
        disk.rename(&path, &to.join(name)).at("move", &path)?;
    }
    let created = to.ancestors().take_while(|dir| !from.starts_with(dir));
    let parents = created.filter_map(Path::parent);
    [to].into_iter()
        .chain(parents)
        .chain([from])
        .try_for_each(|dir| disk.sync_dir(dir).at("sync", dir))
}
