//! The repair log, `member/repair.json`: the facts that a repair needs and that must outlive a
//! corrupt checkpoint and WAL.
//!
//! It names the other members and those that a forced new cluster has abandoned, lists the
//! corruption found so far, and tracks a replacement in progress. It also keeps the member's
//! [`History`]. It is written rarely: when the membership changes, when corruption is found or
//! repaired, and about once a day for the history. A missing or invalid file counts as empty.

mod history;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::pending_file::PendingFile;
use crate::wal::Identity;

pub(crate) use history::{History, OffBoardBackups, PowerCut};

const VERSION: u32 = 1;
/// Most incidents that the file lists. Older ones are only counted.
const MAX_INCIDENTS: usize = 20;
/// How long an incident counts as recent, in seconds.
const RECENT_SECS: u64 = RECENT_DAYS * 24 * 3600;
/// The same in days, for messages.
pub(crate) const RECENT_DAYS: u64 = 30;

/// The contents of the repair log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    pub version: u32,
    /// 0 if unknown, as is `member_id`.
    pub cluster_id: u64,
    pub member_id: u64,
    /// The peer URLs of the other members.
    pub peer_urls: Vec<String>,
    /// The number of incidents since the file was created.
    pub incident_count: u64,
    /// The latest incidents, oldest first.
    pub incidents: Vec<Incident>,
    /// [`Verdict::Diverged`](crate::error::Verdict::Diverged), in a file of release 0.3.0.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_diverged: bool,
    pub replacement: Option<Replacement>,
    /// When the recent repairs from the peers or a backup happened, in Unix seconds.
    pub replaced_at: Vec<u64>,
    /// This member was restored or forced into a new cluster, which has had no second voter since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_guarded: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub abandoned: Vec<Abandoned>,
    /// The state was copied from another member, and its hash has not matched that of all voters
    /// since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_copy: bool,
    /// An automatic defragmentation has begun and not ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_defragmenting: bool,
    /// The WAL was last found in a place that can be unmounted by itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_separate_wal: bool,
    /// The failure to rebuild the checkpoint from this member's files, if any since the last start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_rebuild: Option<FailedRepair>,
    /// The same for storing the state of a peer or a backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_transfer: Option<FailedRepair>,
    #[serde(skip_serializing_if = "History::is_empty")]
    pub history: History,
}

/// A member that this one has removed by force. It may still run in the former cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Abandoned {
    pub id: u64,
    pub peer_urls: Vec<String>,
}

/// A repair that has failed, and the circumstances in which it would fail again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailedRepair {
    /// A checksum of the release, the boot id, the corruption and the metadata of the store's
    /// files.
    pub circumstances: u32,
    /// The free disk space in bytes, if that was too little.
    pub free_bytes: Option<u64>,
    /// `None` if the files allow no such repair.
    pub error: Option<String>,
}

/// One finding of corruption.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Incident {
    /// When it was found, in Unix seconds.
    pub time: u64,
    pub cause: String,
    /// How it was repaired; `None` until then.
    pub repair: Option<String>,
}

/// The replacement of this member by an empty one with a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replacement {
    pub new_id: u64,
    pub is_learner: bool,
    pub stage: Stage,
}

/// The progress of a [`Replacement`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    /// The cluster may have removed the old id, and may have added the new one.
    Requested,
    /// The cluster has added the new id, and the old files are out of the way.
    SetAside,
    /// The new id has a WAL. The member serves no client until it has caught up.
    CatchingUp,
}

/// Whether Unix time `time` is recent at `now`. A board without a clock battery may boot at an
/// earlier date.
pub(crate) fn is_recent(time: u64, now: Duration) -> bool {
    now.as_secs().abs_diff(time) < RECENT_SECS
}

impl Record {
    pub fn identity(&self) -> Identity {
        Identity { cluster_id: self.cluster_id, member_id: self.member_id }
    }

    pub fn stage(&self) -> Option<Stage> {
        self.replacement.map(|replacement| replacement.stage)
    }

    /// Moves the replacement in progress to `stage`.
    pub fn set_stage(&mut self, stage: Stage) {
        self.replacement = self.replacement.map(|replacement| Replacement { stage, ..replacement });
    }

    /// The latest incident, unless it has been repaired.
    pub fn unrepaired(&self) -> Option<&Incident> {
        self.incidents.last().filter(|incident| incident.repair.is_none())
    }

    /// Logs and records corruption. Until it is repaired, further findings belong to the same
    /// incident, so a member that keeps failing to start does not keep writing to its disk.
    pub fn on_detected(&mut self, cause: &str, now: Duration) {
        log::error!(cause = cause; "found corrupt data");
        if self.unrepaired().is_none() {
            self.incident_count += 1;
            self.incidents.push(Incident {
                time: now.as_secs(),
                cause: cause.to_owned(),
                repair: None,
            });
            self.incidents.drain(..self.incidents.len().saturating_sub(MAX_INCIDENTS));
        }
    }

    /// Logs and records how the latest incident was repaired, unless it already was.
    pub fn on_repaired(&mut self, repair: &str) {
        if let Some(incident) =
            self.incidents.last_mut().filter(|incident| incident.repair.is_none())
        {
            log::warn!(repair = repair; "repaired corrupt data; if this happens again, replace the disk");
            incident.repair = Some(repair.to_owned());
        }
    }
}

/// A member's repair log, in memory and on disk.
pub(crate) struct RepairLog {
    path: PathBuf,
    no_fsync: bool,
    current: Mutex<Record>,
    /// The file's contents. This lock is held while the file is written, so only
    /// [`RepairLog::save`] takes it.
    saved: Mutex<Record>,
}

impl RepairLog {
    /// Reads the log of a data directory.
    pub fn load(dirs: &DataDir, no_fsync: bool) -> RepairLog {
        let path = dirs.repair_log();
        let record = read(&path).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                log::warn!(path:% = path.display(), error:% = error; "ignoring the unreadable repair log");
            }
            Record { version: VERSION, ..Record::default() }
        });
        RepairLog { path, no_fsync, current: record.clone().into(), saved: record.into() }
    }

    /// The record in memory. Changes reach the disk with the next [`RepairLog::save`].
    pub fn record(&self) -> MutexGuard<'_, Record> {
        self.current.lock().expect("a panic aborts the process")
    }

    /// Whether this member is a replacement that has yet to catch up.
    pub fn is_catching_up(&self) -> bool {
        self.record().stage() == Some(Stage::CatchingUp)
    }

    /// Atomically replaces the file, if the record has changed. Blocks on the disk.
    pub fn save(&self) -> Result<(), Fault> {
        let mut saved = self.saved.lock().expect("a panic aborts the process");
        let record = self.record().clone();
        if record != *saved {
            self.write(&record)?;
            *saved = record;
        }
        Ok(())
    }

    /// Like [`RepairLog::save`], for a change that the member can run without. A full disk must not
    /// stop it.
    pub fn save_or_warn(&self) {
        if let Err(fault) = self.save() {
            log::warn!(error:% = fault; "cannot save the repair log");
        }
    }

    fn write(&self, record: &Record) -> Result<(), Fault> {
        let json = serde_json::to_vec_pretty(record)
            .map_err(|error| Fault::io("write", &self.path, &error.into()))?;
        let file = PendingFile::with_contents(&self.path, &json, 0o600)?;
        if self.no_fsync { file.commit_unsynced() } else { file.commit() }
    }
}

fn read(path: &Path) -> io::Result<Record> {
    let record: Record = serde_json::from_slice(&fs::read(path)?)?;
    if record.version != VERSION {
        return Err(io::Error::other(format!(
            "it has format {}, and this bramble supports format {VERSION}",
            record.version
        )));
    }
    Ok(record)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read() {
        let record = read(
            &Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("../../tests/compat/fixtures/repair-log1.json"),
        )
        .unwrap();
        assert_eq!(
            record.identity(),
            Identity { cluster_id: 17237436991929493444, member_id: 9372538179322589801 }
        );
        assert_eq!(record.peer_urls, ["https://10.0.0.2:2380", "https://10.0.0.3:2380"]);
        assert_eq!(record.stage(), Some(Stage::CatchingUp));
        assert_eq!((record.incident_count, record.unrepaired().unwrap().time), (2, 1798290000));
        assert!(record.is_guarded);
        assert_eq!(
            record.abandoned,
            [Abandoned { id: 77, peer_urls: vec!["https://10.0.0.4:2380".into()] }]
        );
        assert_eq!((record.is_diverged, record.replaced_at), (false, vec![1798290002]));
    }

    #[test]
    fn format_1_with_a_history_is_read() {
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../tests/compat/fixtures/repair-log1-history.json");
        let history = read(&fixture).unwrap().history;
        assert_eq!((history.power_cut_count, history.last_scrub), (3, Some(1798280000)));
        assert_eq!(
            history.last_power_cut,
            Some(PowerCut {
                time: 1798100000,
                skipped_revisions: 1_000_000,
                has_lost_writes: false
            })
        );
        let trend = history.sync_trend().unwrap();
        assert_eq!((trend.earlier.as_millis(), trend.recent.as_millis()), (4, 6));
    }

    #[test]
    fn format_1_with_failed_repairs_is_read() {
        let record = read(
            &Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("../../tests/compat/fixtures/repair-log1-failures.json"),
        )
        .unwrap();
        assert!(record.is_copy && record.has_separate_wal);
        assert_eq!(
            record.failed_rebuild,
            Some(FailedRepair { circumstances: 3054189619, free_bytes: None, error: None })
        );
        assert_eq!(record.failed_transfer.unwrap().free_bytes, Some(9 << 20));
    }

    #[test]
    fn saved_record_is_loaded_and_an_invalid_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = DataDir::of_member(dir.path());
        let log = RepairLog::load(&dirs, false);
        let empty = log.record().clone();
        log.record().on_detected("bad page", Duration::from_secs(7));
        log.save().unwrap();
        assert_eq!(*RepairLog::load(&dirs, false).record(), *log.record());
        for invalid in
            ["", "{\"version\": 1, \"member_id\": ", "{\"version\": 2, \"member_id\": 5}"]
        {
            fs::write(dirs.repair_log(), invalid).unwrap();
            assert_eq!(*RepairLog::load(&dirs, false).record(), empty, "{invalid}");
        }
    }

    #[test]
    fn findings_before_a_repair_are_one_incident() {
        let mut record = Record::default();
        for second in 0..30 {
            record.on_detected("first", Duration::from_secs(second));
            record.on_detected("again", Duration::from_secs(second));
            record.on_repaired("rewrote it");
        }
        assert_eq!(
            (record.incident_count, record.incidents.len(), record.unrepaired()),
            (30, MAX_INCIDENTS, None)
        );
        assert_eq!(
            record.incidents[0],
            Incident { time: 10, cause: "first".into(), repair: Some("rewrote it".into()) }
        );
    }
}
