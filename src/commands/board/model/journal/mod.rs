//! The journal of the commands that have not finished on this board.
//!
//! ```text
//! switch.rs   the entry of `k3s switch` and `k3s leave`
//! earlier.rs  converts the separate records of releases up to 0.10.0
//! ```
//!
//! # Format 1
//!
//! Each line of [`JOURNAL`] is one JSON object with a single key, so that an owner can give one
//! command up with `sed`, and a damaged line affects no other. Only root can read the file. It does
//! not exist while it would be empty.
//!
//! | Key | Value | Exists |
//! |---|---|---|
//! | `backup`, `restore`, `disk`, `install`, `recover`, `rejoin`, `undo` | [`Arguments`] | From the owner's agreement until the command ends |
//! | `replacement` | [`Replacement`] | From before a restore moves the store until a command has settled that |
//! | `switch` | [`SwitchRecord`] | Until k3s runs on one of its two datastores |
//!
//! A link or a drop-in that commits a step is its own record. Three others have their own files: a
//! hand-over, which other boards read without sudo, and each step that remains for the owner, which
//! the owner gives up by itself.

mod earlier;
mod switch;

use std::collections::BTreeMap;

use bramble_core::escape::shell_argument;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::board::machine::folder;
use crate::board::machine::paths::JOURNAL;
use crate::terminal::Result;

pub use switch::{Direction, Original, SwitchRecord};

const REPLACEMENT: &str = "replacement";
const SWITCH: &str = "switch";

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
    /// The name of the scheduled backup that it has chosen, if any.
    pub backup: Option<String>,
}

/// The entries at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Journal {
    /// The commands that have begun, by their names.
    pub begun: BTreeMap<String, Arguments>,
    pub replacement: Option<Replacement>,
    pub switch: Option<SwitchRecord>,
    /// The lines that cannot be parsed. They are written back as they are.
    damaged: Vec<String>,
}

impl Arguments {
    /// The arguments of a `line` that anyone may see.
    pub fn public(line: impl Into<String>) -> Arguments {
        Arguments { line: line.into(), ..Arguments::default() }
    }
}

impl Journal {
    /// The journal, as far as this user can read it.
    pub fn read() -> Journal {
        Journal::try_read().unwrap_or_default()
    }

    fn try_read() -> Result<Journal> {
        let mut journal = Journal::parse(&folder::read_if_exists(JOURNAL)?.unwrap_or_default());
        earlier::add_to(&mut journal)?;
        Ok(journal)
    }

    /// Applies `change`, durably unless no entry remains. The caller holds the board's lock.
    pub fn update(change: impl FnOnce(&mut Journal)) -> Result<()> {
        let present = Journal::try_read()?;
        let mut changed = present.clone();
        change(&mut changed);
        if changed == present {
            return Ok(());
        }
        if earlier::exist() {
            // They would override the change, so they go first. A full card can still remove all.
            if changed != Journal::default() {
                present.write()?;
            }
            earlier::remove()?;
        }
        changed.write()
    }

    fn write(&self) -> Result<()> {
        match self.text() {
            text if text.is_empty() => folder::remove_unsynced(JOURNAL).map(drop),
            text => folder::write_private(JOURNAL, &text),
        }
    }

    fn parse(text: &str) -> Journal {
        let mut journal = Journal::default();
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            if journal.add(line).is_none() {
                journal.damaged.push(line.to_owned());
            }
        }
        journal
    }

    fn add(&mut self, line: &str) -> Option<()> {
        fn typed<T: DeserializeOwned>(value: Value) -> Option<T> {
            serde_json::from_value(value).ok()
        }
        let (key, value) =
            serde_json::from_str::<BTreeMap<String, Value>>(line).ok()?.pop_first()?;
        match key.as_str() {
            REPLACEMENT => self.replacement = Some(typed(value)?),
            SWITCH => self.switch = Some(typed(value)?),
            _ => {
                self.begun.insert(key, typed(value)?);
            }
        }
        Some(())
    }

    fn text(&self) -> String {
        fn line(key: &str, value: &impl Serialize) -> String {
            bramble_core::json::to_string(&BTreeMap::from([(key, value)]))
        }
        let mut lines = Vec::from_iter(self.begun.iter().map(|(name, begun)| line(name, begun)));
        lines.extend(self.replacement.iter().map(|entry| line(REPLACEMENT, entry)));
        lines.extend(self.switch.iter().map(|entry| line(SWITCH, entry)));
        lines.extend(self.damaged.iter().cloned());
        lines.into_iter().map(|line| line + "\n").collect()
    }
}

/// The file that has the line of the unfinished command `name`.
pub fn file_of(name: &str) -> String {
    earlier::file_of(name).unwrap_or_else(|| JOURNAL.to_owned())
}

/// The shell command with which the owner gives up the unfinished command `name`.
pub fn removal_line(name: &str) -> String {
    match earlier::file_of(name) {
        Some(file) => format!("sudo rm {file}"),
        None => format!("sudo sed -i {} {JOURNAL}", shell_argument(&format!("/^.\"{name}\"/d"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &str = include_str!("../../../../../tests/compat/fixtures/journal-1.jsonl");

    #[test]
    fn format_1_is_read_and_written() {
        let journal = Journal::parse(FORMAT_1);
        assert_eq!(journal.begun["undo"].since, Some(41));
        assert!(journal.begun["backup"].is_private);
        assert_eq!(journal.replacement.as_ref().unwrap().label, "/mnt/usb/bramble --at 7");
        assert_eq!(journal.switch.as_ref().unwrap().copy, Some(7));
        assert_eq!(journal.damaged, [""; 0]);
        assert_eq!(journal.text(), FORMAT_1);
    }

    #[test]
    fn damaged_line_is_kept_and_hides_no_other() {
        for damaged in ["{\"switch\":{\"command\":\"lea", "{\"switch\":7}", "{}", "\0\0"] {
            let journal = Journal::parse(&format!("{damaged}\r\n\n{FORMAT_1}"));
            assert_eq!(journal.text(), format!("{FORMAT_1}{damaged}\n"));
        }
    }
}
