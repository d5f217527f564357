//! The arguments of `cluster install`, `recover` and `rejoin`.

use argh::{ArgsInfo, FromArgs};

/// Install a board's folder, and start or join the cluster. Run it as root on that board.
#[derive(ArgsInfo, Default, FromArgs)]
#[argh(subcommand, name = "install", example = "sudo {command_name} pi1")]
pub struct InstallArgs {
    /// the copy of this board's folder
    #[argh(positional)]
    pub folder: String,
    /// found the cluster without asking, if no board runs one
    #[argh(switch)]
    pub new_cluster: bool,
    /// succeed without a quorum, as while several boards move
    #[argh(switch)]
    pub no_wait: bool,
    /// remove the member of this removed or revoked board (repeatable)
    #[argh(option, arg_name = "name")]
    pub remove: Vec<String>,
    /// move a store with other data aside without asking
    #[argh(switch)]
    pub yes: bool,
    /// show what would happen, and change nothing
    #[argh(switch)]
    pub dry_run: bool,
}

/// Continue with this board alone after the quorum is lost for good. Run it as root on one board.
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "recover", example = "sudo {command_name}")]
pub struct RecoverArgs {
    /// this board's name, as a check
    #[argh(positional)]
    pub board: Option<String>,
    /// do not ask for confirmation
    #[argh(switch)]
    pub yes: bool,
    /// show what would happen, and change nothing
    #[argh(switch)]
    pub dry_run: bool,
}

/// Move this board's store aside, and join the recovered or restored cluster. Run it as root on
/// each other board.
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "rejoin", example = "sudo {command_name} pi1")]
pub struct RejoinArgs {
    /// the board whose data to continue with (default: any that has a quorum)
    #[argh(positional)]
    pub board: Option<String>,
    /// do not ask for confirmation
    #[argh(switch)]
    pub yes: bool,
    /// show what would happen, and change nothing
    #[argh(switch)]
    pub dry_run: bool,
}
