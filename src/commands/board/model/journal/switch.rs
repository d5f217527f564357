//! The journal's entry of a `k3s switch` or `k3s leave` that has not finished. k3s's own settings say where
//! its data is; this record only says what remains to be tidied up, and how to go back.
//!
//! It holds the cluster id of the store that is only a copy, which a rerun may move aside, and the
//! revision of the conversion.

use std::path::PathBuf;

use bramble_core::pending_file::{parent, sync_dir};
use serde::{Deserialize, Serialize};

use super::{PUBLIC, SWITCH, file, remove, write};
use crate::board::machine::folder;
use crate::terminal::{Result, failure};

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
pub struct SwitchRecord {
    pub command: Direction,
    /// Whether `bramble.service` is to run if k3s ends up on its own datastore.
    pub keeps_service: bool,
    /// The cluster id of the store that is only a copy while k3s uses its own datastore.
    pub copy: Option<u64>,
    pub source: Option<Original>,
}

impl SwitchRecord {
    /// The record of a command that has changed nothing yet.
    pub fn new(command: Direction, keeps_service: bool) -> SwitchRecord {
        SwitchRecord { command, keeps_service, copy: None, source: None }
    }

    /// Reads the record, if there is one. Fails if it is damaged, because it has the way back.
    pub fn read() -> Result<Option<SwitchRecord>> {
        let file = file(SWITCH);
        let Some(text) = folder::read_if_exists(&file)? else { return Ok(None) };
        serde_json::from_str(&text).map(Some).map_err(|_| {
            let cause = "the record of an interrupted `bramble k3s`, is damaged or too new";
            failure(format!("{}, {cause}", file.display())).hint("remove it")
        })
    }

    /// Whether there is a record, even a damaged one.
    pub fn exists() -> bool {
        file(SWITCH).exists()
    }

    /// Writes the record durably.
    pub fn save(&self) -> Result<()> {
        write(SWITCH, self, PUBLIC)
    }

    /// Records durably that nothing remains to be done.
    pub fn remove(self) -> Result<()> {
        remove(SWITCH)?;
        Ok(sync_dir(parent(&file(SWITCH)))?)
    }
}
