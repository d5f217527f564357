//! Copies the files without which Kubernetes cannot use a backup into the data directory.
//!
//! Only root can read the originals. The server reads the copy for each backup, so a change needs no restart. On another disk, the
//! copy also outlives the card together with its store.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::backup::{Attachment, Attachments, Requests};
use crate::board::k3s::model::datastore::place_tombstone;
use crate::board::k3s::model::installation::TOKEN as K3S_TOKEN;
use crate::board::k3s::model::{Assessment, Installation, K3sFacts, K3sRecord, record, report};
use crate::board::machine::service::{Service, Unit, k3s};
use crate::board::operation::pending;
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::terminal::Result;

/// The directory of k3s's configuration.
pub const K3S_CONFIG: &str = "/etc/rancher/k3s";
/// The password with which this node proves its name to k3s. The store has its hash.
pub const NODE_PASSWORD: &str = "/etc/rancher/node/password";
/// kubeadm's CAs, certificates and service account key.
pub const KUBEADM_PKI: &str = "/etc/kubernetes/pki";
/// With a number, the extension of a file that a restore has replaced. Such files are not carried.
pub const KEPT_EXTENSION: &str = "before-restore-";

/// `bramble-files.path` watches the same paths.
const PLACES: [&str; 4] = [K3S_TOKEN, NODE_PASSWORD, K3S_CONFIG, KUBEADM_PKI];
/// Marks the entries of `ETCD_BACKUP_INCLUDE` by which release 0.3.0 passed these files.
const CREDENTIAL_MARK: &str = "=backup-file-";
/// The directory levels that are searched: the PKI directory, and `etcd` within it.
const MAX_DEPTH: u8 = 2;
/// How long the files must stay unchanged. An installation writes many, and a backup for each would push the older ones out.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How long an unsettled k3s is awaited. After that, the timer takes over.
const K3S_TIMEOUT: Duration = Duration::from_secs(60);
/// The limits on k3s's configuration files, which must leave room for its token.
const MAX_CONFIG_FILES: usize = 64;
const MAX_CONFIG_BYTES: usize = 256 << 10;

/// Whether a carried file is part of k3s's settings.
fn is_k3s_setting(path: &Path) -> bool {
    !path.starts_with(KUBEADM_PKI) && path != Path::new(K3S_TOKEN) && path != Path::new(NODE_PASSWORD)
}

/// Updates the copy in `dirs`. Returns whether the change calls for a backup. An edit of k3s's settings does not: it waits for the
/// next one, so that an evening of edits pushes no backup out.
pub(super) fn refresh(dirs: &DataDir) -> Result<bool> {
    let copy = Attachments::load(&dirs.carried_files()).ok();
    let kept = copy.clone().unwrap_or_default();
    let service = Service::inspect().ok();
    let k3s = Installation::read().ok();
    let board = k3s.as_ref().zip(service.as_ref());
    let facts = board.map(|(k3s, service)| K3sFacts::ask(k3s, service));
    let mut files = read_place(Path::new(KUBEADM_PKI))?;
    // A service with flags of its own cannot be asked. A k3s with unreadable settings may use any datastore.
    if facts.as_ref().map_or(service.is_none() || kept.is_empty(), K3sFacts::carries_token) {
        files.extend(read_place(Path::new(NODE_PASSWORD))?);
        for token in read_place(&k3s.as_ref().map_or(K3S_TOKEN.into(), Installation::token_path))? {
            files.push(Attachment::new(Path::new(K3S_TOKEN), token.mode(), token.contents().to_vec())?);
        }
    }
    // The store still needs the files of a Kubernetes that was uninstalled, or lost with the card.
    for place in [K3S_TOKEN, NODE_PASSWORD, KUBEADM_PKI] {
        if !files.iter().any(|file| file.path().starts_with(place)) {
            files.extend(kept.iter().filter(|file| file.path().starts_with(place)).cloned());
        }
    }
    match board.zip(facts.as_ref().map(K3sFacts::carries_settings)) {
        Some(((k3s, service), true)) => {
            files.extend(read_settings(k3s)?.into_iter().chain([K3sRecord::of(k3s, service).to_file()?]))
        }
        _ => files.extend(kept.iter().filter(|file| is_k3s_setting(file.path())).cloned()),
    }
    let files = Attachments::new(files)?;
    // A restore or a switch may have replaced the copy, and the store, meanwhile.
    if copy.as_ref() != Some(&files) && Attachments::load(&dirs.carried_files()).ok() == copy {
        files.store(&dirs.carried_files())?;
    }
    let essentials = |files: &Attachments| {
        let credentials: Vec<Attachment> = files.iter().filter(|file| !is_k3s_setting(file.path())).cloned().collect();
        (credentials, files.find(Path::new(record::PATH)).is_some())
    };
    Ok(copy.as_ref().map(essentials) != Some(essentials(&files)))
}

fn read_place(place: &Path) -> Result<Vec<Attachment>, Fault> {
    let mut paths = Vec::new();
    collect(place, MAX_DEPTH, &mut paths)?;
    Ok(Attachments::collect(&paths)?.to_vec())
}

/// k3s's configuration files, and those beside them, such as `registries.yaml`. Of Bramble's drop-in, only the operator's lines.
fn read_settings(k3s: &Installation) -> Result<Vec<Attachment>, Fault> {
    let mut paths = Vec::new();
    for place in [&k3s.settings.main_file, &k3s.settings.drop_in_dir, Path::new(K3S_CONFIG)] {
        // A file that vanishes meanwhile must not keep the token from being carried.
        _ = collect(place, MAX_DEPTH, &mut paths);
    }
    // k3s writes the administrator's kubeconfig anew at each start.
    paths.retain(|path| *path != k3s.drop_in.path && *path != Path::new(K3S_CONFIG).join("k3s.yaml"));
    let mut files: Vec<Attachment> = Vec::new();
    let additions = k3s.drop_in.without_datastore().config;
    if !additions.trim().is_empty() {
        files.push(Attachment::new(&k3s.drop_in.path, 0o600, additions.into())?);
    }
    for path in paths {
        let room = MAX_CONFIG_BYTES.saturating_sub(files.iter().map(|file| file.contents().len()).sum());
        match Attachments::collect(std::slice::from_ref(&path)).as_deref() {
            Ok([file]) if files.iter().any(|known| known.path() == file.path()) => {}
            Ok([file]) if file.contents().len() <= room && files.len() < MAX_CONFIG_FILES => files.push(file.clone()),
            _ => println_escaped!("Warning: backups cannot carry {}: it is unreadable, or beyond their limits.", path.display()),
        }
    }
    Ok(files)
}

/// Updates the copy before a backup. A failure is no obstacle: a full or failing data disk is when a backup matters most.
pub fn refresh_or_warn(dirs: &DataDir) {
    if let Err(error) = refresh(dirs) {
        println_escaped!("Warning: backups may lack Kubernetes's current files: {error}");
    }
}

/// The job of `bramble-files.service`: updates the copy and the reports for the status, and asks for a backup if one is due. It takes no
/// lock, because it runs whenever another command starts the service.
pub fn follow_change() -> Result<()> {
    let Some(data_dir) = Unit::query()?.variable("ETCD_DATA_DIR")? else { return Ok(()) };
    let dirs = DataDir::at(Path::new(&data_dir));
    if !dirs.member.exists() {
        return Ok(());
    }
    pending::publish();
    let start = Instant::now();
    let mut is_due = false;
    // systemd does not watch while this runs, so the last step is always a comparison.
    loop {
        let is_unsettled = is_k3s_unsettled() && start.elapsed() < K3S_TIMEOUT;
        protect_new_server();
        let report = report::publish();
        let has_changed = refresh(&dirs)?;
        if is_due && !has_changed {
            println_lossy!("Kubernetes's files have changed. Asking for a backup.");
            Requests::new(&dirs.member).submit()?;
        } else if has_changed || is_unsettled {
            sleep(SETTLE_TIME);
        } else if report::publish() == report {
            return Ok(());
        }
        is_due = has_changed;
    }
}

/// Completes a switch that has preceded k3s's installation.
fn protect_new_server() {
    let (Ok(k3s), Ok(service)) = (Installation::read(), Service::inspect()) else { return };
    let database = k3s.sqlite_path();
    let is_switched = |facts: K3sFacts| facts.runs_on_store() && facts.has_server_settings && facts.unfinished.is_none();
    if database.symlink_metadata().is_err()
        && is_switched(K3sFacts::ask(&k3s, &service))
        && let Err(fault) = place_tombstone(&database)
    {
        println_escaped!("Warning: {fault}");
    }
}

/// Whether k3s's state is about to change without a change of its files: it becomes ready after it has written its token, and a
/// rotation writes the token before the store.
fn is_k3s_unsettled() -> bool {
    Assessment::take().ok().and_then(|assessment| assessment.facts).is_some_and(|facts| {
        facts.is_installed() && k3s::query().is_some_and(|unit| unit.is_starting())
            || facts.runs_on_store() && !facts.carries_token()
    })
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
