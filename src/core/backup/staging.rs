//! Builds a member's directories under a temporary name, and commits them with one rename.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use crate::data_dir::{DataDir, FIXTURES, MEMBER, RESTORED};
use crate::error::{Fault, IoContext as _};
use crate::host::{Disk, Host, OsDisk};
use crate::pending_file::{lock, parent, sync_dir};
use crate::server::offline::{check_stopped, check_wal_dir_stopped};
use crate::wal::Wal;

/// Entries that hold no member's state. `fixtures` has the certificates of `--auto-tls`.
const IGNORED_ENTRIES: [&str; 2] = ["lost+found", FIXTURES];
/// The start of [`DataDir::staging`], and of the name of a store that was moved aside, such as
/// `member.old`. No server reads those.
const IGNORED_PREFIX: &str = "member.";
/// A file in the staging directory that names a separate WAL directory, so that the next attempt
/// may empty it.
const WAL_DIR_RECORD: &str = "wal-dir";

/// The directories of a restore or migration in progress. Dropping it before [`Staging::commit`]
/// removes what it created.
pub struct Staging {
    data_dir: PathBuf,
    /// Becomes `member`. It starts with an empty `snap`.
    pub member: PathBuf,
    /// Where the WAL belongs.
    pub wal: PathBuf,
    /// Directories that did not exist before, innermost first.
    created: Vec<PathBuf>,
    /// An earlier attempt was interrupted. The server must refuse to start even if this one fails.
    is_retry: bool,
    is_committed: bool,
    /// Excludes a concurrent restore.
    _lock: File,
}

impl Staging {
    /// Fails if the directories hold anything but the remains of an interrupted attempt.
    pub fn check_target(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), Fault> {
        check_stopped(data_dir)?;
        // A WAL directory that is the data directory is locked by a concurrent restore too.
        wal_dir.filter(|dir| *dir != data_dir).map_or(Ok(()), check_wal_dir_stopped)?;
        wal_dir
            .filter(|dir| !is_recorded(data_dir, dir))
            .map_or(Ok(()), |dir| check_empty("wal-dir", dir))?;
        check_empty("data-dir", data_dir)
    }

    /// Fails if `data_dir` would still not be empty once its store and the `restored` marker have
    /// been moved away.
    pub fn check_replaceable(data_dir: &Path) -> Result<(), Fault> {
        check_empty_except("data-dir", data_dir, &[MEMBER, RESTORED])
    }

    /// Locks the data directory, removes the remains of an interrupted attempt, and creates the
    /// staging directory.
    pub fn create(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Staging, Fault> {
        let absolute = |dir: &Path| std::path::absolute(dir).at("resolve", dir);
        let create = |dir: &Path| OsDisk.create_dir(dir).at("create", dir);
        Staging::check_target(data_dir, wal_dir)?;
        let data = absolute(data_dir)?;
        let dirs = DataDir::at(&data);
        let member = dirs.staging();
        let wal = wal_dir.map_or(Ok(dirs.wal), absolute)?;
        let wal = wal
            .strip_prefix(dirs.member)
            .map_or_else(|_| wal.clone(), |inside| member.join(inside));
        let created = wal
            .ancestors()
            .chain(data.ancestors())
            .filter(|dir| !dir.exists())
            .map(Path::to_owned)
            .collect();
        create(&data)?;
        let dir = File::open(&data).at("open", &data)?;
        lock(&dir, data_dir)?;
        check_empty("data-dir", data_dir)?;
        let is_retry = member.exists();
        if is_retry {
            if is_recorded(&data, &wal) {
                Wal::remove(&Host::real(), &wal)?;
            }
            remove_contents(&member).at("empty", &member)?;
        }
        let staging = Staging {
            data_dir: data,
            member,
            wal,
            created,
            is_retry,
            is_committed: false,
            _lock: dir,
        };
        create(&DataDir::of_member(&staging.member).snap)?;
        if !staging.wal.starts_with(&staging.member) {
            staging.record_wal_dir()?;
        }
        // After a power cut, the staging directory must still be there to keep the server from
        // starting empty.
        sync_dir(&staging.data_dir)?;
        Ok(staging)
    }

    pub(crate) fn dirs(&self) -> DataDir {
        DataDir::of_member(&self.member).with_wal(Some(&self.wal))
    }

    fn record_wal_dir(&self) -> Result<(), Fault> {
        let path = self.member.join(WAL_DIR_RECORD);
        let write = |mut file: File| {
            file.write_all(self.wal.as_os_str().as_bytes()).and_then(|()| file.sync_all())
        };
        File::create(&path).and_then(write).at("write", &path)?;
        sync_dir(&self.member)
    }

    /// Renames the staging directory to `member`, durably.
    pub fn commit(mut self) -> Result<(), Fault> {
        // The operator restores as root, but the service runs as the owner of the data directory.
        let owner = fs::metadata(&self.data_dir).at("stat", &self.data_dir)?;
        if rustix::process::geteuid().is_root() && owner.uid() != 0 {
            for dir in [&self.wal, &self.member] {
                let changed = dir.canonicalize().and_then(|dir| chown_tree(&dir, &owner));
                changed.at("change the owner of", dir)?;
            }
        }
        sync_dir(&self.member)?;
        self.created.iter().try_for_each(|dir| sync_dir(parent(dir)))?;
        // This fails if a server has created `member` meanwhile.
        fs::rename(&self.member, DataDir::at(&self.data_dir).member).at("rename", &self.member)?;
        self.is_committed = true;
        sync_dir(&self.data_dir)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if self.is_committed {
            return;
        }
        // Errors are ignored: the caller reports the original one, and the server refuses to start
        // on what remains.
        let _ = Wal::remove(&Host::real(), &self.wal);
        if self.is_retry {
            let _ = remove_contents(&self.member);
            return;
        }
        let _ = fs::remove_dir_all(&self.member);
        for dir in &self.created {
            _ = fs::remove_dir(dir);
        }
    }
}

/// Whether an interrupted attempt in `data_dir` found `wal_dir` empty and may have written to it.
fn is_recorded(data_dir: &Path, wal_dir: &Path) -> bool {
    let recorded = fs::read(DataDir::at(data_dir).staging().join(WAL_DIR_RECORD));
    recorded.is_ok_and(|recorded| {
        std::path::absolute(wal_dir).is_ok_and(|dir| dir.as_os_str().as_bytes() == recorded)
    })
}

/// The staging directory itself stays, so that a kill at this point does not let the server start
/// empty.
fn remove_contents(dir: &Path) -> io::Result<()> {
    // The directory may belong to the service's user, and root must not follow a link that this
    // user has put there.
    if !fs::symlink_metadata(dir)?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    fs::read_dir(dir)?.try_for_each(|entry| {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())
        } else {
            fs::remove_file(entry.path())
        }
    })
}

fn check_empty(flag: &str, dir: &Path) -> Result<(), Fault> {
    check_empty_except(flag, dir, &[])
}

fn check_empty_except(flag: &str, dir: &Path, allowed: &[&str]) -> Result<(), Fault> {
    let is_ignored = |name: &str| {
        IGNORED_ENTRIES.contains(&name)
            || allowed.contains(&name)
            || name.starts_with(IGNORED_PREFIX)
    };
    let cause = match OsDisk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => error.to_string(),
        Ok(names) => match names.iter().find(|name| !is_ignored(name)) {
            Some(name) => {
                format!("it contains {name:?}. Move that away, or choose another directory")
            }
            None => return Ok(()),
        },
    };
    Err(Fault::new(format!("{flag} {dir:?} not empty or could not be read: {cause}")))
}

/// Gives a tree the owner of `owner`. Children come first, so that the new owner cannot swap
/// entries during the walk.
pub fn chown_tree(path: &Path, owner: &fs::Metadata) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| chown_tree(&entry?.path(), owner))?;
    }
    lchown(path, Some(owner.uid()), Some(owner.gid()))
}
