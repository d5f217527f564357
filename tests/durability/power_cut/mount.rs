//! Mounts the simulated disk with FUSE. The kernel writes through to it, and each mount starts with
//! an empty page cache.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, KernelConfig, LockOwner, Mode, MountOption, OpenFlags, Owner, RenameFlags,
    ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen,
    ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};
use tempfile::TempDir;

use super::content::Content;
use super::disk::{Disk, DiskError, Inode, Name, Node, State};
use crate::support::wait::until;

/// How long the kernel may cache entries and attributes. They change only through the kernel.
const CACHE_TTL: Duration = Duration::from_secs(3600);
/// The open flag for synchronous writes.
const DSYNC: i32 = rustix::fs::OFlags::DSYNC.bits() as i32;

/// A mounted disk. Declare it before the server that uses it, so that it is dropped after the
/// server.
pub struct Mounted {
    disk: Disk,
    session: Option<BackgroundSession>,
    dir: TempDir,
}

impl Mounted {
    /// Mounts the disk on a temporary directory.
    ///
    /// # Errors
    /// Fails if FUSE is missing or mounting is not permitted.
    pub fn new(disk: Disk) -> io::Result<Mounted> {
        let dir = tempfile::Builder::new().prefix("bramble-power-").tempdir()?;
        let session = mount(&disk, dir.path())?;
        Ok(Mounted { disk, session: Some(session), dir })
    }

    /// The path of a data directory on the disk.
    pub fn path(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Unmounts the disk, runs `between`, and mounts it again. No process may have a file open.
    pub fn remount(&mut self, between: impl FnOnce(&Disk)) {
        self.unmount();
        between(&self.disk);
        self.session = Some(mount(&self.disk, self.dir.path()).expect("the first mount succeeded"));
    }

    fn unmount(&mut self) {
        let Some(session) = self.session.take() else { return };
        let path = self.dir.path();
        // A killed process may release its files shortly after it has been reaped.
        until("the unmount", || {
            Command::new("umount").arg(path).output().ok().filter(|run| run.status.success())
        });
        session.join().expect("the FUSE session ends cleanly");
    }
}

fn mount(disk: &Disk, path: &Path) -> io::Result<BackgroundSession> {
    let mut config = Config::default();
    config.mount_options = vec![MountOption::FSName("power-cut".to_owned()), MountOption::NoAtime];
    fuser::spawn_mount(Adapter { disk: disk.clone(), handles: AtomicU64::new(0) }, path, &config)
}

/// Translates FUSE requests into disk operations.
struct Adapter {
    disk: Disk,
    handles: AtomicU64,
}

impl From<DiskError> for Errno {
    fn from(error: DiskError) -> Errno {
        match error {
            DiskError::Io => Errno::EIO,
            DiskError::NoSpace => Errno::ENOSPC,
            DiskError::NotFound => Errno::ENOENT,
            DiskError::Exists => Errno::EEXIST,
            DiskError::NotEmpty => Errno::ENOTEMPTY,
            DiskError::WrongType => Errno::EINVAL,
        }
    }
}

fn name(dir: INodeNo, name: &OsStr) -> Name {
    (dir.0, name.to_string_lossy().into_owned())
}

fn attributes(state: &State, node: Node) -> Result<FileAttr, DiskError> {
    let (kind, size, perm) = match state.inode(node)? {
        Inode::File(content) => (FileType::RegularFile, content.len() as u64, 0o600),
        Inode::Directory => (FileType::Directory, 0, 0o700),
        Inode::Link(target) => (FileType::Symlink, target.as_os_str().len() as u64, 0o777),
    };
    let time = SystemTime::UNIX_EPOCH;
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    Ok(FileAttr {
        ino: INodeNo(node),
        size,
        blocks: size.div_ceil(512),
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind,
        perm,
        nlink: 1,
        uid,
        gid,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    })
}

impl Adapter {
    /// Allocates a file handle. Its lowest bit records `O_DSYNC`.
    fn handle(&self, flags: OpenFlags) -> FileHandle {
        let number = self.handles.fetch_add(1, Ordering::Relaxed);
        FileHandle(number << 1 | u64::from(flags.0 & DSYNC != 0))
    }

    fn make(&self, name: Name, inode: Inode) -> Result<FileAttr, DiskError> {
        let mut state = self.disk.state();
        let node = state.create(name, inode)?;
        attributes(&state, node)
    }
}

fn reply_empty(reply: ReplyEmpty, outcome: Result<(), DiskError>) {
    match outcome {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error.into()),
    }
}

fn reply_entry(reply: ReplyEntry, outcome: Result<FileAttr, DiskError>) {
    match outcome {
        Ok(attributes) => reply.entry(&CACHE_TTL, &attributes, Generation(0)),
        Err(error) => reply.error(error.into()),
    }
}

fn reply_attributes(reply: ReplyAttr, outcome: Result<FileAttr, DiskError>) {
    match outcome {
        Ok(attributes) => reply.attr(&CACHE_TTL, &attributes),
        Err(error) => reply.error(error.into()),
    }
}

impl Filesystem for Adapter {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // The kernel lowers this to its own limit.
        let _ = config.set_max_write(1 << 20);
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, entry: &OsStr, reply: ReplyEntry) {
        let state = self.disk.state();
        reply_entry(
            reply,
            state.look_up(&name(parent, entry)).and_then(|node| attributes(&state, node)),
        );
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply_attributes(reply, attributes(&self.disk.state(), ino.0));
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        change: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let mut state = self.disk.state();
        let cut = change.size.map_or(Ok(()), |size| state.set_len(ino.0, size as usize));
        reply_attributes(reply, cut.and_then(|()| attributes(&state, ino.0)));
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        match self.disk.state().inode(ino.0) {
            Ok(Inode::Link(target)) => reply.data(target.as_os_str().as_encoded_bytes()),
            Ok(_) => reply.error(Errno::EINVAL),
            Err(error) => reply.error(error.into()),
        }
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        entry: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        reply_entry(reply, self.make(name(parent, entry), Inode::Directory));
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        entry: &OsStr,
        target: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        reply_entry(reply, self.make(name(parent, entry), Inode::Link(target.to_owned())));
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        entry: &OsStr,
        _: Mode,
        _: Mode,
        flags: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        match self.make(name(parent, entry), Inode::File(Content::default())) {
            Ok(attributes) => {
                reply.created(
                    &CACHE_TTL,
                    &attributes,
                    Generation(0),
                    self.handle(flags),
                    FopenFlags::FOPEN_KEEP_CACHE,
                );
            }
            Err(error) => reply.error(error.into()),
        }
    }

    fn unlink(&self, _: &Request, parent: INodeNo, entry: &OsStr, reply: ReplyEmpty) {
        reply_empty(reply, self.disk.state().remove(name(parent, entry)));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, entry: &OsStr, reply: ReplyEmpty) {
        reply_empty(reply, self.disk.state().remove(name(parent, entry)));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        entry: &OsStr,
        new_parent: INodeNo,
        new_entry: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !flags.is_empty() {
            return reply.error(Errno::EINVAL);
        }
        reply_empty(
            reply,
            self.disk.state().rename(name(parent, entry), name(new_parent, new_entry)),
        );
    }

    fn open(&self, _: &Request, _: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(self.handle(flags), FopenFlags::FOPEN_KEEP_CACHE);
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.disk.state().read(ino.0, offset as usize, size as usize) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.disk.state().write(ino.0, offset as usize, data, handle.0) {
            Ok(()) => reply.written(data.len() as u32),
            Err(error) => reply.error(error.into()),
        }
    }

    /// The kernel also sends this after each write to an `O_DSYNC` file. A real disk makes only
    /// that write durable.
    fn fsync(&self, _: &Request, ino: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        let only = (handle.0 & 1 == 1).then_some(handle.0);
        reply_empty(reply, self.disk.state().sync(ino.0, only));
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply_empty(reply, self.disk.state().sync_dir(ino.0));
    }

    fn readdir(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let state = self.disk.state();
        let own = [(".".to_owned(), ino.0), ("..".to_owned(), ino.0)];
        let entries = own.into_iter().chain(state.list(ino.0)).enumerate().skip(offset as usize);
        for (at, (entry, node)) in entries {
            let Ok(attributes) = attributes(&state, node) else { continue };
            if reply.add(INodeNo(node), at as u64 + 1, attributes.kind, entry) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(1 << 20, 1 << 20, 1 << 20, 1 << 20, 1 << 20, 4096, 255, 4096);
    }
}
