//! The journal of the commands that have not finished on this board.
//!
//! ```text
//! switch.rs   the entry of `k3s switch` and `k3s leave`
//! earlier.rs  reads the records of releases up to 0.10.0 as entries
//! ```
//!
//! # Format 1
//!
//! Each entry is one JSON object in its own file, which is [`JOURNAL`] with the entry's key as its
//! extension. An entry can thus end on a full card, the owner can give one up with `rm`, and damage
//! to one affects no other.
//!
//! | Key | Value | Exists | Readers |
//! |---|---|---|---|
//! | Each of [`COMMANDS`] | [`Arguments`] | From the owner's agreement until the command ends | Root |
//! | `replacement` | [`Replacement`] | From before a restore moves the store until a command has settled that | Root |
//! | `switch` | [`SwitchRecord`] | Until k3s runs on one of its two datastores | Everyone |
//!
//! A link or a drop-in that commits a step is its own record. So are a hand-over, which belongs to
//! several boards, and the steps that remain for the owner after a command has ended.

mod earlier;
mod switch;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::board::machine::folder;
use crate::board::machine::paths::JOURNAL;
use crate::terminal::Result;

pub use switch::{Direction, Original, SwitchRecord};

/// The keys of the commands' entries, each with the line that stands in for a damaged one.
const COMMANDS: [(&str, &str); 7] = [
    ("backup", "sudo bramble backup"),
    ("disk", "sudo bramble disk"),
    ("install", "bramble cluster sync --ssh"),
    ("recover", "sudo bramble cluster recover"),
    ("rejoin", "sudo bramble cluster rejoin"),
    ("restore", RESTORE),
    ("undo", "sudo bramble undo"),
];
const RESTORE: &str = "sudo bramble restore";
const REPLACEMENT: &str = "replacement";
const SWITCH: &str = "switch";
/// The modes of the files.
const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// The arguments of a command, as far as a later run or the status needs them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Arguments {
    /// The shell command that continues it. It is only printed and compared.
    pub line: String,
    /// Whether that has a URL or names a key file, which readers of the status page must not learn.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_private: bool,
    /// The revision to which an undo goes back, if it names one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<i64>,
    /// Whether `disk` has decided to copy the present store.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_move: bool,
}

/// A restore that has begun to replace the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replacement {
    pub arguments: Arguments,
    /// Whether it had `--yes`, which its line lacks.
    pub yes: bool,
    /// Its source, as reports name it, and the flags that select a state.
    pub label: String,
    /// The source that its argument has led to. A bucket has none, because its URL is unambiguous.
    pub source: Option<LocalSource>,
    /// The name of the scheduled backup that it has chosen, if any.
    pub backup: Option<String>,
}

/// A resolved source of a restore. Each path is in the encoding of `config::lossless`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalSource {
    Scheduled(String),
    File { dir: String, name: String },
    Store(String),
}

impl Arguments {
    /// The arguments of a `line` that anyone may see.
    pub fn public(line: impl Into<String>) -> Arguments {
        Arguments { line: line.into(), ..Arguments::default() }
    }

    /// The entry of the command `name`, if that has begun and not ended.
    pub fn read(name: &str) -> Option<Arguments> {
        let (_, plain) = COMMANDS.iter().find(|(key, _)| *key == name)?;
        earlier::arguments(name).or_else(|| read(name, || Arguments::public(*plain)))
    }

    /// Records durably that the command `name` has begun.
    pub fn save(&self, name: &str) -> Result<()> {
        write(name, self, PRIVATE)
    }

    /// Records that it has ended. A power cut may undo this.
    pub fn remove(name: &str) -> Result<()> {
        remove(name)
    }

    /// The file that has the line of the command `name`.
    pub fn file(name: &str) -> PathBuf {
        file(name)
    }
}

impl Replacement {
    /// The entry, if a restore has left one.
    pub fn read() -> Option<Replacement> {
        let damaged =
            || Replacement { arguments: Arguments::public(RESTORE), ..Replacement::default() };
        earlier::replacement().or_else(|| read(REPLACEMENT, damaged))
    }

    /// Writes the entry durably.
    pub fn save(&self) -> Result<()> {
        write(REPLACEMENT, self, PRIVATE)
    }

    /// Records that the store is settled. A power cut may undo this.
    pub fn remove() -> Result<()> {
        remove(REPLACEMENT)
    }

    /// The file that has the line of that restore.
    pub fn file() -> PathBuf {
        earlier::line_of_replacement().unwrap_or_else(|| path(REPLACEMENT))
    }
}

fn path(key: &str) -> PathBuf {
    Path::new(JOURNAL).with_added_extension(key)
}

/// The file that has the entry `key` now. An earlier release's is the newer one, after a rollback.
fn file(key: &str) -> PathBuf {
    Some(earlier::path(key)).filter(|old| old.exists()).unwrap_or_else(|| path(key))
}

/// An entry that is `damaged` or unreadable still shows that its command has not finished. A user
/// other than root learns of none.
fn read<T: DeserializeOwned>(key: &str, damaged: impl FnOnce() -> T) -> Option<T> {
    match fs::read(path(key)) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            None
        }
        read => Some(
            read.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_else(damaged),
        ),
    }
}

fn write(key: &str, entry: &impl Serialize, mode: u32) -> Result<()> {
    let text = bramble_core::json::to_string(entry) + "\n";
    folder::write_with_mode(&path(key), text.as_bytes(), mode)?;
    folder::remove(earlier::path(key))
}

fn remove(key: &str) -> Result<()> {
    [path(key), earlier::path(key)]
        .iter()
        .try_for_each(|file| folder::remove_unsynced(file).map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_and_written<T: DeserializeOwned + Serialize>(text: &str) -> T {
        let entry = serde_json::from_str(text).unwrap();
        assert_eq!(bramble_core::json::to_string(&entry), text);
        entry
    }

    #[test]
    fn format_1_is_read_and_written() {
        let fixture = include_str!("../../../../../tests/compat/fixtures/journal-1.txt");
        let entry =
            |key: &str| fixture.lines().find_map(|line| line.strip_prefix(key)).unwrap().trim();
        assert!(read_and_written::<Arguments>(entry("backup")).is_private);
        assert_eq!(read_and_written::<Arguments>(entry("undo")).since, Some(41));
        let replacement = read_and_written::<Replacement>(entry(REPLACEMENT));
        assert!(replacement.yes);
        assert_eq!(replacement.source, Some(LocalSource::Scheduled("/mnt/usb/bramble".into())));
        assert_eq!(read_and_written::<SwitchRecord>(entry(SWITCH)).copy, Some(7));
    }
}
