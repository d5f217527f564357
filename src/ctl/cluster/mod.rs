//! The arguments of `cluster`, and the client certificate that other commands use by default.

mod arguments;
mod defaults;

use argh::{ArgsInfo, FromArgs};

use super::Exit;
use super::flags::CommandLine;
use super::native::Run;
use super::output::Format;
use crate::board::admin::{clients, prepare, revoke};
use crate::board::cluster::{install, recover, rejoin};
use crate::config::lossless;
use arguments::{Add, Client, Init, Move, Remove, Renew, Replace, Revoke};

pub use defaults::use_installed_certificates;

/// Set up a cluster with mutual TLS, change its boards and certificates, or recover it.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    help_triggers("-h", "--help"),
    note = "Run install, recover and rejoin on the boards. The others write folders, on any machine.\nWith --ssh they also install \
            them on the boards. Every command can be run again."
)]
pub struct Cluster {
    #[argh(subcommand)]
    command: Subcommand,
}

#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand)]
enum Subcommand {
    Init(Init),
    Install(Install),
    Add(Add),
    Replace(Replace),
    Renew(Renew),
    Move(Move),
    Remove(Remove),
    Client(Client),
    Revoke(Revoke),
    Recover(Recover),
    Rejoin(Rejoin),
}

/// Install a board's folder, and start or join the cluster. Run it as root on that board.
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "install", help_triggers("-h", "--help"), example = "sudo {command_name} pi1")]
struct Install {
    /// the copy of this board's folder
    #[argh(positional)]
    folder: String,
    /// found an empty cluster without asking, if no board runs one
    #[argh(switch)]
    new_cluster: bool,
    /// succeed without a quorum, as while several boards move
    #[argh(switch)]
    no_wait: bool,
    /// remove the member of this removed or revoked board (repeatable)
    #[argh(option, arg_name = "name")]
    remove: Vec<String>,
}

/// Continue with this board alone after the quorum is lost for good. Run it as root on one board.
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "recover", help_triggers("-h", "--help"), example = "sudo {command_name}")]
struct Recover {
    /// do not ask for confirmation
    #[argh(switch)]
    yes: bool,
    /// show what would happen, and change nothing
    #[argh(switch)]
    dry_run: bool,
}

/// Move this board's store aside, and join the recovered or restored cluster. Run it as root on each other board.
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "rejoin", help_triggers("-h", "--help"), example = "sudo {command_name} pi1")]
struct Rejoin {
    /// the board whose data to continue with (default: any that has a quorum)
    #[argh(positional)]
    board: Option<String>,
    /// do not ask for confirmation
    #[argh(switch)]
    yes: bool,
}

impl Run for Cluster {
    fn run(self, line: &CommandLine) -> Result<(), Exit> {
        if Format::requested(line)? != Format::Simple {
            return Err(Exit::bad_feature("cluster supports only --write-out=simple"));
        }
        match self.command {
            Subcommand::Init(init) => prepare::init(init.options()?, &init.boards),
            Subcommand::Install(Install { folder, new_cluster, no_wait, remove }) => {
                install::install(&lossless::path(&folder), &install::Options { new_cluster, no_wait, remove })
            }
            Subcommand::Add(add) => prepare::add(add.options()?, &add.boards),
            Subcommand::Replace(replace) => {
                prepare::replace(replace.options()?, &replace.dead, replace.board.as_deref(), replace.revoke)
            }
            Subcommand::Renew(renew) => prepare::renew(renew.options()?),
            Subcommand::Move(moved) => prepare::move_boards(moved.options()?, &moved.boards),
            Subcommand::Remove(remove) => prepare::remove(remove.options()?, &remove.boards),
            Subcommand::Client(client) => clients::issue(client.options()?, &client.name),
            Subcommand::Revoke(revoke) => revoke::revoke(revoke.options()?, &revoke.name, revoke.keep),
            Subcommand::Recover(Recover { yes, dry_run }) => recover::recover(yes, dry_run),
            Subcommand::Rejoin(Rejoin { board, yes }) => rejoin::rejoin(board.as_deref(), yes),
        }
    }
}
