//! Brings the volumes' files back from restic's repository. One volume's failure withholds no other.
//!
//! ```text
//! plan.rs  decides which volumes are filled, and from which copies, without I/O
//! ```

mod plan;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bramble_core::backup::At;
use bramble_core::escape::shell_argument;
use bramble_core::plural::counted;

use crate::board::model::board::Board;
use crate::board::model::k3s::{K3sRecord, Role, carried_files};
use crate::board::model::prerequisites;
use crate::board::model::service::Service;
use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::claims::Claim;
use crate::board::model::volumes::copies::{Catalog, SavedCopy};
use crate::board::model::volumes::repository::{Repository, restore_command};
use crate::board::model::volumes::saved::{Overtaken, Saved, carried_digest, last_sequence};
use crate::board::model::volumes::{
    PASSWORD, RESTORE, SETTINGS, VolumeSet, Volumes, claims, selection,
};
use crate::board::operation::{Agreement, Operation};
use crate::board::steps::volumes::catalog;
use crate::board::steps::volumes::fill::{Filler, Refill, line_for_empty};
use crate::board::steps::volumes::restic::Restic;
use crate::terminal::progress::with_elapsed;
use crate::terminal::{CommandError, Plan, Question, Result, failure};
use plan::{VolumeAction, VolumeFacts, VolumeStep};

pub use plan::VolumeQuery;

/// A restore of the volumes that has been checked, but not started.
pub struct VolumeRestore {
    /// `None` if the board has no password, so that no step has a copy.
    restic: Option<Restic>,
    facts: VolumeFacts,
    /// The path within the named volume that is wanted. It is empty for the whole.
    part: PathBuf,
    steps: Vec<VolumeStep>,
    has_k3s: bool,
    /// Whether it is for all volumes of this board, so that none awaits its files afterwards.
    is_of_all: bool,
    overtaken: Option<Overtaken>,
    /// The consequences of a missing disk or link, or of a damaged snapshot, as clauses.
    risks: Vec<String>,
    /// The reason why a volume without a copy may be missing from the `steps`.
    unreadable: Option<String>,
}

impl VolumeRestore {
    /// Reads the repository and the volumes, and changes nothing. Fails at the wrong moment, and on
    /// the wrong board.
    pub fn plan(board: &Board, mut query: VolumeQuery) -> Result<VolumeRestore> {
        let service = board.service()?;
        let part = plan::part(query.path.as_deref().unwrap_or_default())?;
        let k3s = board.k3s()?;
        let own = Volumes::of(board)?;
        own.check_is_mounted("")?;
        let mut awaited = Awaited::read();
        let rehearsed = awaited.as_ref().and_then(|record| record.repository.clone());
        let restic = Restic::for_restore(service, rehearsed)?;
        // After `k3s leave`, the store stays off.
        let is_running = service.found.is_running();
        let mut claims = if is_running { read_claims(board)? } else { Vec::new() };
        let mut volumes =
            query.member.iter().fold(own.clone(), |own, node| own.of_other_node(node));
        let mut claimed = volumes.claimed(&claims);
        let read = |restic| {
            with_elapsed("Reading the repository", || catalog::read(restic, &volumes, &claimed))
        };
        let Catalog { mut copies, boards, has_unreadable } =
            restic.as_ref().map(read).transpose()?.unwrap_or_default();
        let record = K3sRecord::find(&carried_files(service));
        // An agent's new card may have another name than its last one, whose copies are the newest.
        let former = awaited.as_ref().and_then(|awaited| awaited.host.as_ref());
        let known = Saved::read(&own).and_then(|saved| saved.sequence);
        let has_later_copy = |host: &str| {
            copies.iter().any(|copy| copy.board == host && Some(copy.run.sequence) > known)
        };
        let former = former.filter(|host| **host != volumes.node && has_later_copy(host));
        let is_of_all = query.name.is_none() && query.member.is_none() && !query.is_refill;
        if let (Some(host), None, None) = (former, &record, &query.member) {
            query.member = Some(host.clone());
            volumes = volumes.of_other_node(host);
        }
        copies.retain(|copy| query.member.is_none() || copy.board == volumes.node);
        if let Some((name, restic)) = query.name.as_deref().zip(restic.as_ref())
            && volumes.is_volume(name)
            && !copies.iter().any(|copy| copy.volume.is_named(name))
        {
            copies.extend(catalog::within(&copies, name, &volumes.node, restic)?);
        }
        if !is_running {
            claimed = selection::last_claimed(&copies, &volumes);
        }

        // An unreadable PersistentVolume is not deleted, and its last copy tells its directory.
        for SavedCopy { volume, .. } in &copies {
            let is_its_object = |claim: &mut Claim| {
                claim.unreadable.is_some()
                    && volume.persistent_volume.as_ref() == Some(&claim.persistent_volume)
            };
            if claims.extract_if(.., is_its_object).count() > 0 {
                claimed.entry(volume.name.clone()).or_insert_with(|| volume.clone());
            }
        }
        let unreadable = claims::check_are_readable(&claims).err();

        let own = own.claimed(&claims);
        let saved = copies.iter().map(|copy| &copy.volume.name);
        let names = BTreeSet::from_iter(own.keys().chain(claimed.keys()).chain(saved).cloned());
        let select = |is_wanted: &dyn Fn(&str) -> bool| {
            BTreeSet::from_iter(names.iter().filter(|name| is_wanted(name)).cloned())
        };
        let with_files = select(&|name| volumes.has_files(name));
        let existing = select(&|name| volumes.dir.join(name).exists());
        let has_k3s = k3s.role != Role::Absent;
        if let (Some(awaited), false) = (&mut awaited, has_k3s) {
            // Their disk may have been mounted after the store's restore.
            awaited.survivors.extend(select(&|name| volumes.has_survived(name)));
        }
        let own_repository = if query.member.is_none() { restic.as_ref() } else { None };
        let overtaken = own_repository
            .and_then(|restic| Overtaken::find(&copies, &volumes, &restic.repository));
        let facts = VolumeFacts {
            outdated: overtaken.iter().flat_map(|all| all.names.clone()).collect(),
            query,
            place: volumes,
            own,
            claimed,
            copies,
            with_files,
            existing,
            awaited,
        };
        let steps = plan::decide(&facts)?;
        let has_copy = steps.iter().any(|step| step.refill.is_some() || !step.further.is_empty());
        let has_lost = steps.iter().any(|step| step.action == VolumeAction::Lost);
        let is_unused = restic.is_some() && boards.iter().all(|board| *board == facts.place.node);
        // An agent's backup does not tell the name under which its last card has saved the volumes.
        let is_new_card = facts.awaited.is_some() && record.is_some();
        let is_expected = has_lost || is_unused || is_new_card || facts.query.is_refill;
        if !has_copy && (facts.query.member.is_some() || !is_expected) {
            return Err(no_copy(restic.as_ref(), &facts.place, &boards));
        }
        let mut risks = Vec::from_iter(record.iter().flat_map(missing_places));
        risks.extend(has_unreadable.then(|| {
            "a snapshot is damaged, so a volume may get an earlier copy than its last".to_owned()
        }));
        Ok(VolumeRestore {
            restic,
            facts,
            part,
            steps,
            has_k3s,
            is_of_all,
            overtaken,
            risks,
            unreadable,
        })
    }

    /// Whether this is a new card whose nightly backup can go on in the same repository.
    pub fn may_resume(&self) -> bool {
        let is_new_card = |record: &Awaited| !record.is_limited && !record.is_rehearsal;
        self.restic.is_some() && self.facts.awaited.as_ref().is_some_and(is_new_card)
    }

    /// Whether a volume is missing, empty or in doubt, or their record must end.
    fn has_work(&self) -> bool {
        self.is_of_all && self.facts.awaited.is_some()
            || self
                .steps
                .iter()
                .any(|step| !matches!(step.action, VolumeAction::Keep | VolumeAction::Skip))
    }

    /// Each volume's copy, and what happens to it.
    pub fn describe(&self) -> Plan {
        let VolumeFacts { place, query, .. } = &self.facts;
        let mut plan = Plan::new(format!("Volumes of {}, in {}:", place.node, place.dir.display()));
        for step in &self.steps {
            plan.say(self.describe_step(step));
            plan.lines.extend(step.refill.iter().flat_map(|refill| refill.remarks(place)));
            let selectable =
                |copy: &SavedCopy| format!("  --at can also select {}.", copy.describe());
            let other = |copy: &SavedCopy| {
                let source = format!("{} on {}", copy.volume.name, copy.board);
                format!("  Another volume of that claim, {source}, has {}.", copy.describe())
            };
            if query.name.is_some() {
                plan.lines.extend(
                    step.further.iter().map(selectable).chain(step.others.iter().map(other)),
                );
            } else if step.action != VolumeAction::Skip {
                plan.lines.extend(step.others.first().map(other));
            }
        }
        if self.steps.is_empty() {
            plan.say("- None was saved, and the store has none on this board.");
        }
        Plan { risks: self.risks.clone(), ..plan }
    }

    fn describe_step(&self, VolumeStep { volume, refill, action, .. }: &VolumeStep) -> String {
        let Some((refill, filler)) = refill.as_ref().zip(self.filler()) else {
            let which = if self.facts.query.at.is_some() { " that --at selects" } else { "" };
            return format!("- {volume} has no copy{which}.");
        };
        let copy = refill.copy.describe();
        match action {
            VolumeAction::Fill => format!("- Restoring {volume} from {copy}."),
            VolumeAction::Beside => {
                let place =
                    PathBuf::from_iter(filler.place_beside(refill).join(&self.part).components());
                format!(
                    "- Keeping the files of {volume}, and restoring {} from {copy}.",
                    place.display()
                )
            }
            // A later claim may have the same name.
            VolumeAction::Skip => {
                let (why, name) = match &volume.persistent_volume {
                    Some(name) => ("whose PersistentVolume is not in the store", name),
                    None => ("which was gone before the last backup", &volume.name),
                };
                format!(
                    "- Leaving out {volume}, {why}. It has {copy}. To get it: {}",
                    self.command(Some(name))
                )
            }
            _ => format!("- Keeping the files of {volume}, which has {copy}."),
        }
    }

    /// Reads the whole repository. Fails if it is damaged, or if a claimed volume could not return.
    pub fn verify(&self) -> Result<()> {
        let mut errors = Vec::from_iter(self.lost().into_iter().chain(self.unknown()));
        let is_unsaved = |step: &&VolumeStep| {
            step.refill.is_none() && self.facts.place.has_files(&step.volume.name)
        };
        let unsaved = Vec::from_iter(
            self.steps.iter().filter(is_unsaved).map(|step| step.volume.to_string()),
        );
        if !unsaved.is_empty() {
            let cause = format!("there is no copy of {}", unsaved.join(", "));
            errors.push(failure(cause).remedy("Run: sudo systemctl start bramble-volumes"));
        }
        if let Some(restic) = &self.restic {
            let check = || restic.run(&["check", "--read-data", "--no-lock"]);
            println_escaped!("Reading all of {}.", restic.repository.label());
            let remedy = "Check its disk. A volume's next backup saves damaged files again, once the nightly check has reached them";
            errors.extend(with_elapsed("Reading", check).err().map(|error| error.remedy(remedy)));
        }
        CommandError::all(errors)
    }

    /// The error for the unreadable PersistentVolumes, unless the query names one volume.
    fn unknown(&self) -> Option<CommandError> {
        let why = self.unreadable.as_ref()?;
        self.facts
            .query
            .name
            .is_none()
            .then(|| failure(format!("{why}, so a volume may lack its files")))
    }

    /// Fills the volumes. Each that is left without some of its files makes the command fail.
    pub fn run(self, board: &Board, agreement: Agreement<'_>) -> Result<()> {
        let query = &self.facts.query;
        if let Some(overtaken) = &self.overtaken {
            overtaken.record(&self.facts.place)?;
        }
        let mut filled = 0;
        let mut is_done = self.with(VolumeAction::KeepInDoubt).next().is_none();
        if let Some(planned) = &self.facts.awaited {
            Awaited::update(|record| record.survivors.extend(planned.survivors.iter().cloned()))?;
        }
        for step in self.with(VolumeAction::Fill).chain(self.with(VolumeAction::Beside)) {
            let Some((refill, filler)) = step.refill.as_ref().zip(self.filler()) else { continue };
            let is_fill = step.action == VolumeAction::Fill;
            match if is_fill { filler.fill(refill) } else { self.restore_beside(&filler, refill) } {
                Ok(shortfalls) => {
                    filled += usize::from(is_fill);
                    for error in shortfalls {
                        agreement.leave_undone(error);
                    }
                }
                Err(error) => {
                    let remedy =
                        format!("Correct that, and run: {}", self.command(query.name.as_deref()));
                    agreement.leave_undone(
                        error.within(&format!("cannot restore {}:", step.volume)).remedy(remedy),
                    );
                    is_done = false;
                }
            }
        }
        if self.with(VolumeAction::Beside).next().is_none() {
            println_lossy!("Restored {}.", counted(filled, "volume"));
        }
        if self.has_k3s && filled > 0 {
            println_lossy!(
                "Restart the pods that use them, because a running pod still sees its empty directory."
            );
        }
        if query.member.is_some() && filled > 0 && !self.is_of_all {
            println_lossy!(
                "Their claims must now move to this board: see \"Move a volume\" in the manual."
            );
        }
        if let Some(awaited) = &self.facts.awaited
            && self.is_of_all
        {
            if query.member.is_some() {
                // The numbers continue under this card's name.
                let VolumeFacts { copies, place, .. } = &self.facts;
                Saved::note_sequence(place, last_sequence(copies, place))?;
            } else if !awaited.is_limited {
                self.record_saved(board.reinspect().service()?)?;
            }
            if is_done {
                Awaited::end()?;
            }
        }
        for error in self
            .in_doubt()
            .into_iter()
            .chain(self.lost())
            .chain(self.unfilled())
            .chain(self.unknown())
        {
            agreement.leave_undone(error);
        }
        Ok(())
    }

    fn restore_beside(&self, filler: &Filler<'_>, refill: &Refill) -> Result<Vec<CommandError>> {
        let place = filler.place_beside(refill);
        let mut shortfalls = filler.restore(refill, &self.part, &place)?;
        // The owner moves the volume here, and its claim would get the files of an earlier stay.
        if self.facts.query.member.is_some() && self.facts.query.path.is_none() {
            let cause = format!("{} already has other files on this board", refill.volume);
            shortfalls.push(
                failure(cause).remedy("To use the restored ones, exchange the two directories"),
            );
        }
        println_escaped!(
            "The saved files are in {}, which no backup saves. Delete it once you have what you need.",
            place.display()
        );
        Ok(shortfalls)
    }

    fn filler(&self) -> Option<Filler<'_>> {
        Some(Filler { restic: self.restic.as_ref()?, volumes: &self.facts.place })
    }

    fn with(&self, action: VolumeAction) -> impl Iterator<Item = &VolumeStep> {
        self.steps.iter().filter(move |step| step.action == action)
    }

    /// The volumes with this `action`, if there are any.
    fn list(&self, action: VolumeAction) -> Option<String> {
        let names = Vec::from_iter(self.with(action).map(|step| step.volume.to_string()));
        (!names.is_empty()).then(|| names.join(", "))
    }

    /// This command, for the volume `name` or for all.
    fn command(&self, name: Option<&str>) -> String {
        let query = &self.facts.query;
        let arguments = Vec::from_iter(name.into_iter().chain(query.path.as_deref()));
        let at = query.at.map(|at| match at {
            At::Revision(number) => format!(" --at {number}"),
            At::Time(_) => format!(" --at {at}"),
        });
        restore_command(&arguments, query.member.as_deref()) + &at.unwrap_or_default()
    }

    /// This command for the same repository and board, with other `arguments`.
    fn command_with(&self, arguments: &[&str]) -> String {
        restore_command(arguments, self.facts.query.member.as_deref())
    }

    /// Tells the status of a new card what the repository has.
    fn record_saved(&self, service: &Service) -> Result<()> {
        let Some(restic) = &self.restic else { return Ok(()) };
        let known = VolumeSet::from_iter(
            self.steps
                .iter()
                .filter(|step| step.action != VolumeAction::Skip)
                .map(|step| (step.volume.name.clone(), step.volume.clone())),
        );
        // The backup that this card was restored from has brought the repository's settings.
        let carried = carried_digest(service);
        Saved::record(
            &self.facts.copies,
            &known,
            &self.facts.place,
            &restic.repository,
            false,
            carried,
        )
    }

    fn in_doubt(&self) -> Option<CommandError> {
        let names = self.list(VolumeAction::KeepInDoubt)?;
        let cause = format!(
            "the files in {names} may be new, outdated or incomplete, as when k3s has run before they were back"
        );
        Some(failure(cause).remedy(format!(
            "To get the saved ones, stop the application, move its volume's directory away, and run `{}`. To keep the \
             present ones, run `sudo rm {}`",
            self.command_with(&[]),
            Awaited::path().display()
        )))
    }

    fn lost(&self) -> Option<CommandError> {
        let names = self.list(VolumeAction::Lost)?;
        let lines = self
            .with(VolumeAction::Lost)
            .map(|step| line_for_empty(&self.facts.place, &step.volume));
        let has_more = |step: &VolumeStep| !step.further.is_empty() || !step.others.is_empty();
        let (lack, choice) = if self.with(VolumeAction::Lost).any(has_more) {
            (
                "no copy fits",
                format!(
                    "To take another copy of a claim, run `{}`. ",
                    self.command_with(&["CLAIM", "--at", "NUMBER"])
                ),
            )
        } else {
            ("there is no copy of", String::new())
        };
        let cause = format!("{lack} {names}, and Pods cannot start without a volume's directory");
        let lines = Vec::from_iter(lines).join(" && ");
        Some(
            failure(cause).remedy(format!("{choice}To let them start with no files, run: {lines}")),
        )
    }

    /// The error if the owner has asked for one volume or an earlier time, and a volume stays as it is.
    fn unfilled(&self) -> Option<CommandError> {
        if self.facts.query.name.is_none() && self.facts.query.at.is_none() {
            return None;
        }
        let names = self.list(VolumeAction::Keep)?;
        let remedy = format!(
            "To list a claim's copies, run `{}`. Without that flag, it puts one beside the volume",
            self.command_with(&["CLAIM", "--dry-run"])
        );
        Some(failure(format!("nothing is restored to {names}, because a restore needs a copy, and overwrites no file")).remedy(remedy))
    }
}

fn read_claims(board: &Board) -> Result<Vec<Claim>> {
    claims::read(board).map_err(|why| {
        failure(format!("cannot read the store's volumes: {why}")).hint("see `sudo bramble status`")
    })
}

/// Fills the volumes after the store's restore.
pub fn fill(board: &Board, is_new_card: bool, agreement: Agreement<'_>) -> Result<()> {
    if !Path::new(PASSWORD).exists() {
        return Ok(());
    }
    let restore = if is_new_card {
        Some(VolumeRestore::plan(board, VolumeQuery::default())?)
    } else {
        plan_refill(board).inspect_err(|_| await_empty(board))?
    };
    if let Some(restore) = restore {
        restore.describe().print();
        restore.run(board, agreement)?;
    }
    Ok(())
}

/// Records that the claimed volumes without files await them, as far as the store can tell.
fn await_empty(board: &Board) {
    let (Ok(volumes), Ok(claims)) = (Volumes::of(board), read_claims(board)) else { return };
    for name in volumes.claimed(&claims).into_keys().filter(|name| !volumes.has_files(name)) {
        // The caller's error is the one to report.
        _ = Awaited::begin_volume(&name, None);
    }
}

/// Fills the volumes that need it, although the store does not.
pub fn fill_alone(board: &Board, operation: &Operation) -> Result<()> {
    if !put_back_password(board, operation)? || !Path::new(PASSWORD).exists() {
        return Ok(());
    }
    let restore = if board.k3s().is_ok_and(|k3s| k3s.role == Role::Agent) {
        Some(VolumeRestore::plan(board, VolumeQuery::default())?)
    } else if board.service()?.found.is_running() {
        plan_refill(board)?
    } else {
        None
    };
    let Some(restore) = restore.filter(VolumeRestore::has_work) else { return Ok(()) };
    let plan = Plan { question: Question::IfAttended, ..restore.describe() };
    operation.agree(&plan)?.map_or(Ok(()), |agreement| restore.run(board, agreement))
}

/// Takes the repository's files from the board's copy of the carried files, if k3s's uninstaller has
/// deleted them. Returns `false` if a dry run has only planned that.
pub fn put_back_password(board: &Board, operation: &Operation) -> Result<bool> {
    let carried = carried_files(board.service()?);
    if Path::new(PASSWORD).exists() || carried.find(Path::new(PASSWORD)).is_none() {
        return Ok(true);
    }
    let plan = Plan::new(format!("Putting {PASSWORD} back, as the backups carry it."));
    if operation.agree(&plan)?.is_none() {
        return Ok(false);
    }
    // The uninstaller has deleted the volumes too, so an application may have started afresh.
    let volumes = Volumes::of(board)?;
    Awaited::begin(&volumes, None, true, false)?;
    // The password comes last, because a rerun that finds it leaves the settings alone.
    for path in [SETTINGS, PASSWORD].map(Path::new) {
        if let Some(file) = carried.find(path)
            && !path.exists()
        {
            super::file::write(path, file)?;
        }
    }
    Ok(true)
}

/// The restore of the claimed volumes on a card that is not new. If all have files, only a local
/// repository is opened, to see whether they are outdated.
fn plan_refill(board: &Board) -> Result<Option<VolumeRestore>> {
    let query = VolumeQuery { is_refill: true, ..VolumeQuery::default() };
    let volumes = Volumes::of(board)?;
    let claims = read_claims(board)?;
    let have_files = volumes.claimed(&claims).keys().all(|name| volumes.has_files(name));
    if !have_files || claims::check_are_readable(&claims).is_err() {
        return VolumeRestore::plan(board, query).map(Some);
    }
    let is_local =
        Repository::of(board.service()?).is_ok_and(|own| own.dir().is_some() && !own.is_missing());
    // The next run of the job makes the same comparison, and reports any error.
    let restore = if is_local { VolumeRestore::plan(board, query).ok() } else { None };
    Ok(restore.filter(|restore| !restore.steps.is_empty()))
}

/// Names the claims that a restore has brought back, but whose directories only other boards can see.
/// `earlier` are the names of the PersistentVolumes before it, if those are known.
pub fn name_those_elsewhere(
    board: &Board,
    earlier: Option<&BTreeSet<String>>,
    agreement: Agreement<'_>,
) {
    // The refill has reported the cause.
    let (Ok(volumes), Ok(mut claims)) = (Volumes::of(board), read_claims(board)) else { return };
    claims.retain(|claim| claim.is_provisioned && !claim.may_be_on(&volumes));
    let Some(earlier) = earlier else {
        let nodes = BTreeSet::from_iter(claims.iter().flat_map(|claim| &claim.nodes).cloned());
        if !nodes.is_empty() {
            println_escaped!(
                "If a deleted claim on {} is back, run there: {RESTORE} NAMESPACE/CLAIM",
                Vec::from_iter(nodes).join(" or ")
            );
        }
        return;
    };
    for claim in claims.iter().filter(|claim| !earlier.contains(&claim.persistent_volume)) {
        let node = &claim.nodes[0];
        if let Some(volume) = claim.volume(&volumes.clone().of_other_node(node)) {
            let error = failure(format!("{volume} is back, but only {node} can restore its files"));
            agreement.leave_undone(
                error.remedy(format!("Run there: {RESTORE} {}", shell_argument(&volume.name))),
            );
        }
    }
}

/// Makes a new card's command fail if claimed volumes are missing that have no backup.
pub fn name_lost(board: &Board, agreement: Agreement<'_>) {
    // The card's other steps name a store that does not serve yet, and a disk that is missing.
    let restore = VolumeRestore::plan(board, VolumeQuery::default());
    if let Some(error) =
        restore.ok().filter(|restore| restore.risks.is_empty()).and_then(|restore| restore.lost())
    {
        agreement.leave_undone(error.outcome("Everything else is in place"));
    }
}

/// The recorded disks and links of k3s's data that this card lacks, each as a risk.
pub fn missing_places(record: &K3sRecord) -> Vec<String> {
    let links = prerequisites::missing_links(record).map(|(link, _)| link);
    let places = prerequisites::unmounted(record).into_iter().chain(links);
    let risk = |place: &PathBuf| {
        format!(
            "{} was a disk or a link to one, so the files may go to this card instead",
            place.display()
        )
    };
    places.map(risk).collect()
}

fn no_copy(restic: Option<&Restic>, volumes: &Volumes, boards: &BTreeSet<String>) -> CommandError {
    let Some(restic) = restic else {
        return failure(format!("this board has no {PASSWORD}, so it knows no backup of volumes"))
            .remedy("On a new card, restore the store first, which brings that file back");
    };
    let place = restic.repository.label();
    let error = failure(format!("{place} has no copy of the volumes of {}", volumes.node));
    match &Vec::from_iter(boards.iter().map(String::as_str))[..] {
        [] => error,
        names => error.remedy(format!(
            "It has those of {}. To restore them here, add --member NAME",
            names.join(", ")
        )),
    }
}
