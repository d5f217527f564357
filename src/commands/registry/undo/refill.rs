//! Finds the copies of the volumes that lack their files, and restores their files with the code of `restore`.

use std::collections::BTreeMap;
use std::path::Path;

use bramble_core::backup::{Destination, SUBDIRECTORY};
use bramble_core::escape::{shell_argument, shell_word};

use super::super::lifecycle::is_reclaimed;
use super::super::names::Name;
use super::cluster::Cluster;
use super::files::{FileStates, Files};
use crate::board::machine::access;
use crate::board::model::backups::environment;
use crate::board::model::board::Board;
use crate::board::model::k3s::installation::host_name;
use crate::board::model::k3s::storage;
use crate::board::model::service::Service;
use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::claims::{self, Claim};
use crate::board::model::volumes::copies::{Catalog, SavedCopy};
use crate::board::model::volumes::repository::{Repository, restore_command};
use crate::board::model::volumes::saved::Overtaken;
use crate::board::model::volumes::{PASSWORD, RESTORE, Volume, VolumeSet, Volumes, selection};
use crate::board::steps::volumes::catalog;
use crate::board::steps::volumes::fill::{Filler, Refill, line_for_empty};
use crate::board::steps::volumes::restic::Restic;
use crate::terminal::progress::with_elapsed;
use crate::terminal::{CommandError, Result, failure, is_confirmed};

/// With this file in a volume, the owner accepts the volume as it is.
const ACCEPTED: &str = ".bramble-keep";

/// The volumes that this board can fill, but has not yet.
#[derive(Default)]
pub struct Refills {
    source: Option<(Restic, Volumes)>,
    overtaken: Option<Overtaken>,
    pending: BTreeMap<Name, Refill>,
    /// The volumes of nodes that are no members, each with the steps that fill it.
    on_agents: BTreeMap<Name, String>,
}

impl Refills {
    /// Adds the `volumes` to the `states`. `members` are the names of the store's members, and
    /// `command` repeats the undo.
    pub fn examine(
        &mut self,
        cluster: &Cluster<'_>,
        volumes: &[&Name],
        members: &[String],
        command: &str,
        states: &mut FileStates,
    ) {
        let board = Board::inspect();
        let volumes_here = Volumes::of(&board);
        let mut here = BTreeMap::new();
        for &name in volumes {
            let object = cluster.last_known(name).unwrap_or_default();
            let stored = object.to_string();
            let claim = claims::parse(name.name.as_bytes(), stored.as_bytes()).unwrap_or_default();
            let place = volumes_here.as_ref();
            if let Some(volume) = place.ok().and_then(|place| claim.volume(place)) {
                here.insert(name, volume);
            } else if is_reclaimed(&object) {
                let state = self.examine_elsewhere(name, &claim, place, members, command);
                states.insert(name.clone(), state);
            } else {
                // This board cannot see the directory, and nothing says that it is empty.
                states.insert(name.clone(), Files::Ready);
            }
        }
        let (Ok(place), Ok(service)) = (volumes_here, board.service()) else { return };
        let awaited = Awaited::read();
        let lacks_own_files = |volume: &&Volume| {
            let is_in_doubt = Awaited::includes(awaited.as_ref(), &volume.name)
                && !place.dir.join(&volume.name).join(ACCEPTED).exists();
            is_in_doubt || !place.has_files(&volume.name)
        };
        let lacking = here.values().filter(lacks_own_files);
        let lacking =
            VolumeSet::from_iter(lacking.map(|volume| (volume.name.clone(), volume.clone())));
        let copies =
            self.read_copies(&place, service, &lacking, cluster.past.view.backup.as_deref());
        for (name, volume) in here {
            let own = copies.as_ref().map(|copies| {
                let fitting = selection::fitting(copies, &volume, &place);
                selection::newest(&fitting).map(|copy| Refill::new(&volume, copy, &fitting, None))
            });
            let dir = place.dir.join(&volume.name);
            let state = match own {
                _ if !lacking.contains_key(&volume.name) => Files::Ready,
                Ok(Some(_)) if place.has_files(&volume.name) => Files::Withheld(format!(
                    "{volume} awaits its files, so those in {} may be new or incomplete. To get the saved ones, move those away, \
                     and run `{command}`. {}",
                    dir.display(),
                    advice_to_give_up(&place, &volume)
                )),
                Ok(Some(refill)) => {
                    self.pending.insert(name.clone(), refill);
                    Files::Ready
                }
                Ok(None) if dir.is_dir() => Files::Ready,
                Ok(None) => Files::Lost,
                Err(error) => Files::Withheld(format!(
                    "the copy of {volume} cannot be read: {error}. Correct that, and run `{command}`. {}",
                    advice_to_give_up(&place, &volume)
                )),
            };
            states.insert(name.clone(), state);
        }
    }

    /// The state of the volume `name`, which is not among this board's `volumes`.
    fn examine_elsewhere(
        &mut self,
        name: &Name,
        claim: &Claim,
        volumes: Result<&Volumes, &CommandError>,
        members: &[String],
        command: &str,
    ) -> Files {
        let place = |node: &str| match volumes {
            Ok(volumes) => volumes.clone().of_other_node(node),
            // Without k3s's settings, the default storage directory applies.
            Err(_) => {
                let dir = storage::default_volumes_dir();
                Volumes { named_dir: dir.clone(), dir, ..Volumes::default() }.of_other_node(node)
            }
        };
        let may_be_saved = volumes.is_ok() || claim.is_provisioned;
        let saved = claim.nodes.iter().filter_map(|node| Some((node, claim.volume(&place(node))?)));
        let saved = saved.min_by_key(|(node, _)| !members.contains(node));
        let (true, Some((node, volume)), Some(path)) = (may_be_saved, saved, &claim.path) else {
            return Files::Lost;
        };
        match volumes {
            Err(error) if *node == host_name().to_lowercase() => match access::check_is_root("") {
                Ok(()) if !Path::new(PASSWORD).exists() => Files::Lost,
                _ => Files::Withheld(format!(
                    "the copy of {volume} cannot be read: {error}. Correct that, and run `{command}`"
                )),
            },
            _ if members.contains(node) => Files::Withheld(format!(
                "only {node} can restore the files of {volume}. To finish, run this there: {command}"
            )),
            _ => {
                let steps = format!(
                    "{node} has to restore the files of {volume}. Run `{RESTORE} {}` there, or `sudo mkdir -p -m 777 {}` if it has no copy",
                    shell_argument(&volume.name),
                    shell_word(path)
                );
                let refusal = format!(
                    "{steps}. Then run `{command}` here on a terminal, without --yes, and answer that you have"
                );
                self.on_agents.insert(name.clone(), steps);
                Files::Withheld(refusal)
            }
        }
    }

    /// Asks whether each volume on an agent has its files, which no member can see.
    pub fn ask_about_agents(&self, states: &mut FileStates) -> Result<()> {
        for (name, steps) in &self.on_agents {
            println_escaped!("{steps}.");
            if is_confirmed("Have you done that?")? {
                states.insert(name.clone(), Files::Ready);
            }
        }
        Ok(())
    }

    /// The repository's copies, if a volume is `lacking` its files. If the repository beside the
    /// owner's `backups` has more of those, that one applies.
    fn read_copies(
        &mut self,
        place: &Volumes,
        service: &Service,
        lacking: &VolumeSet,
        backups: Option<&str>,
    ) -> Result<Vec<SavedCopy>> {
        lacking.keys().try_for_each(|name| place.check_is_mounted(name))?;
        let restic = if lacking.is_empty() { None } else { Restic::for_restore(service, None)? };
        let Some(mut restic) = restic else { return Ok(Vec::new()) };
        let read = |restic: &Restic| {
            with_elapsed("Reading the volumes' repository", || {
                catalog::read(restic, place, lacking)
            })
        };
        let count_saved = |catalog: &Catalog| {
            let fitting =
                lacking.values().map(|own| selection::fitting(&catalog.copies, own, place));
            fitting.filter(|copies| selection::newest(copies).is_some()).count()
        };
        let mut catalog = read(&restic)?;
        if count_saved(&catalog) < lacking.len()
            && let Some(repository) = backups.and_then(|text| repository_beside(text, service))
        {
            let earlier = Restic { repository, ..restic.clone() };
            if let Ok(other) = read(&earlier)
                && count_saved(&other) > count_saved(&catalog)
            {
                restic = earlier;
                catalog = other;
            }
        }
        if catalog.has_unreadable {
            let command = restore_command(&["CLAIM"], None);
            return Err(failure("a snapshot is damaged, which may be the last copy")
                .remedy(format!("To take the last readable one, run `{command}`")));
        }
        self.overtaken = Overtaken::find(&catalog.copies, place, &restic.repository);
        self.source = Some((restic, place.clone()));
        Ok(catalog.copies)
    }

    /// The plan's lines about each of the `volumes` that is to be filled.
    pub fn describe(&self, volumes: &[&Name]) -> Vec<String> {
        let Some((_, place)) = &self.source else { return Vec::new() };
        let mut lines = Vec::new();
        for refill in volumes.iter().filter_map(|name| self.pending.get(name)) {
            let volume = &refill.volume;
            let copy = refill.copy.describe();
            lines.push(format!(
                "- Restore the files of {volume} from {copy}. Later changes are lost."
            ));
            lines.extend(refill.remarks(place));
        }
        lines
    }

    /// Makes the plans wait for the volumes that are not filled yet.
    pub fn withhold(&self, states: &mut FileStates) {
        states.extend(self.pending.keys().map(|name| (name.clone(), Files::Pending)));
    }

    /// Fills those of the `volumes` that are pending.
    pub fn fill(&mut self, volumes: &[&Name], command: &str, states: &mut FileStates) {
        let Some((restic, place)) = &self.source else { return };
        let mut due =
            Vec::from_iter(self.pending.extract_if(.., |name, _| volumes.contains(&name)));
        // A volume precedes those within it.
        due.sort_by_key(|(_, refill)| refill.volume.name.len());
        let filled = Vec::from_iter(due.iter().map(|(_, refill)| refill.volume.clone()));
        for (name, refill) in &mut due {
            refill.leave_to(&filled);
            let volume = &refill.volume;
            let recorded =
                self.overtaken.take().map_or(Ok(()), |overtaken| overtaken.record(place));
            let result = recorded.and_then(|()| Filler { restic, volumes: place }.fill(refill));
            let state = match result.map(|shortfalls| {
                CommandError::all(shortfalls.into_iter().chain(refill.omission()).collect())
            }) {
                Ok(Ok(())) => Files::Ready,
                Ok(Err(shortfall)) => Files::Withheld(format!(
                    "{shortfall}. To go on with the files as they are then, run `{command}`"
                )),
                Err(error) => Files::Withheld(format!(
                    "{volume} cannot be restored: {error}. Then run `{command}`. {}",
                    advice_to_give_up(place, volume)
                )),
            };
            states.insert(name.clone(), state);
        }
    }
}

/// The repository that belongs to the directory or URL of backups in `text`, unless it is missing.
fn repository_beside(text: &str, service: &Service) -> Option<Repository> {
    let destination = match Destination::parse(text, &environment(service)).ok()? {
        Destination::Directory(dir) if dir.join(SUBDIRECTORY).is_dir() => {
            Destination::Directory(dir.join(SUBDIRECTORY))
        }
        other => other,
    };
    Repository::beside(Some(&destination)).ok().filter(|repository| !repository.is_missing())
}

fn advice_to_give_up(place: &Volumes, volume: &Volume) -> String {
    format!(
        "To give the saved files up instead, first run `{} && sudo touch {}`",
        line_for_empty(place, volume),
        shell_word(&place.dir.join(&volume.name).join(ACCEPTED))
    )
}
