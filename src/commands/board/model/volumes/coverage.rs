//! Compares the store's PersistentVolumes and the volumes' directory with what is saved, for the
//! status. It runs no restic, and reads no disk that may be asleep.

use std::collections::BTreeSet;
use std::path::Path;

use bramble_core::backup::Placement;
use bramble_core::server::{CardLoss, UnsavedReason, UnsavedVolume, VolumeReport};
use serde::{Deserialize, Serialize};

use super::awaited::Awaited;
use super::claims::{self, Claim};
use super::{Volumes, timer};
use crate::board::machine::folder;
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::VOLUMES_SAVED;
use crate::board::model::service::Service;
use crate::terminal::Result;

/// The volumes that have a complete copy, as the last command that has seen the repository found.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Saved {
    /// The Unix time of the oldest of those copies.
    time: u64,
    names: BTreeSet<String>,
    /// Whether the repository is on the volumes' disk.
    shares_disk: bool,
    /// Whether it is on the disk that this board boots from.
    is_on_card: bool,
}

/// The inputs of the comparison.
struct CoverageFacts {
    claims: Vec<Claim>,
    /// The volumes with files, if the directory was read.
    listed: BTreeSet<String>,
    saved: Saved,
    /// Why a volume of this board is not saved, unless that is only because it is new.
    obstacle: Option<UnsavedReason>,
    /// The names of the cluster's boards, which have a status of their own.
    boards: Vec<String>,
}

impl Saved {
    /// Records that the volumes with these `names` have copies of `time` in the repository `dir`.
    pub fn record(
        names: BTreeSet<String>,
        time: i64,
        volumes: &Volumes,
        dir: Option<&Path>,
    ) -> Result<()> {
        let shares = |other: &Path| {
            dir.and_then(Placement::of)
                .zip(Placement::of(other))
                .is_some_and(|(one, other)| one.shares_device(&other))
        };
        let saved = Saved {
            time: time.unsigned_abs(),
            names,
            shares_disk: shares(&volumes.dir),
            is_on_card: shares(Path::new("/")),
        };
        folder::write_private(VOLUMES_SAVED, &bramble_core::json::to_string(&saved))
    }
}

/// `None` if the cluster has no volume.
pub fn report(volumes: &Volumes, service: &Service) -> Option<VolumeReport> {
    let mounts = Mounts::current().ok()?;
    let point = |path: &Path| mounts.holding(path).map(|mount| &mount.point);
    let is_on_card =
        |path: &Path| point(path).is_none() || point(path) == point(&service.config.data_dir);
    let mut listed =
        if is_on_card(&volumes.dir) { volumes.list().unwrap_or_default() } else { BTreeSet::new() };
    listed.retain(|name| volumes.has_files(name));
    let saved = folder::read(VOLUMES_SAVED).ok().and_then(|text| serde_json::from_str(&text).ok());
    let facts = CoverageFacts {
        claims: if service.found.is_running() {
            claims::read(service).unwrap_or_default()
        } else {
            Vec::new()
        },
        listed,
        saved: saved.unwrap_or_default(),
        obstacle: if timer::is_enabled() {
            Awaited::read().map(|_| UnsavedReason::NotRestored)
        } else {
            Some(UnsavedReason::TimerOff)
        },
        boards: service.other_boards().into_iter().map(|board| board.name).collect(),
    };
    compare(&facts, volumes, &is_on_card)
}

fn compare(
    facts: &CoverageFacts,
    volumes: &Volumes,
    is_on_card: &dyn Fn(&Path) -> bool,
) -> Option<VolumeReport> {
    let mut report = VolumeReport::default();
    let mut unclaimed = facts.listed.clone();
    // Without a listing, the last run has seen the directory.
    if !is_on_card(&volumes.dir) {
        unclaimed.extend(facts.saved.names.iter().cloned());
    }
    let claimed = claims::directories(&facts.claims, volumes);
    let unclaimed = unclaimed.difference(&claimed);
    let others = Vec::from_iter(unclaimed.map(|name| Claim {
        name: name.clone(),
        path: Some(volumes.dir.join(name)),
        nodes: Vec::new(),
    }));
    for claim in facts.claims.iter().chain(&others) {
        let directory = claim.directory(volumes);
        let path = if directory.is_some() { Some(&volumes.dir) } else { claim.path.as_ref() };
        let is_lost = claim.may_be_on(&volumes.node) && path.is_some_and(|path| is_on_card(path));
        let is_current = matches!(facts.obstacle, None | Some(UnsavedReason::NotRestored));
        let (reason, place) = match (directory, path) {
            (Some(name), _) if is_current && facts.saved.names.contains(&name) => {
                report.saved += 1;
                let loss =
                    if facts.saved.is_on_card { CardLoss::Files } else { CardLoss::RecentChanges };
                report.card_loss =
                    report.card_loss.max(if is_lost { loss } else { CardLoss::Nothing });
                continue;
            }
            (Some(_), _) => (facts.obstacle.unwrap_or(UnsavedReason::NotYet), None),
            (None, None) => (UnsavedReason::OtherStorage, None),
            (None, Some(path)) if claim.may_be_on(&volumes.node) => {
                (UnsavedReason::OtherPath, Some(path.display().to_string()))
            }
            (None, Some(_)) if claim.nodes.iter().all(|node| facts.boards.contains(node)) => {
                (UnsavedReason::OtherBoard, Some(claim.nodes.join(" or ")))
            }
            (None, Some(_)) => (UnsavedReason::OtherNode, Some(claim.nodes.join(" or "))),
        };
        if is_lost {
            report.card_loss = CardLoss::Files;
        }
        report.unsaved.push(UnsavedVolume { name: claim.name.clone(), reason, place });
    }
    if report.saved > 0 {
        report.saved_at = Some(facts.saved.time);
        report.shares_disk = facts.saved.shares_disk;
    }
    (report != VolumeReport::default()).then_some(report)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_volume_is_saved_or_named_with_its_reason() {
        use UnsavedReason::{NotYet, OtherBoard, OtherNode, OtherPath, OtherStorage, TimerOff};
        let text =
            include_str!("../../../../../tests/compat/fixtures/volumes-saved-1.json").trim_end();
        let saved: Saved = serde_json::from_str(text).unwrap();
        assert_eq!(bramble_core::json::to_string(&saved), text);
        let claim = |path: Option<&str>, node: &str| Claim {
            name: String::new(),
            path: path.map(Into::into),
            nodes: vec![node.into()],
        };
        let own = claim(Some("/link/pvc-1_shop_data"), "pi1");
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
        let listed = BTreeSet::from(["pvc-1_shop_data".into()]);
        let mut facts = CoverageFacts {
            claims: vec![own],
            listed,
            saved,
            obstacle: None,
            boards: vec!["pi2".into()],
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
        facts.claims.extend(others.map(|(path, node)| claim(path, node)));
        facts.listed.insert("by-hand".into());
        assert_eq!(
            outcome(&facts, true),
            (1, vec![OtherPath, OtherBoard, OtherNode, OtherStorage, NotYet], CardLoss::Files)
        );
        facts.obstacle = Some(TimerOff);
        assert_eq!(outcome(&facts, true).1[0], TimerOff);
    }
}
