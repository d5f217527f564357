//! Keeps the files of a corrupt member that has been replaced, one generation of them.
//!
//! `member/damaged` is laid out as a data directory, so `bramble verify` can read it. The files of a separate `--wal-dir`
//! go to `damaged` within that directory, because it may be on another file system.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{Paths, WAL_NUMBERS, wal_dir};
use crate::error::Fault;
use crate::host::{Disk, Host, OsDisk};
use crate::wal::Wal;

/// Free space that a replaced member needs besides that of its checkpoint, in bytes.
const HEADROOM_BYTES: u64 = 64 << 20;

/// The place of a member's damaged files.
pub(crate) struct DamagedFiles<'a> {
    host: &'a Host,
    paths: &'a Paths,
    /// The directory to pass as `--data-dir`.
    pub data_dir: PathBuf,
    snap: PathBuf,
    wal: PathBuf,
}

impl<'a> DamagedFiles<'a> {
    pub fn of(host: &'a Host, paths: &'a Paths) -> DamagedFiles<'a> {
        let member = paths.data_dir.join("member");
        let data_dir = member.join("damaged");
        let wal = if paths.wal == member.join("wal") { data_dir.join("member/wal") } else { paths.wal.join("damaged") };
        DamagedFiles { host, paths, snap: data_dir.join("member/snap"), wal, data_dir }
    }

    /// Durably moves the checkpoint and the WAL here. After an interruption, it moves the rest.
    pub fn set_aside(&self) -> Result<(), Fault> {
        for number in WAL_NUMBERS {
            let dir = wal_dir(&self.paths.wal, number);
            if Wal::exists(self.host, &dir)? {
                move_files(&*self.host.disk, &dir, &wal_dir(&self.wal, number), is_segment)?;
            }
            // Spares on a damaged disk are not worth reusing.
            Wal::remove(self.host, &dir)?;
        }
        let snap = self.paths.db.parent().expect("the checkpoint is in a directory");
        move_files(&OsDisk, snap, &self.snap, is_checkpoint_file)
    }

    /// Deletes the files if the disk could not hold a new checkpoint of the same size beside them.
    pub fn discard_if_space_is_short(&self) -> Result<(), Fault> {
        let needed = fs::metadata(self.snap.join("db")).map_or(0, |file| file.len()) + HEADROOM_BYTES;
        let is_short = |dir: &Path, needed| self.host.disk.free_bytes(dir).is_ok_and(|free| free < needed);
        if is_short(&self.paths.data_dir, needed) || is_short(&self.paths.wal, HEADROOM_BYTES) {
            self.discard_for_space()?;
        }
        Ok(())
    }

    /// Deletes the files because their space is needed.
    pub fn discard_for_space(&self) -> Result<(), Fault> {
        if !self.data_dir.exists() {
            return Ok(());
        }
        log::warn!(path:% = self.data_dir.display(); "deleting the damaged files: the repair needs their disk space");
        self.discard()
    }

    /// Deletes the files. A majority of the members holds everything that they held.
    pub fn discard(&self) -> Result<(), Fault> {
        WAL_NUMBERS.into_iter().try_for_each(|number| Wal::remove(self.host, &wal_dir(&self.wal, number)))?;
        match fs::remove_dir_all(&self.data_dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Fault::io("remove", &self.data_dir, &error)),
            _ => Ok(()),
        }
    }
}

/// etcd's segments, which a conversion leaves in the directory, have longer names.
fn is_segment(name: &str) -> bool {
    name.strip_suffix(".wal").is_some_and(|number| number.len() == 16)
}

/// The checkpoint and the files that accompany it, but not the database that etcd left.
fn is_checkpoint_file(name: &str) -> bool {
    name == "db" || name.starts_with("db.") && name != "db.etcd"
}

fn move_files(disk: &dyn Disk, from: &Path, to: &Path, is_wanted: fn(&str) -> bool) -> Result<(), Fault> {
    disk.create_dir(to).map_err(|error| Fault::io("create", to, &error))?;
    let names = disk.list(from).map_err(|error| Fault::io("list", from, &error))?;
    for name in names.iter().filter(|name| is_wanted(name)) {
        let path = from.join(name);
        disk.rename(&path, &to.join(name)).map_err(|error| Fault::io("move", &path, &error))?;
    }
    let created = to.ancestors().take_while(|dir| !from.starts_with(dir));
    let parents = created.filter_map(Path::parent);
    [to].into_iter().chain(parents).chain([from]).try_for_each(|dir| disk.sync_dir(dir).map_err(|e| Fault::io("sync", dir, &e)))
}
