//! I/O traits for the disk, the clock and randomness.
//!
//! The server uses the implementations in `real.rs`. Tests use [`sim`], so that whole servers run
//! in one process on virtual time. The network needs no trait here: `rpc` accepts any `AsyncRead +
//! AsyncWrite`.
//!
//! This module is a leaf. `raft` and `lease` do no I/O and may not use it; they take time and
//! randomness as arguments.

mod claim;
#[cfg(any(test, target_env = "musl"))]
mod compare;
#[cfg(all(target_env = "musl", target_arch = "arm", target_abi = "eabihf"))]
mod copy;
pub mod crc32c;
mod device;
mod device_names;
pub(crate) mod disk_reads;
mod file_system;
#[cfg(any(test, not(target_env = "gnu")))] // glibc builds compile it only for its tests
mod heap;
mod memory;
mod mount;
mod mount_option;
mod note;
mod owner;
mod read_ahead;
mod real;
pub mod sim;
#[cfg(any(test, not(target_env = "gnu")))]
mod thread_cache;
mod wall_clock;
mod write_back;

pub(crate) use claim::{check_claim, claim_directories, release_directories};
pub(crate) use device::{DeviceMeter, DeviceWear};
pub(crate) use file_system::{Volatility, WritePath, disable_copy_on_write, is_fuse, is_remote};
pub use file_system::{existing_ancestor, free_bytes, volatility};
pub use memory::share_one_heap;
pub(crate) use memory::{anonymous_memory, trim_heap};
pub use mount::Mount;
pub use mount_option::{Ext4Options, MountOption};
pub(crate) use note::NOTE_FILE;
pub(crate) use owner::inherit_owner;
pub use owner::{Owner, retry_as_owner};
pub(crate) use read_ahead::ReadAhead;
pub use real::{BootClock, OsDisk, OsRandom};
pub(crate) use real::{ReadOnlyDisk, count_written, written_bytes};
pub(crate) use wall_clock::TlsClock;
pub use wall_clock::{modified_time, since_epoch, system_time, unix_time};
pub(crate) use write_back::{WRITE_BACK_BYTES, write_back};

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The I/O implementations that a server uses. Cheap to clone.
#[derive(Clone)]
pub struct Host {
    /// File access, except for LMDB's.
    pub disk: Arc<dyn Disk>,
    /// Monotonic and wall-clock time.
    pub clock: Arc<dyn Clock>,
    /// Randomness for seeds and ids.
    pub random: Arc<dyn Random>,
}

impl Host {
    /// The real operating system.
    pub fn real() -> Host {
        Host {
            disk: Arc::new(OsDisk),
            clock: Arc::new(BootClock::new()),
            random: Arc::new(OsRandom::new()),
        }
    }
}

/// The size of a disk sector in bytes.
pub(crate) const SECTOR: usize = 512;
/// Buffer alignment for direct writes, in bytes. One page suits every disk.
pub(crate) const DIRECT_ALIGN: usize = 4096;

/// Whether the buffer and offset are aligned for a direct write.
fn suits_direct(buf: &[u8], offset: u64) -> bool {
    let address = buf.as_ptr().addr();
    address.is_multiple_of(DIRECT_ALIGN)
        && buf.len().is_multiple_of(SECTOR)
        && offset.is_multiple_of(SECTOR as u64)
}

/// The file system operations that the WAL needs. Every method blocks.
pub trait Disk: Send + Sync {
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>>;
    /// Creates a file that must not exist yet, for reading and writing, mode 0600.
    fn create(&self, path: &Path) -> io::Result<Box<dyn File>>;
    /// Creates a directory and its parents, mode 0700. On btrfs, its files will be overwritten in
    /// place. An existing directory is left as it is.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Names (not paths) of the entries of a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Renames within one file system, replacing `to`. Durable only after [`Disk::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file. Durable only after [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Bytes that an unprivileged process may still write on the file system of `path`.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
    /// A value that changes when the machine boots, and so tells a killed process from a power cut.
    /// `None` if it is unknown.
    fn boot_id(&self) -> Option<u128> {
        None
    }
}

/// An open file.
#[allow(clippy::len_without_is_empty)] // no caller needs `is_empty`
pub trait File: Send {
    /// Fills `buf` from `offset`; an end of file before that is `UnexpectedEof`.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes all of `buf` at `offset`.
    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()>;
    /// Writes all of `buf` at `offset`, synchronously if possible. Returns true if the data is
    /// durable; otherwise the caller must call [`File::sync_data`]. The range must already be
    /// written and synced.
    ///
    /// Whole, aligned sectors from a buffer aligned to [`DIRECT_ALIGN`] bypass the page cache if
    /// the file system allows it. That avoids rewriting the rest of their page, and takes one disk
    /// request instead of two.
    fn write_through_at(&self, buf: &[u8], offset: u64) -> io::Result<bool> {
        self.write_at(buf, offset)?;
        Ok(false)
    }
    /// Makes written data (and a changed length) durable: `fdatasync`.
    fn sync_data(&self) -> io::Result<()>;
    /// Waits until a range is written to the device. This does not make it durable.
    fn write_back(&self, _offset: u64, _len: u64) -> io::Result<()> {
        Ok(())
    }
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Truncates the file, or extends it with a hole, to `len` bytes.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Attaches a note to the file, if that adds no write to a sync. The note survives the
    /// process, and is never synced. It may displace the notes of other files in the directory.
    fn set_note(&self, _note: u128) {}
    /// The last value of [`File::set_note`], if it was kept.
    fn note(&self) -> Option<u128> {
        None
    }
    /// Evicts the file's clean pages from the page cache, so that reads return what the disk holds.
    fn drop_cache(&self) -> io::Result<()> {
        Ok(())
    }
}

/// 2026-05-01 as Unix time: a date that is certainly in the past. A wall clock that reads less has
/// never been set; boards without a clock battery boot in 1970, or at their system's build date.
pub const MIN_VALID_UNIX_TIME: Duration = Duration::from_secs(1_777_593_600);
/// Wall clocks that differ by no more than this count as agreeing.
pub const MAX_CLOCK_SKEW: Duration = Duration::from_secs(10);

/// A source of time. Leases and timeouts use only [`Clock::now`]; the wall clock is for logs and
/// reports.
pub trait Clock: Send + Sync {
    /// Monotonic time since an arbitrary origin. It advances during suspend (`CLOCK_BOOTTIME`).
    fn now(&self) -> Duration;
    /// Time since 1970-01-01 UTC. May jump.
    fn unix_time(&self) -> Duration;
}

/// A source of random numbers.
pub trait Random: Send + Sync {
    /// 64 random bits.
    fn next_u64(&self) -> u64;
}
