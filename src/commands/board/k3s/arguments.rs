//! The arguments of `k3s switch`, `leave` and `step`.

use argh::{ArgsInfo, FromArgs};

/// How long k3s may take to start, in seconds. A Pi with an SD card can need minutes.
const DEFAULT_WAIT_SECS: u32 = 300;

/// Move k3s from SQLite or its embedded etcd to Bramble, or prepare for its installation.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "switch",
    example = "sudo {command_name}\nsudo {command_name} --yes\n{command_name} pi1 pi2 pi3 --ssh",
    note = "A setting stays until you name the opposite flag.",
    note = "If k3s does not come up on Bramble, it gets its own datastore back, with every write."
)]
#[allow(clippy::struct_excessive_bools)] // flags
pub struct SwitchArgs {
    /// NAME or NAME=ADDRESS of each server, with --ssh
    #[argh(positional, arg_name = "[board...]")]
    pub boards: Vec<String>,
    /// change several servers through ssh, from any machine and without sudo
    #[argh(switch)]
    pub ssh: bool,
    /// the user on the boards (default: as ssh is configured)
    #[argh(option, arg_name = "user")]
    pub ssh_user: Option<String>,
    /// directory of the cluster's CA (default: bramble-cluster)
    #[argh(option, arg_name = "dir")]
    pub out: Option<String>,
    /// let only root use the store, by mutual TLS (default)
    #[argh(switch)]
    pub tls: bool,
    /// let every local user use the store
    #[argh(switch)]
    pub no_tls: bool,
    /// sync Events and Kubernetes's heartbeats only every 30 s, and remount ext4 with lazytime or
    /// commit=30
    #[argh(switch)]
    pub low_wear: bool,
    /// sync every write (default)
    #[argh(switch)]
    pub no_low_wear: bool,
    /// if the store holds an earlier cluster, give that to k3s
    #[argh(switch, long = "continue")]
    pub continues: bool,
    /// if the store holds an earlier cluster, move that aside
    #[argh(switch)]
    pub fresh: bool,
    /// how long k3s may take to become ready and to write (default: 300)
    #[argh(option, arg_name = "seconds", default = "DEFAULT_WAIT_SECS")]
    pub wait: u32,
    /// show the plan, but change nothing
    #[argh(switch)]
    pub dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    pub yes: bool,
}

/// Return one k3s server to SQLite, or several to etcd, with the current data, and turn Bramble
/// off.
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "leave", example = "sudo {command_name}\n{command_name} --ssh")]
pub struct LeaveArgs {
    /// NAME or NAME=ADDRESS of each server, with --ssh (default: those in --out)
    #[argh(positional, arg_name = "[board...]")]
    pub boards: Vec<String>,
    /// change several servers through ssh, from any machine and without sudo
    #[argh(switch)]
    pub ssh: bool,
    /// the user on the boards (default: as ssh is configured)
    #[argh(option, arg_name = "user")]
    pub ssh_user: Option<String>,
    /// directory of the cluster's CA (default: bramble-cluster)
    #[argh(option, arg_name = "dir")]
    pub out: Option<String>,
    /// how long k3s may take to become ready and to write (default: 300)
    #[argh(option, arg_name = "seconds", default = "DEFAULT_WAIT_SECS")]
    pub wait: u32,
    /// show the plan, but change nothing
    #[argh(switch)]
    pub dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    pub yes: bool,
}

/// Take one step of a switch of several servers on this board, for owners without ssh.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "step",
    example = "sudo {command_name} prepare bramble-cluster/pi1",
    note = "A board cannot check the others: follow \"Without ssh\" in the manual's k3s-servers.md."
)]
pub struct StepArgs {
    /// prepare, hold, convert, retire, install, start, finish; pause, drain, restore, release,
    /// join, clean; revert or resume
    #[argh(positional)]
    pub name: String,
    /// for prepare, this board's folder; for join, a server's ADDRESS:PORT
    #[argh(positional)]
    pub argument: Option<String>,
    /// how long k3s may take to become ready and to write (default: 300)
    #[argh(option, arg_name = "seconds", default = "DEFAULT_WAIT_SECS")]
    pub wait: u32,
}
