//! Chooses the directory for backups, and gives it to the service's user.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, lchown};
use std::path::{Path, PathBuf};

use bramble_core::backup::{
    BackupFile, Defect, Destination, PROBE_SUFFIX, SUBDIRECTORY, access_path, check_responds,
    find_defects, is_foreign_metadata, log_name,
};
use bramble_core::config::Config;
use bramble_core::error::{Fault, IoContext as _};
use bramble_core::host::{Disk as _, Mount, OsDisk, Owner};
use bramble_core::pending_file::{parent, sync_dir};

use crate::board::machine::access::{self, UNUSABLE, check_value};
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::DEFAULT_BACKUP_DIR;
use crate::board::model::volumes::repository;
use crate::board::steps::service::ensure_user;
use crate::terminal::{CommandError, Result, failure};

/// The absolute path of `given`, or of a subdirectory of it, for the backups of the service with
/// `config`. It may not exist yet.
pub fn choose(given: &Path, config: &Config, mounts: &Mounts) -> Result<PathBuf> {
    let path = resolve(given)?;
    if fs::canonicalize(DEFAULT_BACKUP_DIR).is_ok_and(|default| path == default) {
        return Ok(DEFAULT_BACKUP_DIR.into());
    }
    let own = config
        .wal_dir
        .iter()
        .chain([&config.data_dir])
        .filter_map(|dir| fs::canonicalize(dir).ok());
    if let Some(dir) = own.chain(UNUSABLE.map(PathBuf::from)).find(|dir| path.starts_with(dir)) {
        return Err(failure(format!("the service cannot keep backups below {}", dir.display()))
            .hint("use a directory below /mnt"));
    }
    check_value(&path.to_string_lossy(), "the directory's path")?;
    // Under a missing mount, a missing subdirectory makes backups fail instead of filling the card.
    let dir = if is_dedicated(&path, mounts)? { path } else { path.join(SUBDIRECTORY) };
    // On the disk itself, the mount options may give the service's user access once that exists.
    access::check_can_enter(parent(mounts.holding(&dir).map_or(&dir, |mount| &mount.point)))?;
    Ok(dir)
}

/// The defects that backups in `dir` would have. For plain ones, an empty file shows which owner
/// and mode they would get.
pub fn predict_defects(dir: &Path, is_encrypted: bool, mounts: &Mounts) -> Result<Vec<Defect>> {
    check_responds(dir)?;
    let existing = if dir.exists() { dir } else { parent(dir) };
    let probe = if is_encrypted { None } else { tempfile::NamedTempFile::new_in(existing).ok() };
    // A share may give root's files another owner than the service's, so only their mode counts
    // there.
    let is_share = mounts.above(dir).any(Mount::is_remote);
    let owner = if is_share {
        probe.as_ref().and_then(|file| Owner::of(file.path()))
    } else {
        access::find_user()
    };
    let owner = owner.unwrap_or(Owner { user: 0, group: 0 });
    Ok(find_defects(dir, &Vec::from_iter(probe.iter().map(|file| file.path().to_owned())), owner))
}

/// Creates `dir` if it is missing, and gives it to the service's user. `members` are the names that
/// this board has had.
pub fn prepare(dir: &Path, members: &[&str], mounts: &Mounts) -> Result<()> {
    if dir == Path::new(DEFAULT_BACKUP_DIR) {
        return Ok(());
    }
    check_responds(dir)?;
    let is_share = mounts.above(dir).any(Mount::is_remote);
    // A share may not let root change the owner, so a new card's user takes the old id.
    let owner = ensure_user(if is_share { Owner::of(dir).map(|owner| owner.user) } else { None })?;
    if !dir.exists() {
        create(dir, owner).map_err(|error| {
            CommandError::from(Fault::io("create", dir, &error)).remedy(advice(dir, owner))
        })?;
        return Ok(owner.act_or_root(|| sync_dir(parent(dir)))?);
    }
    let backups = Destination::Directory(dir.to_owned()).backups()?;
    let is_own = |file: &BackupFile| members.iter().any(|member| file.is_of(member));
    for backup in backups.iter().filter(|file| is_own(file)) {
        let log = dir.join(log_name(backup));
        let pieces =
            if log.is_symlink() { Vec::new() } else { OsDisk.list(&log).unwrap_or_default() };
        for piece in &pieces {
            give(&log.join(piece), owner);
        }
        give(&log, owner);
        give(&dir.join(&backup.name), owner);
    }
    // Another board may still write to a share, as its present owner.
    if !is_share || backups.iter().all(is_own) {
        give(dir, owner);
    }
    Ok(())
}

/// Removes `dir` if it is empty.
pub fn remove_empty(dir: &Path) {
    _ = access_path(dir, |dir| fs::remove_dir(dir));
}

/// Sentences for the error of a backup to `dir`, if the directory does not belong to the service's
/// user.
pub fn ownership_advice(dir: &Path) -> Option<String> {
    check_responds(dir).ok()?;
    let owner = access::find_user()?;
    (dir != Path::new(DEFAULT_BACKUP_DIR) && Owner::of(dir)?.user != owner.user)
        .then(|| advice(dir, owner))
}

fn advice(dir: &Path, owner: Owner) -> String {
    format!(
        "{} must belong to the user bramble, whose id is {}. With NFS and root_squash, set that owner on the server. Mount FAT and \
         SMB with uid=bramble. If another board uses the directory, name a new one",
        dir.display(),
        owner.user
    )
}

/// The service's user tries first: with `root_squash`, root's directory would belong to `nobody`
/// for good.
fn create(dir: &Path, owner: Owner) -> io::Result<()> {
    owner.act_or_root(|| DirBuilder::new().mode(0o700).create(dir))?;
    give(dir, owner);
    Ok(())
}

fn give(path: &Path, owner: Owner) {
    // FAT and SMB refuse, and take the owner from their mount options. The first backup shows
    // whether those suffice.
    _ = lchown(path, Some(owner.user), Some(owner.group));
}

/// Resolves links in `given`, of which only the last component may be missing.
fn resolve(given: &Path) -> Result<PathBuf> {
    let within_parent = || Some(fs::canonicalize(parent(given)).ok()?.join(given.file_name()?));
    let path = fs::canonicalize(given).ok().or_else(within_parent);
    path.ok_or_else(|| {
        failure(format!("{} does not exist", parent(given).display()))
            .hint("mount its disk, or correct the path")
    })
}

/// Whether the service may own `dir`: it is missing, it has backups and nothing else, or it is an
/// empty [`SUBDIRECTORY`].
fn is_dedicated(dir: &Path, mounts: &Mounts) -> Result<bool> {
    let names = match access_path(dir, |dir| OsDisk.list(dir)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(true),
        names => names.at("list", dir)?,
    };
    let logs: Vec<String> = names
        .iter()
        .filter_map(|name| BackupFile::parse(name, 0))
        .map(|backup| log_name(&backup))
        .collect();
    let has_backups = !logs.is_empty();
    // Partial files and conflicting copies have a further suffix. A power cut can leave a probe.
    let is_related = |name: &str| {
        name.contains(".db")
            || name.contains(PROBE_SUFFIX)
            || name == repository::DIR_NAME && has_backups
            || logs.iter().any(|log| name.starts_with(log.trim_end_matches(".log")))
    };
    let has_other_files = names.iter().any(|name| !is_related(name) && !is_foreign_metadata(name));
    let is_named_so =
        dir.ends_with(SUBDIRECTORY) && mounts.holding(dir).is_none_or(|mount| mount.point != dir);
    Ok(has_backups && is_named_so || !has_other_files && (has_backups || is_named_so))
}
