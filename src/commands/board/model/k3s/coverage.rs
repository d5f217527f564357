//! Checks that the backups carry what this k3s would need on a new card.
//!
//! `backup-incomplete` is reported while k3s runs on the store, and `member.files` cannot hold one
//! of its files, or lacks a change that is over a minute old.

use std::fs;
use std::path::Path;
use std::time::Duration;

use bramble_core::backup::{Attachment, Attachments};
use bramble_core::finding::{Finding, FindingId};
use bramble_core::host;

use super::files::{CONFIG_DIR, Configuration, ENCRYPTION_KEY, carried_key_path, is_restorable};
use super::installation::Installation;
use super::record::{K3sRecord, version_of};
use super::state::finding;

/// How long a change may take to reach the backups.
const GRACE_PERIOD: Duration = Duration::from_secs(60);

/// Compares a k3s that runs on the store with the carried files in `copy`. The server reports a
/// backup of those that fails.
pub fn check(k3s: &Installation, copy: &Path) -> Option<Finding> {
    let configuration = Configuration::read(k3s);
    if let Some(path) = configuration.missing.first() {
        let message = format!(
            "The backups lack {}, which k3s reads: it is unreadable, or beyond their limits.",
            path.display()
        );
        return Some(Finding::new(FindingId::BackupIncomplete, message));
    }
    if let Some(what) = outdated(k3s, &configuration.files, copy) {
        let message = format!(
            "The backups lack the current {what}, so k3s might not work on a new card: take a new one."
        );
        return Some(finding(FindingId::BackupIncomplete, message, "sudo bramble backup"));
    }
    let is_put_back = |path: &Path| {
        is_restorable(path, &k3s.settings.server_dir()) || k3s.settings.is_config_file(path)
    };
    let path =
        configuration.files.iter().map(Attachment::path).find(|path| !is_put_back(path))?.display();
    let message = format!(
        "On a new card, you would have to put {path} back yourself: to avoid that, keep it in {CONFIG_DIR}."
    );
    Some(Finding::new(FindingId::K3sAdvice, message))
}

/// Names something that has changed more than [`GRACE_PERIOD`] ago, and that `copy` does not have.
fn outdated(k3s: &Installation, files: &[Attachment], copy: &Path) -> Option<String> {
    let carried = Attachments::load(copy).unwrap_or_default();
    let contents = |path: &Path| carried.find(path).map(Attachment::contents);
    let modified = |path: &Path| host::modified_time(path).ok();
    let is_overdue =
        |path: &Path| modified(path).is_some_and(|time| time + GRACE_PERIOD < host::system_time());
    let key = k3s.settings.server_dir().join(ENCRYPTION_KEY);
    if is_overdue(&key) && fs::read(&key).ok().as_deref() != contents(&carried_key_path()) {
        return Some("key of the encrypted Secrets".into());
    }
    if let Some(file) = files
        .iter()
        .find(|file| contents(file.path()) != Some(file.contents()) && is_overdue(file.path()))
    {
        return Some(file.path().display().to_string());
    }
    // Running the program is expensive on a small board.
    let program = k3s.settings.program().ok()?;
    let is_newer = modified(program.as_ref()) > modified(copy) && is_overdue(program.as_ref());
    (is_newer && version_of(program) != K3sRecord::find(&carried)?.k3s_version)
        .then(|| "version of k3s".into())
}
