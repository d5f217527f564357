//! The new data directory, and the settings that point the service at it.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use bramble_core::backup::{check_responds, chown_tree};
use bramble_core::data_dir::DataDir;
use bramble_core::error::{Fault, IoContext as _};
use bramble_core::escape::shell_word;
use bramble_core::host::Mount;
use bramble_core::pending_file::{parent, sync_dir};

use crate::board::machine::access::{self, UNUSABLE, check_value, unit_text};
use crate::board::machine::disks::STORE_SUBDIRECTORY;
use crate::board::machine::folder;
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::{
    DEFAULT_DATA_DIR, DISK_DROP_IN, DISK_VARIABLES, LAZYTIME_DROP_IN,
};
use crate::board::model::board::Board;
use crate::board::model::lockout;
use crate::board::model::service::{Service, reload_units};
use crate::board::steps::service::ensure_user;
use crate::terminal::{CommandError, Result, failure};

const NOTICE: &str = "# Written by `bramble disk`, which overwrites changes.";
/// File systems without owners, or without renames that survive a power cut.
const UNSUITABLE: [&str; 6] = ["vfat", "msdos", "exfat", "ntfs", "ntfs3", "fuseblk"];

/// A data directory, which may not exist yet.
pub struct StoreDir {
    pub dir: PathBuf,
    /// The directory whose store counts as this place's: `dir`, or its parent if the disk was once
    /// mounted as the data directory.
    pub found: PathBuf,
    /// `None` for the package's own directory.
    mount: Option<Mount>,
}

impl StoreDir {
    /// The place that the operator means by `given`.
    pub fn resolve(given: &Path) -> Result<StoreDir> {
        let default = Path::new(DEFAULT_DATA_DIR);
        // This also triggers an automount, whose file system the table of mounts lacks until then.
        check_responds(given)?;
        let path = fs::canonicalize(given).map_err(|error| {
            CommandError::from(Fault::io("open", given, &error)).remedy("Mount the disk first")
        })?;
        if fs::canonicalize(default).is_ok_and(|default| default == path) {
            return Ok(StoreDir { dir: default.into(), found: default.into(), mount: None });
        }
        let mount = suitable_mount(&path)?;
        let dir = if path.ends_with(STORE_SUBDIRECTORY) && path != mount.point {
            path
        } else {
            path.join(STORE_SUBDIRECTORY)
        };
        let has_store = |dir: &Path| DataDir::at(dir).snap.is_dir();
        let found = if !has_store(&dir) && has_store(parent(&dir)) { parent(&dir) } else { &dir }
            .to_owned();
        access::check_can_enter(parent(&found))?;
        Ok(StoreDir { dir, found, mount: Some(mount) })
    }

    /// Whether this is the directory `other`, by whatever path.
    pub fn is(&self, other: &Path) -> bool {
        let inode = |path: &Path| fs::metadata(path).ok().map(|dir| (dir.dev(), dir.ino()));
        inode(other).is_some_and(|other| inode(&self.found) == Some(other))
    }

    /// The warnings if a reboot may not mount the disk, or k3s may close it.
    pub fn warnings(&self, board: &Board) -> Result<Vec<String>> {
        let Some(Mount { point, .. }) = &self.mount else { return Ok(Vec::new()) };
        let is_listed =
            Mounts::configured()?.holding(point).is_some_and(|listed| listed.point == *point);
        let unlisted = (!is_listed).then(|| format!(
            "Warning: /etc/fstab does not list {}. After a reboot, the service waits until it is mounted.", point.display()
        ));
        Ok(unlisted.into_iter().chain(lockout::warning(&self.dir, board)).collect())
    }

    /// Creates the directory, and moves a store from the top of the disk into it.
    pub fn create(&self) -> Result<()> {
        folder::create_dir(&self.dir, 0o700)?;
        if self.found == self.dir {
            return Ok(());
        }
        // systemd has made the top of the disk private.
        let opened = chown(&self.found, Some(0), Some(0))
            .and_then(|()| fs::set_permissions(&self.found, Permissions::from_mode(0o755)));
        opened.at("change the owner and mode of", &self.found)?;
        let entries = |dirs: DataDir| [dirs.carried_files(), dirs.restore_record(), dirs.member];
        for (from, to) in
            entries(DataDir::at(&self.found)).iter().zip(entries(DataDir::at(&self.dir)))
        {
            if from.exists() {
                fs::rename(from, to).at("move", from)?;
            }
        }
        Ok(sync_dir(&self.dir).and_then(|()| sync_dir(&self.found))?)
    }

    /// Gives the directory's contents to the service's user, whose id may differ from card to card.
    pub fn give_to_service(&self) -> Result<()> {
        // systemd chooses the owner of its own directory.
        let owner = self.mount.as_ref().map(|_| ensure_user(None)).transpose()?;
        let give = || {
            chown(&self.dir, owner.map(|owner| owner.user), owner.map(|owner| owner.group))?;
            chown_tree(&self.dir.canonicalize()?, &self.dir.metadata()?)?;
            // After a power cut, the settings must not name a directory that the service cannot write.
            io::Result::Ok(rustix::fs::syncfs(File::open(&self.dir)?)?)
        };
        Ok(give().at("change the owner of", &self.dir)?)
    }

    /// Makes this the service's data directory.
    pub fn configure(&self, service: &Service) -> Result<()> {
        let path = unit_text(&self.dir);
        let unit = format!("{NOTICE}\n[Unit]\nRequiresMountsFor=\"{path}\"\n");
        let mut settings = format!("{unit}\n[Service]\nEnvironmentFile=-{DISK_VARIABLES}\n");
        if self.mount.is_some() {
            settings += &format!(
                "ReadWritePaths=\"-{path}\"\n# Without the disk, systemd tries again instead of starting an empty store.\n\
                 ExecStartPre=test -d ${{ETCD_DATA_DIR}}\n\
                 # systemd opens this outside the sandbox, where it keeps an idle automount from expiring.\n\
                 StandardInput=file:{}\n",
                self.dir.to_string_lossy().replace('%', "%%")
            );
        }
        folder::write(LAZYTIME_DROP_IN, &unit)?;
        folder::write(DISK_DROP_IN, &settings)?;
        reload_units()?;
        // systemd reads this file at each start, so it switches the directory in one step.
        folder::write(
            DISK_VARIABLES,
            &format!("{NOTICE}\nETCD_DATA_DIR='{}'\n", self.dir.display()),
        )?;
        service.renew_lazytime();
        Ok(())
    }
}

fn suitable_mount(path: &Path) -> Result<Mount> {
    check_value(&path.to_string_lossy(), "the directory's path")?;
    let word = shell_word(path);
    let is_hidden = UNUSABLE.iter().chain(&[DEFAULT_DATA_DIR]).any(|dir| path.starts_with(dir));
    Err(failure(match Mounts::current()?.holding(path) {
        _ if !path.is_dir() => {
            format!("{word} is not a directory: mount the disk, and name its mount point")
        }
        _ if is_hidden => {
            format!("the service cannot keep its store in {word}: mount the disk below /mnt")
        }
        None => format!("no disk is mounted at {word}: mount it first"),
        Some(mount) if mount.is_remote() || UNSUITABLE.contains(&mount.kind.as_str()) => {
            format!(
                "{word} is on {}, and the store needs a local Linux file system such as ext4",
                mount.kind
            )
        }
        Some(mount) => return Ok(mount.clone()),
    }))
}
