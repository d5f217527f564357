//! Reads the separate records in which releases up to 0.10.0 kept their unfinished commands. Each
//! stands for an entry of the journal, until that entry is written or removed.
//!
//! | File | Contents |
//! |---|---|
//! | [`NOTE`], with a command's name | Its shell command |
//! | [`RESTORE_UNFINISHED`] | The label of a replacement. The next two count only while it exists |
//! | [`RESTORE_COMMAND`] | Its shell command, with any `--yes` at the end |
//! | [`RESTORE_BACKUP`] | The name of its backup, or nothing |
//! | [`SWITCH_RECORD`] | A [`SwitchRecord`](super::SwitchRecord) in JSON, with `"version": 1` |

use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::backup::Destination;

use super::{Arguments, REPLACEMENT, RESTORE, Replacement, SWITCH};
use crate::board::machine::paths::{
    NOTE, RESTORE_BACKUP, RESTORE_COMMAND, RESTORE_UNFINISHED, SWITCH_RECORD,
};

/// The file whose existence stands for the entry `key`.
pub fn path(key: &str) -> PathBuf {
    match key {
        REPLACEMENT => RESTORE_UNFINISHED.into(),
        SWITCH => SWITCH_RECORD.into(),
        name => Path::new(NOTE).with_added_extension(name),
    }
}

/// The note of the command `name`.
pub fn arguments(name: &str) -> Option<Arguments> {
    Some(parse(&fs::read_to_string(path(name)).ok()?))
}

/// The record of an unfinished restore. A damaged file counts as an empty one.
pub fn replacement() -> Option<Replacement> {
    let line = fs::read_to_string(line_of_replacement()?);
    let line = line.as_deref().unwrap_or(RESTORE);
    Some(Replacement {
        arguments: parse(line.trim_suffix(" --yes")),
        yes: line.ends_with(" --yes"),
        label: fs::read_to_string(RESTORE_UNFINISHED).unwrap_or_default(),
        source: None,
        backup: fs::read_to_string(RESTORE_BACKUP).ok().filter(|name| !name.is_empty()),
    })
}

/// The file with the shell command of that restore, if there is one.
pub fn line_of_replacement() -> Option<PathBuf> {
    Path::new(RESTORE_UNFINISHED).exists().then(|| RESTORE_COMMAND.into())
}

fn parse(line: &str) -> Arguments {
    let Some(words) = shlex::split(line) else {
        return Arguments { is_private: true, ..Arguments::public(line) };
    };
    let since = words.iter().skip_while(|word| *word != "--since").nth(1);
    Arguments {
        line: line.to_owned(),
        is_private: words.iter().any(|word| word == "--identity" || Destination::is_url(word)),
        since: since.and_then(|revision| revision.parse().ok()),
        is_move: false,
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
            assert_eq!(
                parse(line),
                Arguments { line: line.into(), is_private, since, is_move: false }
            );
        }
    }
}
