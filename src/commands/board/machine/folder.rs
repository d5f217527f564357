//! The files of one board: their names, and atomic writes.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use bramble_core::config::CLUSTER_RECORD_FILES;
use bramble_core::error::{Fault, IoContext as _};
use bramble_core::host::{existing_ancestor, unix_time};
use bramble_core::pending_file::{PendingFile, parent, sync_dir};
use bramble_core::text_file;
use serde::Serialize;
use tempfile::NamedTempFile;

use super::paths::RECORDS_LOCK;
use crate::terminal::{Result, failure};

pub const CA_CERT: &str = "ca.crt";
pub const CA_KEY: &str = "ca.key";
pub const MEMBER_CERT: &str = "member.crt";
pub const MEMBER_KEY: &str = "member.key";
pub const CLIENT_CERT: &str = "client.crt";
pub const CLIENT_KEY: &str = "client.key";
pub const ROSTER: &str = CLUSTER_RECORD_FILES[0];
/// The revoked keys, in the CA's directory and in each board's folder. Members use it as their
/// revocation list.
pub const REVOKED: &str = CLUSTER_RECORD_FILES[2];
/// Every key that the CA has certified. It outlives a folder that is deleted or overwritten.
pub const ISSUED: &str = CLUSTER_RECORD_FILES[1];
/// A hash of each state that the CA's directory has had, in the format of a key list.
pub const HISTORY: &str = CLUSTER_RECORD_FILES[3];
/// In the first board's folder: when `init` created the CA, in milliseconds since 1970.
pub const CREATED: &str = "created";

/// The installed copy of a board's folder. The service's dynamic user can read all of it but the
/// keys.
pub const INSTALLED: &str = bramble_core::config::CLUSTER_DIR;

/// Largest file that is read, in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// The first line of a generated file.
pub const NOTICE: &str = "# Written by `bramble cluster`, which overwrites changes.";

/// Creates the first board's folder, and records that its cluster cannot exist yet. Call it only
/// when creating the CA.
pub fn write_creation_time(dir: &Path) -> Result<()> {
    create_dir(dir, 0o700)?;
    write(dir.join(CREATED), &format!("{}\n", unix_time().as_millis()))
}

/// The text of a small file.
pub fn read(path: impl AsRef<Path>) -> Result<String> {
    let path = path.as_ref();
    read_if_exists(path)?.ok_or_else(|| failure(format!("{} does not exist", path.display())))
}

/// The text of a small file, or `None` if it does not exist.
pub fn read_if_exists(path: impl AsRef<Path>) -> Result<Option<String>> {
    Ok(read_bytes(path.as_ref())?.map(|bytes| text_file::decode(&bytes)))
}

/// The exact contents of a small file, or `None` if it does not exist.
pub fn read_bytes(path: &Path) -> Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)) {
        Ok(_) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Fault::io("read", path, &error).into()),
    }
}

/// Replaces a file atomically and durably, unless it already holds `text`. A `.key` file gets mode
/// 0600, and any other 0644, whatever the umask. Missing directories are created.
pub fn write(path: impl AsRef<Path>, text: &str) -> Result<()> {
    let path = path.as_ref();
    let is_key = path.extension().is_some_and(|extension| extension == "key");
    write_with_mode(path, text.as_bytes(), if is_key { 0o600 } else { 0o644 })
}

/// Like [`write()`], for a file that may hold secrets.
pub fn write_private(path: impl AsRef<Path>, text: &str) -> Result<()> {
    write_with_mode(path.as_ref(), text.as_bytes(), 0o600)
}

/// Like [`write()`], with the `mode` for new contents.
pub fn write_with_mode(path: &Path, contents: &[u8], mode: u32) -> Result<()> {
    if fs::read(path).is_ok_and(|present| present == contents) {
        return Ok(());
    }
    let missing: Vec<&Path> =
        parent(path).ancestors().take_while(|dir| dir.is_absolute() && !dir.exists()).collect();
    for dir in missing.into_iter().rev() {
        // k3s keeps these directories private, but does not correct an existing one.
        create_dir(
            dir,
            if dir.ends_with("server") || dir.ends_with("server/cred") { 0o700 } else { 0o755 },
        )?;
    }
    let mut file = PendingFile::create(path)?;
    let written = file
        .write_all(contents)
        .and_then(|()| fs::set_permissions(file.path(), Permissions::from_mode(mode)));
    written.at("write", path)?;
    Ok(file.commit()?)
}

/// The users who can read a report.
#[derive(Clone, Copy)]
pub enum Readers {
    Everyone,
    /// Root, and the members of the group with this id.
    Group(u32),
    Root,
}

/// Replaces a report for the server atomically. Several processes may do so at once. `None`, or a
/// failure, leaves no report.
pub fn publish(path: &str, report: Option<&impl Serialize>, readers: Readers) {
    let (mode, group) = match readers {
        Readers::Everyone => (0o644, None),
        Readers::Group(group) => (0o640, Some(group)),
        Readers::Root => (0o600, None),
    };
    let write = |report| -> io::Result<()> {
        let mut file = NamedTempFile::new_in(parent(Path::new(path)))?;
        file.write_all(&serde_json::to_vec(report)?)?;
        fchown(file.as_file(), None, group)?;
        file.as_file().set_permissions(Permissions::from_mode(mode))?;
        Ok(file.persist(path).map(drop)?)
    };
    if report.is_none_or(|report| write(report).is_err()) {
        // The file may not exist, or this user may not be root.
        _ = fs::remove_file(path);
    }
}

/// Removes a file durably, if it exists.
pub fn remove(path: impl AsRef<Path>) -> Result<()> {
    let path = path.as_ref();
    if remove_unsynced(path)? { Ok(sync_dir(parent(path))?) } else { Ok(()) }
}

/// Removes a file without syncing its directory. Returns whether it existed.
pub fn remove_unsynced(path: impl AsRef<Path>) -> Result<bool> {
    let path = path.as_ref();
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Fault::io("remove", path, &error).into()),
    }
}

/// Removes a directory with its contents, if it exists.
pub fn remove_tree(dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir).map_err(|error| Fault::io("remove", dir, &error).into())
    } else {
        Ok(())
    }
}

/// Creates a directory durably if it is missing, and gives it `mode`.
pub fn create_dir(path: impl AsRef<Path>, mode: u32) -> Result<()> {
    let path = path.as_ref();
    let created = DirBuilder::new().recursive(true).mode(mode).create(path);
    let created = created.and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)));
    created.at("create", path)?;
    Ok(sync_dir(parent(path))?)
}

/// Whether `dir` can be read and has no entries.
pub fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none())
}

/// The resolved form of `path`, or of its nearest ancestor that exists.
pub fn existing_part(path: &Path) -> PathBuf {
    existing_ancestor(path).and_then(|path| path.canonicalize().ok()).unwrap_or_default()
}

/// Waits until no other process writes the carried files or a record of the volumes, and keeps it
/// so until the result is dropped. Their jobs run beside the commands, without the board's lock.
/// Only root gets this lock, as only root replaces a service's store or its volumes.
pub fn lock_records() -> Option<File> {
    let file = File::options().create(true).append(true).mode(0o600).open(RECORDS_LOCK).ok()?;
    file.lock().ok()?;
    Some(file)
}

/// Locks a directory against a second command, until the result is dropped.
pub fn lock(dir: &Path) -> Result<File> {
    let file = File::open(dir).at("open", dir)?;
    match file.try_lock() {
        Err(fs::TryLockError::WouldBlock) => {
            Err(failure("another `bramble cluster`, `k3s`, `restore`, `disk`, `undo` or `backup` command is running")
                .hint("wait for it"))
        }
        // Some network file systems cannot lock a directory.
        Ok(()) | Err(fs::TryLockError::Error(_)) => Ok(file),
    }
}
