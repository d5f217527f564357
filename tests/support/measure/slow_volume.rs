//! A block device with a configurable flush latency and bandwidth: ext4 on a loop device, backed by
//! a file in a FUSE file system that serves one request at a time, and sleeps.
//!
//! Both servers therefore wait at the same point, however they sync. As on an SD card, no other I/O
//! reaches the device during a flush. Reads from the page cache are unaffected.
//!
//! The device also counts the flash pages that are written between two flushes, and it can stall
//! altogether.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, KernelConfig, LockOwner, MountOption, OpenFlags, ReplyAttr, ReplyData,
    ReplyEmpty, ReplyEntry, ReplyOpen, ReplyWrite, Request, SetAttr, WriteFlags,
};
use tempfile::TempDir;

use crate::support::volume::Volume;

/// The size of a flash page, which is programmed as a whole.
pub const FLASH_PAGE_BYTES: u64 = 16 << 10;

/// The speed of the simulated SD card. The limits also hold for ext4's journal.
const CARD_FLUSH_TIME: Duration = Duration::from_millis(10);
const CARD_WRITE_BYTES_PER_SECOND: f64 = 10e6;
pub const CARD_READ_BYTES_PER_SECOND: f64 = 20e6;
/// The idle time that the next transfer may use up, which absorbs the overhead of FUSE and of
/// sleeping.
const TRANSFER_ALLOWANCE: Duration = Duration::from_millis(1);

const DEFAULT_BYTES: u64 = 1 << 29;
const NAME: &str = "image";
const ROOT: u64 = 1;
const IMAGE: u64 = 2;
/// How long the kernel may cache attributes. They never change except through the kernel.
const ATTRIBUTE_TTL: Duration = Duration::from_secs(3600);

/// An ext4 file system on a slow device. The fields are in drop order.
pub struct SlowVolume {
    /// The file system.
    pub volume: Volume,
    state: DeviceState,
    held: HeldReplies,
    _session: BackgroundSession,
    dir: TempDir,
}

impl SlowVolume {
    /// Mounts a volume, initially without a delay. Reports a skipped test and returns `None` if
    /// mounting is not permitted.
    pub fn mount() -> Option<SlowVolume> {
        SlowVolume::mount_with("noatime")
    }

    /// Like [`SlowVolume::mount`], with the given mount options.
    pub fn mount_with(options: &str) -> Option<SlowVolume> {
        SlowVolume::mount_sized(DEFAULT_BYTES, options)
    }

    /// Like [`SlowVolume::mount_with`], for a device of `bytes` bytes. Only those that are written
    /// take memory.
    pub fn mount_sized(bytes: u64, options: &str) -> Option<SlowVolume> {
        let dir = tempfile::Builder::new().prefix("bramble-slow-").tempdir().unwrap();
        let mut config = Config::default();
        config.mount_options =
            vec![MountOption::FSName("slow-device".to_owned()), MountOption::NoAtime];
        let state = DeviceState::default();
        let held = HeldReplies::default();
        let device = Device {
            content: Mutex::new(vec![0; bytes as usize]),
            unflushed_pages: Mutex::default(),
            busy_until: Mutex::new(Instant::now()),
            state: state.clone(),
            held: held.clone(),
        };
        match fuser::spawn_mount(device, dir.path(), &config) {
            Ok(session) => {
                let own = tempfile::Builder::new().prefix("bramble-volume-").tempdir().unwrap();
                let volume = Volume::mount_image(&dir.path().join(NAME), options, own)?;
                Some(SlowVolume { volume, state, held, _session: session, dir })
            }
            Err(why) => {
                crate::support::skipped(&format!("cannot mount FUSE for a slow device: {why}"));
                None
            }
        }
    }

    /// Sets the duration of every later flush.
    pub fn set_flush_time(&self, time: Duration) {
        self.state.flush_nanos.store(time.as_nanos() as u64, Ordering::SeqCst);
    }

    /// Gives the device the speed of an SD card, or lifts those limits.
    #[allow(dead_code, reason = "used only by the benchmarks")]
    pub fn set_card_speed(&self, is_limited: bool) {
        self.set_flush_time(if is_limited { CARD_FLUSH_TIME } else { Duration::ZERO });
        self.state.limits_bandwidth.store(is_limited, Ordering::SeqCst);
    }

    /// Empties the image's page cache, through which the loop device reads.
    pub fn evict_image(&self) {
        let image = File::open(self.dir.path().join(NAME)).unwrap();
        rustix::fs::fadvise(image, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    }

    /// Makes all reads, writes and flushes of the device wait until the result is dropped.
    pub fn stall(&self) -> Stall {
        self.evict_image();
        self.held.0.lock().unwrap().get_or_insert_default();
        Stall(self.held.clone())
    }

    /// The number of flushes so far.
    pub fn flushes(&self) -> u64 {
        self.state.flushes.load(Ordering::SeqCst)
    }

    /// The number of distinct flash pages that were written between two flushes, summed over all
    /// flushes.
    pub fn flushed_pages(&self) -> u64 {
        self.state.pages.load(Ordering::SeqCst)
    }
}

/// A stall in progress. Declare it after the server, which cannot exit while it waits for the
/// device.
#[must_use]
pub struct Stall(HeldReplies);

impl Drop for Stall {
    fn drop(&mut self) {
        let replies = self.0.0.lock().unwrap().take();
        for reply in replies.unwrap_or_default() {
            reply();
        }
    }
}

type Reply = Box<dyn FnOnce() + Send>;

/// The replies that wait for the end of a stall, or `None` without one. The FUSE thread itself must
/// not wait, because mounting any other loop device reads this image's attributes.
#[derive(Clone, Default)]
struct HeldReplies(Arc<Mutex<Option<Vec<Reply>>>>);

impl HeldReplies {
    fn send(&self, reply: impl FnOnce() + Send + 'static) {
        match &mut *self.0.lock().unwrap() {
            Some(held) => held.push(Box::new(reply)),
            None => reply(),
        }
    }
}

#[derive(Clone, Default)]
struct DeviceState {
    flush_nanos: Arc<AtomicU64>,
    limits_bandwidth: Arc<AtomicBool>,
    flushes: Arc<AtomicU64>,
    pages: Arc<AtomicU64>,
}

struct Device {
    content: Mutex<Vec<u8>>,
    unflushed_pages: Mutex<BTreeSet<u64>>,
    busy_until: Mutex<Instant>,
    state: DeviceState,
    held: HeldReplies,
}

impl Device {
    fn transfer(&self, bytes: usize, bytes_per_second: f64) {
        if self.state.limits_bandwidth.load(Ordering::SeqCst) {
            let mut busy_until = self.busy_until.lock().expect("the lock is not poisoned");
            let now = Instant::now();
            let start = (*busy_until).max(now.checked_sub(TRANSFER_ALLOWANCE).unwrap_or(now));
            *busy_until = start + Duration::from_secs_f64(bytes as f64 / bytes_per_second);
            std::thread::sleep(busy_until.saturating_duration_since(now));
        }
    }

    fn content(&self) -> MutexGuard<'_, Vec<u8>> {
        self.content.lock().expect("the lock is not poisoned")
    }

    fn unflushed_pages(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.unflushed_pages.lock().expect("the lock is not poisoned")
    }
}

fn attributes(node: u64, image_bytes: usize) -> FileAttr {
    let (kind, size, perm) = match node {
        ROOT => (FileType::Directory, 0, 0o700),
        _ => (FileType::RegularFile, image_bytes as u64, 0o600),
    };
    let time = SystemTime::UNIX_EPOCH;
    FileAttr {
        ino: INodeNo(node),
        size,
        blocks: size / 512,
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind,
        perm,
        nlink: 1,
        uid: rustix::process::geteuid().as_raw(),
        gid: rustix::process::getegid().as_raw(),
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

impl Filesystem for Device {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // The kernel lowers this to its own maximum write size.
        let _ = config.set_max_write(1 << 20);
        Ok(())
    }

    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match name == NAME {
            true => {
                reply.entry(&ATTRIBUTE_TTL, &attributes(IMAGE, self.content().len()), Generation(0))
            }
            false => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&ATTRIBUTE_TTL, &attributes(ino.0, self.content().len()));
    }

    /// Ignores changes to times and modes, which nothing reads back.
    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        _: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        reply.attr(&ATTRIBUTE_TTL, &attributes(ino.0, self.content().len()));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let content = self.content();
        let from = (offset as usize).min(content.len());
        let data = content[from..(from + size as usize).min(content.len())].to_vec();
        self.transfer(data.len(), CARD_READ_BYTES_PER_SECOND);
        self.held.send(move || reply.data(&data));
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.content().get_mut(offset as usize..offset as usize + data.len()) {
            Some(range) => {
                range.copy_from_slice(data);
                self.unflushed_pages().extend(
                    offset / FLASH_PAGE_BYTES
                        ..(offset + data.len() as u64).div_ceil(FLASH_PAGE_BYTES),
                );
                self.transfer(data.len(), CARD_WRITE_BYTES_PER_SECOND);
                let length = data.len() as u32;
                self.held.send(move || reply.written(length));
            }
            None => reply.error(Errno::ENOSPC),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.state.flushes.fetch_add(1, Ordering::SeqCst);
        self.state
            .pages
            .fetch_add(std::mem::take(&mut *self.unflushed_pages()).len() as u64, Ordering::SeqCst);
        std::thread::sleep(Duration::from_nanos(self.state.flush_nanos.load(Ordering::SeqCst)));
        self.held.send(move || reply.ok());
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn system_serial_sync_waits_for_the_flush_delay() {
        let Some(slow) = SlowVolume::mount() else { return };
        let path = slow.volume.path().join("file");
        let file =
            File::options().read(true).write(true).create(true).truncate(true).open(path).unwrap();
        file.write_all_at(&[1; 8192], 0).unwrap();
        file.sync_all().unwrap();
        let time = Duration::from_millis(50);
        slow.set_flush_time(time);
        let before = slow.flushes();
        let pages_before = slow.flushed_pages();
        let started = Instant::now();
        file.write_all_at(&[2; 4096], 0).unwrap();
        file.sync_data().unwrap();
        assert!(started.elapsed() >= time, "the sync returned before the flush delay");
        let after = slow.flushes();
        assert!(after > before, "the sync did not flush the device");
        assert!(slow.flushed_pages() > pages_before, "the written page was not counted");
        slow.set_flush_time(Duration::ZERO);
        let mut read = [0; 8192];
        file.read_exact_at(&mut read, 0).unwrap();
        assert_eq!(read, [vec![2; 4096], vec![1; 4096]].concat()[..]);
    }
}
