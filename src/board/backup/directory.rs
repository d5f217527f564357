//! Makes a directory writable for the service.
//!
//! Outside its state directories, a dynamic user cannot own files, because its id may change. systemd uses a fixed user named
//! `bramble` instead if there is one, and gives it the state directories at the next start.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use super::settings::{DEFAULT_DIR, check_value};
use crate::backup::{BackupFile, Destination, parent, sync_dir};
use crate::config::Config;
use crate::error::Fault;
use crate::terminal::Exit;

/// The directory for backups within one that is a mount point or has other uses.
pub const SUBDIRECTORY: &str = "bramble";

const USER: &str = "bramble";
/// Directories that the unit's sandbox hides, or that a reboot empties.
const UNUSABLE: [&str; 7] = ["/home", "/root", "/run", "/dev", "/tmp", "/var/tmp", "/var/lib/private"];

/// Prepares `given`, or a subdirectory of it, for the backups of the service with `config`. Returns its absolute path.
pub fn prepare(given: &Path, config: &Config) -> Result<PathBuf, Exit> {
    let path = resolve(given)?;
    if fs::canonicalize(DEFAULT_DIR).is_ok_and(|default| path == default) {
        return Ok(DEFAULT_DIR.into());
    }
    let own = config.wal_dir.iter().chain([&config.data_dir]).filter_map(|dir| fs::canonicalize(dir).ok());
    if let Some(dir) = own.chain(UNUSABLE.map(PathBuf::from)).find(|dir| path.starts_with(dir)) {
        return Err(Exit::error(format!("the service cannot keep backups below {}: use a directory below /mnt", dir.display())));
    }
    check_value(&path.to_string_lossy(), "the directory's path")?;
    // Under a missing mount, a missing subdirectory makes backups fail instead of filling the card.
    let dir = if is_dedicated(&path)? { path } else { path.join(SUBDIRECTORY) };
    match DirBuilder::new().mode(0o700).create(&dir) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(Fault::io("create", &dir, &error).into()),
        _ => sync_dir(parent(&dir))?,
    }
    give_to_service(&dir, &config.name)?;
    Ok(dir)
}

/// Whether two existing paths are on one file system.
pub fn is_on_same_device(one: &Path, other: &Path) -> bool {
    let device = |path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    device(one) == device(other)
}

/// Resolves links in `given`, of which only the last component may be missing.
fn resolve(given: &Path) -> Result<PathBuf, Exit> {
    let within_parent = || Some(fs::canonicalize(parent(given)).ok()?.join(given.file_name()?));
    let path = fs::canonicalize(given).ok().or_else(within_parent);
    path.ok_or_else(|| Exit::error(format!("{} does not exist: mount or create it", parent(given).display())))
}

/// Whether the service may own `dir`: it is missing, it has backups and nothing else, or it is an empty [`SUBDIRECTORY`].
fn is_dedicated(dir: &Path) -> Result<bool, Exit> {
    let mut entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(true),
        entries => entries.map_err(|error| Fault::io("list", dir, &error))?.flatten(),
    };
    // Partial files have a further suffix.
    let has_other_files = entries.any(|entry| !entry.file_name().to_string_lossy().contains(".db"));
    let has_backups = !Destination::Directory(dir.to_owned()).backups()?.is_empty();
    let is_named_so = dir.ends_with(SUBDIRECTORY) && is_on_same_device(dir, parent(dir));
    Ok(has_backups && is_named_so || !has_other_files && (has_backups || is_named_so))
}

/// Gives `dir` and the backups of `member` in it to the service's user. On a new card, that user may have another id.
fn give_to_service(dir: &Path, member: &str) -> Result<(), Exit> {
    let (user, group) = fixed_user()?;
    let backups = Destination::Directory(dir.to_owned()).backups()?;
    let (own, others): (Vec<BackupFile>, Vec<BackupFile>) = backups.into_iter().partition(|file| file.is_of(member));
    // Another board may still write to a shared directory, as its present owner.
    let unshared = others.is_empty().then(|| dir.to_owned());
    for path in own.iter().map(|file| dir.join(&file.name)).chain(unshared) {
        // FAT and SMB refuse, and take the owner from their mount options. The first backup shows whether those suffice.
        _ = lchown(path, Some(user), Some(group));
    }
    Ok(())
}

/// The user and group ids of [`USER`], which is created if it is missing.
fn fixed_user() -> Result<(u32, u32), Exit> {
    let id = |flag| Ok::<_, Exit>(String::from_utf8_lossy(&run("id", &[flag, USER])?.stdout).trim().parse::<u32>().ok());
    if id("-u")?.is_none() {
        let flags =
            ["--system", "--user-group", "--no-create-home", "--home-dir=/nonexistent", "--shell=/usr/sbin/nologin", USER];
        let output = run("useradd", &flags)?;
        if !output.status.success() {
            return Err(Exit::error(format!(
                "cannot create the user {USER}: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            )));
        }
        println_lossy!("Created the system user {USER}, which owns the backups.");
    }
    id("-u")?.zip(id("-g")?).ok_or_else(|| Exit::error(format!("cannot find the ids of the user {USER}")))
}

fn run(program: &str, args: &[&str]) -> Result<Output, Exit> {
    // Without this documented switch of nss-systemd, the running service's dynamic user would count as an existing one.
    let output = Command::new(program).args(args).env("SYSTEMD_NSS_DYNAMIC_BYPASS", "1").stdin(Stdio::null()).output();
    output.map_err(|error| Exit::error(format!("cannot run {program}: {error}")))
}
