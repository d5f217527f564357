//! Compares the store's PersistentVolumes and the volumes' directory with what is saved, for the
//! status. It runs no restic, and lists no disk that may be asleep.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bramble_core::backup::Placement;
use bramble_core::server::{CardLoss, UnsavedReason, UnsavedVolume, VolumeReport};
use serde::{Deserialize, Serialize};

use super::awaited::Awaited;
use super::claims::{self, Claim};
use super::copies::{Quality, SavedCopy};
use super::repository::Repository;
use super::{Volumes, timer};
use crate::board::machine::folder;
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::VOLUMES_SAVED;
use crate::board::model::service::Service;
use crate::terminal::Result;

/// The volumes that have a whole copy, as the last command that has seen the repository found.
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
    /// Its [`Repository::identity`]. Release 0.9.0 recorded none.
    #[serde(skip_serializing_if = "Option::is_none")]
    repository: Option<String>,
    /// The volumes whose last copies were taken while they were in use.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    in_use: BTreeSet<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_damaged: bool,
}

/// The inputs of the comparison.
struct CoverageFacts {
    claims: Vec<Claim>,
    /// The volumes with files, if the directory was read.
    listed: BTreeSet<String>,
    saved: Saved,
    /// The reason that makes all volumes of this board unsaved, regardless of `saved`.
    obstacle: Option<UnsavedReason>,
    is_awaiting: bool,
    /// The names of the cluster's boards, which have a status of their own.
    boards: Vec<String>,
}

impl Saved {
    /// Records the `newest` whole copies in the `repository`, by the names of their volumes.
    pub fn record(
        newest: &BTreeMap<&str, &SavedCopy>,
        is_damaged: bool,
        volumes: &Volumes,
        repository: &Repository,
    ) -> Result<()> {
        let own = repository.dir().and_then(|dir| repository.access(|| Placement::of(dir)));
        let shares = |other: &Path| {
            own.as_ref()
                .zip(Placement::of(other))
                .is_some_and(|(one, other)| one.shares_device(&other))
        };
        let in_use = newest.iter().filter(|(_, copy)| copy.quality == Quality::InUse);
        let oldest = newest.values().map(|copy| copy.time).min().unwrap_or_default();
        let saved = Saved {
            time: oldest.as_second().unsigned_abs(),
            names: newest.keys().map(ToString::to_string).collect(),
            shares_disk: newest
                .keys()
                .any(|name| shares(&folder::existing_part(&volumes.dir.join(name)))),
            is_on_card: shares(Path::new("/")),
            repository: repository.identity(),
            in_use: in_use.map(|(name, _)| name.to_string()).collect(),
            is_damaged,
        };
        let _lock = folder::lock_records();
        saved.write()
    }

    /// Makes the recorded copies count in no repository, until the next run.
    pub fn disown() -> Result<()> {
        let _lock = folder::lock_records();
        let Some(saved) = Saved::read() else { return Ok(()) };
        Saved { repository: Some(String::new()), ..saved }.write()
    }

    fn read() -> Option<Saved> {
        serde_json::from_str(&folder::read(VOLUMES_SAVED).ok()?).ok()
    }

    fn write(&self) -> Result<()> {
        folder::write_private(VOLUMES_SAVED, &bramble_core::json::to_string(self))
    }

    /// The reason, if any, for which the recorded copies are invalid in the repository with this `identity`.
    fn obstacle(&self, identity: Option<String>) -> Option<UnsavedReason> {
        match identity {
            _ if self.names.is_empty() => None,
            Some(identity) if self.repository.as_ref().is_none_or(|own| *own == identity) => {
                self.is_damaged.then_some(UnsavedReason::Damaged)
            }
            _ => Some(UnsavedReason::NoRepository),
        }
    }
}

/// `None` if the cluster has no volume. Fails if the running store's claims cannot be read.
pub fn report(volumes: &Volumes, service: &Service) -> Result<Option<VolumeReport>, String> {
    let mounts = Mounts::current().map_err(|error| error.to_string())?;
    let point = |path: &Path| mounts.holding(path).map(|mount| &mount.point);
    let is_on_card =
        |path: &Path| point(path).is_none() || point(path) == point(&service.config.data_dir);
    let claims = if service.found.is_running() { claims::read(service)? } else { Vec::new() };
    claims::check_are_readable(&claims)?;
    let mut listed = BTreeSet::new();
    if is_on_card(&volumes.dir) {
        let mut claimed = volumes.claimed(&claims);
        claimed.retain(|name, _| Path::new(name).is_relative());
        listed.extend(volumes.present(&claimed).unwrap_or_default().into_keys());
    }
    listed.retain(|name| volumes.has_files(name));
    let saved = Saved::read().unwrap_or_default();
    let facts = CoverageFacts {
        claims,
        listed,
        obstacle: if timer::Choice::read() == timer::Choice::On {
            saved.obstacle(
                Repository::unverified(service).ok().and_then(|present| present.identity()),
            )
        } else {
            Some(UnsavedReason::TimerOff)
        },
        saved,
        is_awaiting: Awaited::read().is_some(),
        boards: service.other_boards().into_iter().map(|board| board.name).collect(),
    };
    Ok(compare(&facts, volumes, &is_on_card))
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
    let claimed = volumes.claimed(&facts.claims);
    unclaimed.retain(|name| !claimed.contains_key(name) && Path::new(name).is_relative());
    let others = Vec::from_iter(unclaimed.iter().map(|name| Claim {
        name: name.clone(),
        path: Some(volumes.dir.join(name)),
        ..Claim::default()
    }));
    for claim in facts.claims.iter().chain(&others) {
        let directory = claim.volume(volumes).map(|volume| volume.name);
        let path = directory.as_ref().map(|name| volumes.dir.join(name)).or(claim.path.clone());
        let is_lost = claim.may_be_on(volumes) && path.as_deref().is_some_and(is_on_card);
        let mut loss = CardLoss::Files;
        let (reason, place) = match (directory, path) {
            (Some(name), _) if facts.obstacle.is_none() && facts.saved.names.contains(&name) => {
                if !facts.saved.is_on_card {
                    loss = CardLoss::RecentChanges;
                }
                report.saved_at = Some(facts.saved.time);
                report.shares_disk = facts.saved.shares_disk;
                (facts.saved.in_use.contains(&name).then_some(UnsavedReason::InUse), None)
            }
            (Some(_), _) => {
                let lack = if facts.is_awaiting {
                    UnsavedReason::NotRestored
                } else {
                    UnsavedReason::NotYet
                };
                (Some(facts.obstacle.unwrap_or(lack)), None)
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
    use super::*;

    #[test]
    fn each_volume_is_saved_or_named_with_its_reason() {
        use UnsavedReason::{NotYet, OtherBoard, OtherNode, OtherPath, OtherStorage, TimerOff};
        let text =
            include_str!("../../../../../tests/compat/fixtures/volumes-saved-1.json").trim_end();
        let saved: Saved = serde_json::from_str(text).unwrap();
        assert_eq!(bramble_core::json::to_string(&saved), text);
        let claim = |path: Option<&str>, node: &str| Claim {
            path: path.map(Into::into),
            nodes: vec![node.into()],
            ..Claim::default()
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
            is_awaiting: false,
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
        facts.saved.in_use = facts.saved.names.clone();
        assert_eq!(outcome(&facts, true).1[0], UnsavedReason::InUse);
        facts.obstacle = Some(TimerOff);
        assert_eq!(outcome(&facts, true).1[0], TimerOff);
    }

    #[test]
    fn copies_count_only_in_their_own_intact_repository() {
        let text =
            include_str!("../../../../../tests/compat/fixtures/volumes-saved-1-repository.json");
        let mut saved: Saved = serde_json::from_str(text).unwrap();
        assert_eq!(bramble_core::json::to_string(&saved), text.trim_end());
        assert_eq!(saved.obstacle(Some("ab12".into())), Some(UnsavedReason::Damaged));
        saved.is_damaged = false;
        assert_eq!(saved.obstacle(Some("ab12".into())), None);
        assert_eq!(saved.obstacle(Some("other".into())), Some(UnsavedReason::NoRepository));
        assert_eq!(saved.obstacle(None), Some(UnsavedReason::NoRepository));
    }
}
