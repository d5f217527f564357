//! Keeps a snapshot of the store in k3s's `server/db`. k3s's manual tells owners to copy that
//! directory, and such a job must go on saving the cluster after a switch.
//!
//! | The snapshot is renewed | By |
//! |---|---|
//! | When k3s is stopped, also at shutdown | `ExecStopPost=` in the package's drop-in of `k3s.service` |
//! | Within an hour of a change to an object | `bramble-files.timer` |
//! | After each full backup, and every 13 hours while backups fail or are off | The same |
//!
//! An idle Kubernetes thus causes only the writes of the last row. The snapshot comes from the member,
//! so it needs no access to the destination. A link to the backup would spare one write, but would
//! give the owner's job the carried keys, which k3s's own database never had. The snapshot is
//! encrypted if the backups are.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::backup::{
    Compression, Destination, Encoding, K3S_COPIES, Ledger, Recipient, SnapshotWriter, Target,
    Verifier, is_missing, save,
};
use bramble_core::error::Fault;
use bramble_core::finding::Finding;
use bramble_core::go::format_bytes;
use bramble_core::host::{free_bytes, system_time};
use bramble_core::pb::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use bramble_core::pending_file::parent;

use super::objects;
use crate::board::machine::paths::{DEFAULT_BACKUP_DIR, K3S_COPY_ERROR};
use crate::board::machine::store::open_stopped;
use crate::board::machine::{disks, folder};
use crate::board::model::k3s::installation::Activity;
use crate::board::model::k3s::{Installation, K3sFacts, Role, Settings, State, StoreKind, state};
use crate::board::model::remote::membership::describe;
use crate::board::model::remote::probe;
use crate::board::model::service::{Service, Unit, k3s};
use crate::client::{Client, Method, block_on, timeout_after};
use crate::terminal::{Result, failure};

/// The file that explains the snapshot, and names the backup after which it was taken.
const NOTE: &str = "bramble-backup.txt";
/// Starts the note's last line, which has the digest of the snapshot's objects.
const DIGEST_LABEL: &str = "Objects: ";
/// The age from which a changed object renews the snapshot. It leaves two runs of the timer to the
/// hour.
const MAX_LAG: Duration = Duration::from_mins(50);
/// The age at which the snapshot is renewed without a new backup. It exceeds the default interval,
/// so that the schedule causes only one write.
const MAX_AGE: Duration = Duration::from_hours(13);
/// The free space that the snapshot leaves, in bytes.
const RESERVED_BYTES: u64 = 64 << 20;
/// The time limit for a member whose disk hangs.
const TIMEOUT: Duration = Duration::from_mins(30);

/// Why the snapshot may need a renewal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occasion {
    Routine,
    /// The owner's job may copy it next.
    K3sHasStopped,
}

/// Renews the snapshot if it is due. After a failure, the previous one stays, and the status warns.
pub fn refresh_or_warn(service: &Service) {
    refresh_and_record(service, Occasion::Routine);
}

/// Like [`refresh_or_warn`], at the end of k3s's process. A k3s that keeps crashing would wear the
/// card, so only a requested stop counts.
pub fn refresh_after_exit(service: &Service) {
    if k3s::has_stop_job() {
        refresh_and_record(service, Occasion::K3sHasStopped);
    }
}

fn refresh_and_record(service: &Service, occasion: Occasion) {
    let server = running_server();
    let Err(error) = refresh(service, occasion) else {
        _ = folder::remove_unsynced(K3S_COPY_ERROR);
        return;
    };
    println_escaped!("Warning: cannot renew the backup in k3s's server/db: {error}");
    // A restart only interrupts the renewal, which the timer repeats.
    if occasion == Occasion::K3sHasStopped || server.is_some() && running_server() == server {
        _ = folder::write_private(K3S_COPY_ERROR, &error.to_string());
    }
}

/// k3s's `server/db`, if it has a snapshot and the board knows of no other saved state, as after the
/// owner has unpacked k3s's directories on a new card.
pub fn only_saved_state(service: &Service) -> Option<PathBuf> {
    let dir = Installation::read().ok()?.settings.server_dir().join("db");
    let has_no_backups = || {
        let default = Path::new(DEFAULT_BACKUP_DIR);
        is_missing(default)
            || Destination::Directory(default.into()).backups().is_ok_and(|all| all.is_empty())
    };
    let is_only = K3S_COPIES.iter().any(|name| dir.join(name).is_file())
        && !service.has_other_destination()
        && has_no_backups()
        && disks::with_store().is_none()
        && matches!(disks::newest_backup(|_| true), Ok(None));
    is_only.then_some(dir)
}

/// The process id of the service, while it serves.
fn running_server() -> Option<String> {
    let unit = Unit::query().ok()?;
    unit.is_running().then(|| unit.property("MainPID").to_owned())
}

/// The warning while the snapshot cannot be renewed, because the owner's job then copies an old one.
pub fn finding() -> Option<Finding> {
    let cause = folder::read(K3S_COPY_ERROR).ok()?;
    let message = format!("The backup in k3s's server/db cannot be renewed: {cause}.");
    Some(state::finding("backup-incomplete", message, "sudo bramble backup"))
}

/// Removes the snapshot, once k3s has its own datastore again.
pub fn remove(settings: &Settings) -> Result<()> {
    let dir = settings.server_dir().join("db");
    K3S_COPIES.iter().chain(&[NOTE]).try_for_each(|name| folder::remove(dir.join(name)))
}

fn refresh(service: &Service, occasion: Occasion) -> Result<()> {
    // The status reports settings that cannot be read.
    let Ok(k3s) = Installation::read() else { return Ok(()) };
    let dir = k3s.settings.server_dir().join("db");
    let Ok(lock) = File::open(k3s.settings.server_dir()) else { return Ok(()) };
    // A command and `bramble-files.service` can get here together.
    lock.lock().map_err(|error| Fault::io("lock", &dir, &error))?;
    let [plain, encrypted] = K3S_COPIES.map(|name| dir.join(name));
    let (path, outdated) =
        if service.recipients().is_empty() { (plain, encrypted) } else { (encrypted, plain) };
    let note = note(service);
    if occasion == Occasion::Routine && !is_due(service, &k3s, &path, &note)? {
        return Ok(());
    }
    // A store that has lost the cluster must not replace its snapshot.
    let facts = K3sFacts::ask(&k3s, service);
    if State::of(&facts) != State::Switched || facts.store.kind == StoreKind::Empty {
        return Ok(());
    }
    // k3s does not create it on a new card.
    if !dir.exists() {
        folder::create_dir(&dir, 0o700)?;
    }
    let digest = if occasion == Occasion::K3sHasStopped && service.found.is_stopped() {
        save_stopped(service, &path)?;
        None
    } else {
        let before = objects::digest(service)?;
        save_running(service, &path)?;
        (objects::digest(service)? == before).then_some(before)
    };
    folder::remove(outdated)?;
    let digest = digest.as_deref().unwrap_or("unknown");
    folder::write_private(dir.join(NOTE), &format!("{note}{DIGEST_LABEL}{digest}\n"))
}

/// Whether the snapshot at `path` needs a renewal. The next one would have this `note`.
fn is_due(service: &Service, k3s: &Installation, path: &Path, note: &str) -> Result<bool> {
    let written = folder::read_if_exists(path.with_file_name(NOTE))?.unwrap_or_default();
    let Some(digest) = written.strip_prefix(note).and_then(|rest| rest.strip_prefix(DIGEST_LABEL))
    else {
        return Ok(true);
    };
    let Ok(modified) = fs::metadata(path).and_then(|file| file.modified()) else { return Ok(true) };
    // A date ahead of the clock says nothing about the age.
    let age = system_time().duration_since(modified).unwrap_or(MAX_LAG);
    // In a cluster, the other servers keep writing.
    let is_final = k3s.role == Role::Server(Activity::Stopped) && service.boards.is_none();
    let may_not_lag = age >= MAX_LAG || is_final;
    Ok(age >= MAX_AGE || may_not_lag && digest.trim_end() != objects::digest(service)?)
}

fn note(service: &Service) -> String {
    let ledger = Ledger::load(&service.config.dirs().member);
    format!(
        "k3s's data is in Bramble, which keeps a backup of it in this directory.\n\
         To restore a copy of this directory, run: sudo bramble restore DIR\n\
         The backup lacks k3s's token, so save server/token too.\n\
         Taken after: {}\n",
        ledger.last.map_or("no scheduled backup".into(), |last| last.name)
    )
}

/// Begins to replace `path`, which only root can read, with the snapshot of a store of
/// `store_bytes`.
fn create(service: &Service, path: &Path, store_bytes: u64) -> Result<SnapshotWriter> {
    let dir = parent(path);
    let needed = store_bytes + RESERVED_BYTES;
    if free_bytes(dir).is_ok_and(|free| free < needed) {
        let cause = format!("{} has less than {} free", dir.display(), format_bytes(needed));
        return Err(failure(cause).hint("free some space"));
    }
    let recipients = service.recipients().split_terminator(',').map(str::parse);
    let recipients: Vec<Recipient> = recipients.collect::<Result<_, String>>().map_err(failure)?;
    let encoding = Encoding { compression: Compression::Gzip, recipients, ..Encoding::default() };
    Ok(SnapshotWriter::new(Target::open(path)?, path, &encoding)?)
}

/// Replaces `path` once the whole snapshot has arrived and is verified.
fn save_running(service: &Service, path: &Path) -> Result<()> {
    let store_bytes = service.local_status().map_err(failure)?.db_size_in_use.unsigned_abs();
    let mut file = create(service, path, store_bytes)?;
    let mut client = probe::connect(&service.local_target().url, &service.tls).map_err(failure)?;
    let downloaded = block_on(timeout_after(Some(TIMEOUT), download(&mut client, &mut file)));
    downloaded.ok_or_else(|| failure("the member has not sent its snapshot in time"))??;
    Ok(file.commit()?)
}

/// The same for an owner who has stopped Bramble before k3s.
fn save_stopped(service: &Service, path: &Path) -> Result<()> {
    let mut member = open_stopped(&service.config)?;
    let store = member.verify()?;
    // Without an answer from the service, the facts have only assumed that it holds the cluster.
    if store.bootstrap.is_none() {
        return Err(failure("the store does not hold k3s's cluster"));
    }
    let store_bytes = fs::metadata(service.config.dirs().db).map_or(0, |file| file.len());
    save(store.view, create(service, path, store_bytes)?, &|_, _, _| {})?;
    Ok(())
}

async fn download(client: &mut Client, file: &mut SnapshotWriter) -> Result<()> {
    let failed = |cause| failure(describe(cause));
    let (connection, call) = client
        .start_stream(SnapshotRequest::PATH, &SnapshotRequest {}, None)
        .await
        .map_err(failed)?;
    let mut verifier = Verifier::default();
    while let Some(response) = connection.next::<SnapshotResponse>(call).await.map_err(failed)? {
        verifier.update(&response.blob);
        file.write(&response.blob)?;
    }
    verifier.finish()?;
    Ok(())
}
