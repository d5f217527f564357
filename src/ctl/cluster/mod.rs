//! `cluster`: sets up, grows and repairs a cluster of boards with mutual TLS.
//!
//! ```text
//! arguments.rs     the arguments of the commands that run where the CA is
//! workspace.rs     the directory with the CA
//! roster.rs        the boards of a cluster, and the file that lists them
//! certificates.rs  the CA, and the certificates that it issues
//! keys.rs          the lists of issued and revoked keys
//! defaults.rs      the client certificate that other commands use by default
//! folder.rs        the files of one board
//! configuration.rs those of them that follow from the roster
//! client_folder.rs the folder of an application
//! places.rs        gives a board its place in the roster
//! prepare.rs       `init`, `add`, `replace`, `renew`, `move` and `remove`, which write the folders
//! revoke.rs        `revoke`, which ends the access of a card or a client
//! clients.rs       `client`, which writes an application's folder
//! steps.rs         the installs that follow these commands
//! ssh.rs           runs them on the boards
//! install.rs       `install`, which makes a board match its folder
//! settings.rs      the variables that it gives to the service
//! founding.rs      when it may found an empty cluster
//! restart.rs       when it restarts a running member
//! peer_urls.rs     how it updates the URLs of boards that have moved
//! removal.rs       how it removes members
//! recover.rs       `recover`, which continues alone after the quorum is lost
//! rejoin.rs        `rejoin`, which replaces a board's store with that of the running cluster
//! service.rs       the systemd service
//! installed.rs     its settings and the other boards, for the commands that change its store
//! aside.rs         moves a used store aside
//! store.rs         inspects a stopped member's store, and moves an unused one aside
//! membership.rs    finds the running cluster, and changes its members
//! probe.rs         asks members that may have no quorum
//! ```
//!
//! The commands that write folders need the CA's key, and no network without `--ssh`. `install` needs the network and no CA key.
//! The first board founds a cluster of one, or keeps the store that it has. Every other board joins as a learner.
//!
//! No command records its progress. Each derives the next step from the files, the service and the member list, so it
//! can be run again after an interruption at any point.

mod arguments;
mod aside;
mod certificates;
mod client_folder;
mod clients;
mod configuration;
mod defaults;
pub(super) mod folder;
mod founding;
mod install;
mod installed;
mod keys;
mod membership;
mod peer_urls;
mod places;
mod prepare;
mod probe;
mod recover;
mod rejoin;
mod removal;
mod restart;
mod revoke;
pub mod roster;
pub(super) mod service;
mod settings;
mod ssh;
mod steps;
mod store;
mod waiting;
mod workspace;

use argh::{ArgsInfo, FromArgs};

use super::Exit;
use super::flags::CommandLine;
use super::native::Run;
use super::output::Format;
use crate::config::lossless;
use arguments::{Add, Client, Init, Move, Remove, Renew, Replace, Revoke};

pub use defaults::use_installed_certificates;
pub(crate) use installed::{Installed, confirm};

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
