//! Describes this board.

use std::collections::BTreeSet;
use std::path::Path;

use bramble_core::backup::{Attachment, Attachments, SERVICE_RECORD};
use bramble_core::error::Fault;

use crate::board::machine::paths::VOLUMES_JOB;
use crate::board::model::board::Board;
use crate::board::model::description::{BackupTarget, KUBEADM_PKI, ServiceRecord};
use crate::board::model::k3s::files::{
    self, Configuration, DEFAULT_SERVER_DIR, ENCRYPTION_KEY, NODE_PASSWORD, carried_key_path,
};
use crate::board::model::k3s::installation::TOKEN;
use crate::board::model::k3s::{Installation, K3sFacts, K3sRecord, additions};
use crate::board::model::service::Service;
use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::{PASSWORD, SETTINGS, Volumes, is_repository_file};
use crate::terminal::Result;

/// The most files that k3s's record names as left out.
const MAX_NAMED_FILES: usize = 16;

/// Returns the description that follows `kept`. The store still needs the files of a Kubernetes
/// that was uninstalled or lost with the card, so those stay. `target` is the one that the backups
/// are about to get.
pub fn capture(
    board: &Board,
    kept: &[Attachment],
    target: Option<&BackupTarget>,
) -> Result<Attachments> {
    let service = board.service().ok();
    let k3s = board.k3s().ok();
    let both = k3s.zip(service);
    let facts = both.map(|(k3s, service)| K3sFacts::ask(k3s, service));
    let key = carried_key_path();
    let is_kept = |path: &Path| kept.iter().any(|file| file.path() == path);
    let mut files = read(Path::new(KUBEADM_PKI))?;
    // A service with flags of its own cannot be asked. A k3s with unreadable settings may use any
    // datastore.
    if facts
        .as_ref()
        .map_or(service.is_none() || !is_kept(Path::new(TOKEN)), K3sFacts::carries_token)
    {
        let server_dir = k3s.map_or(DEFAULT_SERVER_DIR.into(), |k3s| k3s.settings.server_dir());
        files.extend(read(Path::new(NODE_PASSWORD))?);
        files.extend(read_as(&server_dir.join("token"), Path::new(TOKEN))?);
        // A k3s that has lost the key generates another, which opens nothing.
        if !is_kept(&key) || facts.as_ref().is_some_and(K3sFacts::is_running) {
            files.extend(read_as(&server_dir.join(ENCRYPTION_KEY), &key)?);
        }
    }
    let credentials = [Path::new(TOKEN), Path::new(NODE_PASSWORD), Path::new(KUBEADM_PKI), &key];
    for place in credentials {
        if !files.iter().any(|file| file.path().starts_with(place)) {
            files.extend(kept.iter().filter(|file| file.path().starts_with(place)).cloned());
        }
    }
    let mut settings = match both.zip(facts.as_ref().map(K3sFacts::carries_settings)) {
        Some(((k3s, service), true)) => read_settings(k3s, service, kept)?,
        _ => kept.to_vec(),
    };
    settings.retain(|file| {
        !credentials
            .iter()
            .chain([&Path::new(SERVICE_RECORD)])
            .any(|place| file.path().starts_with(place))
    });
    // The volumes' repository needs these two whether k3s runs or not.
    if Path::new(PASSWORD).exists() {
        settings.retain(|file| !is_repository_file(file.path()));
        settings.extend(read(Path::new(PASSWORD))?);
        settings.extend(read(Path::new(SETTINGS))?);
    }
    files.extend(settings);
    let former = ServiceRecord::find(kept);
    let mut record = match service {
        Some(service) => ServiceRecord::of(service, target)?,
        None => former.clone(),
    };
    if Path::new(PASSWORD).exists() && K3sRecord::find(&files).is_none() {
        let own = Volumes::of(board).ok();
        // Until a new card has saved the volumes, their copies have its predecessor's name.
        let has_saved = Path::new(VOLUMES_JOB).exists() && Awaited::read().is_none();
        record.volumes_node = match (own, former.volumes_node) {
            (Some(own), earlier) if has_saved || earlier.is_none() => {
                Some(own.full_name().to_owned())
            }
            (_, earlier) => earlier,
        };
    }
    // After a restore, the cluster's other boards have yet to join.
    if record.boards.is_empty() && K3sRecord::find(&files).is_some_and(|k3s| !k3s.is_single) {
        record.boards = former.boards;
        record.board = former.board;
    }
    let BackupTarget { destination, recipients, no_encryption } = &record.backups;
    let may_lack_keys = destination.is_some() && recipients.is_empty() && !no_encryption;
    record.is_k3s_server = may_lack_keys && K3sRecord::find(&files).is_some();
    files.extend(record.to_file()?);
    Ok(Attachments::new(files)?)
}

fn read_settings(
    k3s: &Installation,
    service: &Service,
    kept: &[Attachment],
) -> Result<Vec<Attachment>> {
    let Configuration { mut files, missing, skipped } = Configuration::read(k3s);
    let mut record = K3sRecord::of(k3s, service);
    // The program may time out on a busy board, or be in the middle of its replacement.
    record.k3s_version = record.k3s_version.or_else(|| K3sRecord::find(kept)?.k3s_version);
    let mut left_out = [missing, skipped, additions::left_out(&record.server_dir)].concat();
    left_out.retain(|path| files.iter().all(|file| file.path() != path));
    record
        .left_out
        .extend(left_out.iter().take(MAX_NAMED_FILES).map(|path| path.display().to_string()));
    let further_dirs =
        BTreeSet::from_iter(left_out.iter().skip(MAX_NAMED_FILES).filter_map(|path| path.parent()));
    record.left_out.extend(
        further_dirs
            .iter()
            .take(MAX_NAMED_FILES)
            .map(|dir| format!("more files in {}", dir.display())),
    );
    if record.k3s_version.is_none() {
        record.left_out.push("INSTALL_K3S_VERSION".into());
    }
    files.push(record.to_file()?);
    Ok(files)
}

fn read(place: &Path) -> Result<Vec<Attachment>, Fault> {
    let (paths, others): (Vec<_>, Vec<_>) = files::list(place)?
        .into_iter()
        .partition(|path| path.to_str().is_some_and(|text| !text.contains(char::is_control)));
    for path in others {
        println_escaped!("Warning: backups cannot carry {}, because of its name.", path.display());
    }
    Ok(Attachments::collect(&paths)?.to_vec())
}

/// The file at `source`, under another path.
fn read_as(source: &Path, path: &Path) -> Result<Option<Attachment>, Fault> {
    read(source)?
        .first()
        .map(|file| Attachment::new(path, file.mode(), file.contents().to_vec()))
        .transpose()
}
