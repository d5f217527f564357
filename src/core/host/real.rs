//! The I/O traits implemented on the operating system.

use std::cell::Cell;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ring::rand::{SecureRandom, SystemRandom};
use rustix::time::{ClockId, clock_gettime};

use super::claim::check_claim;
use super::file_system::{free_bytes, open_direct, set_nocow};
use super::note::Note;
use super::{Clock, Disk, File, Random, suits_direct};

/// The unit in which a file system writes, in bytes.
const BLOCK: u64 = 4096;

/// The bytes that this process has written to the store's disks. Each writer adds its own, because
/// the kernel charges for a whole memory page or folio, although it writes only the changed blocks.
static WRITTEN_BYTES: AtomicU64 = AtomicU64::new(0);

/// Records a write of `bytes` to a disk of the store.
pub(crate) fn count_written(bytes: u64) {
    WRITTEN_BYTES.fetch_add(bytes, Ordering::Relaxed);
}

/// The sum of [`count_written`].
pub(crate) fn written_bytes() -> u64 {
    WRITTEN_BYTES.load(Ordering::Relaxed)
}

/// The operating system's file systems.
pub struct OsDisk;

struct OsFile {
    file: fs::File,
    /// A second descriptor for direct, synchronous writes, if the file system supports them.
    direct: Option<fs::File>,
    note: Note,
    /// The blocks that were changed since the last sync: their number, and the end of the last.
    unsynced: Cell<(u64, u64)>,
}

impl OsFile {
    fn boxed(file: fs::File, path: &Path) -> Box<dyn File> {
        Box::new(OsFile {
            file,
            direct: open_direct(path),
            note: Note::of(path),
            unsynced: Cell::default(),
        })
    }
}

impl Disk for OsDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        check_claim(path)?;
        Ok(OsFile::boxed(fs::OpenOptions::new().read(true).write(true).open(path)?, path))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        check_claim(path)?;
        Ok(OsFile::boxed(
            fs::OpenOptions::new()
                .read(true)
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)?,
            path,
        ))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        check_claim(path)?;
        if !path.is_dir() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
            // The server tries again at startup, and logs a failure.
            let _ = set_nocow(path);
        }
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        check_claim(to)?;
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        check_claim(path)?;
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        free_bytes(path)
    }

    fn boot_id(&self) -> Option<u128> {
        let uuid = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        u128::from_str_radix(&uuid.trim().replace('-', ""), 16).ok()
    }
}

/// Read-only file access, for offline tools.
pub(crate) struct ReadOnlyDisk;

impl Disk for ReadOnlyDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        Ok(Box::new(OsFile {
            file: fs::File::open(path)?,
            direct: None,
            note: Note::read_only(path),
            unsynced: Cell::default(),
        }))
    }

    fn create(&self, _: &Path) -> io::Result<Box<dyn File>> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn create_dir(&self, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        OsDisk.list(dir)
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    /// Succeeds without removing anything: WAL recovery removes stale names, and does not depend on
    /// the result.
    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(0)
    }

    fn boot_id(&self) -> Option<u128> {
        OsDisk.boot_id()
    }
}

impl File for OsFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        let (blocks, last_end) = self.unsynced.get();
        let first = offset / BLOCK;
        let end = (offset + buf.len() as u64).div_ceil(BLOCK);
        // Appends that share a block reach the disk together.
        self.unsynced.set((blocks + end - first - u64::from(first + 1 == last_end), end));
        self.file.write_all_at(buf, offset)
    }

    fn write_through_at(&self, buf: &[u8], offset: u64) -> io::Result<bool> {
        let Some(direct) = self.direct.as_ref().filter(|_| suits_direct(buf, offset)) else {
            return self.write_at(buf, offset).map(|()| false);
        };
        match direct.write_at(buf, offset) {
            Ok(written) if written == buf.len() => {
                count_written(written as u64);
                Ok(true)
            }
            // After a short or rejected direct write, repeat the whole write through the page
            // cache.
            Ok(_) => self.write_at(buf, offset).map(|()| false),
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::InvalidInput | io::ErrorKind::Interrupted
                ) =>
            {
                self.write_at(buf, offset).map(|()| false)
            }
            Err(error) => Err(error),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()?;
        count_written(self.unsynced.take().0 * BLOCK);
        Ok(())
    }

    fn write_back(&self, offset: u64, len: u64) -> io::Result<()> {
        super::write_back(&self.file, offset, len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn set_note(&self, note: u128) {
        self.note.set(&self.file, note);
    }

    fn note(&self) -> Option<u128> {
        self.note.get(&self.file)
    }

    fn drop_cache(&self) -> io::Result<()> {
        match rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed) {
            // A sandbox may deny the call.
            Err(rustix::io::Errno::NOSYS | rustix::io::Errno::PERM) => Ok(()),
            result => Ok(result?),
        }
    }
}

/// A clock based on `CLOCK_BOOTTIME`. Unlike the wall clock of a board without a battery, it never
/// jumps.
pub struct BootClock {
    start: Duration,
}

impl BootClock {
    /// A clock that reads zero now.
    pub fn new() -> BootClock {
        BootClock { start: boot_time() }
    }
}

impl Default for BootClock {
    fn default() -> BootClock {
        BootClock::new()
    }
}

fn boot_time() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}

impl Clock for BootClock {
    fn now(&self) -> Duration {
        boot_time().saturating_sub(self.start)
    }

    fn unix_time(&self) -> Duration {
        super::unix_time()
    }
}

/// The kernel's random source.
pub struct OsRandom(SystemRandom);

impl OsRandom {
    /// A handle on the kernel's source.
    pub fn new() -> OsRandom {
        OsRandom(SystemRandom::new())
    }
}

impl Default for OsRandom {
    fn default() -> OsRandom {
        OsRandom::new()
    }
}

impl Random for OsRandom {
    fn next_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        // getrandom(2) fails only on kernels that lack it, where TLS could not work either.
        self.0.fill(&mut bytes).expect("the kernel has no random source");
        u64::from_ne_bytes(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::{DIRECT_ALIGN, SECTOR};

    fn skip_without_direct_writes(dir: &Path) {
        crate::testing::skipped(&format!(
            "the file system of {} does not support sector-aligned direct writes",
            dir.display()
        ));
    }

    /// The kernel rejects a sync of these special files, which proves that the system call was
    /// made.
    #[test]
    fn syncs_reach_the_kernel() {
        let invalid = Some(rustix::io::Errno::INVAL.raw_os_error());
        let null = OsDisk.open(Path::new("/dev/null")).unwrap();
        assert_eq!(null.sync_data().unwrap_err().raw_os_error(), invalid);
        assert_eq!(OsDisk.sync_dir(Path::new("/proc")).unwrap_err().raw_os_error(), invalid);
        let dir = tempfile::tempdir().unwrap();
        let file = OsDisk.create(&dir.path().join("file")).unwrap();
        file.write_at(b"bytes", 0).unwrap();
        file.sync_data().unwrap();
        OsDisk.sync_dir(dir.path()).unwrap();
    }

    #[test]
    fn system_serial_direct_write_uses_o_dsync() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = fs::File::create(&path).unwrap();
        let Some(direct) = open_direct(&path) else {
            return skip_without_direct_writes(dir.path());
        };
        drop(file);
        let flags = rustix::fs::fcntl_getfl(&direct).unwrap().bits().cast_signed();
        assert_eq!(flags & libc::O_SYNC, libc::O_DSYNC, "O_SYNC includes the O_DSYNC bit");
    }

    #[test]
    fn system_serial_direct_write_is_visible_to_buffered_read() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsDisk.create(&dir.path().join("file")).unwrap();
        file.write_at(&[1; 4 * SECTOR], 0).unwrap();
        file.sync_data().unwrap();
        // Load the old contents into the page cache.
        let mut read = [0; 4 * SECTOR];
        file.read_at(&mut read, 0).unwrap();
        let bytes = vec![2; DIRECT_ALIGN + 2 * SECTOR];
        let start = bytes.as_ptr().addr().next_multiple_of(DIRECT_ALIGN) - bytes.as_ptr().addr();
        let durable = file.write_through_at(&bytes[start..start + SECTOR], SECTOR as u64).unwrap();
        if !durable {
            skip_without_direct_writes(dir.path());
        }
        assert!(
            !file
                .write_through_at(&bytes[start + 1..start + 1 + SECTOR], 2 * SECTOR as u64)
                .unwrap(),
            "an unaligned buffer"
        );
        assert!(
            !file.write_through_at(&bytes[start..start + 10], 3 * SECTOR as u64).unwrap(),
            "a part of a sector"
        );
        file.read_at(&mut read, 0).unwrap();
        let expected = [vec![1; SECTOR], vec![2; 2 * SECTOR + 10], vec![1; SECTOR - 10]].concat();
        assert_eq!(read[..], expected);
        assert_eq!(file.len().unwrap(), 4 * SECTOR as u64);
    }
}
