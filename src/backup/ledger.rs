//! `member/backups.json`: the list of the backups that this store wrote, which are the only ones that it may remove.
//!
//! Nothing else tells a store from its predecessor: a reinstalled board has the same name and ids, and a restored store has
//! the same keys. Both lack this file, because it goes wherever `member` goes. Without it, old backups are merely kept.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::destination::Destination;
use super::names::BackupFile;
use crate::error::Fault;
use crate::pending_file::PendingFile;

const FILE: &str = "backups.json";
/// The same format, for the thread of the backup log. It is written only for a piece of several parts.
const LOG_FILE: &str = "backup-log.json";
const VERSION: u32 = 1;
/// Most names kept of backups that the destination lacks. They may be on a disk that comes back.
const MAX_ABSENT: usize = 256;

/// The record of a store's own backups.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    #[serde(skip)]
    path: PathBuf,
    version: u32,
    /// File names, oldest first. A name is added before its file appears, so that a crash leaves no backup unclaimed.
    names: Vec<String>,
    /// The backup that was written last.
    pub last: Option<Written>,
    /// A multipart upload that may be neither complete nor aborted.
    upload: Option<OpenUpload>,
}

/// The SHA-256 digests of a backup, in base64. They stand in for its contents, which the member may be unable to decrypt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    pub fn load_for_log(member_dir: &Path) -> Ledger {
        Ledger::read(member_dir.join(LOG_FILE))
    }

    fn read(path: PathBuf) -> Ledger {
        let read = || match serde_json::from_slice::<Ledger>(&std::fs::read(&path)?)? {
            ledger if ledger.version == VERSION => Ok(ledger),
            ledger => Err(io::Error::other(format!("it has the unknown version {}", ledger.version))),
        };
        let ledger = read().unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                log::warn!(path:% = path.display(), error:% = error; "cannot read the list of backups; the existing ones are kept");
            }
            Ledger::default()
        });
        Ledger { path, version: VERSION, ..ledger }
    }

    /// Makes the store in `member_dir` the owner of `backups`, whose history it continues.
    pub fn inherit<'a>(member_dir: &Path, backups: impl Iterator<Item = &'a BackupFile>) {
        Ledger { names: backups.map(|backup| backup.name.clone()).collect(), ..Ledger::load(member_dir) }.save();
    }

    /// Stores the ledger. A failure is only logged: a full or failing data disk is when a backup matters most.
    pub fn save(&self) {
        let write = || {
            let mut file = PendingFile::create(&self.path)?;
            file.write_all(crate::json::to_string(self).as_bytes()).map_err(|error| Fault::io("write", &self.path, &error))?;
            file.commit()
        };
        if let Err(fault) = write() {
            log::warn!(error:% = fault; "cannot update the list of backups; after a restart, the unlisted ones are never pruned");
        }
    }

    /// Records a multipart upload before its first part is sent.
    pub fn begin_upload(&mut self, name: &str, id: &str) {
        self.upload = Some(OpenUpload { name: name.to_owned(), id: id.to_owned() });
        self.save();
    }

    /// Records that the file called `name` is complete.
    pub fn end_upload(&mut self, name: &str) {
        if self.upload.take_if(|upload| upload.name == name).is_some() {
            self.save();
        }
    }

    /// Discards the parts that a crash or an unreachable server has left behind.
    pub fn abort_upload(&mut self, destination: &Destination) {
        let (Destination::Bucket(bucket), Some(upload)) = (destination, &self.upload) else { return };
        match bucket.abort(&upload.name, &upload.id) {
            Ok(()) => self.upload = None,
            Err(fault) => log::warn!(error:% = fault; "the parts of an unfinished backup still take space"),
        }
    }

    /// Whether this store wrote `backup`.
    pub fn has(&self, backup: &BackupFile) -> bool {
        self.names.contains(&backup.name)
    }

    /// Returns this store's backups among `all`, which are its member's, oldest first.
    ///
    /// If the store has gone back in time, as with an old image of its card, they belong to a history that it has left, and it
    /// gives them up. Either their history continues with backups that it does not know, or its `revision` is below theirs.
    pub fn claim(&mut self, all: &[BackupFile], revision: i64) -> Vec<BackupFile> {
        let own: Vec<BackupFile> = all.iter().filter(|backup| self.has(backup)).cloned().collect();
        let Some(newest) = own.last() else { return own };
        let is_continued = all.iter().any(|other| other.history() == newest.history() && other.sequence > newest.sequence);
        if is_continued || revision < newest.revision {
            own.iter().for_each(|backup| self.forget(&backup.name));
            self.save();
            return Vec::new();
        }
        own
    }

    /// Adds a backup. `present` are the others of this store in the destination.
    pub fn add(&mut self, written: Written, present: &[BackupFile]) {
        let mut excess = self.names.len().saturating_sub(present.len() + MAX_ABSENT);
        self.names.retain(|name| {
            let is_dropped = excess > 0 && !present.iter().any(|backup| backup.name == *name);
            excess -= usize::from(is_dropped);
            !is_dropped
        });
        self.names.push(written.name.clone());
        self.last = Some(written);
    }

    /// Gives up the backup called `name`.
    pub fn forget(&mut self, name: &str) {
        self.names.retain(|own| own != name);
    }
}

/// Short digests of a state, by which a restarted member recognises the end of a log that it cannot decrypt.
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

    fn written(backup: &BackupFile) -> Written {
        Written {
            name: backup.name.clone(),
            file: "f".into(),
            snapshot: "s".into(),
            encoding: "e".into(),
            store_bytes: None,
            mark: None,
        }
    }

    fn ledger_of(backups: &[BackupFile]) -> Ledger {
        Ledger { names: backups.iter().map(|backup| backup.name.clone()).collect(), ..Ledger::default() }
    }

    #[test]
    fn version_1_is_read_and_written_and_others_claim_nothing() {
        let fixture = concat!(
            r#"{"version":1,"names":["pi-000001-19700101T000000Z-rev50.db.gz"],"#,
            r#""last":{"name":"pi-000001-19700101T000000Z-rev50.db.gz","file":"f","snapshot":"s","encoding":"e"},"#,
            r#""upload":{"name":"n","id":"i"}}"#
        );
        let dir = tempfile::tempdir().unwrap();
        let mut ledger = Ledger::load(dir.path());
        ledger.add(written(&backup(1)), &[]);
        ledger.upload = Some(OpenUpload { name: "n".into(), id: "i".into() });
        ledger.save();
        assert_eq!(std::fs::read_to_string(dir.path().join(FILE)).unwrap(), fixture);
        assert_eq!(Ledger::load(dir.path()), ledger);
        for unusable in [&fixture.replace(":1,", ":2,"), &fixture[..70], ""] {
            std::fs::write(dir.path().join(FILE), unusable).unwrap();
            assert!(!Ledger::load(dir.path()).has(&backup(1)));
        }
    }

    #[test]
    fn store_that_went_back_gives_its_backups_up() {
        let all = [backup(1), backup(2), backup(10_001)];
        assert_eq!(ledger_of(&all[..2]).claim(&all, 50), all[..2], "another store with the same name does no harm");
        assert_eq!(ledger_of(&all[..1]).claim(&all, 99), []);
        let mut ledger = ledger_of(&all[..2]);
        assert_eq!(ledger.claim(&all, 49), []);
        assert_eq!(ledger.claim(&all, 99), [], "catching up does not make them its own again");
    }

    #[test]
    fn only_absent_names_are_dropped() {
        let present = [backup(1)];
        let mut ledger = ledger_of(&present);
        (2..1000).for_each(|sequence| ledger.add(written(&backup(sequence)), &present));
        assert_eq!(ledger.names.len(), MAX_ABSENT + 2);
        assert!(ledger.has(&backup(1)) && !ledger.has(&backup(2)) && ledger.has(&backup(999)));
    }
}
