//! A directory as the destination of backups.

use std::fs::{self, File};
use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::names::{BackupFile, probe_name};
use super::watchdog::{bounded, bounded_each};
use crate::error::{Fault, IoContext as _};
use crate::go::format_bytes;
use crate::host::{Disk, OsDisk, free_bytes, retry_as_owner};
use crate::pending_file::{PARTIAL_SUFFIX, parent, sync_dir};

/// Free space that a backup leaves on a file system it shares with the member's data, well above
/// the point where writes stop.
const RESERVED_BYTES: u64 = 64 << 20;
/// Backups in the default directory leave a tenth of that file system free, up to this much. With
/// less, the kubelet evicts pods.
const MAX_DEFAULT_RESERVED_BYTES: u64 = 4 << 30;

/// Runs a [`bounded`] `operation` on `path`, as its owner if root is denied.
pub fn access<T: Send + 'static>(
    path: &Path,
    operation: fn(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let path = path.to_owned();
    bounded(move || retry_as_owner(&path, || operation(&path)))
}

/// Fails if the file system of `path` does not respond in time, whether or not `path` exists.
/// Unlike stat(2), statfs(2) is never answered from a share's cache, and triggers an automount.
pub fn check_responds(path: &Path) -> Result<(), Fault> {
    match access(path, free_bytes) {
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            Err(Fault::io("reach", path, &error))
        }
        _ => Ok(()),
    }
}

/// Whether `path` is known not to exist.
pub fn is_missing(path: &Path) -> bool {
    matches!(access(path, Path::try_exists), Ok(false))
}

/// Returns what `select` makes of the name and size of each file.
pub fn list<T>(dir: &Path, select: impl Fn(&str, u64) -> Option<T>) -> Result<Vec<T>, Fault> {
    let mut names = names(dir)?;
    names.retain(|name| select(name, 0).is_some());
    let paths = names.iter().map(|name| dir.join(name)).collect();
    let entries = bounded_each(paths, |path: PathBuf| retry_as_owner(&path, || path.metadata()));
    let mut selected = Vec::new();
    for (name, entry) in names.iter().zip(entries) {
        match entry.flatten() {
            Ok(metadata) => selected.extend(select(name, metadata.len())),
            // Its member has pruned the file meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(Fault::io("inspect", &dir.join(name), &error)),
        }
    }
    Ok(selected)
}

/// Creates a subdirectory of the destination, unless it exists.
pub fn create(dir: &Path) -> Result<(), Fault> {
    match fs::create_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(Fault::io("create", dir, &error))
        }
        _ => sync_dir(parent(dir)),
    }
}

/// Removes the partial files and the probe that interrupted attempts of `member` have left.
pub fn remove_partial_files(dir: &Path, member: &str) -> Result<(), Fault> {
    let probe = probe_name(member);
    let is_leftover = |name: &&String| match name.strip_suffix(PARTIAL_SUFFIX) {
        Some(stem) => {
            stem == probe || BackupFile::parse(stem, 0).is_some_and(|backup| backup.is_of(member))
        }
        None => **name == probe,
    };
    names(dir)?.iter().filter(is_leftover).try_for_each(|name| remove(&dir.join(name)))
}

fn names(dir: &Path) -> Result<Vec<String>, Fault> {
    // The directory is never created: under a missing mount, backups would land on the disk that
    // they should protect.
    access(dir, |dir| OsDisk.list(dir)).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Fault::new(format!(
            "{} does not exist: mount its disk, or correct the path",
            dir.display()
        )),
        _ => Fault::io("list", dir, &error),
    })
}

/// Opens a file, whose reads are [`bounded`] and come from the medium.
pub fn open(path: &Path) -> Result<impl Read + use<>, Fault> {
    let file = access(path, open_uncached).at("open", path)?;
    Ok(BoundedFile(Arc::new(file)))
}

/// Opens a file so that reads come from the medium instead of the page cache, where the file system
/// allows it. It may block.
pub fn open_uncached(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
    Ok(file)
}

/// A file whose reads are [`bounded`].
struct BoundedFile(Arc<File>);

impl Read for BoundedFile {
    fn read(&mut self, mut buffer: &mut [u8]) -> io::Result<usize> {
        let mut file = self.0.clone();
        let mut bytes = vec![0; buffer.len()];
        let (count, bytes) = bounded(move || Ok((file.read(&mut bytes)?, bytes)))?;
        buffer.write(&bytes[..count])
    }
}

pub fn remove(path: &Path) -> Result<(), Fault> {
    fs::remove_file(path).at("remove", path)
}

/// A directory, and the bytes that backups must leave free in it. The default reserves nothing.
#[derive(Clone, Default)]
pub struct Reserve(Option<(PathBuf, u64)>);

impl Reserve {
    /// The reserve of a directory on the store's file system.
    pub fn new(dir: &Path, is_default_dir: bool) -> Reserve {
        let size = rustix::fs::statvfs(dir).ok().filter(|_| is_default_dir);
        let tenth = size.map_or(0, |size| size.f_blocks.saturating_mul(size.f_frsize) / 10);
        Reserve(Some((dir.to_owned(), tenth.clamp(RESERVED_BYTES, MAX_DEFAULT_RESERVED_BYTES))))
    }

    /// The reserve of a directory on another file system, which backups may fill. Some FUSE file
    /// systems report no size at all.
    pub fn none_in(dir: &Path) -> Reserve {
        Reserve(
            rustix::fs::statvfs(dir)
                .ok()
                .filter(|size| size.f_blocks > 0)
                .map(|_| (dir.to_owned(), 0)),
        )
    }

    /// The space to free before `bytes` more can be written.
    pub fn shortfall(&self, bytes: u64) -> u64 {
        let Some((dir, reserved)) = &self.0 else { return 0 };
        free_bytes(dir).map_or(0, |free| reserved.saturating_add(bytes).saturating_sub(free))
    }

    /// Fails if writing `bytes` more would take reserved space.
    pub fn check(&self, bytes: u64) -> Result<(), Fault> {
        match &self.0 {
            Some((dir, 0)) if self.shortfall(bytes) > 0 => Err(Fault::new(format!(
                "cannot write a backup to {}: no space left for about {}. Remove the backups of earlier \
                 histories or other files, or use a larger disk",
                dir.display(),
                format_bytes(bytes)
            ))),
            Some((dir, reserved)) if self.shortfall(bytes) > 0 => Err(Fault::new(format!(
                "cannot write a backup to {}: the last {} of its disk are reserved for the member's data. Free some space, or \
                 back up to another disk",
                dir.display(),
                format_bytes(*reserved)
            ))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_partial_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let others =
            ["pi-000001-T-rev2.db.gz", "pi-2-000002-T-rev3.db.gz.part", "pi-manual.db.gz.part"];
        for name in
            others.iter().chain(&["pi-000002-T-rev3.db.gz.part", "pi-000003-T-rev3.db.gz.age.part"])
        {
            fs::write(dir.path().join(name), "").unwrap();
        }
        remove_partial_files(dir.path(), "pi").unwrap();
        assert_eq!(names(dir.path()).unwrap(), others);
    }
}
