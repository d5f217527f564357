//! Creates a file atomically.

use std::fs::{self, File, TryLockError};
use std::io::{self, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::error::{Fault, IoContext as _};

/// Suffix of a file that is still being written. etcdctl uses the same.
pub(crate) const PARTIAL_SUFFIX: &str = ".part";
/// Bytes written between two syncs. A backlog of dirty pages would delay the WAL's syncs and take a
/// small board's memory.
const SYNC_BYTES: usize = 4 << 20;

/// A file, of mode 0600 by default, that gets its name on [`PendingFile::commit`]. Dropping it
/// earlier removes it.
pub struct PendingFile {
    file: File,
    path: PathBuf,
    destination: PathBuf,
    unsynced: usize,
    is_committed: bool,
}

impl PendingFile {
    /// Starts the file that will replace `destination`.
    pub fn create(destination: &Path) -> Result<PendingFile, Fault> {
        // The rename would replace a device, or a link such as /dev/stdout.
        if fs::symlink_metadata(destination).is_ok_and(|metadata| !metadata.is_file()) {
            return Err(not_a_file(destination));
        }
        PendingFile::replace(destination)
    }

    /// Like [`PendingFile::create`], but `destination` may be anything except a directory. A link
    /// is replaced, not followed.
    pub fn replace(destination: &Path) -> Result<PendingFile, Fault> {
        PendingFile::open(destination, 0o600)
    }

    /// Like [`PendingFile::replace`], and writes `contents`. The umask applies to `mode`.
    pub(crate) fn with_contents(
        destination: &Path,
        contents: &[u8],
        mode: u32,
    ) -> Result<PendingFile, Fault> {
        let mut file = PendingFile::open(destination, mode)?;
        file.write_all(contents).at("write", destination)?;
        Ok(file)
    }

    fn open(destination: &Path, mode: u32) -> Result<PendingFile, Fault> {
        if fs::symlink_metadata(destination).is_ok_and(|metadata| metadata.is_dir())
            || destination.file_name().is_none()
        {
            return Err(not_a_file(destination));
        }
        crate::host::check_claim(destination).at("create", destination)?;
        let mut path = destination.to_owned();
        path.as_mut_os_string().push(PARTIAL_SUFFIX);
        if let Ok(leftover) = File::options().write(true).custom_flags(libc::O_NONBLOCK).open(&path)
        {
            lock(&leftover, &path)?;
            fs::remove_file(&path).at("remove", &path)?;
        }
        let file = File::options().read(true).write(true).create_new(true).mode(mode).open(&path);
        let file = file.at("create", &path)?;
        lock(&file, &path)?;
        Ok(PendingFile {
            file,
            path,
            destination: destination.to_owned(),
            unsynced: 0,
            is_committed: false,
        })
    }

    /// The temporary path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes the contents durable.
    pub fn sync(&self) -> Result<(), Fault> {
        self.file.sync_all().at("sync", &self.path)
    }

    /// Syncs the file, and rewinds it to be read from the medium. On SMB, its lock would fail a
    /// read through another descriptor.
    pub(crate) fn read_back(&self) -> Result<&File, Fault> {
        self.sync()?;
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
        (&self.file).rewind().at("read", &self.path)?;
        Ok(&self.file)
    }

    /// Makes the file durable under its final name.
    pub fn commit(mut self) -> Result<(), Fault> {
        self.sync()?;
        self.rename()?;
        sync_dir(parent(&self.destination))
    }

    /// Gives the file its final name without a sync, for `--unsafe-no-fsync`.
    pub(crate) fn commit_unsynced(mut self) -> Result<(), Fault> {
        self.rename()
    }

    fn rename(&mut self) -> Result<(), Fault> {
        fs::rename(&self.path, &self.destination).at("rename", &self.path)?;
        self.is_committed = true;
        Ok(())
    }
}

impl Write for PendingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced >= SYNC_BYTES {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        let count = self.file.write(bytes)?;
        self.unsynced += count;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for PendingFile {
    fn drop(&mut self) {
        if !self.is_committed {
            // The next attempt removes it if this fails.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn not_a_file(destination: &Path) -> Fault {
    Fault::new(format!("cannot write to {destination:?}: it is not a regular file"))
}

/// Locks `file` exclusively until it is closed. A file system without locks, such as some network
/// mounts, is accepted.
pub fn lock(file: &File, path: &Path) -> Result<(), Fault> {
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(Fault::new(format!("{} is in use by another process", path.display())))
        }
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}

/// The directory that contains `path`, which may be a bare file name.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.is_empty()).unwrap_or(Path::new("."))
}

/// Makes the entries of `dir` durable.
pub fn sync_dir(dir: &Path) -> Result<(), Fault> {
    match File::open(dir).and_then(|dir| dir.sync_all()) {
        // Some network file systems cannot sync a directory, and return EINVAL.
        Err(error) if error.kind() != io::ErrorKind::InvalidInput => {
            Err(Fault::io("sync", dir, &error))
        }
        _ => Ok(()),
    }
}
