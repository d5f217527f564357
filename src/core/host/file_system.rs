//! Identifies the file system of a directory, its free space and its support for direct I/O, and
//! turns off copy-on-write on btrfs.
//!
//! The WAL and the checkpoint overwrite blocks that they already own, so that deletes and
//! compaction still work on a full disk. Copy-on-write needs a free block for every such write.
//! btrfs overwrites in place if a file has the `NOCOW` attribute (`chattr +C`). A new file inherits
//! the attribute from its directory; a file that already holds data cannot get it.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, IFlags, StatxFlags, ioctl_getflags, ioctl_setflags, major, statfs, statx,
};

use super::{DIRECT_ALIGN, SECTOR};

/// The name of a file while it is rewritten without copy-on-write.
const REWRITE_NAME: &str = "nocow.tmp";
/// Disk space in bytes that a rewrite must leave free.
const MIN_FREE_BYTES: u64 = 1 << 20;
/// Bytes that a rewrite copies at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// The name of the file system that holds `path`, from its magic number in `statfs(2)`.
fn name(path: &Path) -> &'static str {
    #[allow(clippy::unnecessary_cast, reason = "the type of `f_type` depends on the target")]
    match statfs(path).map_or(0, |stat| stat.f_type as u32) {
        0xca45_1a4e => "bcachefs",
        0x9123_683e => "btrfs",
        0xef53 => "ext4",
        0xf2f5_2010 => "f2fs",
        0x6573_5546 => "fuse",
        0x6969 => "nfs",
        0x794c_7630 => "overlay",
        0x8584_58f6 => "ramfs",
        0x0102_1994 => "tmpfs",
        0x4d44 => "vfat",
        0x5846_5342 => "xfs",
        0x2fc1_2fc1 => "zfs",
        _ => "unknown",
    }
}

/// `path` if it exists, or else its nearest ancestor that does. `None` for a relative path of which
/// no part exists. It blocks on a share that does not respond.
pub fn existing_ancestor(path: &Path) -> Option<&Path> {
    path.ancestors().find(|path| path.exists())
}

/// Whether files in `dir` may be stored on another machine, as on a share or a FUSE mount. For a
/// missing directory, its nearest ancestor decides. It blocks on a share that does not respond.
///
/// A file system counts as local only if it has a block device, as NTFS and exFAT do even through
/// FUSE, or is known to hide that device. The root file system counts too, because a board that
/// boots from a share has all its own files there.
pub(crate) fn is_remote(dir: &Path) -> bool {
    let existing = existing_ancestor(dir).unwrap_or(Path::new("."));
    // Unlike stat(2), statfs(2) triggers a mount on demand, so it comes first.
    let is_known_local =
        matches!(name(existing), "bcachefs" | "btrfs" | "overlay" | "ramfs" | "tmpfs" | "zfs");
    let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
    let has_block_device = device(existing).is_some_and(|device| major(device) != 0);
    let is_root = device(existing) == device(Path::new("/"));
    !(is_known_local || has_block_device || is_root)
}

/// Whether `dir`, or else its nearest ancestor that exists, is on a FUSE mount.
pub(crate) fn is_fuse(dir: &Path) -> bool {
    existing_ancestor(dir).is_some_and(|dir| name(dir) == "fuse")
}

/// A kind of file system that does not keep its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volatility {
    /// tmpfs or ramfs.
    Memory,
    /// Its upper layer is in memory on Raspberry Pi OS, and is deleted with a container.
    Overlay,
}

/// `None` if the file system of `path` keeps its files, or is unknown.
pub fn volatility(path: &Path) -> Option<Volatility> {
    match name(path) {
        "tmpfs" | "ramfs" => Some(Volatility::Memory),
        "overlay" => Some(Volatility::Overlay),
        _ => None,
    }
}

/// Completes the sentence "The store is ...".
impl fmt::Display for Volatility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Volatility::Memory => "in memory (tmpfs), so a reboot loses it",
            Volatility::Overlay => {
                "on an overlay file system, so a reboot or a new container loses its writes"
            }
        })
    }
}

fn has_nocow(path: &Path) -> io::Result<bool> {
    Ok(ioctl_getflags(File::open(path)?)?.contains(IFlags::NOCOW))
}

/// Selects the files that the caller writes, by name. A directory may also hold those of other
/// programs.
pub(crate) type IsOwn = fn(&str) -> bool;

/// The caller's regular files in `dir`.
fn files(dir: &Path, is_own: IsOwn) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() && entry.file_name().to_str().is_some_and(is_own) {
            files.push(entry.path());
        }
    }
    Ok(files)
}

/// How writes to the files of one directory reach the disk.
pub(crate) struct WritePath {
    pub file_system: &'static str,
    /// Whether sector-aligned writes can bypass the page cache.
    pub is_direct: bool,
    /// Whether an overwrite needs a free block.
    pub is_copy_on_write: bool,
}

impl WritePath {
    /// Inspects `dir` and its files, and changes nothing.
    pub fn of(dir: &Path, is_own: IsOwn) -> WritePath {
        let file_system = name(dir);
        let files = files(dir, is_own).unwrap_or_default();
        let is_copy_on_write = match file_system {
            "btrfs" => files.iter().any(|file| has_nocow(file).is_ok_and(|nocow| !nocow)),
            other => matches!(other, "bcachefs" | "zfs"),
        };
        WritePath {
            file_system,
            is_direct: files.first().is_some_and(|file| open_direct(file).is_some()),
            is_copy_on_write,
        }
    }
}

/// Turns off copy-on-write for files that are created in `dir` later. Returns false if `dir` is not
/// on btrfs.
pub(super) fn set_nocow(dir: &Path) -> io::Result<bool> {
    if name(dir) != "btrfs" {
        return Ok(false);
    }
    let dir = File::open(dir)?;
    let flags = ioctl_getflags(&dir)?;
    if !flags.contains(IFlags::NOCOW) {
        ioctl_setflags(&dir, flags | IFlags::NOCOW)?;
    }
    Ok(true)
}

/// On btrfs, turns off copy-on-write in `dir`, and replaces each own file that still has it by a
/// copy. No process may have the files open for writing. Returns false if `dir` is not on btrfs;
/// otherwise, and after an error, the caller must sync `dir` before it writes to the files.
///
/// # Errors
/// Returns the first error. Every file then has its old contents, with or without copy-on-write.
pub(crate) fn disable_copy_on_write(dir: &Path, is_own: IsOwn) -> io::Result<bool> {
    if !set_nocow(dir)? {
        return Ok(false);
    }
    let copy = dir.join(REWRITE_NAME);
    if copy.exists() {
        fs::remove_file(&copy)?;
    }
    let mut result = Ok(());
    for file in files(dir, is_own)? {
        if !has_nocow(&file)? {
            // Continue after an error, because a smaller file may still fit.
            result = result.and(rewrite(&file, &copy).inspect_err(|_| _ = fs::remove_file(&copy)));
        }
    }
    result.map(|()| true)
}

/// Copies `path` to the new file `copy`, and renames that onto `path`.
fn rewrite(path: &Path, copy: &Path) -> io::Result<()> {
    let mut from = File::open(path)?;
    let metadata = from.metadata()?;
    if free_bytes(path)? < metadata.len().saturating_add(MIN_FREE_BYTES) {
        let why = format!(
            "not enough free disk space to rewrite {} ({} bytes)",
            path.display(),
            metadata.len()
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, why));
    }
    log::info!(path:% = path.display(), bytes = metadata.len(); "rewriting a file once, to turn off copy-on-write");
    let mut to = File::options().write(true).create_new(true).mode(metadata.mode()).open(copy)?;
    // `io::copy` would ask the kernel to share the old file's blocks.
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match from.read(&mut chunk)? {
            0 => break,
            count => to.write_all(&chunk[..count])?,
        }
    }
    to.sync_all()?;
    fs::rename(copy, path)
}

/// Opens a file for direct, synchronous writes.
///
/// Returns `None` unless `statx` (`STATX_DIOALIGN`, Linux 6.1) confirms support for sector-aligned
/// direct I/O. Another file system might accept the flag but split the write into several steps.
pub(super) fn open_direct(path: &Path) -> Option<File> {
    // rustix defines `DSYNC` as `O_SYNC`, with which ext4 commits its journal for every timestamp
    // change, so use libc's flags.
    let file = fs::OpenOptions::new()
        .write(true)
        .custom_flags(libc::O_DIRECT | libc::O_DSYNC)
        .open(path)
        .ok()?;
    let stat = statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
    let whole_sectors = (1..=SECTOR as u32).contains(&stat.stx_dio_offset_align);
    (stat.stx_mask & StatxFlags::DIOALIGN.bits() != 0
        && whole_sectors
        && stat.stx_dio_mem_align <= DIRECT_ALIGN as u32)
        .then_some(file)
}

/// [`Disk::free_bytes`](super::Disk::free_bytes) on the real system. Returns `u64::MAX` if the file
/// system reports no size, as an in-memory one may.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(if stat.f_blocks == 0 { u64::MAX } else { stat.f_bavail.saturating_mul(stat.f_frsize) })
}
