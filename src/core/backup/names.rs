//! The file names of scheduled backups: `MEMBER-SEQUENCE-TIME-revREVISION.db.gz`, and `.age` after
//! that if encrypted.
//!
//! Only the sequence number orders a member's backups: the clock may jump, and the revision may
//! fall after a restore. Each history of a member, that is, each store that has had its name,
//! numbers its backups in a block of its own.
//!
//! A new history is numbered from the next multiple of 10,000.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::host::{crc32c, since_epoch};

const SUFFIX: &str = ".db.gz";
const ENCRYPTED_SUFFIX: &str = ".db.gz.age";
/// The starts of the names of [foreign metadata](is_foreign_metadata). Each can precede the name of
/// a backup.
const FOREIGN_PREFIXES: [&str; 4] = ["._", ".syncthing.", "~syncthing~", ".Trash"];
const FOREIGN_NAMES: [&str; 15] = [
    ".DS_Store",
    ".Spotlight-V100",
    ".TemporaryItems",
    ".fseventsd",
    "$RECYCLE.BIN",
    "System Volume Information",
    "Thumbs.db",
    "desktop.ini",
    "#recycle",
    "#snapshot",
    "@eaDir",
    "@tmp",
    ".stfolder",
    ".stignore",
    ".stversions",
];
/// Longest member name in a file name, which has at most 255 bytes.
const MAX_NAME_CHARS: usize = 100;
/// Sequence numbers per history. Six digits, which sort as text, then suffice for 100 histories.
const HISTORY_BLOCK: u64 = 10_000;
/// A store that lacks more revisions of a backup than this is not just a follower that is catching
/// up.
const FAR_BEHIND: i64 = 1000;
/// A date that is further ahead of the clock, in seconds, is wrong. A nearer one may show that the
/// clock is behind.
pub const MAX_CLOCK_LAG_SECS: u64 = 30 * 24 * 3600;

/// A finished backup, as its name and size describe it. The backups of one member sort oldest
/// first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupFile {
    /// The member's name as the file name has it.
    pub member: String,
    pub sequence: u64,
    /// The file name.
    pub name: String,
    /// The member's clock when it began the backup.
    pub time: Option<SystemTime>,
    pub revision: i64,
    pub bytes: u64,
    pub is_encrypted: bool,
}

impl BackupFile {
    /// Describes a backup that is about to be written.
    pub fn new(
        member: &str,
        sequence: u64,
        now: SystemTime,
        revision: i64,
        is_encrypted: bool,
    ) -> BackupFile {
        let time = compact_time(now);
        let suffix = if is_encrypted { ENCRYPTED_SUFFIX } else { SUFFIX };
        let member = portable(member);
        let name = format!("{member}-{sequence:06}-{time}-rev{revision}{suffix}");
        BackupFile {
            member,
            sequence,
            name,
            time: parse_time(&time),
            revision,
            bytes: 0,
            is_encrypted,
        }
    }

    /// Returns `None` if `name` is not that of a scheduled backup.
    pub fn parse(name: &str, bytes: u64) -> Option<BackupFile> {
        if is_foreign_metadata(name) {
            return None;
        }
        let is_encrypted = name.ends_with(ENCRYPTED_SUFFIX);
        let stem = name.strip_suffix(if is_encrypted { ENCRYPTED_SUFFIX } else { SUFFIX })?;
        let fields: Vec<&str> = stem.rsplitn(4, '-').collect();
        let [revision, time, sequence, member] = fields[..] else { return None };
        Some(BackupFile {
            member: member.chars().all(is_portable).then(|| member.to_owned())?,
            sequence: sequence.parse().ok().filter(|sequence| *sequence < u64::MAX / 2)?,
            name: time.chars().all(is_portable).then(|| name.to_owned())?,
            time: parse_time(time),
            revision: revision.strip_prefix("rev")?.parse().ok()?,
            bytes,
            is_encrypted,
        })
    }

    /// Which of the member's histories the backup belongs to, from 1.
    pub fn history(&self) -> u64 {
        self.sequence / HISTORY_BLOCK + 1
    }

    /// Whether both backups belong to the same history of the same member.
    pub(crate) fn is_in_history_of(&self, other: &BackupFile) -> bool {
        self.member == other.member && self.history() == other.history()
    }

    /// Whether the backup began its history.
    pub(crate) fn is_first(&self) -> bool {
        self.sequence % HISTORY_BLOCK == 1
    }

    /// Whether a member with this `--name` wrote the backup.
    pub fn is_of(&self, member: &str) -> bool {
        self.member == portable(member)
    }
}

/// Whether macOS, Windows, a Synology or Syncthing creates an entry with this name beside the files
/// that it stores or copies.
pub fn is_foreign_metadata(name: &str) -> bool {
    FOREIGN_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) || FOREIGN_NAMES.contains(&name)
}

/// The sequence number that follows `previous`, or that starts a new history. `all` are the
/// member's backups, oldest first.
pub fn next_sequence(previous: Option<&BackupFile>, all: &[BackupFile]) -> u64 {
    let next = previous
        .map(|previous| previous.sequence + 1)
        .filter(|next| !next.is_multiple_of(HISTORY_BLOCK));
    next.unwrap_or_else(|| all.last().map_or(0, BackupFile::history) * HISTORY_BLOCK + 1)
}

/// Whether a store at `revision` lacks so much of a backup that it has probably lost its data.
pub fn is_far_behind(revision: i64, backup_revision: i64) -> bool {
    backup_revision.saturating_sub(revision) > revision.min(FAR_BEHIND)
}

/// The end of the name of the file that tests whether a destination is writable.
pub const PROBE_SUFFIX: &str = "-probe";

/// The name of the file with which `member` tests its destination.
pub fn probe_name(member: &str) -> String {
    format!("{}{PROBE_SUFFIX}", portable(member))
}

/// Keeps only the characters that FAT and SMB accept. A checksum keeps altered names distinct.
pub fn portable(member: &str) -> String {
    let name: String = member.chars().filter(|c| is_portable(*c)).take(MAX_NAME_CHARS).collect();
    if name == member { name } else { format!("{name}_{:08x}", crc32c::crc32c(member.as_bytes())) }
}

fn is_portable(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.".contains(c)
}

/// A time in RFC 3339, without a fraction.
pub fn format_time(time: SystemTime) -> String {
    crate::logging::timestamp(time, 0)
}

/// A time in seconds since 1970; 0 if it is unknown.
pub fn unix_secs(time: impl Into<Option<SystemTime>>) -> u64 {
    time.into().and_then(since_epoch).map_or(0, |time| time.as_secs())
}

/// Names a state in a message.
pub fn describe_state(revision: i64, time: Option<SystemTime>) -> String {
    format!(
        "revision {revision} of {}",
        time.map_or_else(|| "an unknown time".to_owned(), format_time)
    )
}

/// A time as a file name has it.
pub fn compact_time(time: SystemTime) -> String {
    format_time(time).replace(['-', ':'], "")
}

/// Parses a time in RFC 3339, or in the form `20261225T120000Z`. `None` for a date before 1970.
pub fn parse_time(text: &str) -> Option<SystemTime> {
    Some(
        UNIX_EPOCH
            + Duration::try_from(text.parse::<jiff::Timestamp>().ok()?.as_duration()).ok()?,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered(sequence: u64) -> BackupFile {
        BackupFile::new("pi", sequence, UNIX_EPOCH, 2, false)
    }

    #[test]
    fn names_round_trip_and_keep_members_apart() {
        let now = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        assert_eq!(
            BackupFile::new("pi", 2, now, 95, true).name,
            "pi-000002-20270115T080000Z-rev95.db.gz.age"
        );
        let members = ["pi", "pi-2", "pi2", "../pi", "p/i", "p:i", "é"];
        for member in members {
            let file = BackupFile::new(member, 7, now, 95, false);
            assert_eq!(
                (BackupFile::parse(&file.name, 0).as_ref(), file.time),
                (Some(&file), Some(now))
            );
            assert_eq!(members.iter().filter(|other| file.is_of(other)).count(), 1, "{member}");
        }
        for other in [
            "pi-manual.db.gz",
            "pi-1-T-rev2.db.gz.part",
            "../pi-1-T-rev2.db.gz",
            "pi-1-/-rev2.db.gz",
            "pi-1-T-2.db.gz",
        ] {
            assert_eq!(BackupFile::parse(other, 0), None, "{other}");
        }
    }

    #[test]
    fn each_history_has_its_own_block() {
        let all = [numbered(41), numbered(9_999), numbered(10_003)];
        assert_eq!(all.each_ref().map(BackupFile::history), [1, 1, 2]);
        assert_eq!(next_sequence(None, &[]), 1);
        assert_eq!(next_sequence(Some(&all[0]), &all), 42);
        assert_eq!(next_sequence(None, &all), 20_001);
        assert_eq!(
            next_sequence(Some(&all[1]), &all),
            20_001,
            "a full block must not run into that of another store"
        );
    }

    #[test]
    fn small_lag_is_not_far_behind() {
        assert!(
            is_far_behind(1, 3)
                && is_far_behind(8, 22)
                && is_far_behind(1_000_000_000, 1_000_002_000)
        );
        assert!(
            !is_far_behind(20, 22)
                && !is_far_behind(90_000, 90_500)
                && !is_far_behind(1_000_000_000, 22)
        );
    }
}
