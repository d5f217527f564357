//! The messages between the coordinator and a board: one line of JSON each.

use serde::{Deserialize, Serialize};

use super::invitation::{Invitation, Terms};
use crate::board::cluster::agent::ClusterRequest;
use crate::board::model::journal::Direction;
use crate::board::model::k3s::{Handover, Stage};
use crate::terminal::CommandError;

/// A change to one board. Each can be repeated after an interruption.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// Has the name and the text of each file in the board's folder.
    Prepare(Vec<(String, String)>),
    Hold,
    Convert,
    Retire,
    /// Says whether this board founds the cluster, and has the revision of the conversion, if it is
    /// known.
    Install(bool, Option<i64>),
    Start,
    Finish,
    Pause,
    /// Has the revision of the conversion, if it is known.
    Drain(Option<i64>),
    Resume,
    Restore,
    Revert,
    Release,
    /// Has the host and the port of a server that runs the new etcd.
    Join(String),
    /// Gives up a cluster that no k3s uses any more.
    Abandon,
    Clean,
}

impl Step {
    /// The stages at which a board accepts the step.
    pub fn stages(&self) -> &'static [Stage] {
        use Stage::{
            Bramble, Converted, Drained, Etcd, Held, Installed, Paused, Prepared, Released,
            Releasing, Restored, Retired, Reverted, Reverting, Serving, Started,
        };
        match self {
            Step::Prepare(_) => &[Etcd, Prepared],
            Step::Hold => &[Prepared],
            Step::Convert => &[Held],
            Step::Retire => &[Held, Converted],
            Step::Install(..) => &[Retired],
            Step::Start => &[Installed, Started],
            Step::Finish => &[Serving],
            Step::Pause => &[Installed, Started, Serving, Bramble],
            Step::Drain(_) => &[Paused],
            Step::Resume => &[Paused, Drained, Restored],
            Step::Restore => &[Drained],
            Step::Revert => &[Prepared, Held, Converted, Retired, Installed, Drained, Reverting],
            Step::Release => &[Restored, Reverted, Releasing],
            Step::Join(_) => &[Drained, Restored],
            Step::Abandon => &[Bramble],
            Step::Clean => &[Released],
        }
    }

    /// A phrase for the progress report.
    pub fn title(&self) -> &'static str {
        match self {
            Step::Prepare(_) => "Copying the certificates",
            Step::Hold | Step::Pause => "Stopping k3s",
            Step::Convert => "Converting etcd's data",
            Step::Retire => "Retiring etcd",
            Step::Install(true, _) => "Founding the cluster",
            Step::Install(false, _) => "Joining the cluster",
            Step::Start => "Starting k3s",
            Step::Finish => "Taking a backup",
            Step::Drain(_) => "Stopping Bramble",
            Step::Abandon => "Giving up the cluster",
            Step::Resume => "Starting Bramble again",
            Step::Restore => "Restoring Bramble's data into etcd",
            Step::Revert => "Putting the old etcd back",
            Step::Release => "Starting k3s with etcd",
            Step::Join(_) => "Joining etcd",
            Step::Clean => "Removing Bramble's settings",
        }
    }
}

/// A message to a board. The response is a `Result` with a [`CommandError`].
#[derive(Serialize, Deserialize)]
pub enum AgentRequest {
    /// Returns a [`Report`], and changes nothing. `this` is the board's place among `boards`.
    Report { boards: Vec<String>, this: usize },
    /// Ends the authority of any other coordinator. Returns the board's [`Handover`], as the next
    /// request does.
    Claim,
    Take {
        step: Step,
        wait_secs: u64,
        /// The public key for the backups, if the owner has just saved its secret key. Otherwise
        /// empty.
        recipient: String,
    },
    /// Returns an invitation for another board.
    Invite,
    /// Returns whether the board can now become a k3s server.
    Accept(Invitation, Terms),
    /// A request of a cluster command, which does not know this type.
    #[serde(untagged)]
    Cluster(ClusterRequest),
}

/// A board before the command.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub record: Handover,
    /// `None` if the board is only a member of Bramble's cluster.
    pub server: Option<K3sServer>,
    /// Present at [`Stage::Etcd`] and [`Stage::Bramble`], if the datastore responds.
    pub membership: Option<Membership>,
    /// Why the board cannot leave that stage.
    pub obstacle: Option<CommandError>,
    /// At [`Stage::Bramble`]: the store holds a cluster of k3s, which has been uninstalled here,
    /// and no API server is known to use it.
    pub is_deserted: bool,
    /// The deserted store does not respond, so a server on another machine may be waiting for it.
    pub is_silent: bool,
    /// The bucket or share to which its backups would go without a choice about their encryption.
    pub undecided_place: Option<String>,
    /// The points of the plan, and the lines that follow them.
    pub points: Vec<String>,
    pub warnings: Vec<String>,
    pub risks: Vec<String>,
}

/// The settings of a k3s server that the plan depends on.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct K3sServer {
    /// The host and the port at which other servers join it.
    pub authority: String,
    /// It has the setting `server`, and so depends on another one.
    pub has_joined: bool,
    /// The board that this setting names, if Bramble's file cannot override it.
    pub follows: Option<usize>,
    /// The command whose goal is its present datastore.
    pub has_reached: Option<Direction>,
    /// The name and the value of each setting that must match when it joins an etcd.
    pub critical: Vec<(String, String)>,
}

/// A member's view of its cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Membership {
    pub cluster_id: u64,
    pub own_id: u64,
    /// The id and the name of each member.
    pub members: Vec<(u64, String)>,
    /// A checksum of k3s's CA and encryption keys.
    pub keys: Option<u32>,
    pub api_servers: usize,
}
