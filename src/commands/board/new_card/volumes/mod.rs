//! Brings the volumes' files back from restic's repository. One volume's failure withholds no other.
//!
//! ```text
//! plan.rs  decides which volumes are filled, and from which copies, without I/O
//! ```

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bramble_core::escape::shell_argument;
use bramble_core::plural::counted;

use crate::board::model::k3s::{Installation, K3sRecord, Role, carried_files};
use crate::board::model::prerequisites;
use crate::board::model::service::Service;
use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::claims::Claim;
use crate::board::model::volumes::copies::{Catalog, SavedCopy};
use crate::board::model::volumes::coverage::Saved;
use crate::board::model::volumes::fill::{Filler, line_for_empty};
use crate::board::model::volumes::repository::Repository;
use crate::board::model::volumes::restic::Restic;
use crate::board::model::volumes::{PASSWORD, RESTORE, Volumes, claims};
use crate::board::operation::Agreement;
use crate::terminal::progress::with_elapsed;
use crate::terminal::{CommandError, Plan, Result, failure};
use plan::{VolumeAction, VolumeFacts, VolumeStep};

pub use plan::VolumeQuery;

/// A restore of the volumes that has been checked, but not started.
pub struct VolumeRestore {
    /// `None` if the board has no password, so that no step has a copy.
    restic: Option<Restic>,
    volumes: Volumes,
    query: VolumeQuery,
    /// The record of the new card's step, if that remains.
    awaited: Option<Awaited>,
    steps: Vec<VolumeStep>,
    has_k3s: bool,
    /// The consequences of a missing disk or link, or of a damaged snapshot, as clauses.
    risks: Vec<String>,
    /// The reason why a volume without a copy may be missing from the `steps`.
    unreadable: Option<String>,
}

impl VolumeRestore {
    /// Reads the repository and the volumes, and changes nothing. Fails at the wrong moment, and on
    /// the wrong board.
    pub fn plan(service: &Service, query: VolumeQuery) -> Result<VolumeRestore> {
        let k3s = Installation::read()?;
        let own = Volumes::of(&k3s, service)?;
        own.check_is_mounted("")?;
        let has_password = Path::new(PASSWORD).exists();
        let restic = has_password.then(|| Restic::new(Repository::of(service)?)).transpose()?;
        let mut claims = claims::read(service).map_err(|why| {
            failure(format!("cannot read the store's volumes: {why}"))
                .hint("see `sudo bramble status`")
        })?;
        let volumes = query.member.iter().fold(own.clone(), |own, node| own.of_other_node(node));
        let mut claimed = volumes.claimed(&claims);
        let read = |restic| {
            with_elapsed("Reading the repository", || Catalog::read(restic, &volumes, &claimed))
        };
        let Catalog { copies, boards, has_unreadable } =
            restic.as_ref().map(read).transpose()?.unwrap_or_default();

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
            names.iter().filter(|name| is_wanted(name)).cloned().collect()
        };
        let with_files: BTreeSet<String> = select(&|name| volumes.has_files(name));
        let existing = select(&|name| volumes.dir.join(name).exists());
        let has_k3s = k3s.role != Role::Absent;
        let mut awaited = Awaited::read();
        if let (Some(awaited), false) = (&mut awaited, has_k3s) {
            // Their disk may have been mounted after the store's restore.
            awaited.survivors.extend(with_files.iter().cloned());
        }
        let facts = VolumeFacts { query, own, claimed, copies, with_files, existing, awaited };
        let steps = plan::decide(&facts)?;
        let has_lost = steps.iter().any(|step| step.action == VolumeAction::Lost);
        let is_unused = has_password && boards.is_empty();
        let is_expected =
            facts.query.member.is_none() && (has_lost || is_unused || facts.awaited.is_some());
        if facts.copies.is_empty() && !is_expected {
            return Err(no_copy(has_password, &volumes, &boards));
        }
        let record = K3sRecord::find(&carried_files(service));
        let mut risks = Vec::from_iter(record.iter().flat_map(missing_places));
        risks.extend(has_unreadable.then(|| {
            "a snapshot is damaged, so a volume may get an earlier copy than its last".to_owned()
        }));
        let VolumeFacts { query, awaited, .. } = facts;
        Ok(VolumeRestore { restic, volumes, query, awaited, steps, has_k3s, risks, unreadable })
    }

    pub fn has_repository(&self) -> bool {
        self.restic.is_some()
    }

    /// Each volume's copy, and what happens to it.
    pub fn describe(&self) -> Plan {
        let Volumes { node, dir, .. } = &self.volumes;
        let mut plan = Plan::new(format!("Volumes of {node}, in {}:", dir.display()));
        for VolumeStep { volume, copies, action } in &self.steps {
            let Some((copy, filler)) = copies.first().zip(self.filler()) else {
                plan.say(format!(
                    "- {volume} has no copy{}.",
                    if self.query.at.is_some() { " that is so old" } else { "" }
                ));
                continue;
            };
            let text = copy.describe_for_plan();
            match action {
                VolumeAction::Fill => plan.say(format!("- Restoring {volume} from {text}.")),
                VolumeAction::Skip => plan.say(format!(
                    "- Leaving out the deleted {volume}, which has {text}. To get it: {}",
                    self.command(Some(&volume.to_string()))
                )),
                _ => {
                    plan.say(format!("- Keeping the files of {volume}, which has {text}."));
                    plan.say(format!(
                        "  To get the saved files beside them: {}",
                        filler.line_for_beside(volume, copy)
                    ));
                }
            }
            if self.query.name.is_some() {
                plan.lines.extend(
                    copies[1..]
                        .iter()
                        .map(|copy| format!("  --at can also select {}.", copy.describe())),
                );
            }
        }
        if self.steps.is_empty() {
            plan.say("- None was saved, and the store has none on this board.");
        }
        Plan { risks: self.risks.clone(), ..plan }
    }

    /// Reads the whole repository. Fails if it is damaged, or if a claimed volume could not return.
    pub fn verify(&self) -> Result<()> {
        let mut errors = Vec::from_iter(self.lost().into_iter().chain(self.unknown()));
        let is_unsaved = |step: &&VolumeStep| {
            step.copies.is_empty() && self.volumes.has_files(&step.volume.name)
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
        self.query.name.is_none().then(|| failure(format!("{why}, so a volume may lack its files")))
    }

    /// Fills the volumes. Each that is left without some of its files makes the command fail.
    pub fn run(self, agreement: Agreement<'_>) -> Result<()> {
        let mut filled = 0;
        let mut is_done = self.with(VolumeAction::KeepInDoubt).next().is_none();
        for (step, filler) in
            self.with(VolumeAction::Fill).filter_map(|step| Some((step, self.filler()?)))
        {
            match filler.fill(&step.volume, &Vec::from_iter(&step.copies)) {
                Ok(shortfalls) => {
                    shortfalls.into_iter().for_each(|error| agreement.leave_undone(error))
                }
                Err(error) => {
                    let remedy = format!(
                        "Correct that, and run: {}",
                        self.command(self.query.name.as_deref())
                    );
                    agreement.leave_undone(
                        error.within(&format!("cannot restore {}:", step.volume)).remedy(remedy),
                    );
                    is_done = false;
                    continue;
                }
            }
            filled += 1;
            if let Some(planned) = &self.awaited {
                Awaited::update(|record| {
                    record.survivors.extend(planned.survivors.iter().cloned());
                    record.filled.insert(step.volume.name.clone());
                })?;
            }
        }
        println_lossy!("Restored {}.", counted(filled, "volume"));
        if self.has_k3s && filled > 0 {
            println_lossy!(
                "Restart the pods that use them, because a running pod still sees its empty directory."
            );
        }
        if self.query.member.is_some() && filled > 0 {
            println_lossy!(
                "Their claims must now move to this board: see \"Move a volume\" in the manual."
            );
        }
        if self.awaited.is_some() && self.query.name.is_none() && self.query.member.is_none() {
            self.record_saved()?;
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

    fn filler(&self) -> Option<Filler<'_>> {
        Some(Filler { restic: self.restic.as_ref()?, volumes: &self.volumes })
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
        let mut words = vec![RESTORE.to_owned()];
        words.extend(name.map(shell_argument));
        words.extend(
            self.query.member.iter().map(|node| format!("--member {}", shell_argument(node))),
        );
        words.extend(self.query.at.map(|at| format!("--at {at}")));
        words.join(" ")
    }

    /// Tells the status of a new card what the repository has.
    fn record_saved(&self) -> Result<()> {
        let Some(restic) = &self.restic else { return Ok(()) };
        let settled = self.with(VolumeAction::Fill).chain(self.with(VolumeAction::Keep));
        let newest = settled.filter_map(|step| Some((&*step.volume.name, step.copies.first()?)));
        let whole = BTreeMap::from_iter(newest.filter(|(_, copy)| copy.is_whole()));
        Saved::record(&whole, false, &self.volumes, &restic.repository)
    }

    fn in_doubt(&self) -> Option<CommandError> {
        let names = self.list(VolumeAction::KeepInDoubt)?;
        let cause =
            format!("k3s has run before the files were back, so those in {names} may be new ones");
        Some(failure(cause).remedy(format!(
            "To get the saved ones, stop the application, move its volume's directory away, and run `{RESTORE}`. To keep the \
             present ones, run `sudo rm {}`",
            Awaited::path().display()
        )))
    }

    fn lost(&self) -> Option<CommandError> {
        let names = self.list(VolumeAction::Lost)?;
        let lines =
            self.with(VolumeAction::Lost).map(|step| line_for_empty(&self.volumes, &step.volume));
        Some(
            failure(format!(
                "there is no copy of {names}, and Pods cannot start without a volume's directory"
            ))
            .remedy(format!(
                "To let them start with no files, run: {}",
                Vec::from_iter(lines).join(" && ")
            )),
        )
    }

    /// The error if the owner has asked for one volume or an earlier time, and a volume stays as it is.
    fn unfilled(&self) -> Option<CommandError> {
        if self.query.name.is_none() && self.query.at.is_none() {
            return None;
        }
        let names = self.list(VolumeAction::Keep)?;
        Some(failure(format!("nothing is restored to {names}, because a restore needs a copy, and overwrites no file"))
            .remedy("To replace a volume's files, stop its application, move its directory away, and repeat this"))
    }
}

/// Makes a new card's command fail if claimed volumes are missing that have no backup.
pub fn name_lost(agreement: Agreement<'_>) {
    // The card's other steps name a store that does not serve yet, and a disk that is missing.
    let restore = Service::inspect()
        .and_then(|service| VolumeRestore::plan(&service, VolumeQuery::default()));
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

fn no_copy(has_password: bool, volumes: &Volumes, boards: &BTreeSet<String>) -> CommandError {
    if !has_password {
        return failure(format!("this board has no {PASSWORD}, so it knows no backup of volumes"))
            .remedy("On a new card, restore the store first, which brings that file back");
    }
    let error = failure(format!("the repository has no copy of the volumes of {}", volumes.node));
    match &Vec::from_iter(boards.iter().map(String::as_str))[..] {
        [] => error,
        names => error.remedy(format!(
            "It has those of {}. To restore them here, add --member NAME",
            names.join(", ")
        )),
    }
}
