//! Keeps a snapshot of the store in k3s's `server/db`. k3s's manual tells owners to copy that
//! directory, and such a job must go on saving the cluster after a switch.
//!
//! The snapshot is renewed after each full backup, and also while backups fail or are off. It comes
//! from the running member, so it needs no access to the destination. A link to the backup would
//! spare one write, but would give the owner's job the carried keys, which k3s's own database never
//! had. The snapshot is encrypted if the backups are.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use bramble_core::backup::{
    Compression, Encoding, K3S_COPIES, Ledger, Recipient, SnapshotWriter, Target, Verifier,
};
use bramble_core::error::Fault;
use bramble_core::finding::Finding;
use bramble_core::go::format_bytes;
use bramble_core::host::{free_bytes, system_time};
use bramble_core::pb::etcdserverpb::{SnapshotRequest, SnapshotResponse};

use crate::board::machine::folder;
use crate::board::machine::paths::K3S_COPY_ERROR;
use crate::board::model::k3s::{Installation, K3sFacts, Settings, State, StoreKind, state};
use crate::board::model::remote::membership::describe;
use crate::board::model::remote::probe;
use crate::board::model::service::{Service, Unit};
use crate::client::{Client, Method, block_on, timeout_after};
use crate::terminal::{Result, failure};

/// The file that explains the snapshot, and names the backup after which it was taken.
const NOTE: &str = "bramble-backup.txt";
/// The age at which the snapshot is renewed without a new backup. It exceeds the default interval,
/// so that the schedule causes only one write.
const MAX_AGE: Duration = Duration::from_hours(13);
/// The free space that the snapshot leaves, in bytes.
const RESERVED_BYTES: u64 = 64 << 20;
/// The time limit for a member whose disk hangs.
const TIMEOUT: Duration = Duration::from_mins(30);

/// Renews the snapshot if it is due. After a failure, the previous one stays, and the status warns.
pub fn refresh_or_warn(service: &Service) {
    let server = running_server();
    let Err(error) = refresh(service) else {
        _ = folder::remove_unsynced(K3S_COPY_ERROR);
        return;
    };
    println_escaped!("Warning: cannot renew the backup in k3s's server/db: {error}");
    // A restart only interrupts the renewal, which the timer repeats.
    if server.is_some() && running_server() == server {
        _ = folder::write_private(K3S_COPY_ERROR, &error.to_string());
    }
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

fn refresh(service: &Service) -> Result<()> {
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
    if is_recent(&path) && folder::read_if_exists(dir.join(NOTE))?.as_ref() == Some(&note) {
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
    check_space(service, &dir)?;
    save(service, &path)?;
    folder::remove(outdated)?;
    folder::write_private(dir.join(NOTE), &note)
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

/// A date far ahead of the clock says nothing about the age, so it does not count as recent.
fn is_recent(path: &Path) -> bool {
    let Ok(written) = fs::metadata(path).and_then(|file| file.modified()) else { return false };
    system_time().duration_since(written).unwrap_or_else(|ahead| ahead.duration()) < MAX_AGE
}

fn check_space(service: &Service, dir: &Path) -> Result<()> {
    let store_bytes = service.local_status().map_err(failure)?.db_size_in_use.unsigned_abs();
    let needed = store_bytes + RESERVED_BYTES;
    if free_bytes(dir).is_ok_and(|free| free < needed) {
        let cause = format!("{} has less than {} free", dir.display(), format_bytes(needed));
        return Err(failure(cause).hint("free some space"));
    }
    Ok(())
}

/// Replaces `path`, which only root can read, once the whole snapshot has arrived and is verified.
fn save(service: &Service, path: &Path) -> Result<()> {
    let recipients = service.recipients().split_terminator(',').map(str::parse);
    let recipients: Vec<Recipient> = recipients.collect::<Result<_, String>>().map_err(failure)?;
    let encoding = Encoding { compression: Compression::Gzip, recipients, ..Encoding::default() };
    let mut client = probe::connect(&service.local_target().url, &service.tls).map_err(failure)?;
    let mut file = SnapshotWriter::new(Target::open(path)?, path, &encoding)?;
    let downloaded = block_on(timeout_after(Some(TIMEOUT), download(&mut client, &mut file)));
    downloaded.ok_or_else(|| failure("the member has not sent its snapshot in time"))??;
    Ok(file.commit()?)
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
