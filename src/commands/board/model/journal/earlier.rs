//! Reads the separate records in which releases up to 0.10.0 kept their unfinished commands. The
//! next change of the journal takes them in, and removes them.
//!
//! | File | Contents |
//! |---|---|
//! | [`NOTE`], with a command's name | Its shell command |
//! | [`RESTORE_UNFINISHED`] | The label of a replacement. The next two count only while it exists |
//! | [`RESTORE_COMMAND`] | Its shell command, with any `--yes` at the end |
//! | [`RESTORE_BACKUP`] | The name of its backup, or nothing |
//! | [`SWITCH_RECORD`] | A [`SwitchRecord`](super::SwitchRecord) in JSON, with `"version": 1` |

use std::fs;
use std::path::Path;

use bramble_core::backup::Destination;

use super::{Arguments, Journal, Replacement};
use crate::board::machine::folder;
use crate::board::machine::paths::{
    NOTE, RESTORE_BACKUP, RESTORE_COMMAND, RESTORE_UNFINISHED, SWITCH_RECORD,
};
use crate::terminal::Result;

const NOTED: [&str; 7] = ["backup", "disk", "install", "recover", "rejoin", "restore", "undo"];

/// Adds the records to `journal`. They override its entries, which are older after a rollback.
pub fn add_to(journal: &mut Journal) -> Result<()> {
    for name in NOTED {
        if let Ok(line) = fs::read_to_string(note(name)) {
            journal.begun.insert(name.to_owned(), arguments(&line));
        }
    }
    if Path::new(RESTORE_UNFINISHED).exists() {
        let line = fs::read_to_string(RESTORE_COMMAND);
        let line = line.as_deref().unwrap_or("sudo bramble restore");
        journal.replacement = Some(Replacement {
            arguments: arguments(line.trim_suffix(" --yes")),
            yes: line.ends_with(" --yes"),
            label: fs::read_to_string(RESTORE_UNFINISHED).unwrap_or_default(),
            backup: fs::read_to_string(RESTORE_BACKUP).ok().filter(|name| !name.is_empty()),
        });
    }
    if let Some(text) = folder::read_if_exists(SWITCH_RECORD)? {
        match serde_json::from_str(&text) {
            Ok(record) => journal.switch = Some(record),
            Err(_) => journal.damaged.push(format!("{SWITCH_RECORD} is damaged")),
        }
    }
    Ok(())
}

/// Whether there is a record of an unfinished command.
pub fn exist() -> bool {
    records().any(|path| Path::new(&path).exists())
}

/// Removes all records, durably.
pub fn remove() -> Result<()> {
    records()
        .chain([RESTORE_COMMAND, RESTORE_BACKUP].map(String::from))
        .try_for_each(folder::remove)
}

/// The note of the command `name`, if there is one.
pub fn file_of(name: &str) -> Option<String> {
    Some(note(name)).filter(|path| Path::new(path).exists())
}

fn records() -> impl Iterator<Item = String> {
    NOTED.map(note).into_iter().chain([RESTORE_UNFINISHED, SWITCH_RECORD].map(String::from))
}

fn note(name: &str) -> String {
    format!("{NOTE}.{name}")
}

fn arguments(line: &str) -> Arguments {
    let Some(words) = shlex::split(line) else {
        return Arguments { is_private: true, ..Arguments::public(line) };
    };
    let since = words.iter().skip_while(|word| *word != "--since").nth(1);
    Arguments {
        line: line.to_owned(),
        is_private: words.iter().any(|word| word == "--identity" || Destination::is_url(word)),
        since: since.and_then(|revision| revision.parse().ok()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_command_of_a_note_gives_its_typed_arguments() {
        for (line, is_private, since) in [
            ("sudo bramble disk '/mnt/my ssd'", false, None),
            ("sudo bramble undo -n shop --since 41", false, Some(41)),
            ("sudo bramble restore /mnt/usb --identity /root/key", true, None),
            ("sudo bramble backup 's3://backups/home?region=eu'", true, None),
            ("sudo bramble backup 's3://backups/ho", true, None),
        ] {
            assert_eq!(arguments(line), Arguments { line: line.into(), is_private, since });
        }
    }
}
