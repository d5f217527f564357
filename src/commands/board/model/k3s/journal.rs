//! The record of a `k3s switch` or `k3s leave` that has not finished. k3s's own settings say where
//! its data is; this record only says what remains to be tidied up, and how to go back.
//!
//! `/var/lib/bramble-k3s.json`, format 1, exists until a command ends. It holds the cluster id of
//! the store that is only a copy, which a rerun may move aside, and the revision of the conversion.

use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::board::machine::folder;
use crate::board::machine::paths::SWITCH_JOURNAL;
use crate::terminal::{Result, failure};

pub(super) const FORMAT_VERSION: u32 = 1;

/// One of the two commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    #[default]
    Switch,
    Leave,
}

impl Direction {
    /// The command line.
    pub const fn line(self) -> &'static str {
        match self {
            Direction::Switch => "sudo bramble k3s switch",
            Direction::Leave => "sudo bramble k3s leave",
        }
    }

    /// The command line for several servers. It needs no sudo.
    pub fn line_for(self, boards: &[String]) -> String {
        format!("{} {} --ssh", self.line().trim_start_matches("sudo "), boards.join(" "))
    }
}

/// The datastore that a switch has converted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Original {
    /// The revision of its data.
    pub revision: i64,
    /// The new name of the embedded etcd's `member` directory. `None` for SQLite, whose files stay
    /// in place until k3s is up.
    pub etcd_member: Option<PathBuf>,
}

/// The record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    version: u32,
    pub command: Direction,
    /// Whether `bramble.service` is to run if k3s ends up on its own datastore.
    pub keeps_service: bool,
    /// The cluster id of the store that is only a copy while k3s uses its own datastore.
    pub copy: Option<u64>,
    pub source: Option<Original>,
}

impl Journal {
    /// The record of a command that has changed nothing yet.
    pub fn new(command: Direction, keeps_service: bool) -> Journal {
        Journal { version: FORMAT_VERSION, command, keeps_service, copy: None, source: None }
    }

    /// Reads the record, if there is one.
    pub fn read() -> Result<Option<Journal>> {
        folder::read_if_exists(SWITCH_JOURNAL)?.as_deref().map(Journal::parse).transpose()
    }

    fn parse(text: &str) -> Result<Journal> {
        parse_record(text, SWITCH_JOURNAL).map_err(|error| error.hint("remove it"))
    }

    /// Writes the record durably.
    pub fn save(&self) -> Result<()> {
        let text = serde_json::to_string(self)
            .map_err(|error| failure(format!("cannot write {SWITCH_JOURNAL}: {error}")))?;
        folder::write(SWITCH_JOURNAL, &text)
    }

    /// Records that nothing remains to be done.
    pub fn remove(self) -> Result<()> {
        folder::remove(SWITCH_JOURNAL)
    }
}

/// Parses the `text` of the record at `path`, of one server or of several.
pub(super) fn parse_record<T: DeserializeOwned>(text: &str, path: &str) -> Result<T> {
    let fields = serde_json::from_str(text)
        .ok()
        .filter(|fields: &serde_json::Value| fields["version"] == FORMAT_VERSION);
    let record = fields.and_then(|fields| serde_json::from_value(fields).ok());
    record.ok_or_else(|| {
        failure(format!(
            "{path}, the record of an interrupted `bramble k3s`, is damaged or too new"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read_and_written() {
        let text = r#"{"version":1,"command":"switch","keeps_service":true,"copy":7,"source":{"revision":9,"etcd_member":"/m"}}"#;
        let source = Some(Original { revision: 9, etcd_member: Some("/m".into()) });
        let journal = Journal { copy: Some(7), source, ..Journal::new(Direction::Switch, true) };
        assert_eq!(serde_json::to_string(&journal).unwrap(), text);
        assert_eq!(Journal::parse(text), Ok(journal));
        assert!(
            Journal::parse(&text.replace(":1,", ":2,")).is_err() && Journal::parse("").is_err()
        );
    }
}
