//! Decides what to restore, and tells the operator what that gains and loses.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::choice::{self, Choice};
use super::present::Present;
use super::source::{Checked, Reader, Source};
use crate::backup::{Attachment, BackupFile, Contents, DatedRevision, Destination, MemberState, REVISION_LIMIT_32_BIT};
use crate::board::service::Service;
use crate::data_dir::DataDir;
use crate::terminal::Exit;
use crate::terminal::progress::{with_elapsed, with_progress};

/// The most backups that a report names beside the chosen one.
const MAX_ALTERNATIVES: usize = 3;

/// A restore that has been checked, but not started.
pub struct Plan {
    /// `None` for the salvage of the present store, which is taken once the service has stopped.
    pub backup: Option<Checked>,
    /// The revision and the time of the chosen state.
    pub state: DatedRevision,
    /// The same from the names of the related backups, damaged or not.
    pub listed: Vec<DatedRevision>,
    /// The lines of the report that describe the chosen state.
    lines: Vec<String>,
}

impl Plan {
    /// Chooses and checks the state. Returns `None`, after saying so, if the present store is intact and the newest state.
    pub fn make(
        source: &Source,
        present: &Present,
        member: Option<&str>,
        service: &Service,
        reader: &Reader,
    ) -> Result<Option<Plan>, Exit> {
        match source {
            Source::Newest(destination) => Plan::newest(destination, present, member, service, reader),
            _ if member.is_some() => Err(Exit::bad_args("--member needs a directory or bucket of backups to choose from")),
            Source::File(destination, name) => Plan::file(destination, name, present, service, reader).map(Some),
            Source::Store(dir) => Plan::other_store(dir, reader).map(Some),
            Source::Salvage(_) => Plan::present_store(present, service),
        }
    }

    /// The files that the chosen backup carries.
    pub fn attachments(&self) -> &[Attachment] {
        self.backup.as_ref().map_or(&[], |checked| &checked.backup.attachments)
    }

    /// Prints the present state, the chosen one and the losses.
    pub fn report(&self, present: &Present) {
        report_present(present);
        self.lines.iter().for_each(|line| println_escaped!("{line}"));
        if !matches!(present, Present::Missing | Present::Salvaged(_)) {
            println_lossy!("The present store will be moved aside, not deleted.");
        }
    }

    fn newest(
        destination: &Destination,
        present: &Present,
        member: Option<&str>,
        service: &Service,
        reader: &Reader,
    ) -> Result<Option<Plan>, Exit> {
        let listed = destination.backups().map_err(|fault| Exit::error(format!("{fault}{}", salvage_hint(present, service))))?;
        let files = own_backups(&listed, destination, member, service)?;
        let mut highest_damaged = 0;
        let choice = choice::newest(present.contents(), &files, |file| {
            let opened = reader.open(destination, &file.name)?.inspect_err(|fault| {
                highest_damaged = file.revision.max(highest_damaged);
                println_escaped!("Skipping the damaged backup {}: {}", destination.locate(&file.name), fault.cause());
            });
            Ok::<_, Exit>(opened.ok().map(|checked @ Checked { contents, .. }| (checked, contents)))
        })?;
        let has_no_use = |store: &Contents| files.is_empty() || store.revision < highest_damaged;
        let (plan, chosen) = match (choice, present) {
            (Some(Choice::Backup(file, checked)), _) => {
                (Some(Plan::of_backup(checked, &destination.locate(&file.name), file.time)), Some(file))
            }
            (Some(Choice::Store), Present::Intact(store)) if has_no_use(store) => return Err(no_backup(destination, present)),
            (Some(Choice::Store), _) => (Plan::present_store(present, service)?, None),
            (None, _) => return Err(no_backup(destination, present)),
        };
        let mut alternatives = alternatives(&files, chosen, destination);
        let Some(mut plan) = plan else {
            alternatives.iter().for_each(|line| println_escaped!("{line}"));
            return Ok(None);
        };
        plan.listed = files.into_iter().map(dated).collect();
        plan.lines.append(&mut alternatives);
        Ok(Some(plan))
    }

    fn file(destination: &Destination, name: &str, present: &Present, service: &Service, reader: &Reader) -> Result<Plan, Exit> {
        let location = destination.locate(name);
        let checked = reader.open(destination, name)?;
        let checked = checked.map_err(|fault| Exit::error(format!("cannot restore {location}: {}", fault.cause())))?;
        let revision = checked.contents.revision;
        // The neighbours only add information, so a destination that cannot be listed is no obstacle.
        let listed = destination.backups().unwrap_or_default();
        let entry = listed.iter().find(|file| file.name == name);
        let modified = || crate::host::modified_time(&destination.local_path(name)?).ok();
        let mut plan = Plan::of_backup(checked, &location, entry.and_then(|file| file.time).or_else(modified));
        // Any neighbour may be from this board under another name, but a stranger must not push the revision past the limit.
        let is_related = |file: &BackupFile| is_own(file, service) || entry.is_some_and(|entry| entry.member == file.member);
        plan.listed =
            listed.iter().filter(|file| is_related(file) || file.revision < REVISION_LIMIT_32_BIT / 2).map(dated).collect();
        if matches!(present, Present::Corrupt { contents, .. } if contents.revision > revision) {
            plan.lines.push("Note: a salvage of the present store is newer. To use it, name no file.".into());
        }
        Ok(plan)
    }

    fn other_store(dir: &Path, reader: &Reader) -> Result<Plan, Exit> {
        let state = with_elapsed("Reading the store", || MemberState::read(dir, None, &reader.scratch))?;
        let contents = Contents { revision: state.revision, keys: state.keys };
        let mut lines = vec![format!("Restoring: the store in {}, {}", dir.display(), describe(contents))];
        lines.extend(state.corruption.iter().map(|cause| format!("It is corrupt, and was salvaged: {cause}")));
        lines.extend(state.losses.iter().map(|loss| format!("Lost: {loss}")));
        lines.push("Lost: all writes that only the present store has".into());
        let checked = with_progress(|progress| Checked::new(state.into_backup(&reader.scratch, progress)?, progress))?;
        let db = DataDir::find(dir).db;
        let state = DatedRevision::of_checkpoint(contents.revision, &db, checked.lease_renewal);
        Ok(Plan { backup: Some(checked), state, listed: Vec::new(), lines })
    }

    fn present_store(present: &Present, service: &Service) -> Result<Option<Plan>, Exit> {
        let (contents, losses) = match present {
            Present::Corrupt { contents, losses, .. } if losses.is_empty() => (*contents, vec!["nothing".to_owned()]),
            Present::Corrupt { contents, losses, .. } => (*contents, losses.clone()),
            Present::Salvaged(contents) => (*contents, vec!["what the interrupted run has reported".to_owned()]),
            Present::Intact(_) => return report_nothing_to_restore(present, service).map(|()| None),
            Present::Missing => return Err(Exit::error("there is no store to salvage. Name a backup")),
            Present::Unreadable(why) => return Err(Exit::error(format!("cannot salvage the present store: {why}"))),
        };
        let mut lines = vec![format!("Restoring: a salvage of the present store, {}", describe(contents))];
        lines.extend(losses.iter().map(|loss| format!("Lost: {loss}")));
        Ok(Some(Plan { backup: None, state: DatedRevision::new(contents.revision, &[]), listed: Vec::new(), lines }))
    }

    fn of_backup(checked: Checked, location: &str, time: Option<SystemTime>) -> Plan {
        let mut lines = vec![
            format!("Restoring: {location}, {}, {}", describe(checked.contents), age(time)),
            "Lost: all writes since that backup".to_owned(),
        ];
        lines.extend(checked.backup.warnings.iter().map(|warning| format!("Warning: {warning}")));
        let state = DatedRevision::new(checked.contents.revision, &[unix_time(time), checked.lease_renewal]);
        Plan { backup: Some(checked), state, listed: Vec::new(), lines }
    }
}

/// The backups of `member` or, by default, of this board's cluster.
fn own_backups<'l>(
    listed: &'l [BackupFile],
    destination: &Destination,
    member: Option<&str>,
    service: &Service,
) -> Result<Vec<&'l BackupFile>, Exit> {
    let members: BTreeSet<&str> = listed.iter().map(|file| file.member.as_str()).collect();
    let members = Vec::from_iter(members).join(", ");
    let files = match member {
        Some(name) => {
            let is_named = |file: &BackupFile| file.member == name || file.is_of(name);
            let files = choice::by_revision(listed.iter().filter(|file| is_named(file)).collect());
            (!files.is_empty() || listed.is_empty()).then_some(files)
        }
        None => choice::relevant(listed, |file| is_own(file, service)),
    };
    files.ok_or_else(|| Exit::error(format!("{destination} has the backups of {members}. Choose one of them with --member NAME")))
}

/// Whether a member of this board's cluster wrote `file`.
fn is_own(file: &BackupFile, service: &Service) -> bool {
    let config = &service.config;
    config.initial_cluster.iter().map(|(name, _)| name).chain([&config.name]).any(|name| file.is_of(name))
}

fn dated(file: &BackupFile) -> DatedRevision {
    DatedRevision::new(file.revision, &[unix_time(file.time)])
}

fn unix_time(time: Option<SystemTime>) -> Option<Duration> {
    time?.duration_since(UNIX_EPOCH).ok()
}

/// One line for the newest backup of each history but that of `chosen`.
fn alternatives(files: &[&BackupFile], chosen: Option<&BackupFile>, destination: &Destination) -> Vec<String> {
    let mut histories = BTreeSet::from_iter(chosen.map(|file| (&file.member, file.history())));
    let heads = files.iter().filter(|file| histories.insert((&file.member, file.history()))).take(MAX_ALTERNATIVES);
    let mut lines: Vec<String> =
        heads.map(|file| format!("Not chosen: {}, {}", destination.locate(&file.name), age(file.time))).collect();
    if !lines.is_empty() {
        lines.push("To restore a backup that was not chosen, name its file.".into());
    }
    lines
}

fn report_present(present: &Present) {
    match present {
        Present::Missing => println_lossy!("Present store: none"),
        Present::Salvaged(_) => println_lossy!("Present store: moved aside by an interrupted restore"),
        Present::Unreadable(why) => println_escaped!("Present store: unreadable: {why}"),
        Present::Intact(contents) => println_lossy!("Present store: intact, {}", describe(*contents)),
        Present::Corrupt { contents, cause, .. } => {
            println_escaped!("Present store: corrupt, {} can be salvaged: {cause}", describe(*contents));
        }
    }
}

fn report_nothing_to_restore(present: &Present, service: &Service) -> Result<(), Exit> {
    report_present(present);
    println_lossy!("Nothing to restore: the present store is the newest good state.");
    if service.is_stopped()? {
        println_lossy!("The service is stopped. To start it: sudo systemctl start bramble");
    }
    if service.config.initial_cluster.len() > 1 {
        println_lossy!("If the cluster has lost its quorum for good: sudo bramble cluster recover");
    }
    Ok(())
}

fn no_backup(destination: &Destination, present: &Present) -> Exit {
    report_present(present);
    Exit::error(format!(
        "{destination} has no usable scheduled backup, and nothing was changed. Name the disk or bucket that has them, or one \
         snapshot file: sudo bramble restore FILE|DIR|URL"
    ))
}

fn salvage_hint(present: &Present, service: &Service) -> String {
    match present {
        Present::Corrupt { .. } | Present::Salvaged(_) => {
            format!(". To use only a salvage of the present store: sudo bramble restore {}", service.config.data_dir.display())
        }
        _ => String::new(),
    }
}

fn describe(Contents { revision, keys }: Contents) -> String {
    format!("{keys} keys at revision {revision}")
}

fn age(time: Option<SystemTime>) -> String {
    let Some(time) = time else { return "of unknown age".into() };
    let age = match crate::host::system_time().duration_since(time).map(|age| age.as_secs()) {
        Ok(seconds @ 0..120) => format!("{seconds} s ago"),
        Ok(seconds @ 0..7200) => format!("{} min ago", seconds / 60),
        Ok(seconds @ 0..172_800) => format!("{} h ago", seconds / 3600),
        Ok(seconds) => format!("{} days ago", seconds / 86_400),
        Err(_) => "in the future, so a clock is wrong".into(),
    };
    format!("taken {} ({age})", crate::logging::timestamp(time, 0).replace(".Z", "Z"))
}
