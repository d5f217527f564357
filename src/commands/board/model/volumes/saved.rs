//! The record of what the repository has, from which the status tells what a new card would get.
//!
//! A run's snapshots are incomplete until its end. The file [`VOLUMES_RUNNING`] exists from its first
//! snapshot until this record is current again. It has the boot's id, and the job keeps it locked.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::backup::Placement;
use bramble_core::error::IoContext as _;
use bramble_core::host::{Disk as _, OsDisk};
use bramble_core::status::UnsavedReason;
use serde::{Deserialize, Serialize};

use super::awaited::Awaited;
use super::copies::{Quality, SavedCopy};
use super::repository::{Repository, chosen_destination, content_id};
use super::{PASSWORD, SETTINGS, Volume, VolumeSet, Volumes, selection};
use crate::board::machine::folder;
use crate::board::machine::paths::{
    VOLUMES_JOB, VOLUMES_RUNNING, VOLUMES_SAVED, VOLUMES_SAVED_1, VOLUMES_STATE,
};
use crate::board::model::k3s::carried_files;
use crate::board::model::service::Service;
use crate::terminal::Result;

/// Format 2, as the last command that has seen the repository wrote it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Saved {
    /// The newest copy of each volume that existed or was claimed, from the newest.
    pub copies: Vec<SavedCopy>,
    /// Whether the repository is on the volumes' disk.
    pub shares_disk: bool,
    /// Whether it is on the disk that this board boots from.
    pub is_on_card: bool,
    /// Its [`Repository::identity`]. Release 0.9.0 recorded none.
    pub repository: Option<String>,
    pub is_damaged: bool,
    /// The [`carried_digest`] with which a backup has succeeded, or else empty. Format 1 has none.
    pub carried: Option<String>,
    /// The highest sequence number of this board's copies that this card has seen or begun, in any repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<i64>,
}

/// The copies that this board has taken after the last one that its card knows. The card is then an
/// old one, or has an old image, so its volumes await their files.
pub struct Overtaken {
    /// The volumes that have such a copy. A claimed one counts only if it has a directory here, because
    /// the store tells whether it has been deleted since.
    pub names: BTreeSet<String>,
    sequence: i64,
}

/// The fields that format 1 has instead of the copies.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Format1 {
    /// The Unix time of the oldest copy.
    time: u64,
    names: BTreeSet<String>,
    in_use: BTreeSet<String>,
}

impl Saved {
    /// Records the newest of the `copies` for each of the `known` volumes. `carried` is the digest
    /// with which a backup has succeeded.
    pub fn record(
        copies: &[SavedCopy],
        known: &VolumeSet,
        volumes: &Volumes,
        repository: &Repository,
        is_damaged: bool,
        carried: Option<String>,
    ) -> Result<()> {
        let own = repository.dir().and_then(|dir| repository.access(|| Placement::of(dir)));
        let shares = |other: &Path| {
            let other = Placement::of(&folder::existing_part(other));
            own.as_ref().zip(other).is_some_and(|(own, other)| own.shares_device(&other))
        };
        let sequence = last_sequence(copies, volumes);
        let newest = |volume| selection::newest(&selection::fitting(copies, volume, volumes));
        let mut copies = Vec::from_iter(known.values().filter_map(newest).cloned());
        copies.sort_by_key(|copy| -copy.run.sequence);
        let mut saved = Saved {
            sequence,
            copies,
            shares_disk: known.keys().any(|name| shares(&volumes.dir.join(name))),
            is_on_card: shares(Path::new("/")),
            repository: repository.identity(),
            is_damaged,
            carried: Some(carried.unwrap_or_default()),
        };
        let _lock = folder::lock_records();
        // The job may have ended since a restore has listed the copies.
        saved.sequence = sequence.max(Saved::read(volumes).and_then(|earlier| earlier.sequence));
        saved.write()
    }

    /// Changes the record, if there is one.
    pub fn update(volumes: &Volumes, change: impl FnOnce(&mut Saved)) -> Result<()> {
        let _lock = folder::lock_records();
        let Some(mut saved) = Saved::read(volumes) else { return Ok(()) };
        change(&mut saved);
        saved.write()
    }

    /// Creates the record if it is missing, and raises its number to `sequence`.
    pub fn note_sequence(volumes: &Volumes, sequence: Option<i64>) -> Result<()> {
        folder::create_dir(VOLUMES_STATE, 0o755)?;
        let _lock = folder::lock_records();
        let saved = Saved::read(volumes).unwrap_or_default();
        Saved { sequence: sequence.max(saved.sequence), ..saved }.write()
    }

    /// Each write removes format 1, so that file is the newer one if both exist.
    pub fn read(volumes: &Volumes) -> Option<Saved> {
        match folder::read(VOLUMES_SAVED_1) {
            // Format 1 does not tell of a newer, incomplete copy, which a restore would take.
            Ok(_) if has_run_failed() => None,
            Ok(text) => Saved::of_format_1(&text, volumes),
            Err(_) => serde_json::from_str(&folder::read(VOLUMES_SAVED).ok()?).ok(),
        }
    }

    fn of_format_1(text: &str, volumes: &Volumes) -> Option<Saved> {
        let old: Format1 = serde_json::from_str(text).ok()?;
        let copy = |name: &String| SavedCopy {
            board: volumes.node.clone(),
            volume: Volume::unclaimed(name),
            quality: if old.in_use.contains(name) { Quality::InUse } else { Quality::Complete },
            time: Duration::from_secs(old.time),
            ..SavedCopy::default()
        };
        Some(Saved {
            copies: old.names.iter().map(copy).collect(),
            ..serde_json::from_str(text).ok()?
        })
    }

    fn write(&self) -> Result<()> {
        folder::write_private(VOLUMES_SAVED, &bramble_core::json::to_string(self))?;
        folder::remove(VOLUMES_SAVED_1)
    }

    /// The reason, if any, for which the recorded copies are invalid in the repository with this `identity`.
    pub fn obstacle(&self, identity: Option<String>) -> Option<UnsavedReason> {
        match identity {
            _ if self.copies.is_empty() => None,
            Some(identity) if self.repository.as_ref().is_none_or(|own| *own == identity) => {
                self.is_damaged.then_some(UnsavedReason::Damaged)
            }
            _ => Some(UnsavedReason::NoRepository),
        }
    }

    /// Whether a backup at the present destination has the repository's present address and password.
    pub fn is_carried(&self, service: &Service) -> bool {
        carried_digest(service)
            .is_some_and(|now| self.carried.as_ref().is_none_or(|then| *then == now))
    }
}

impl Overtaken {
    /// `None` if the record is current, or cannot tell. `copies` are those of the `repository`.
    pub fn find(
        copies: &[SavedCopy],
        volumes: &Volumes,
        repository: &Repository,
    ) -> Option<Overtaken> {
        let saved = Saved::read(volumes).unwrap_or_default();
        let known = if has_history() { saved.sequence? } else { 0 };
        let sequence = last_sequence(copies, volumes).filter(|last| *last > known)?;
        // Release 0.10.0 numbered each repository's copies apart, so there the dates must agree too.
        let is_same_repository = saved.repository == repository.identity();
        let last_time = saved.copies.iter().map(|copy| copy.time).max();
        let is_later = |copy: &&SavedCopy| {
            copy.board == volumes.node
                && copy.run.sequence > known
                && copy.quality != Quality::Awaited
                && (is_same_repository || Some(copy.time) > last_time)
        };
        let is_at_risk =
            |volume: &&Volume| volume.claim.is_none() || volumes.dir.join(&volume.name).exists();
        let later = copies.iter().filter(is_later).map(|copy| &copy.volume);
        let names = later.filter(is_at_risk).map(|volume| volume.name.clone()).collect();
        Some(Overtaken { names, sequence })
    }

    /// Makes the volumes await their files, once for these copies.
    pub fn record(&self, volumes: &Volumes) -> Result<()> {
        for name in &self.names {
            Awaited::begin_volume(name, None)?;
        }
        Saved::note_sequence(volumes, Some(self.sequence))
    }
}

/// Whether this card has saved the volumes, or has been set up from a backup. Any other knows no copy.
fn has_history() -> bool {
    [VOLUMES_SAVED, VOLUMES_SAVED_1, VOLUMES_JOB].iter().any(|path| Path::new(path).exists())
        || Awaited::read().is_some_and(|record| !record.is_limited)
}

pub fn last_sequence(copies: &[SavedCopy], volumes: &Volumes) -> Option<i64> {
    copies.iter().filter(|copy| copy.board == volumes.node).map(|copy| copy.run.sequence).max()
}

/// A digest of the backups' destination, the password and `restic.env`. `None` if the next backup
/// would stay on the card, or would not carry those files as they are.
pub fn carried_digest(service: &Service) -> Option<String> {
    let carried = carried_files(service);
    let mut parts = vec![chosen_destination(service)?.to_string()];
    for path in [PASSWORD, SETTINGS] {
        let present = fs::read(path).ok();
        if present.as_deref() != carried.find(Path::new(path)).map(|file| file.contents()) {
            return None;
        }
        parts.push(content_id(&present.unwrap_or_default()));
    }
    Some(content_id(parts.concat().as_bytes()))
}

fn boot() -> String {
    format!("{:x}", OsDisk.boot_id().unwrap_or_default())
}

/// Records that a run begins to take snapshots with this `sequence` number. It counts as running until
/// the result is dropped.
pub fn begin_run(volumes: &Volumes, sequence: i64) -> Result<File> {
    Saved::note_sequence(volumes, Some(sequence))?;
    let _lock = folder::lock_records();
    folder::write(VOLUMES_RUNNING, &boot())?;
    let locked = File::open(VOLUMES_RUNNING).and_then(|file| file.lock().map(|()| file));
    Ok(locked.at("lock", Path::new(VOLUMES_RUNNING))?)
}

/// Whether a run has ended without recording its snapshots.
pub fn is_run_interrupted() -> bool {
    File::open(VOLUMES_RUNNING).is_ok_and(|file| file.try_lock_shared().is_ok())
}

/// Whether that was in an earlier boot. It returns true only once in each boot.
pub fn take_over_run() -> Result<bool> {
    let _lock = folder::lock_records();
    let is_due = folder::read(VOLUMES_RUNNING).is_ok_and(|then| then != boot());
    if is_due {
        folder::write(VOLUMES_RUNNING, &boot())?;
    }
    Ok(is_due)
}

/// Whether systemd has recorded a failure of the last run.
pub fn has_run_failed() -> bool {
    is_failure(folder::read(result_path()).unwrap_or_default().trim())
}

/// `result` is systemd's word for the end of a run. It is empty before the first.
pub fn is_failure(result: &str) -> bool {
    !["", "success"].contains(&result)
}

/// The file to which the unit writes that word.
pub fn result_path() -> PathBuf {
    Path::new(VOLUMES_STATE).join("result")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_2_is_read_and_written() {
        let text = include_str!("../../../../../tests/compat/fixtures/volumes-saved-2.json");
        let saved: Saved = serde_json::from_str(text).unwrap();
        assert_eq!(saved.copies[0].volume.to_string(), "shop/data");
        assert_eq!(bramble_core::json::to_string(&saved), text.trim_end());
    }

    #[test]
    fn copies_of_format_1_count_only_in_their_own_intact_repository() {
        let read = |text| Saved::of_format_1(text, &Volumes::default()).unwrap();
        let oldest =
            read(include_str!("../../../../../tests/compat/fixtures/volumes-saved-1.json"));
        assert_eq!(oldest.copies[0].volume.name, "pvc-1_shop_data");
        assert_eq!(oldest.obstacle(Some("any".into())), None);
        let mut saved = read(include_str!(
            "../../../../../tests/compat/fixtures/volumes-saved-1-repository.json"
        ));
        assert_eq!(saved.obstacle(Some("ab12".into())), Some(UnsavedReason::Damaged));
        saved.is_damaged = false;
        assert_eq!(saved.obstacle(Some("ab12".into())), None);
        assert_eq!(saved.obstacle(Some("other".into())), Some(UnsavedReason::NoRepository));
        assert_eq!(saved.obstacle(None), Some(UnsavedReason::NoRepository));
    }
}
