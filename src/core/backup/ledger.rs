//! `member/backups.json`: the list of the backups that this store wrote, which are the only ones
//! that it may remove.
//!
//! It also has the store's own copy of their lineage, because the member may be unable to decrypt
//! them. The file goes wherever `member` goes. Without it, old backups are merely kept.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::destination::Destination;
use super::lineage::{Lineage, Origin};
use super::names::BackupFile;
use crate::error::IoContext as _;
use crate::pending_file::PendingFile;
use crate::server::{MAX_SKIPS, Skip};

const FILE: &str = "backups.json";
/// The same format, for the thread of the backup log. It is written only for a piece of several
/// parts.
const LOG_FILE: &str = "backup-log.json";
const VERSION: u32 = 1;
/// Most names kept of backups that the destination lacks. They may be on a disk that comes back.
const MAX_ABSENT: usize = 256;

/// The record of a store's own backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    #[serde(skip)]
    path: PathBuf,
    version: u32,
    /// File names, oldest first. A name is added before its file appears, so that a crash leaves no
    /// backup unclaimed.
    names: Vec<String>,
    /// The backup that was written last.
    pub last: Option<Written>,
    /// The name and the digest of the backup before it, in case the last never arrives or is
    /// damaged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    previous_file: Option<(String, String)>,
    /// A multipart upload that may be neither complete nor aborted.
    upload: Option<OpenUpload>,
    /// The origin of the next history that this store begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    origin: Option<Origin>,
    /// By file name. Releases before 0.5 recorded none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    lineages: BTreeMap<String, Lineage>,
    /// The skips since the last backup. The destination may be absent until after the next restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skips: Vec<Skip>,
    /// The revision at which the store was converted from another datastore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub converted_at: Option<i64>,
}

/// The SHA-256 digests of a backup, in base64. They stand in for its contents, which the member may
/// be unable to decrypt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    pub name: String,
    /// Of the stored bytes.
    pub file: String,
    /// Of the snapshot's database.
    pub snapshot: String,
    /// Of the recipients and the attached files.
    pub encoding: String,
    /// The store's bytes in use at the time. Release 0.3.0 did not record them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_bytes: Option<u64>,
    /// Present if a log may continue the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<Mark>,
    /// The size of the file. Releases before 0.5 recorded neither this nor the next field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destination: Option<String>,
}

/// Identifies a multipart upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenUpload {
    pub name: String,
    pub id: String,
}

impl Ledger {
    /// Reads the ledger of the `member` directory. One that is missing or unusable counts as empty.
    pub fn load(member_dir: &Path) -> Ledger {
        Ledger::read(member_dir.join(FILE))
    }

    /// Like [`Ledger::load`], for the uploads of the backup log.
    pub(crate) fn load_for_log(member_dir: &Path) -> Ledger {
        Ledger::read(member_dir.join(LOG_FILE))
    }

    fn read(path: PathBuf) -> Ledger {
        let read = || match serde_json::from_slice::<Ledger>(&std::fs::read(&path)?)? {
            ledger if ledger.version == VERSION => Ok(ledger),
            ledger => {
                Err(io::Error::other(format!("it has the unknown version {}", ledger.version)))
            }
        };
        let ledger = read().unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                log::warn!(path:% = path.display(), error:% = error; "cannot read the list of backups; the existing ones are kept");
            }
            Ledger::default()
        });
        Ledger { path, version: VERSION, ..ledger }
    }

    /// Makes the store the owner of the backup `name`, whose history it continues.
    pub fn inherit(&mut self, name: &str, lineage: Option<Lineage>) {
        self.names.push(name.to_owned());
        self.lineages.extend(lineage.map(|lineage| (name.to_owned(), lineage)));
    }

    /// How the store came by its state.
    pub fn origin(&self) -> Origin {
        self.origin.clone().unwrap_or(if self.last.is_some() {
            Origin::Unrecorded
        } else {
            Origin::Fresh
        })
    }

    pub(crate) fn set_origin(&mut self, origin: Origin) {
        self.origin = Some(origin);
    }

    /// The lineage of one of this store's backups.
    pub fn lineage(&self, backup: &BackupFile) -> Option<&Lineage> {
        self.lineages.get(&backup.name)
    }

    /// The digest of the stored bytes of `backup`, if it is one of the last two.
    pub(crate) fn file_digest(&self, backup: &BackupFile) -> Option<&str> {
        let last = self.last.iter().map(|last| (&last.name, &last.file));
        let mut known = last.chain(self.previous_file.iter().map(|(name, digest)| (name, digest)));
        known.find(|(name, _)| **name == backup.name).map(|(_, digest)| digest.as_str())
    }

    /// The backup that was written last, to any destination.
    pub(crate) fn last_file(&self) -> Option<BackupFile> {
        BackupFile::parse(self.names.last()?, 0)
    }

    /// The one of `backups` that this store wrote last, under any name.
    pub fn last_among<'b>(
        &self,
        backups: impl Iterator<Item = &'b BackupFile>,
    ) -> Option<&'b BackupFile> {
        let own = backups.filter_map(|backup| {
            Some((self.names.iter().rposition(|name| *name == backup.name)?, backup))
        });
        own.max().map(|(_, backup)| backup)
    }

    /// The store's last backup to `destination`, which has the backups `present`, if the member had
    /// another name then.
    pub(crate) fn last_before_rename(
        &self,
        member: &str,
        destination: &str,
        present: &[BackupFile],
    ) -> Option<String> {
        // A store that has gone back has given up its last backups, and does not continue the ones
        // before those either.
        let written = self.last.as_ref()?;
        let kept = self.last_among(present.iter());
        let is_here = written.destination.as_deref() == Some(destination);
        // The backups of an old image of the card may have expired, in which case later ones of
        // their history remain.
        let has_expired = |last: &BackupFile| {
            present
                .iter()
                .any(|later| later.is_in_history_of(last) && later.sequence > last.sequence)
        };
        let last = match BackupFile::parse(&written.name, 0) {
            Some(last) if is_here && (kept.is_none() || has_expired(&last)) => last,
            _ => kept?.clone(),
        };
        if last.is_of(member) { None } else { Some(last.name) }
    }

    /// Records those of `skips` that follow the last backup.
    pub fn note_skips(&mut self, skips: &[Skip]) {
        let Some(last) = self.last_file() else { return };
        for skip in skips {
            if skip.to > last.revision && self.skips.len() < MAX_SKIPS && !self.skips.contains(skip)
            {
                self.skips.push(*skip);
            }
        }
    }

    /// Applies `change`, and stores the ledger if it differs.
    pub fn update<T>(&mut self, change: impl FnOnce(&mut Ledger) -> T) -> T {
        let before = self.clone();
        let result = change(self);
        if *self != before {
            self.save();
        }
        result
    }

    /// Stores the ledger. A failure is only logged: a full or failing data disk is when a backup
    /// matters most.
    pub fn save(&self) {
        let write = || {
            let mut file = PendingFile::create(&self.path)?;
            file.write_all(crate::json::to_string(self).as_bytes()).at("write", &self.path)?;
            file.commit()
        };
        if let Err(fault) = write() {
            log::warn!(error:% = fault; "cannot update the list of backups; after a restart, the unlisted ones are never pruned");
        }
    }

    /// Records a multipart upload before its first part is sent.
    pub(crate) fn begin_upload(&mut self, name: &str, id: &str) {
        self.upload = Some(OpenUpload { name: name.to_owned(), id: id.to_owned() });
        self.save();
    }

    /// Records that the file called `name` is complete.
    pub(crate) fn end_upload(&mut self, name: &str) {
        if self.upload.take_if(|upload| upload.name == name).is_some() {
            self.save();
        }
    }

    /// Discards the parts that a crash or an unreachable server has left behind.
    pub(crate) fn abort_upload(&mut self, destination: &Destination) {
        let (Destination::Bucket(bucket), Some(upload)) = (destination, &self.upload) else {
            return;
        };
        match bucket.abort(&upload.name, &upload.id) {
            Ok(()) => self.upload = None,
            Err(fault) => {
                log::warn!(error:% = fault; "the parts of an unfinished backup still take space")
            }
        }
    }

    /// Whether this store wrote `backup`.
    pub fn has(&self, backup: &BackupFile) -> bool {
        self.names.contains(&backup.name)
    }

    /// Adds a backup. `present` are the names of this store's others in the destination.
    pub fn add(&mut self, written: Written, lineage: Lineage, present: &[&str]) {
        let has_just_joined =
            self.last.is_none() && matches!(lineage.origin, Origin::Replicated { .. });
        self.origin = Some(if has_just_joined { lineage.origin.clone() } else { self.origin() });
        self.previous_file = self
            .last
            .take()
            .filter(|last| present.contains(&last.name.as_str()))
            .map(|last| (last.name, last.file))
            .or(self.previous_file.take());
        let mut excess = self.names.len().saturating_sub(present.len() + MAX_ABSENT);
        self.names.retain(|name| {
            let is_dropped = excess > 0 && !present.contains(&name.as_str());
            excess -= usize::from(is_dropped);
            !is_dropped
        });
        self.lineages.retain(|name, _| self.names.contains(name));
        self.skips.clear();
        self.inherit(&written.name, Some(lineage));
        self.last = Some(written);
    }

    /// Gives up the backup called `name`.
    pub fn forget(&mut self, name: &str) {
        self.names.retain(|own| own != name);
        self.lineages.remove(name);
    }
}

/// Short digests of a state, by which a restarted member recognises the end of a log that it cannot
/// decrypt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Of the first row of the state's revision.
    pub row: u32,
    /// Of everything but the rows.
    pub tables: u32,
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    fn backup(sequence: u64) -> BackupFile {
        BackupFile::new("pi", sequence, UNIX_EPOCH, 50, false)
    }

    const RELEASE_0_3: &str = concat!(
        r#"{"version":1,"names":["pi-000001-19700101T000000Z-rev50.db.gz"],"#,
        r#""last":{"name":"pi-000001-19700101T000000Z-rev50.db.gz","file":"f","snapshot":"s","encoding":"e"},"#,
        r#""upload":{"name":"n","id":"i"}}"#
    );
    const WITH_LINEAGE: &str = concat!(
        r#"{"version":1,"names":["pi-000001-19700101T000000Z-rev50.db.gz"],"last":{"name":"n","file":"f","snapshot":"s","#,
        r#""encoding":"e","bytes":9,"destination":"/mnt"},"previous_file":["p","d"],"upload":null,"#,
        r#""origin":{"reverted":{"revision":7,"left":"n"}},"#,
        r#""lineages":{"pi-000001-19700101T000000Z-rev50.db.gz":{"version":1,"store":7,"origin":"fresh","began":0,"earlier":{},"#,
        r#""continues":50,"follows":0,"is_scheduled":true,"is_empty":false}},"skips":[{"from":60,"to":70,"is_deliberate":false}]}"#
    );

    #[test]
    fn version_1_is_read_and_written_and_others_claim_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let load = |text: &str| {
            std::fs::write(dir.path().join(FILE), text).unwrap();
            Ledger::load(dir.path())
        };
        assert_eq!(load(RELEASE_0_3).origin(), Origin::Unrecorded);
        let converted = WITH_LINEAGE.replace("}]}", r#"}],"converted_at":5}"#);
        for fixture in [RELEASE_0_3, WITH_LINEAGE, &converted] {
            assert!(load(fixture).has(&backup(1)));
            load(fixture).save();
            assert_eq!(std::fs::read_to_string(dir.path().join(FILE)).unwrap(), fixture);
            for unusable in [&fixture.replace(":1,", ":2,"), &fixture[..70], ""] {
                assert!(!load(unusable).has(&backup(1)));
            }
        }
    }

    #[test]
    fn only_absent_names_are_dropped() {
        let mut ledger: Ledger = serde_json::from_str(WITH_LINEAGE).unwrap();
        let lineage = ledger.lineage(&backup(1)).unwrap().clone();
        for sequence in 2..300 {
            ledger.add(
                Written { name: backup(sequence).name, ..Written::default() },
                lineage.clone(),
                &[&backup(1).name],
            );
        }
        assert_eq!([ledger.names.len(), ledger.lineages.len()], [MAX_ABSENT + 2; 2]);
        assert!(ledger.has(&backup(1)) && !ledger.has(&backup(2)) && ledger.has(&backup(299)));
    }
}
