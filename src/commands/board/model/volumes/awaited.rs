//! The record that volumes await their files: on a new or an outdated card, or after a restore has begun.
//! It exists until a restore has seen each volume filled, or the owner has removed it. Meanwhile, what the job
//! saves of such a volume displaces no copy, and none of its copies expires.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::repository::Repository;
use super::{RESTORE, VolumeSet, Volumes, shares_file_system};
use crate::board::machine::folder;
use crate::board::machine::paths::{REMAINING, VOLUMES_JOB};
use crate::board::model::volumes::program as restic_program;
use crate::terminal::Result;

/// On a new card, every volume that has a copy is awaited, apart from those that are named here.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Awaited {
    /// The host name of the last card.
    pub host: Option<String>,
    /// The volumes that had files before k3s could write any on this card.
    pub survivors: BTreeSet<String>,
    /// The volumes that `restore --volumes` has filled, or that had no copy to await.
    pub filled: BTreeSet<String>,
    /// Whether the last card has died before its volumes were restored. A disk may then have
    /// survived with the files that an application has written into an empty volume.
    pub is_inherited: bool,
    /// The volumes whose restores have begun and not finished, or whose files are older than their copies.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub begun: BTreeSet<String>,
    /// For some of those, the snapshot with which the restore has begun.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub chosen: BTreeMap<String, String>,
    /// Whether this is no new card, so that only those are awaited.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_limited: bool,
    /// Whether the store was restored with `--no-resume`, so that this card must save nothing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_rehearsal: bool,
    /// The repository beside that restore's backups, which the service's settings do not lead to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<Repository>,
}

/// The command that brings the files back, after any that it needs first.
pub fn command() -> String {
    if restic_program::is_installed() {
        RESTORE.to_owned()
    } else {
        format!("{} && {RESTORE}", restic_program::INSTALL)
    }
}

impl Awaited {
    pub fn path() -> PathBuf {
        Path::new(REMAINING).with_added_extension("volumes")
    }

    /// A damaged record awaits every volume.
    pub fn read() -> Option<Awaited> {
        let text = folder::read_if_exists(Awaited::path()).unwrap_or(Some(String::new()))?;
        Some(serde_json::from_str(&text).unwrap_or_default())
    }

    /// Writes the record for a card whose volumes are as they are now. If there is an earlier one,
    /// k3s may have written files since.
    pub fn begin(
        volumes: &Volumes,
        host: Option<String>,
        is_inherited: bool,
        is_agent: bool,
    ) -> Result<()> {
        let mut present =
            BTreeSet::from_iter(volumes.present(&VolumeSet::new()).unwrap_or_default().into_keys());
        // An agent gets its Pods back without a restore. They have filled whatever is on a new card itself.
        let is_fresh = |name: &str| {
            is_agent
                && !Path::new(VOLUMES_JOB).exists()
                && shares_file_system(&volumes.path(name), &Awaited::path())
        };
        present.retain(|name| volumes.has_survived(name) && !is_fresh(name));
        let _lock = folder::lock_records();
        let record = match Awaited::read() {
            Some(earlier) if !earlier.is_limited => Awaited {
                host,
                survivors: &earlier.survivors & &present,
                filled: earlier.filled.into_iter().filter(|name| volumes.has_files(name)).collect(),
                ..earlier
            },
            earlier => Awaited {
                host,
                survivors: present,
                is_inherited,
                is_limited: false,
                ..earlier.unwrap_or_default()
            },
        };
        record.write()
    }

    /// Changes the record, if it still exists. The job and a restore can run at the same time.
    pub fn update(change: impl FnOnce(&mut Awaited)) -> Result<()> {
        let _lock = folder::lock_records();
        let Some(mut record) = Awaited::read() else { return Ok(()) };
        change(&mut record);
        record.write()
    }

    /// Records that the volume `name` awaits its files, and the id of the snapshot if one is `chosen`.
    pub fn begin_volume(name: &str, chosen: Option<&str>) -> Result<()> {
        let _lock = folder::lock_records();
        let mut record =
            Awaited::read().unwrap_or(Awaited { is_limited: true, ..Awaited::default() });
        record.begun.insert(name.to_owned());
        record.chosen.extend(chosen.map(|id| (name.to_owned(), id.to_owned())));
        record.write()
    }

    /// Records that the volume `name` has got its files.
    pub fn end_volume(name: &str) -> Result<()> {
        let _lock = folder::lock_records();
        let Some(mut record) = Awaited::read() else { return Ok(()) };
        record.begun.remove(name);
        record.chosen.remove(name);
        record.filled.insert(name.to_owned());
        if record.is_limited && record.begun.is_empty() {
            folder::remove(Awaited::path())
        } else {
            record.write()
        }
    }

    /// Removes the record.
    pub fn end() -> Result<()> {
        let _lock = folder::lock_records();
        folder::remove(Awaited::path())
    }

    fn write(&self) -> Result<()> {
        folder::write_private(Awaited::path(), &bramble_core::json::to_string(self))
    }

    /// Whether there is a `record`, and the volume `name` awaits its files by it.
    pub fn includes(record: Option<&Awaited>, name: &str) -> bool {
        record.is_some_and(|record| !record.has_own_files(name))
    }

    /// Whether the files in the volume `name`, if it has any, are known to be its own.
    fn has_own_files(&self, name: &str) -> bool {
        // The record is made before the store tells which directories have nested volumes.
        let has_survived = self.survivors.iter().any(|top| Path::new(name).starts_with(top));
        let is_settled = has_survived && !self.is_inherited || self.filled.contains(name);
        (self.is_limited || is_settled) && !self.begun.contains(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read_and_written() {
        let text =
            include_str!("../../../../../tests/compat/fixtures/volumes-awaited-1.json").trim_end();
        let record: Awaited = serde_json::from_str(text).unwrap();
        assert!(record.filled.contains("pvc-2_shop_cache"));
        assert_eq!(bramble_core::json::to_string(&record), text);
    }
}
