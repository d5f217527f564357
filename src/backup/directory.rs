//! The names and the retention of scheduled backups.
//!
//! A backup is called `MEMBER-SEQUENCE-TIME-revREVISION.db.gz`. Only the sequence number orders backups: the clock may jump,
//! and the revision may fall after a restore. Files of other members, and any other files, are never touched.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::output::PARTIAL_SUFFIX;
use crate::error::Fault;
use crate::host::{Disk, OsDisk, crc32c};

const SUFFIX: &str = ".db.gz";
/// Longest member name in a file name, which has at most 255 bytes.
const MAX_NAME_CHARS: usize = 100;

/// One member's backups in a directory.
pub struct BackupDirectory {
    path: PathBuf,
    prefix: String,
}

/// A finished backup. Older ones sort first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupFile {
    sequence: u64,
    pub revision: i64,
    pub path: PathBuf,
}

impl BackupDirectory {
    pub fn new(path: &Path, member: &str) -> BackupDirectory {
        // Only characters that FAT and SMB accept. A checksum keeps altered names distinct.
        let is_portable = |c: &char| c.is_ascii_alphanumeric() || "-_.".contains(*c);
        let name: String = member.chars().filter(is_portable).take(MAX_NAME_CHARS).collect();
        let prefix =
            if name == member { format!("{name}-") } else { format!("{name}_{:08x}-", crc32c::crc32c(member.as_bytes())) };
        BackupDirectory { path: path.to_owned(), prefix }
    }

    /// Lists the backups, oldest first, and removes partial files left by an interrupted attempt.
    pub fn scan(&self) -> Result<Vec<BackupFile>, Fault> {
        // The directory is never created: under a missing mount, backups would land on the disk that they should protect.
        let names = OsDisk.list(&self.path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Fault::new(format!("{} does not exist: mount or create it", self.path.display())),
            _ => Fault::io("list", &self.path, &error),
        })?;
        for partial in names.iter().filter(|name| name.strip_suffix(PARTIAL_SUFFIX).and_then(|name| self.parse(name)).is_some()) {
            remove(&self.path.join(partial))?;
        }
        let mut backups: Vec<BackupFile> = names.iter().filter_map(|name| self.parse(name)).collect();
        backups.sort_unstable();
        Ok(backups)
    }

    /// The path of the backup that follows `newest`.
    pub fn next_path(&self, newest: Option<&BackupFile>, now: SystemTime, revision: i64) -> PathBuf {
        let sequence = newest.map_or(1, |newest| newest.sequence + 1);
        let time = crate::logging::timestamp(now, 0).replace(['-', ':', '.'], "");
        self.path.join(format!("{}{sequence:06}-{time}-rev{revision}{SUFFIX}", self.prefix))
    }

    /// Removes all but the newest `keep` backups.
    pub fn prune(&self, keep: usize) -> Result<(), Fault> {
        self.scan()?.iter().rev().skip(keep).try_for_each(|backup| remove(&backup.path))
    }

    fn parse(&self, name: &str) -> Option<BackupFile> {
        let fields: Vec<&str> = name.strip_prefix(&self.prefix)?.strip_suffix(SUFFIX)?.split('-').collect();
        let [sequence, _time, revision] = fields[..] else { return None };
        let sequence = sequence.parse().ok().filter(|sequence| *sequence < u64::MAX)?;
        Some(BackupFile { sequence, revision: revision.strip_prefix("rev")?.parse().ok()?, path: self.path.join(name) })
    }
}

fn remove(path: &Path) -> Result<(), Fault> {
    fs::remove_file(path).map_err(|error| Fault::io("remove", path, &error))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    fn add(directory: &BackupDirectory, unix_secs: u64, revision: i64) {
        let now = UNIX_EPOCH + Duration::from_secs(unix_secs);
        let path = directory.next_path(directory.scan().unwrap().last(), now, revision);
        fs::File::create(path).unwrap().set_modified(now).unwrap();
    }

    #[test]
    fn retention_ignores_clock_and_revision() {
        let dir = tempfile::tempdir().unwrap();
        let directory = BackupDirectory::new(dir.path(), "pi");
        for (unix_secs, revision) in [(2_000_000_000, 90), (1_800_000_000, 95), (61, 7)] {
            add(&directory, unix_secs, revision);
        }
        directory.prune(2).unwrap();
        assert_eq!(
            OsDisk.list(dir.path()).unwrap(),
            ["pi-000002-20270115T080000Z-rev95.db.gz", "pi-000003-19700101T000101Z-rev7.db.gz"]
        );
    }

    #[test]
    fn only_own_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        for other in ["pi-2", "pi2", "../pi", "p/i", "p:i"] {
            add(&BackupDirectory::new(dir.path(), other), 0, 2);
        }
        fs::write(dir.path().join("pi-manual.db.gz"), "").unwrap();
        let others = OsDisk.list(dir.path()).unwrap();
        assert_eq!(others.len(), 6);
        let directory = BackupDirectory::new(dir.path(), "pi");
        add(&directory, 0, 2);
        fs::write(dir.path().join("pi-000002-19700101T000000Z-rev3.db.gz.part"), "").unwrap();
        directory.prune(0).unwrap();
        assert_eq!(OsDisk.list(dir.path()).unwrap(), others);
    }
}
