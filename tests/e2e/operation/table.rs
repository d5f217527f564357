//! The commands, the points at which they are killed, and what may follow.

use super::start::Start;

pub const BACKUP: &str = "bramble backup /mnt/usb/new --yes";
pub const RESTORE: &str = "bramble restore saved.db --yes";
pub const DISK: &str = "bramble disk /mnt/ssd --yes";
pub const SWITCH: &str = "bramble k3s switch --yes";
pub const LEAVE: &str = "bramble k3s leave --yes";
pub const SWITCH_ALL: &str = "bramble k3s switch pi1=10.79.0.1 pi2=10.79.0.2 --ssh --yes";
pub const LEAVE_ALL: &str = "bramble k3s leave pi1=10.79.0.1 pi2=10.79.0.2 --ssh --yes";
pub const INSTALL: &str = "bramble cluster install pi1 --new-cluster";
pub const RECOVER: &str = "bramble cluster recover --yes";
pub const REJOIN: &str = "bramble cluster rejoin --yes";
pub const SYNC: &str = "bramble cluster sync --ssh --yes";

/// The commands that follow each interruption.
pub const FOLLOWERS: [&str; 11] =
    [BACKUP, RESTORE, DISK, SWITCH, LEAVE, SWITCH_ALL, LEAVE_ALL, INSTALL, RECOVER, REJOIN, SYNC];
const K3S_COMMANDS: &[&str] = &[SWITCH, LEAVE, SWITCH_ALL, LEAVE_ALL];

/// The point at which the command's process on `pi1` is killed.
#[derive(Clone, Copy)]
pub enum Kill {
    /// At the first call of `systemctl` whose arguments match this regular expression. The call has
    /// no effect.
    Call(&'static str),
    /// At the first sync of this directory.
    Sync(&'static str),
}

const AT_START: Kill = Kill::Call(".*start.* bramble");

/// An interrupted command. A follower that is in neither list may complete, or refuse for a reason
/// of its own.
pub struct Row {
    pub start: Start,
    pub command: &'static str,
    pub kill: Kill,
    /// Whether the service then starts anyway, and acknowledges a write.
    pub serves: bool,
    /// The id of the finding.
    pub finding: &'static str,
    /// A part of the line that continues.
    pub line: &'static str,
    /// The followers that must refuse, and name that line.
    pub blocks: &'static [&'static str],
    /// The followers that must complete.
    pub admits: &'static [&'static str],
}

/// The rows whose commands the board simulator does not kill.
pub const NOT_SIMULATED: [&Row; 6] = [
    &RESTORE_AT_AGE,
    &SERVERS_HELD,
    &SERVERS_DRAINING,
    &INSTALL_CONFIGURED,
    &RECOVER_MARKED,
    &REJOIN_AS_LEARNER,
];

pub const BACKUP_ON_TRIAL: Row = Row {
    start: Start::Switched,
    command: BACKUP,
    kill: AT_START,
    serves: true,
    finding: "backup-unfinished",
    line: "bramble backup /mnt/usb/new",
    blocks: K3S_COMMANDS,
    admits: &[BACKUP],
};

pub const RESTORE_WITHOUT_STORE: Row = Row {
    start: Start::Switched,
    command: RESTORE,
    kill: Kill::Sync("/var/lib/bramble.old-1"),
    serves: false,
    finding: "restore-unfinished",
    line: "bramble restore /root/saved.db",
    blocks: &[SWITCH, LEAVE, SWITCH_ALL, LEAVE_ALL, INSTALL],
    admits: &[RESTORE],
};

pub const RESTORE_ON_NEW_CARD: Row = Row {
    start: Start::NewCard,
    command: "bramble restore /mnt/usb --yes",
    kill: AT_START,
    serves: true,
    finding: "restore-unfinished",
    line: "bramble restore /mnt/usb",
    blocks: &[SWITCH, LEAVE, SWITCH_ALL, LEAVE_ALL, INSTALL],
    admits: &[BACKUP, RESTORE],
};

pub const RESTORE_AT_AGE: Row = Row {
    start: Start::BackedUp,
    command: "bramble restore --at 1s --yes",
    kill: AT_START,
    serves: true,
    finding: "restore-unfinished",
    line: "bramble restore",
    blocks: &[SWITCH, LEAVE, SWITCH_ALL, LEAVE_ALL, INSTALL],
    admits: &[BACKUP],
};

pub const MOVE_WITHOUT_STORE: Row = Row {
    start: Start::Switched,
    command: DISK,
    kill: Kill::Sync("/var/lib/bramble.old-1"),
    serves: false,
    finding: "move-unfinished",
    line: "bramble disk /mnt/ssd",
    blocks: &[RESTORE, SWITCH, LEAVE, SWITCH_ALL, LEAVE_ALL, INSTALL, RECOVER, REJOIN],
    admits: &[DISK],
};

pub const SWITCH_CONVERTED: Row = Row {
    start: Start::Sqlite,
    command: SWITCH,
    kill: Kill::Call("start.* k3s"),
    serves: true,
    finding: "switch-unfinished",
    line: "bramble k3s switch",
    blocks: &[DISK, SWITCH_ALL, LEAVE_ALL, INSTALL, RECOVER, REJOIN],
    admits: &[BACKUP, RESTORE, SWITCH, LEAVE],
};

pub const LEAVE_EXPORTED: Row = Row {
    start: Start::Switched,
    command: LEAVE,
    kill: Kill::Call("disable.* bramble"),
    serves: false,
    finding: "switch-unfinished",
    line: "bramble k3s leave",
    blocks: &[DISK, SWITCH_ALL, LEAVE_ALL, INSTALL, RECOVER, REJOIN],
    admits: &[SWITCH, LEAVE],
};

pub const SERVERS_HELD: Row = Row {
    start: Start::Etcd,
    command: SWITCH_ALL,
    kill: AT_START,
    serves: false,
    finding: "switch-unfinished",
    line: "bramble k3s switch pi1=10.79.0.1 pi2=10.79.0.2 --ssh",
    blocks: &[RESTORE, DISK, SWITCH, LEAVE, INSTALL, RECOVER, REJOIN, SYNC],
    admits: &[SWITCH_ALL, LEAVE_ALL],
};

pub const SERVERS_DRAINING: Row = Row {
    start: Start::Cluster,
    command: LEAVE_ALL,
    kill: Kill::Call("stop bramble"),
    serves: false,
    finding: "switch-unfinished",
    line: "bramble k3s leave pi1=10.79.0.1 pi2=10.79.0.2 --ssh",
    blocks: &[RESTORE, DISK, SWITCH, LEAVE, INSTALL, RECOVER, REJOIN, SYNC],
    admits: &[SWITCH_ALL, LEAVE_ALL],
};

pub const INSTALL_CONFIGURED: Row = Row {
    start: Start::Switched,
    command: INSTALL,
    kill: AT_START,
    serves: false,
    finding: "cluster-unfinished",
    line: "bramble cluster install /root/pi1",
    blocks: K3S_COMMANDS,
    admits: &[INSTALL],
};

pub const RECOVER_MARKED: Row = Row {
    start: Start::Outage,
    command: RECOVER,
    kill: AT_START,
    serves: false,
    finding: "cluster-unfinished",
    line: "bramble cluster recover",
    blocks: K3S_COMMANDS,
    admits: &[RECOVER],
};

pub const REJOIN_AS_LEARNER: Row = Row {
    start: Start::Superseded,
    command: REJOIN,
    kill: AT_START,
    serves: false,
    finding: "cluster-unfinished",
    line: "bramble cluster rejoin",
    blocks: K3S_COMMANDS,
    admits: &[REJOIN],
};
