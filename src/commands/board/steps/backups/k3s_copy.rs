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
//! encrypted if the backups are. Only a later state of the same store replaces it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::backup::{
    Attachments, Compression, Destination, Encoding, K3S_COPIES, K3S_NOTE, Ledger, Recipient,
    SnapshotWriter, Source, Target, Verifier, is_missing, save,
};
use bramble_core::error::IoContext as _;
use bramble_core::finding::{Finding, FindingId};
use bramble_core::go::format_bytes;
use bramble_core::host::{free_bytes, system_time};
use bramble_core::pb::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use bramble_core::pending_file::parent;

use super::objects;
use crate::board::machine::paths::{DEFAULT_BACKUP_DIR, K3S_COPY_ERROR};
use crate::board::machine::store::{move_files_aside, open_stopped};
use crate::board::machine::{disks, folder};
use crate::board::model::board::Board;
use crate::board::model::description::{BackupTarget, ServiceRecord};
use crate::board::model::k3s::installation::Activity;
use crate::board::model::k3s::{Installation, K3sFacts, Role, Settings, State, StoreKind, state};
use crate::board::model::remote::membership::describe;
use crate::board::model::remote::probe;
use crate::board::model::service::{Service, Unit, k3s};
use crate::client::{Client, Method, block_on, timeout_after};
use crate::terminal::{Result, failure};

/// The explanation with which [`K3S_NOTE`] begins. The fields of [`Note`] follow, one on each line.
const PREAMBLE: &str = "k3s's data is in Bramble, which keeps a backup of it in this directory.\n\
                        To restore a copy of this directory, run: sudo bramble restore DIR\n\
                        The backup lacks k3s's token, so save server/token too.\n";
/// Starts the names of the directories that have the snapshots of earlier stores.
const ASIDE_PREFIX: &str = "bramble-backup";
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

/// The snapshot's metadata, parsed from [`K3S_NOTE`]. A missing field is empty or 0.
///
/// The `member` directory keeps the same file. The snapshot is that of the present store only while
/// both agree, which a restore, a fresh start, an old image of the card or an unpacked archive ends.
#[derive(Default, PartialEq, Eq)]
struct Note {
    /// The scheduled backup after which it was taken.
    taken_after: String,
    /// The store's revision just before it was taken.
    revision: i64,
    /// See [`objects::digest`]. Empty if an object changed meanwhile.
    digest: String,
}

impl Note {
    fn read(dir: &Path) -> Result<Note> {
        let text = folder::read_if_exists(dir.join(K3S_NOTE))?.unwrap_or_default();
        let field = |label| text.lines().find_map(|line| line.strip_prefix(label)).unwrap_or("");
        Ok(Note {
            taken_after: field("Taken after: ").to_owned(),
            revision: field("Revision: ").parse().unwrap_or(0),
            digest: field("Objects: ").to_owned(),
        })
    }

    /// Whether the store of `service` has written this note.
    fn is_of(&self, service: &Service) -> bool {
        self.revision > 0 && Note::read(&service.config.dirs().member).is_ok_and(|own| own == *self)
    }

    /// Writes the note for the snapshot at `path`.
    fn write(&self, path: &Path, service: &Service) -> Result<()> {
        let Note { taken_after, revision, digest } = self;
        let file = path.file_name().unwrap_or_default().display();
        let text = format!(
            "{PREAMBLE}File: {file}\nTaken after: {taken_after}\nRevision: {revision}\nObjects: {digest}\n"
        );
        folder::write_private(path.with_file_name(K3S_NOTE), &text)?;
        let member = service.config.dirs().member;
        // A restore may have moved the store aside meanwhile.
        if member.is_dir() { folder::write(member.join(K3S_NOTE), &text) } else { Ok(()) }
    }
}

/// Renews the snapshot if it is due. After a failure, the previous one stays, and the status warns.
pub fn refresh_or_warn(board: &Board) {
    refresh_and_record(board, Occasion::Routine);
}

/// Like [`refresh_or_warn`], at the end of k3s's process. A k3s that keeps crashing would wear the
/// card, so only a requested stop counts.
pub fn refresh_after_exit(board: &Board) {
    if k3s::has_stop_job() {
        refresh_and_record(board, Occasion::K3sHasStopped);
    }
}

fn refresh_and_record(board: &Board, occasion: Occasion) {
    let server = running_server();
    let Err(error) = refresh(board, occasion) else {
        _ = folder::remove_unsynced(K3S_COPY_ERROR);
        return;
    };
    println_escaped!("Warning: cannot renew the backup in k3s's server/db: {error}");
    // A restart only interrupts the renewal, which the timer repeats.
    if occasion == Occasion::K3sHasStopped || server.is_some() && running_server() == server {
        _ = folder::write_private(K3S_COPY_ERROR, &error.to_string());
    }
}

/// The snapshot in k3s's `server/db`.
pub struct K3sCopy {
    pub dir: PathBuf,
    /// The name of its file there.
    pub name: String,
    /// Its revision is at least this one. 0 if that is not recorded.
    pub revision: i64,
    /// The name of the last scheduled backup before it.
    pub taken_after: String,
    pub is_of_present_store: bool,
}

impl K3sCopy {
    /// The snapshot in k3s's directory at `place`, or in a copy of that.
    pub fn at(place: &Path, service: &Service) -> Option<K3sCopy> {
        let Source::File(Destination::Directory(dir), name) = Source::k3s_copy_in(place)? else {
            return None;
        };
        let note = Note::read(&dir).unwrap_or_default();
        let is_of_present_store = note.is_of(service);
        let Note { revision, taken_after, .. } = note;
        Some(K3sCopy { dir, name, revision, taken_after, is_of_present_store })
    }
}

/// The snapshot of this board's k3s.
pub fn find(board: &Board) -> Option<K3sCopy> {
    K3sCopy::at(&board.k3s().ok()?.settings.server_dir(), board.service().ok()?)
}

/// The directories with the snapshots that were set aside, oldest first.
pub fn set_aside_dirs(board: &Board) -> Vec<PathBuf> {
    let Ok(k3s) = board.k3s() else { return Vec::new() };
    let entries =
        fs::read_dir(k3s.settings.server_dir().join("db")).into_iter().flatten().flatten();
    let numbered = entries.filter_map(|entry| {
        let name = entry.file_name();
        let number = name.to_str()?.strip_prefix(ASIDE_PREFIX)?.strip_prefix(".old-")?;
        Some((number.parse::<u32>().ok()?, entry.path()))
    });
    BTreeMap::from_iter(numbered).into_values().collect()
}

/// k3s's `server/db`, if it has a snapshot and the board knows of no other saved state, as after the
/// owner has unpacked k3s's directories on a new card.
pub fn only_saved_state(board: &Board) -> Option<PathBuf> {
    let service = board.service().ok()?;
    let dir = find(board)?.dir;
    let has_no_backups = || {
        let default = Path::new(DEFAULT_BACKUP_DIR);
        is_missing(default)
            || Destination::Directory(default.into()).backups().is_ok_and(|all| all.is_empty())
    };
    let is_only = !service.has_other_destination()
        && has_no_backups()
        && disks::with_stores(&service.config.data_dir).is_ok_and(|stores| stores.is_empty())
        && disks::backups().is_ok_and(|backups| backups.is_empty());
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
    Some(state::finding(FindingId::BackupIncomplete, message, "sudo bramble backup"))
}

/// Removes the snapshot, once k3s has its own datastore again.
pub fn remove(settings: &Settings) -> Result<()> {
    let dir = settings.server_dir().join("db");
    K3S_COPIES.iter().chain(&[K3S_NOTE]).try_for_each(|name| folder::remove(dir.join(name)))
}

fn refresh(board: &Board, occasion: Occasion) -> Result<()> {
    let service = board.service()?;
    // The status reports settings that cannot be read.
    let Ok(k3s) = board.k3s() else { return Ok(()) };
    let dir = k3s.settings.server_dir().join("db");
    let Ok(lock) = File::open(k3s.settings.server_dir()) else { return Ok(()) };
    // A command and `bramble-files.service` can get here together.
    lock.lock().at("lock", &dir)?;
    let [plain, encrypted] = K3S_COPIES.map(|name| dir.join(name));
    let (path, outdated) =
        if service.recipients().is_empty() { (plain, encrypted) } else { (encrypted, plain) };
    let previous = Note::read(&dir)?;
    let ledger = Ledger::load(&service.config.dirs().member);
    let mut note = Note {
        taken_after: ledger.last.map_or("no scheduled backup".into(), |last| last.name),
        ..Note::default()
    };
    let is_own = previous.is_of(service);
    let is_outdated = !is_own || previous.taken_after != note.taken_after;
    if occasion == Occasion::Routine && !is_outdated && !is_due(service, k3s, &path, &previous)? {
        return Ok(());
    }
    // A store that has lost the cluster, or no longer gets its writes, must not replace its snapshot.
    let facts = K3sFacts::ask(k3s, service);
    if State::of(&facts) != State::Switched
        || facts.store.kind == StoreKind::Empty
        || facts.uses_other_members
    {
        return Ok(());
    }
    // k3s does not create it on a new card.
    if !dir.exists() {
        folder::create_dir(&dir, 0o700)?;
    }
    let is_stopped = occasion == Occasion::K3sHasStopped && service.found.is_stopped();
    let mut member = if is_stopped { Some(open_stopped(&service.config)?) } else { None };
    let stopped = member.as_mut().map(|member| member.verify()).transpose()?;
    note.revision = match &stopped {
        // Without an answer from the service, the facts have only assumed that it holds the cluster.
        Some(store) if store.bootstrap.is_none() => {
            return Err(failure("the store does not hold k3s's cluster"));
        }
        Some(store) => store.stats.current,
        None => service.local_status().map_err(failure)?.header.unwrap_or_default().revision,
    };
    if !is_own {
        set_aside(&dir)?;
    }
    if let Some(store) = stopped {
        let store_bytes = fs::metadata(service.config.dirs().db).map_or(0, |file| file.len());
        save(store.view, create(service, &path, store_bytes)?, &|_, _, _| {})?;
    } else {
        let before = objects::digest(service)?;
        save_running(service, &path)?;
        if objects::digest(service)? == before {
            note.digest = before;
        }
    }
    folder::remove(outdated)?;
    note.write(&path, service)
}

/// Keeps a snapshot that the present store does not continue, because it may be the last copy of
/// its writes.
fn set_aside(dir: &Path) -> Result<()> {
    let files = Vec::from_iter(K3S_COPIES.iter().chain(&[K3S_NOTE]).map(|name| dir.join(name)));
    if let Some(aside) = move_files_aside(&files, &dir.join(ASIDE_PREFIX))? {
        println_escaped!("Moved the earlier backup in k3s's server/db to {}.", aside.display());
    }
    Ok(())
}

/// Whether the snapshot at `path`, which has this `note`, lags too far behind the store.
fn is_due(service: &Service, k3s: &Installation, path: &Path, note: &Note) -> Result<bool> {
    let Ok(modified) = fs::metadata(path).and_then(|file| file.modified()) else { return Ok(true) };
    // A date ahead of the clock says nothing about the age.
    let age = system_time().duration_since(modified).unwrap_or(MAX_LAG);
    // In a cluster, the other servers keep writing.
    let is_final = k3s.role == Role::Server(Activity::Stopped) && service.boards.is_none();
    let may_not_lag = age >= MAX_LAG || is_final;
    Ok(age >= MAX_AGE || may_not_lag && note.digest != objects::digest(service)?)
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
    // A restore of this file alone must go on with the same recipients.
    let backups =
        BackupTarget { recipients: service.recipients().to_owned(), ..BackupTarget::default() };
    let attachments =
        Attachments::new(ServiceRecord { backups, ..ServiceRecord::default() }.to_file()?)?;
    let encoding =
        Encoding { compression: Compression::Gzip, recipients, attachments, ..Encoding::default() };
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
