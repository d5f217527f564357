//! Compares the store's PersistentVolumes and the volumes' directory with what is saved, for the
//! status. It runs no restic, and lists no disk that may be asleep.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::status::{CardLoss, UnsavedReason, UnsavedVolume, VolumeReport};

use super::awaited::Awaited;
use super::claims::{self, Claim};
use super::copies::{Quality, SavedCopy};
use super::repository::Repository;
use super::saved::{self, Saved};
use super::tree::MARKERS;
use super::{Volume, Volumes, host_paths, selection, timer};
use crate::board::machine::mounts::Mounts;
use crate::board::model::board::Board;

/// The inputs of the comparison.
#[derive(Default)]
struct CoverageFacts {
    /// `None` while the store is off.
    claims: Option<Vec<Claim>>,
    /// The volumes with files, if the directory was read.
    listed: BTreeSet<String>,
    /// A file in the storage directory itself, if that was read. It belongs to no volume.
    loose_file: Option<PathBuf>,
    /// The directories that Pods have mounted for writing.
    mounted: BTreeSet<PathBuf>,
    saved: Saved,
    /// The reason that makes all volumes of this board unsaved, regardless of `saved`.
    obstacle: Option<UnsavedReason>,
    /// Whether a backup at the destination leads a new card to the repository.
    is_carried: bool,
    awaited: Option<Awaited>,
    /// The names of the cluster's boards, which have a status of their own.
    boards: Vec<String>,
}

/// `None` if the cluster has no volume. Fails if the running store's claims cannot be read.
pub fn report(volumes: &Volumes, board: &Board) -> Result<Option<VolumeReport>, String> {
    let service = board.service().map_err(|error| error.to_string())?;
    let mounts = Mounts::current().map_err(|error| error.to_string())?;
    let point = |path: &Path| mounts.holding(path).map(|mount| &mount.point);
    let is_on_card =
        |path: &Path| point(path).is_none() || point(path) == point(&service.config.data_dir);
    let claims = if service.found.is_running() { Some(claims::read(board)?) } else { None };
    claims::check_are_readable(claims.as_deref().unwrap_or_default())?;
    let mut listed = BTreeSet::new();
    let mut loose_file = None;
    if is_on_card(&volumes.dir) {
        let entries = fs::read_dir(&volumes.dir).into_iter().flatten().flatten();
        let is_data = |entry: &fs::DirEntry| {
            let is_marker = MARKERS.iter().any(|marker| entry.file_name() == *marker);
            !is_marker && entry.file_type().is_ok_and(|kind| kind.is_file())
        };
        let files = entries.filter(is_data);
        let is_repository = volumes.excluded.contains(&volumes.dir);
        loose_file = if is_repository { None } else { files.map(|file| file.path()).min() };
        let mut claimed = volumes.claimed(claims.as_deref().unwrap_or_default());
        claimed.retain(|name, _| Path::new(name).is_relative());
        listed.extend(volumes.present(&claimed).unwrap_or_default().into_keys());
    }
    listed.retain(|name| volumes.has_files(name));
    let saved = Saved::read(volumes).unwrap_or_default();
    let obstacle = if timer::Choice::read() != timer::Choice::On {
        Some(UnsavedReason::TimerOff)
    } else if saved::is_run_interrupted() {
        Some(UnsavedReason::NotYet)
    } else {
        saved.obstacle(Repository::unverified(service).ok().and_then(|present| present.identity()))
    };
    let facts = CoverageFacts {
        claims,
        listed,
        loose_file,
        mounted: host_paths::mounted(&mounts.0),
        obstacle,
        is_carried: saved.is_carried(service),
        saved,
        awaited: Awaited::read(),
        boards: service.other_boards().into_iter().map(|board| board.name).collect(),
    };
    Ok(compare(&facts, volumes, &is_on_card))
}

impl CoverageFacts {
    /// The copy that a new card would get for `volume`, and the reason if that does not count.
    fn judge(
        &self,
        volume: &Volume,
        volumes: &Volumes,
    ) -> (Option<&SavedCopy>, Option<UnsavedReason>) {
        let copy = selection::newest(&selection::fitting(&self.saved.copies, volume, volumes));
        // A restore leaves out a directory whose PersistentVolume has been deleted since its copy.
        let has_lost_claim = |copy: &SavedCopy| {
            self.claims.is_some() && volume.claim.is_none() && copy.volume.claim.is_some()
        };
        let is_awaited = Awaited::includes(self.awaited.as_ref(), &volume.name);
        let lack = match copy {
            _ if self.obstacle.is_some() => self.obstacle,
            _ if is_awaited => Some(UnsavedReason::NotRestored),
            None => Some(UnsavedReason::NotYet),
            Some(copy) if has_lost_claim(copy) => Some(UnsavedReason::NotYet),
            Some(copy) if copy.is_left_out() => Some(UnsavedReason::LeftOut),
            Some(copy) if copy.quality == Quality::Incomplete => Some(UnsavedReason::Incomplete),
            Some(_) if !self.is_carried => Some(UnsavedReason::NotCarried),
            Some(copy) => {
                return (Some(copy), (!copy.is_complete()).then_some(UnsavedReason::InUse));
            }
        };
        (None, lack)
    }
}

fn compare(
    facts: &CoverageFacts,
    volumes: &Volumes,
    is_on_card: &dyn Fn(&Path) -> bool,
) -> Option<VolumeReport> {
    let mut report = VolumeReport::default();
    let claims = facts.claims.as_deref().unwrap_or_default();
    let mut unclaimed = facts.listed.clone();
    // Without a listing, the last run has seen the directory.
    if !is_on_card(&volumes.dir) {
        let is_unclaimed =
            |copy: &&SavedCopy| copy.volume.claim.is_none() || facts.claims.is_none();
        let last = facts.saved.copies.iter().filter(is_unclaimed);
        unclaimed.extend(last.map(|copy| copy.volume.name.clone()));
    }
    let claimed = volumes.claimed(claims);
    unclaimed.retain(|name| !claimed.contains_key(name) && Path::new(name).is_relative());
    let others = Vec::from_iter(unclaimed.iter().map(|name| Claim {
        name: name.clone(),
        path: Some(volumes.dir.join(name)),
        ..Claim::default()
    }));
    let saved_as = |claim: &Claim| claimed.get(&claim.volume(volumes)?.name).cloned();
    let of_claims = claims.iter().map(|claim| (claim, saved_as(claim)));
    let of_others = others.iter().map(|other| (other, Some(Volume::unclaimed(&other.name))));
    let dirs = claims.iter().filter_map(|claim| claim.path.as_ref());
    let dirs = Vec::from_iter(dirs.chain([&volumes.dir]));
    let mounted = facts.mounted.iter().filter(|path| !dirs.iter().any(|dir| path.starts_with(dir)));
    let stray = |name: &str, path: &PathBuf| Claim {
        name: name.to_owned(),
        path: Some(path.clone()),
        ..Claim::default()
    };
    let mut strays = Vec::from_iter(mounted.map(|path| stray("a Pod's hostPath", path)));
    strays.extend(facts.loose_file.iter().map(|path| stray("data outside the volumes", path)));
    let of_strays = strays.iter().map(|stray| (stray, None));
    for (claim, volume) in of_claims.chain(of_others).chain(of_strays) {
        let path = volume.as_ref().map(|own| volumes.dir.join(&own.name)).or(claim.path.clone());
        let is_lost = claim.may_be_on(volumes) && path.as_deref().is_some_and(is_on_card);
        let mut loss = CardLoss::Files;
        let (reason, place) = match (volume, path) {
            (Some(volume), _) => {
                let (copy, reason) = facts.judge(&volume, volumes);
                if let Some(copy) = copy {
                    if !facts.saved.is_on_card {
                        loss = CardLoss::RecentChanges;
                    }
                    let time = copy.time.as_secs();
                    report.saved_at = Some(report.saved_at.map_or(time, |oldest| oldest.min(time)));
                    report.shares_disk = facts.saved.shares_disk;
                    report
                        .left_out
                        .extend(copy.left_out.iter().map(|dir| format!("{dir} in {volume}")));
                } else if reason == Some(UnsavedReason::LeftOut) {
                    loss = CardLoss::Nothing;
                }
                (reason, None)
            }
            (None, None) => (Some(UnsavedReason::OtherStorage), None),
            (None, Some(path)) if claim.may_be_on(volumes) => {
                (Some(UnsavedReason::OtherPath), Some(path.display().to_string()))
            }
            (None, Some(_)) if claim.nodes.iter().all(|node| facts.boards.contains(node)) => {
                (Some(UnsavedReason::OtherBoard), Some(claim.nodes.join(" or ")))
            }
            (None, Some(_)) => (Some(UnsavedReason::OtherNode), Some(claim.nodes.join(" or "))),
        };
        if is_lost {
            report.card_loss = report.card_loss.max(loss);
        }
        match reason {
            Some(reason) => {
                report.unsaved.push(UnsavedVolume { name: claim.name.clone(), reason, place })
            }
            None => report.saved += 1,
        }
    }
    (report != VolumeReport::default()).then_some(report)
}

#[cfg(test)]
mod tests {
    use super::super::selection::tests::copy;
    use super::*;

    #[test]
    fn each_volume_is_saved_or_named_with_its_reason() {
        use UnsavedReason::{NotYet, OtherBoard, OtherNode, OtherPath, OtherStorage, TimerOff};
        let saved = Saved {
            copies: vec![SavedCopy { board: "pi1".into(), ..copy(1, 1, Some("pv")) }],
            ..Saved::default()
        };
        let claim = |path: Option<&str>, node: &str| Claim {
            path: path.map(Into::into),
            nodes: vec![node.into()],
            ..Claim::default()
        };
        let own = Claim { persistent_volume: "pv".into(), ..claim(Some("/link/a"), "pi1") };
        let others = [
            (Some("/srv/a"), "pi1"),
            (Some("/link/b"), "pi2"),
            (Some("/link/c"), "agent"),
            (None, "pi1"),
        ];
        let volumes = Volumes {
            named_dir: "/link".into(),
            dir: "/s".into(),
            node: "pi1".into(),
            ..Volumes::default()
        };
        let mut facts = CoverageFacts {
            claims: Some(vec![own]),
            listed: ["a".into()].into(),
            saved,
            is_carried: true,
            boards: vec!["pi2".into()],
            ..CoverageFacts::default()
        };
        let outcome = |facts: &CoverageFacts, is_on_card: bool| {
            let report = compare(facts, &volumes, &|_| is_on_card).unwrap();
            (
                report.saved,
                Vec::from_iter(report.unsaved.iter().map(|volume| volume.reason)),
                report.card_loss,
            )
        };
        assert_eq!(outcome(&facts, true), (1, vec![], CardLoss::RecentChanges));
        assert_eq!(outcome(&facts, false), (1, vec![], CardLoss::Nothing));
        facts.loose_file = Some("/s/notes.txt".into());
        assert_eq!(outcome(&facts, true), (1, vec![OtherPath], CardLoss::Files));
        facts.loose_file = None;
        facts.claims.get_or_insert_default().extend(others.map(|(path, node)| claim(path, node)));
        facts.listed.insert("by-hand".into());
        facts.mounted = ["/s/a", "/srv/a/part", "/srv/home"].map(PathBuf::from).into();
        assert_eq!(
            outcome(&facts, true),
            (
                1,
                vec![OtherPath, OtherBoard, OtherNode, OtherStorage, NotYet, OtherPath],
                CardLoss::Files
            )
        );
        facts.saved.copies[0].quality = Quality::InUse;
        assert_eq!(outcome(&facts, true).1[0], UnsavedReason::InUse);
        facts.is_carried = false;
        assert_eq!(outcome(&facts, true).1[0], UnsavedReason::NotCarried);
        facts.saved.copies[0].quality = Quality::Incomplete;
        assert_eq!(outcome(&facts, true).1[0], UnsavedReason::Incomplete);
        // Another claim has had the directory.
        facts.saved.copies[0].volume = copy(1, 1, Some("other")).volume;
        assert_eq!(outcome(&facts, true).1[0], NotYet);
        facts.obstacle = Some(TimerOff);
        assert_eq!(outcome(&facts, true).1[0], TimerOff);
    }
}
