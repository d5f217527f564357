//! The comparison of Kubernetes's volumes with their backups, as `board::report` publishes it.

use serde::{Deserialize, Serialize};

/// The volumes that this board has saved, and all others: the status's field `volumes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeReport {
    pub saved: usize,
    /// The Unix time of the oldest of the saved volumes' last complete copies.
    pub saved_at: Option<u64>,
    /// Whether those copies are on the volumes' own disk.
    pub shares_disk: bool,
    pub unsaved: Vec<UnsavedVolume>,
    pub card_loss: CardLoss,
    /// The directories that the owner has left out of saved volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsavedVolume {
    /// The claim, or a directory that has none. The name is empty on the public page.
    pub name: String,
    pub reason: UnsavedReason,
    /// The path or the node that the reason refers to.
    pub place: Option<String>,
}

/// Why this board has no current copy of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UnsavedReason {
    TimerOff,
    /// The volume awaits its files on a new card.
    NotRestored,
    /// No complete run has seen the volume.
    NotYet,
    /// The repository cannot be found, as when its disk is not mounted.
    NoRepository,
    /// The last check has found damage in the repository, which any copy may share.
    Damaged,
    /// The volume's files kept changing while the last copy was taken.
    InUse,
    /// The volume's last copy lacks some files.
    Incomplete,
    /// No backup off the card has the repository's present address and password.
    NotCarried,
    /// The volume has `.nobackup` or `CACHEDIR.TAG`, or holds the repository.
    LeftOut,
    OtherPath,
    /// The volume is no directory of a node.
    OtherStorage,
    OtherNode,
    /// The node is another board of the cluster, which has a timer and a status of its own.
    OtherBoard,
}

/// The volumes' files that this board's card would take along, in ascending order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CardLoss {
    #[default]
    Nothing,
    /// The files written since the last copy.
    RecentChanges,
    /// All files of some volume.
    Files,
}

impl VolumeReport {
    /// The file with the whole report, whose name has the version of the format. Only root and the
    /// service can read it.
    pub const PATH: &str = "/run/bramble-volumes-1.json";

    /// The report for any reader: the same counts and reasons, without claims, paths and nodes.
    pub fn without_names(mut self) -> VolumeReport {
        self.left_out.clear();
        for volume in &mut self.unsaved {
            *volume = UnsavedVolume { name: String::new(), reason: volume.reason, place: None };
        }
        self
    }

    /// The last report since the boot, if this process may read it.
    pub(crate) fn read() -> Option<VolumeReport> {
        serde_json::from_slice(&std::fs::read(VolumeReport::PATH).ok()?).ok()
    }
}

impl UnsavedVolume {
    /// The reason in a few words.
    pub(crate) fn explanation(&self) -> String {
        match (self.reason, &self.place) {
            (UnsavedReason::TimerOff, _) => "the timer is off".into(),
            (UnsavedReason::NotRestored, _) => "not restored yet".into(),
            (UnsavedReason::NotYet, _) => "no complete run yet".into(),
            (UnsavedReason::NoRepository, _) => "the repository is missing".into(),
            (UnsavedReason::Damaged, _) => "the repository is damaged".into(),
            (UnsavedReason::InUse, _) => "last copy taken while in use".into(),
            (UnsavedReason::Incomplete, _) => "last copy incomplete".into(),
            (UnsavedReason::NotCarried, _) => "no backup off the card opens the repository".into(),
            (UnsavedReason::LeftOut, _) => "left out".into(),
            (UnsavedReason::OtherPath, Some(path)) => format!("in {path}"),
            (UnsavedReason::OtherPath, None) => "in another directory".into(),
            (UnsavedReason::OtherStorage, _) => "no local directory".into(),
            (UnsavedReason::OtherNode, Some(node)) => format!("on the node {node}"),
            (UnsavedReason::OtherNode, None) => "on another node".into(),
            (UnsavedReason::OtherBoard, Some(board)) => format!("on {board}; see its status"),
            (UnsavedReason::OtherBoard, None) => "on another board; see its status".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read_and_written() {
        let text = concat!(
            r#"{"saved":1,"savedAt":5,"sharesDisk":false,"#,
            r#""unsaved":[{"name":"shop/data","reason":"other-path","place":"/srv"}],"cardLoss":"files"}"#
        );
        let report: VolumeReport = serde_json::from_str(text).unwrap();
        assert_eq!(report.unsaved[0].explanation(), "in /srv");
        assert_eq!(serde_json::to_string(&report).unwrap(), text);
    }
}
