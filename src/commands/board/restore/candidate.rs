//! Decides what to restore, and tells the operator what that gains and loses.

use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use bramble_core::backup::{
    Answer, At, Attachments, BackupFile, Chain, Contents, Destination, Ledger, MemberState,
    Requester, Selection, Source, Stop, Timeline,
};
use bramble_core::data_dir::DataDir;
use bramble_core::error::Fault;
use bramble_core::escape::shell_word;
use bramble_core::host::since_epoch;
use bramble_core::server::{DatedRevision, REVISION_LIMIT_32_BIT};

use super::arguments::RestoreArgs;
use super::histories::{Found, Histories, related_chains};
use super::present::Present;
use super::source::{Checked, Reader};
use super::text::{age, describe};
use super::{elsewhere, encryption};
use crate::board::machine::store::{Store, Summary};
use crate::board::model::board::Board;
use crate::board::model::service::encryption::Encryption;
use crate::board::model::service::{Service, Unit};
use crate::board::steps::backups::k3s_copy::{self, K3sCopy};
use crate::terminal::progress::{with_elapsed, with_progress};
use crate::terminal::{CommandError, Plan, Question, Result, failure, print_lines};

/// The age in the example of `--at`.
const EXAMPLE_AGE: &str = "10m";

/// A restore that has been checked, but not started.
#[derive(Default)]
pub struct Candidate {
    /// `None` for the salvage of the present store, which is taken once the service has stopped.
    pub backup: Option<Checked>,
    /// Whether that salvage starts from the store's last backup.
    pub rolls_forward: bool,
    /// The scheduled backup that `backup` comes from, if any.
    pub file: Option<BackupFile>,
    /// The directory of k3s's snapshot, if that continues `file` and has taken its place.
    pub k3s_copy: Option<PathBuf>,
    /// The revision and the time of the chosen state.
    pub state: DatedRevision,
    /// The same from the names of the related backups, damaged or not.
    pub listed: Vec<DatedRevision>,
    /// The encryption that the restored store keeps, if it comes from a backup.
    pub encryption: Encryption,
    /// The lines of the report that describe the chosen state.
    pub lines: Vec<String>,
}

impl Candidate {
    /// Chooses and checks the state. Returns `None`, after saying so, if the present store is
    /// intact and the newest state.
    pub fn make(
        source: &Source,
        timeline: Result<Option<Timeline>, Fault>,
        present: &Present,
        ledger: &Ledger,
        request: &RestoreArgs,
        board: &Board,
        reader: &Reader,
    ) -> Result<Option<Candidate>> {
        let service = board.service()?;
        match source {
            Source::Scheduled(_) => {
                let timeline = timeline.map_err(|fault| {
                    suggest_salvage(failure(fault.to_string()), present, service)
                })?;
                let timeline = &timeline.expect("a destination has a timeline");
                let candidate = Candidate::newest(
                    Histories { timeline, present, ledger, config: &service.config, reader },
                    request,
                    board,
                )?;
                Ok(candidate.map(|candidate| candidate.with_encryption(timeline, service, reader)))
            }
            Source::File(destination, name) => {
                // Without `--at`, the neighbours only add information, so a destination that cannot
                // be listed is no obstacle.
                let timeline =
                    if request.at.is_some() { timeline? } else { timeline.unwrap_or_default() };
                let timeline = timeline.unwrap_or_else(|| Timeline {
                    destination: destination.clone(),
                    chains: Vec::new(),
                });
                let candidate =
                    Candidate::file(&timeline, name, request.moment(), present, service, reader)?;
                Ok(Some(candidate.with_encryption(&timeline, service, reader)))
            }
            Source::Store(dir) if *dir == service.config.data_dir => {
                Candidate::present_store(present, board)
            }
            Source::Store(dir) => Candidate::other_store(dir, reader).map(Some),
            Source::Stream(path) => {
                Err(failure(format!("the name of {path:?} is not UTF-8")).hint("rename the file"))
            }
        }
    }

    /// Describes the present state, the chosen one and the losses.
    pub fn describe(&self, present: &Present) -> Plan {
        let fate = match present {
            Present::Found(Store::Missing | Store::Unfinished) | Present::Salvaged(_) => "",
            Present::Found(Store::Intact(store)) if store.keys > 0 => {
                ". It will be moved aside, and restoring that directory takes you back."
            }
            _ => ". It will be moved aside, not deleted.",
        };
        let mut plan = Plan::new(describe_present(present) + fate);
        plan.lines.extend_from_slice(&self.lines);
        Plan { question: Question::Always("Stop bramble.service and restore?".into()), ..plan }
    }

    fn with_encryption(
        mut self,
        timeline: &Timeline,
        service: &Service,
        reader: &Reader,
    ) -> Candidate {
        let Some(Checked { backup, .. }) = &self.backup else { return self };
        let identities = &reader.identities;
        if let Some(file) = &self.file {
            self.encryption = encryption::of_newest(
                timeline,
                file,
                &backup.attachments,
                &service.config,
                identities,
            );
        }
        if self.encryption == Encryption::Off {
            let is_encrypted =
                self.file.as_ref().map_or(!identities.is_empty(), |file| file.is_encrypted);
            self.encryption = encryption::of_backup(&backup.attachments, is_encrypted, identities);
        }
        self
    }

    fn newest(
        histories: Histories<'_>,
        request: &RestoreArgs,
        board: &Board,
    ) -> Result<Option<Candidate>> {
        let service = board.service()?;
        let destination = &histories.timeline.destination;
        let candidate = match histories.search(request)? {
            Found::Backup(file, checked) => {
                let location = destination.locate(&file.name);
                Some(Candidate {
                    file: Some(file),
                    ..Candidate::of_backup(*checked, &location, request.moment())
                })
            }
            Found::Store => {
                elsewhere::check_present(histories, request, service)?;
                Candidate::present_store(histories.present, board)?
            }
            Found::Nothing => {
                print_lines("", histories.alternatives(None, None, request));
                return Err(no_backup(destination, histories.present, request));
            }
        };
        let Some(mut candidate) = candidate else {
            print_lines("", histories.alternatives(None, None, request));
            suggest_going_back(histories, request);
            return Ok(None);
        };
        let chosen = candidate.file.as_ref();
        candidate.listed = related_chains(histories.timeline, chosen, &service.config)
            .into_iter()
            .map(dated)
            .collect();
        candidate.lines.extend(histories.alternatives(chosen, candidate.backup.as_ref(), request));
        Ok(Some(candidate))
    }

    /// Checks the file `name` of the timeline's destination.
    pub fn file(
        timeline: &Timeline,
        name: &str,
        at: Option<At>,
        present: &Present,
        service: &Service,
        reader: &Reader,
    ) -> Result<Candidate> {
        let Timeline { destination, chains } = timeline;
        let location = destination.locate(name);
        let chain = chains.iter().find(|chain| chain.full.name == name);
        let checked = match at {
            None => reader.open(destination, name)?,
            Some(_) => {
                let timeline = timeline
                    .only(name)
                    .ok_or_else(|| failure(format!("{location} does not exist")))?;
                let choice = timeline.choose_or_refuse(
                    &Selection { at, ..Selection::default() },
                    &Requester::default(),
                )?;
                reader
                    .replay(&timeline, &choice)?
                    .ok_or_else(|| failure(format!("cannot restore {location}: it is damaged")))?
                    .1
            }
        };
        let revision = checked.contents.revision;
        let entry = chain.map(|chain| &chain.full);
        let modified = || bramble_core::host::modified_time(&destination.local_path(name)?).ok();
        // The file's own date may be that of a copy.
        let renewed = checked.lease_renewal.and_then(|time| UNIX_EPOCH.checked_add(time));
        let time = checked.time.or(entry.and_then(|file| file.time)).or(renewed).or_else(modified);
        let mut candidate = Candidate {
            file: entry.cloned(),
            ..Candidate::of_backup(Checked { time, ..checked }, &location, at)
        };
        // Any neighbour may be from this board under another name, but a stranger must not push the
        // revision past the limit.
        let neighbours =
            chains.iter().filter(|chain| chain.highest_revision() < REVISION_LIMIT_32_BIT / 2);
        candidate.listed =
            neighbours.chain(related_chains(timeline, entry, &service.config)).map(dated).collect();
        if let Some(end) = chain
            .map(|chain| chain.end(Stop::End).revision)
            .filter(|end| at.is_none() && *end > revision)
        {
            candidate.lines.push(format!(
                "Note: this backup's log has later writes. To restore them too, add --at {end}"
            ));
        }
        if matches!(present, Present::Found(Store::Corrupt { contents, .. }) if contents.revision > revision)
        {
            candidate.lines.push(
                "Note: a salvage of the present store is newer. To use it, name no file.".into(),
            );
        }
        Ok(candidate)
    }

    fn other_store(dir: &Path, reader: &Reader) -> Result<Candidate> {
        let state =
            with_elapsed("Reading the store", || MemberState::read(dir, None, &reader.scratch))?;
        let contents =
            Contents { revision: state.newest.stats.current, keys: state.newest.stats.keys };
        let mut lines =
            vec![format!("Restoring: the store in {}, {}", dir.display(), describe(contents))];
        lines.extend(
            state
                .defect
                .iter()
                .map(|defect| format!("It is corrupt, and was salvaged: {}", defect.diagnosis())),
        );
        lines.extend(state.newest.losses.iter().map(|loss| format!("Lost: {loss}")));
        lines.push("Lost: all writes that only the present store has".into());
        let mut checked = with_progress(|progress| {
            Checked::new(state.into_backup(&reader.scratch, progress)?, progress)
        })?;
        checked.backup.attachments =
            Attachments::load(&DataDir::find(dir).carried_files()).unwrap_or_default();
        let db = DataDir::find(dir).db;
        let state = DatedRevision::of_checkpoint(contents.revision, &db, checked.lease_renewal);
        Ok(Candidate { backup: Some(checked), state, lines, ..Candidate::default() })
    }

    fn present_store(present: &Present, board: &Board) -> Result<Option<Candidate>> {
        let (contents, losses) = match present {
            Present::Found(Store::Corrupt { contents, losses, .. })
            | Present::RolledForward { contents, losses } => (
                *contents,
                if losses.is_empty() { vec!["nothing".to_owned()] } else { losses.clone() },
            ),
            Present::Salvaged(contents) => {
                (*contents, vec!["what the interrupted run has reported".to_owned()])
            }
            Present::Found(Store::Intact(store)) if store.removed.contains(&store.member_id) => {
                return Err(removed_member(store));
            }
            Present::Found(Store::Intact(store)) => {
                return report_nothing_to_restore(present, store, board).map(|()| None);
            }
            Present::Found(Store::Missing | Store::Unfinished) => {
                return Err(failure("there is no store to salvage").remedy("Name a backup"));
            }
            Present::Found(Store::Unreadable(why)) => {
                return Err(failure(format!("cannot salvage the present store: {why}")));
            }
        };
        let rolls_forward = matches!(present, Present::RolledForward { .. });
        let origin = if rolls_forward {
            "the last backup and the present store's WAL"
        } else {
            "a salvage of the present store"
        };
        let mut lines = vec![format!("Restoring: {origin}, {}", describe(contents))];
        lines.extend(losses.iter().map(|loss| format!("Lost: {loss}")));
        Ok(Some(Candidate {
            rolls_forward,
            state: DatedRevision::new(contents.revision, &[]),
            lines,
            ..Candidate::default()
        }))
    }

    fn of_backup(checked: Checked, location: &str, at: Option<At>) -> Candidate {
        let time = checked.time;
        let log = if checked.pieces > 0 { " and its log" } else { "" };
        let mut lines = vec![
            format!("Restoring: {location}{log}, {}, {}", describe(checked.contents), age(time)),
            "Lost: all writes since then".to_owned(),
        ];
        lines.extend(at.and_then(|at| at.describe_miss(time)));
        lines.extend(checked.backup.warnings.iter().map(|warning| format!("Warning: {warning}")));
        let state = DatedRevision::new(
            checked.contents.revision,
            &[time.and_then(since_epoch), checked.lease_renewal],
        );
        Candidate { backup: Some(checked), state, lines, ..Candidate::default() }
    }
}

fn dated(chain: &Chain) -> DatedRevision {
    DatedRevision::new(chain.highest_revision(), &[chain.end(Stop::End).time.and_then(since_epoch)])
}

/// Prints the ways to undo a mistake. `--at` is among them if a log reaches back far enough for it.
fn suggest_going_back(histories: Histories<'_>, request: &RestoreArgs) {
    println_lossy!("To bring deleted Kubernetes objects back, run: sudo bramble undo");
    let selection = Selection { at: EXAMPLE_AGE.parse().ok(), ..request.to_selection() };
    if matches!(histories.timeline.choose(&selection, &histories.requester()), Answer::Chosen(choice) if choice.replays[0].0.piece_count() > 0)
    {
        println_escaped!(
            "To rewind the whole store, name a moment, as in: {} --at {EXAMPLE_AGE}",
            request.command()
        );
    }
}

fn describe_present(present: &Present) -> String {
    let state = match present {
        Present::Found(Store::Missing | Store::Unfinished) => "none".into(),
        Present::Salvaged(_) => "moved aside by an interrupted restore".into(),
        Present::RolledForward { .. } => "corrupt, but its WAL continues its last backup".into(),
        Present::Found(Store::Unreadable(why)) => format!("unreadable: {why}"),
        Present::Found(Store::Intact(store)) => format!("intact, {}", describe(store.contents())),
        Present::Found(Store::Corrupt { contents, cause, .. }) => {
            format!("corrupt, {} can be salvaged: {cause}", describe(*contents))
        }
    };
    format!("Present store: {state}")
}

fn removed_member(store: &Summary) -> CommandError {
    failure("this board's member was removed from its cluster, so its store lacks the later writes").remedy(format!(
        "Restore on a board of the cluster, or name that board's backups. If all of them are lost, run `sudo bramble restore --at {}`",
        store.revision
    ))
}

fn report_nothing_to_restore(present: &Present, store: &Summary, board: &Board) -> Result<()> {
    let service = board.service()?;
    println_escaped!("{}", describe_present(present));
    let foreign = k3s_copy::find(board).filter(|copy| !copy.is_of_present_store);
    let set_aside = || {
        let copy = K3sCopy::at(&k3s_copy::set_aside_dirs(board).pop()?, service)?;
        // An upgrade sets aside this store's own copy from 0.10.0, whose note has no revision.
        (copy.revision > 0).then_some(copy)
    };
    match foreign.or_else(set_aside).map(|copy| copy.dir) {
        None if store.is_alone() => {
            println_lossy!("Nothing to restore: the present store is the newest good state.")
        }
        // A member that was down during its removal has no record of that.
        None => println_lossy!(
            "Nothing to restore from the backups. The cluster's other members may have later writes than this store."
        ),
        Some(dir) => println_escaped!(
            "Nothing to restore from the backups. k3s's server/db has a state that this store may not continue. To see its age, \
             and take it: sudo bramble restore {}",
            shell_word(&dir)
        ),
    }
    if Unit::query()?.is_stopped() {
        println_lossy!("The service is stopped. To start it: sudo systemctl start bramble");
    }
    if service.config.initial_cluster.len() > 1 {
        println_escaped!(
            "To keep this state and give up boards that are lost for good: sudo bramble cluster recover"
        );
    }
    Ok(())
}

fn no_backup(destination: &Destination, present: &Present, request: &RestoreArgs) -> CommandError {
    println_escaped!("{}", describe_present(present));
    let selection = Some(request.selection())
        .filter(|flags| !flags.is_empty())
        .map_or(String::new(), |flags| format!(" for{flags}"));
    failure(format!("{destination} has no usable scheduled backup{selection}"))
        .remedy("Name the disk or bucket that has them, or one snapshot file, as in: sudo bramble restore /mnt/usb")
}

fn suggest_salvage(error: CommandError, present: &Present, service: &Service) -> CommandError {
    let dir = shell_word(&service.config.data_dir);
    let remedy = format!("To use only a salvage of the present store: sudo bramble restore {dir}");
    if matches!(present, Present::Found(Store::Corrupt { .. }) | Present::Salvaged(_)) {
        error.remedy(remedy)
    } else {
        error
    }
}
