//! Copies the files without which Kubernetes cannot use a backup into the data directory.
//!
//! Only root can read the originals. The server reads the copy for each backup, so a change needs no restart. On another disk, the
//! copy also outlives the card together with its store.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use crate::backup::{Attachment, Attachments, Requests};
use crate::board::k3s::config::Settings;
use crate::board::service::{Unit, k3s};
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::terminal::Exit;

/// The token with which k3s encrypts its CAs in the store.
pub const K3S_TOKEN: &str = "/var/lib/rancher/k3s/server/token";
/// The password with which this node proves its name to k3s. The store has its hash.
pub const NODE_PASSWORD: &str = "/etc/rancher/node/password";
/// kubeadm's CAs, certificates and service account key.
pub const KUBEADM_PKI: &str = "/etc/kubernetes/pki";
/// With a number, the extension of a file that a restore has replaced. Such files are not carried.
pub const KEPT_EXTENSION: &str = "before-restore-";

/// `bramble-files.path` watches the same paths.
const PLACES: [&str; 3] = [K3S_TOKEN, NODE_PASSWORD, KUBEADM_PKI];
/// Marks the entries of `ETCD_BACKUP_INCLUDE` by which release 0.3.0 passed these files.
const CREDENTIAL_MARK: &str = "=backup-file-";
/// The directory levels that are searched: the PKI directory, and `etcd` within it.
const MAX_DEPTH: u8 = 2;
/// How long the files must stay unchanged. An installation writes many, and a backup for each would push the older ones out.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Updates the copy in `dirs`. Returns whether it has changed.
pub(super) fn refresh(dirs: &DataDir) -> Result<bool, Exit> {
    let copy = Attachments::load(&dirs.carried_files()).ok();
    let mut files = Vec::new();
    for place in PLACES {
        if let Some(token) = (place == K3S_TOKEN).then(moved_token).flatten() {
            files.push(Attachment::new(Path::new(place), 0o600, token)?);
            continue;
        }
        let mut paths = Vec::new();
        collect(Path::new(place), MAX_DEPTH, &mut paths)?;
        files.extend_from_slice(&Attachments::collect(&paths)?);
        // The store still needs the files of a Kubernetes that was uninstalled, or lost with the card.
        if let Some(copy) = copy.as_ref().filter(|_| paths.is_empty()) {
            files.extend(copy.iter().filter(|file| file.path().starts_with(place)).cloned());
        }
    }
    let files = Attachments::new(files)?;
    let has_changed = copy.as_ref() != Some(&files);
    if has_changed {
        files.store(&dirs.carried_files())?;
    }
    Ok(has_changed)
}

/// The token of a k3s with its own `data-dir`. It is carried under the default path, because a restore writes known paths only.
fn moved_token() -> Option<Vec<u8>> {
    let path = Settings::read(k3s::query().as_ref()).ok()?.server_dir().join("token");
    (path != Path::new(K3S_TOKEN)).then(|| fs::read(path).ok())?.filter(|token| !token.is_empty())
}

/// Updates the copy before a backup. A failure is no obstacle: a full or failing data disk is when a backup matters most.
pub fn refresh_or_warn(dirs: &DataDir) {
    if let Err(Exit { text, .. }) = refresh(dirs) {
        println_escaped!("Warning: backups may lack Kubernetes's current files: {text}");
    }
}

/// The job of `bramble-files.service`: updates the copy, and asks for a backup if it has changed. It takes no lock, because it
/// runs whenever another command starts the service.
pub fn follow_change() -> Result<(), Exit> {
    let Some(data_dir) = Unit::query()?.variable("ETCD_DATA_DIR")? else { return Ok(()) };
    let dirs = DataDir::at(Path::new(&data_dir));
    if !dirs.member.exists() {
        return Ok(());
    }
    // systemd does not watch while this runs, so the last step is always a comparison.
    while refresh(&dirs)? {
        sleep(SETTLE_TIME);
        while refresh(&dirs)? {
            sleep(SETTLE_TIME);
        }
        println_lossy!("Kubernetes's files have changed. Asking for a backup.");
        Requests::new(&dirs.member).submit()?;
    }
    Ok(())
}

/// Prints what backups carry.
pub fn report(dirs: &DataDir) {
    let copy = Attachments::load(&dirs.carried_files()).unwrap_or_default();
    let places = PLACES.into_iter().filter(|place| copy.iter().any(|file| file.path().starts_with(place)));
    match places.collect::<Vec<_>>().join(" and ").as_str() {
        "" => println_lossy!("No k3s token or kubeadm PKI was found. Backups will carry them once Kubernetes is installed."),
        places => println_lossy!("They carry {places}."),
    }
}

/// The entries of `ETCD_BACKUP_INCLUDE` that the operator has added.
pub fn other_includes(list: &str) -> String {
    list.split(',').filter(|entry| !entry.contains(CREDENTIAL_MARK)).collect::<Vec<_>>().join(",")
}

/// Appends the paths of the non-empty files at `path`, and up to `depth` levels below it.
fn collect(path: &Path, depth: u8, files: &mut Vec<PathBuf>) -> Result<(), Fault> {
    let failed = |error| Fault::io("read", path, &error);
    let metadata = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        metadata => metadata.map_err(failed)?,
    };
    if metadata.is_dir() && depth > 0 {
        return fs::read_dir(path)
            .map_err(failed)?
            .try_for_each(|entry| collect(&entry.map_err(failed)?.path(), depth - 1, files));
    }
    match path.to_str().filter(|text| metadata.is_file() && !text.contains(char::is_control)) {
        None => println_escaped!("Warning: backups cannot carry {}, because of its name, depth or type.", path.display()),
        Some(text) if text.contains(&format!(".{KEPT_EXTENSION}")) || metadata.len() == 0 => {}
        Some(_) => files.push(path.to_owned()),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn path_unit_watches_every_place() {
        let unit = include_str!("../../../systemd/bramble-files.path");
        assert!(super::PLACES.iter().all(|place| unit.contains(&format!("PathChanged={place}\n"))));
    }
}
