//! Decides what to restore, and tells the operator what that gains and loses.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::arguments::Request;
use super::histories::{Found, Histories, is_own};
use super::present::Present;
use super::source::{Checked, Reader, Source};
use super::text::{age, describe};
use crate::backup::{
    At, Attachments, BackupFile, Chain, Contents, DatedRevision, Destination, MemberState, REVISION_LIMIT_32_BIT,
};
use crate::board::service::Service;
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::escape::shell_word;
use crate::terminal::Exit;
use crate::terminal::progress::{with_elapsed, with_progress};

const AT_NEEDS_CHAIN: &str = "--at needs scheduled backups: name their directory or bucket";
/// The age in the example of `--at`.
const EXAMPLE_AGE: &str = "10m";

/// A restore that has been checked, but not started.
pub struct Plan {
    /// `None` for the salvage of the present store, which is taken once the service has stopped.
    pub backup: Option<Checked>,
    /// Whether that salvage starts from the store's last backup.
    pub rolls_forward: bool,
    /// The scheduled backup that `backup` comes from, if any.
    pub file: Option<BackupFile>,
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
        chains: Result<Vec<Chain>, Fault>,
        present: &Present,
        request: &Request,
        service: &Service,
        reader: &Reader,
    ) -> Result<Option<Plan>, Exit> {
        match source {
            Source::Newest(destination) => {
                let chains = chains.map_err(|fault| Exit::error(format!("{fault}{}", salvage_hint(present, service))))?;
                Plan::newest(destination, &chains, present, request, service, reader)
            }
            _ if request.member.is_some() || request.history.is_some() => {
                Err(Exit::bad_args("--member and --history need a directory or bucket of backups to choose from"))
            }
            // The neighbours only add information, so a destination that cannot be listed is no obstacle.
            Source::File(destination, name) => {
                Plan::file(destination, &chains.unwrap_or_default(), name, request.moment(), present, service, reader).map(Some)
            }
            _ if request.at.is_some() => Err(Exit::bad_args(AT_NEEDS_CHAIN)),
            Source::Store(dir) => Plan::other_store(dir, reader).map(Some),
            Source::Salvage(_) => Plan::present_store(present, service),
        }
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
        chains: &[Chain],
        present: &Present,
        request: &Request,
        service: &Service,
        reader: &Reader,
    ) -> Result<Option<Plan>, Exit> {
        let listed: Vec<BackupFile> = chains.iter().map(|chain| chain.end(request.moment())).collect();
        let histories =
            Histories { destination, chains, listed: &listed, has_losses: present.has_losses(), config: &service.config, reader };
        let store = present.contents().filter(|_| request.history.is_none() && request.at.is_none());
        let Found { backup, related, highest_damaged, alternatives } = histories.search(request, store)?;
        let chains: Vec<Chain> =
            chains.iter().filter(|chain| related.iter().any(|file| file.name == chain.full.name)).cloned().collect();
        let is_intact = matches!(present, Present::Intact(_));
        let plan = match (backup, store) {
            (Some((file, checked)), _) => {
                Some(Plan { file: Some(file.clone()), ..Plan::of_backup(checked, &destination.locate(&file.name)) })
            }
            (None, Some(store)) if !is_intact || !related.is_empty() && store.revision >= highest_damaged => {
                Plan::present_store(present, service)?
            }
            (None, _) => return Err(no_backup(destination, present, request)),
        };
        let Some(mut plan) = plan else {
            alternatives.iter().for_each(|line| println_escaped!("{line}"));
            suggest_going_back(chains, request);
            return Ok(None);
        };
        plan.listed = chains.iter().map(dated).collect();
        plan.lines.extend(alternatives);
        Ok(Some(plan))
    }

    fn file(
        destination: &Destination,
        chains: &[Chain],
        name: &str,
        at: Option<At>,
        present: &Present,
        service: &Service,
        reader: &Reader,
    ) -> Result<Plan, Exit> {
        let location = destination.locate(name);
        let chain = chains.iter().find(|chain| chain.full.name == name);
        let checked = match (at, chain) {
            (None, _) => reader.open(destination, name)?,
            (Some(at), Some(chain)) => reader.replay(destination, &at.candidates(vec![chain.clone()])?[0], Some(at))?,
            (Some(_), None) => return Err(Exit::bad_args(AT_NEEDS_CHAIN)),
        };
        let checked = checked.map_err(|fault| Exit::error(format!("cannot restore {location}: {}", fault.cause())))?;
        let revision = checked.contents.revision;
        let entry = chain.map(|chain| &chain.full);
        let modified = || crate::host::modified_time(&destination.local_path(name)?).ok();
        let time = checked.time.or(entry.and_then(|file| file.time)).or_else(modified);
        let mut plan = Plan { file: entry.cloned(), ..Plan::of_backup(Checked { time, ..checked }, &location) };
        // Any neighbour may be from this board under another name, but a stranger must not push the revision past the limit.
        let is_related =
            |file: &BackupFile| is_own(file, &service.config) || entry.is_some_and(|entry| entry.member == file.member);
        let counts = |chain: &&Chain| is_related(&chain.full) || chain.highest_revision() < REVISION_LIMIT_32_BIT / 2;
        plan.listed = chains.iter().filter(counts).map(dated).collect();
        if let Some(end) = chain.map(|chain| chain.end(None).revision).filter(|end| at.is_none() && *end > revision) {
            plan.lines.push(format!("Note: this backup's log has later writes. To restore them too, add --at {end}"));
        }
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
        let mut checked = with_progress(|progress| Checked::new(state.into_backup(&reader.scratch, progress)?, progress))?;
        checked.backup.attachments = Attachments::load(&DataDir::find(dir).carried_files()).unwrap_or_default();
        let db = DataDir::find(dir).db;
        let state = DatedRevision::of_checkpoint(contents.revision, &db, checked.lease_renewal);
        Ok(Plan { backup: Some(checked), rolls_forward: false, state, file: None, listed: Vec::new(), lines })
    }

    fn present_store(present: &Present, service: &Service) -> Result<Option<Plan>, Exit> {
        let (contents, losses) = match present {
            Present::Corrupt { contents, losses, .. } | Present::RolledForward { contents, losses } => {
                (*contents, if losses.is_empty() { vec!["nothing".to_owned()] } else { losses.clone() })
            }
            Present::Salvaged(contents) => (*contents, vec!["what the interrupted run has reported".to_owned()]),
            Present::Intact(_) => return report_nothing_to_restore(present, service).map(|()| None),
            Present::Missing => return Err(Exit::error("there is no store to salvage. Name a backup")),
            Present::Unreadable(why) => return Err(Exit::error(format!("cannot salvage the present store: {why}"))),
        };
        let rolls_forward = matches!(present, Present::RolledForward { .. });
        let origin = if rolls_forward { "the last backup and the present store's WAL" } else { "a salvage of the present store" };
        let mut lines = vec![format!("Restoring: {origin}, {}", describe(contents))];
        lines.extend(losses.iter().map(|loss| format!("Lost: {loss}")));
        Ok(Some(Plan {
            backup: None,
            rolls_forward,
            state: DatedRevision::new(contents.revision, &[]),
            file: None,
            listed: Vec::new(),
            lines,
        }))
    }

    fn of_backup(checked: Checked, location: &str) -> Plan {
        let time = checked.time;
        let log = if checked.pieces > 0 { " and its log" } else { "" };
        let mut lines = vec![
            format!("Restoring: {location}{log}, {}, {}", describe(checked.contents), age(time)),
            "Lost: all writes since then".to_owned(),
        ];
        lines.extend(checked.backup.warnings.iter().map(|warning| format!("Warning: {warning}")));
        let state = DatedRevision::new(checked.contents.revision, &[unix_time(time), checked.lease_renewal]);
        Plan { backup: Some(checked), rolls_forward: false, state, file: None, listed: Vec::new(), lines }
    }
}

fn dated(chain: &Chain) -> DatedRevision {
    DatedRevision::new(chain.highest_revision(), &[unix_time(chain.end(None).time)])
}

/// Prints a command with `--at`, if `chains` reach back far enough for it.
fn suggest_going_back(chains: Vec<Chain>, request: &Request) {
    if EXAMPLE_AGE.parse().is_ok_and(|at: At| at.candidates(chains).is_ok()) {
        println_escaped!("To undo a mistake, name a moment before it, as in: {} --at {EXAMPLE_AGE}", request.command());
    }
}

fn unix_time(time: Option<SystemTime>) -> Option<Duration> {
    time?.duration_since(UNIX_EPOCH).ok()
}

fn report_present(present: &Present) {
    match present {
        Present::Missing => println_lossy!("Present store: none"),
        Present::Salvaged(_) => println_lossy!("Present store: moved aside by an interrupted restore"),
        Present::RolledForward { .. } => println_lossy!("Present store: corrupt, but its WAL continues its last backup"),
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
        println_lossy!("To keep this state and give up boards that are lost for good: sudo bramble cluster recover");
    }
    Ok(())
}

fn no_backup(destination: &Destination, present: &Present, request: &Request) -> Exit {
    report_present(present);
    let selection =
        Some(request.selection()).filter(|flags| !flags.is_empty()).map_or(String::new(), |flags| format!(" for{flags}"));
    Exit::error(format!(
        "{destination} has no usable scheduled backup{selection}, and nothing was changed. Name the disk or bucket that has them, or one \
         snapshot file, as in: sudo bramble restore /mnt/usb"
    ))
}

fn salvage_hint(present: &Present, service: &Service) -> String {
    match present {
        Present::Corrupt { .. } | Present::Salvaged(_) => {
            format!(". To use only a salvage of the present store: sudo bramble restore {}", shell_word(&service.config.data_dir))
        }
        _ => String::new(),
    }
}
