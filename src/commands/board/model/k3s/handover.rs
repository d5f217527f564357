//! One board's record of a `k3s switch` or `k3s leave` of several servers, and the hold that keeps
//! its k3s down meanwhile.

use std::path::{Path, PathBuf};

use bramble_core::migrate::EtcdMember;
use serde::{Deserialize, Serialize};

use crate::board::machine::folder;
use crate::board::machine::paths::{HANDOVER_DIR, HANDOVER_JOURNAL, HOLD};
use crate::board::model::journal::Direction;
use crate::board::model::service::{k3s, reload_units};
use crate::terminal::{Result, failure};

const FORMAT_VERSION: u32 = 1;

/// How far a board has come. `board/k3s/several/plan.rs` has the diagram.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// k3s has its embedded etcd, and there is no record.
    #[default]
    Etcd,
    /// The board has its folder.
    Prepared,
    /// k3s is held down, and the end of etcd's log is recorded.
    Held,
    /// The store has etcd's data.
    Converted,
    /// k3s would select Bramble, and etcd's directory is renamed.
    Retired,
    /// The board is a member of Bramble's cluster.
    Installed,
    /// k3s may be running on Bramble.
    Started,
    /// k3s has written to Bramble.
    Serving,
    /// The board uses Bramble, and there is no record.
    Bramble,
    /// k3s is held down again.
    Paused,
    /// Bramble is off too, and the end of its log is recorded.
    Drained,
    /// A new etcd has Bramble's data.
    Restored,
    /// The old etcd is being put back.
    Reverting,
    Reverted,
    /// k3s may be running on etcd.
    Releasing,
    Released,
}

impl Stage {
    /// Whether Bramble's member runs at this stage, and k3s is going to use it.
    pub fn runs_bramble(self) -> bool {
        matches!(self, Stage::Installed | Stage::Started | Stage::Serving | Stage::Bramble)
    }

    /// Whether a return to etcd has come too far to be turned around.
    pub fn is_returning(self) -> bool {
        matches!(self, Stage::Reverting | Stage::Reverted | Stage::Releasing | Stage::Released)
    }
}

/// The end of a stopped member's log. The highest term and index hold every acknowledged write
/// (Raft paper §5.4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    pub term: u64,
    pub index: u64,
    /// The revision and the hash of the keys of Bramble's member. Until that is drained, they are
    /// its base revision and 0.
    pub contents: Option<(i64, u32)>,
    /// No client has written since the conversion.
    pub is_unchanged: bool,
}

impl LogEnd {
    pub fn of_etcd(etcd: &EtcdMember) -> LogEnd {
        LogEnd {
            term: etcd.last_entry().term.0,
            index: etcd.last_entry().index.0,
            ..LogEnd::default()
        }
    }
}

/// The record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    version: u32,
    pub command: Direction,
    /// All boards, as `NAME=ADDRESS`.
    pub boards: Vec<String>,
    pub stage: Stage,
    /// Tells the folders of different CAs apart.
    pub ca: u32,
    pub log_end: Option<LogEnd>,
    /// The new name of etcd's `member` directory, while it can be put back.
    pub etcd_member: Option<PathBuf>,
    /// The revision of the conversion, on the board that made it.
    pub converted: Option<i64>,
    /// k3s on this board may have written to Bramble.
    pub has_served: bool,
}

impl Handover {
    /// The record of a board that has not been changed yet.
    pub fn new(command: Direction, boards: Vec<String>) -> Handover {
        let has_served = command == Direction::Leave;
        let stage = if has_served { Stage::Bramble } else { Stage::Etcd };
        Handover {
            version: FORMAT_VERSION,
            command,
            boards,
            stage,
            has_served,
            ..Handover::default()
        }
    }

    /// Reads the record, if there is one. If the owner has lifted the hold, the recorded end of the
    /// log is void.
    pub fn read() -> Result<Option<Handover>> {
        let Some(text) = folder::read_if_exists(HANDOVER_JOURNAL)? else {
            return Ok(None);
        };
        let mut record = Handover::parse(&text)?;
        match record.stage {
            _ if is_held() => {}
            Stage::Held | Stage::Converted => record.stage = Stage::Prepared,
            Stage::Installed | Stage::Paused | Stage::Drained => record = record.into_started(),
            Stage::Restored => record.stage = Stage::Releasing,
            _ => {}
        }
        Ok(Some(record))
    }

    /// The revision of Bramble's store up to which the old etcd has every write: that of the
    /// conversion on the founder, and otherwise the one that `install` has recorded.
    pub fn base_revision(&self) -> Option<i64> {
        self.converted.or_else(|| Some(self.log_end?.contents?.0))
    }

    /// The record of a board on which k3s may have used Bramble, without a step having started it.
    pub fn into_started(self) -> Handover {
        Handover { stage: Stage::Started, has_served: true, ..self }
    }

    /// Parses the text of a record.
    fn parse(text: &str) -> Result<Handover> {
        let fields = serde_json::from_str(text)
            .ok()
            .filter(|fields: &serde_json::Value| fields["version"] == FORMAT_VERSION);
        let record = fields.and_then(|fields| serde_json::from_value(fields).ok());
        let cause = "the record of an interrupted `bramble k3s`, is damaged or too new";
        record.ok_or_else(|| failure(format!("{HANDOVER_JOURNAL}, {cause}")))
    }

    /// Durably records that the board is at `stage`.
    pub fn enter(&mut self, stage: Stage) -> Result<()> {
        self.stage = stage;
        folder::write(HANDOVER_JOURNAL, &bramble_core::json::to_string(self))
    }

    /// Records that nothing remains to be done.
    pub fn remove() -> Result<()> {
        folder::remove(HANDOVER_JOURNAL)?;
        // Only a copy of the board's folder is left.
        _ = std::fs::remove_dir_all(HANDOVER_DIR);
        Ok(())
    }

    /// The command that continues.
    pub fn command_line(&self) -> String {
        self.command.line_for(&self.boards)
    }
}

/// The sentence for the status of a board that has a record.
pub const UNFINISHED: &str = "A change of the k3s servers' datastore has not finished, and k3s may be held down until it has: unless it \
                              still runs, repeat it on any machine that reaches all boards.";

/// The remedy for an owner who cannot reach all boards.
pub const IF_LOST: &str = "If a board or its card is lost, see \"A board dies meanwhile\" in /usr/share/doc/bramble/docs/k3s-servers.md";

/// Stops k3s, and keeps it from starting, also after a reboot.
pub fn hold() -> Result<()> {
    let text = format!(
        "# k3s waits while its datastore changes. See: sudo bramble k3s status\n[Unit]\nAssertPathExists=!{HOLD}\n"
    );
    folder::write(HOLD, &text)?;
    reload_units()?;
    k3s::query().map_or(Ok(()), |_| k3s::stop())
}

/// Whether k3s cannot start.
pub fn is_held() -> bool {
    Path::new(HOLD).exists()
}

/// Lifts the hold, and begins k3s's start.
pub fn release() -> Result<()> {
    folder::remove(HOLD)?;
    reload_units()?;
    k3s::query().map_or(Ok(()), |_| k3s::start())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read_and_written() {
        let text = concat!(
            r#"{"version":1,"command":"leave","boards":["a=10.0.0.1","b"],"stage":"drained","ca":7,"#,
            r#""log_end":{"term":2,"index":9,"contents":[5,6],"is_unchanged":true},"etcd_member":"/m","converted":5,"has_served":true}"#
        );
        let record = Handover::parse(text).unwrap();
        assert_eq!(bramble_core::json::to_string(&record), text);
        assert_eq!(record.command_line(), "bramble k3s leave a=10.0.0.1 b --ssh");
        assert!(Handover::parse(&text.replace(":1,", ":2,")).is_err());
    }
}
