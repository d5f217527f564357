//! The comparison of Kubernetes's volumes with their backups, as `board::report` publishes it.

use serde::{Deserialize, Serialize};

/// The volumes that this board has saved, and all others. It is also the status's JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeReport {
    pub saved: usize,
    /// The Unix time of the oldest of their last complete copies.
    pub saved_at: Option<u64>,
    /// Whether those copies are on the volumes' own disk.
    pub shares_disk: bool,
    pub unsaved: Vec<UnsavedVolume>,
    pub card_loss: CardLoss,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsavedVolume {
    /// The claim, or a directory that has none.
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
    /// The owner's own timer is on, whose job does not tell what it has saved.
    OtherJob,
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
    /// Those written since the last copy.
    RecentChanges,
    /// All files of some volume.
    Files,
}

impl UnsavedVolume {
    /// The reason in a few words.
    pub(crate) fn explanation(&self) -> String {
        let place = self.place.as_deref().unwrap_or_default();
        match self.reason {
            UnsavedReason::TimerOff => "the timer is off".into(),
            UnsavedReason::NotRestored => "not restored yet".into(),
            UnsavedReason::NotYet => "no complete run yet".into(),
            UnsavedReason::OtherJob => "left to volume-backup.timer".into(),
            UnsavedReason::OtherPath => format!("in {place}"),
            UnsavedReason::OtherStorage => "no local directory".into(),
            UnsavedReason::OtherNode => format!("on the node {place}"),
            UnsavedReason::OtherBoard => format!("on {place}; see its status"),
        }
    }
}
