//! The arguments of `cluster`, and the client certificate that other commands use by default.

pub(super) mod arguments;
mod defaults;

use argh::{ArgsInfo, FromArgs};

use super::status::Status;
use crate::board::cluster::coordinator::clients;
use crate::board::cluster::coordinator::plan::Command;
use crate::board::cluster::member::arguments::{InstallArgs, RecoverArgs, RejoinArgs};
use crate::board::cluster::member::{install, recover, rejoin};
use crate::board::model::pki::roster::RosterEntry;
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::output::Format;
use crate::frontend::session::invocation;
use crate::terminal::{CommandError, Consent, misuse};
use arguments::{
    Add, Client, Init, Move, NewCa, Remove, Renew, Replace, Revoke, Sync, parse_addresses,
    parse_boards,
};

pub use defaults::use_installed_certificates;

/// Set up a cluster with mutual TLS, change its boards and certificates, or recover it.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    note = "Run status, install, recover and rejoin on the boards. The others write folders, on any machine.\nWith --ssh they also install \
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
    Install(InstallArgs),
    Add(Add),
    Replace(Replace),
    Renew(Renew),
    Move(Move),
    Remove(Remove),
    Client(Client),
    Revoke(Revoke),
    Sync(Sync),
    NewCa(NewCa),
    Recover(RecoverArgs),
    Rejoin(RejoinArgs),
    Status(ClusterStatus),
}

/// Show the members and their health, as `bramble status` does.
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "status", example = "sudo {command_name}")]
struct ClusterStatus {
    /// print only the problems, and fail if there are any
    #[argh(switch)]
    check: bool,
}

impl Run for Cluster {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let invocation = |dry_run, yes| invocation("cluster", line, Consent { dry_run, yes });
        match self.command {
            Subcommand::Status(ClusterStatus { check }) => Status { check }.run(line),
            _ if let Err(exit) = Format::require_simple(line, "cluster") => Err(exit),
            Subcommand::Init(init) => {
                init.run(&Command::Init(parse_boards(&init.boards)?), &init.identity)
            }
            Subcommand::Install(args) => {
                Ok(install::run(&args, &invocation(args.dry_run, args.yes)?)?)
            }
            Subcommand::Add(add) => {
                add.run(&Command::Add(parse_boards(&add.boards)?), &add.identity)
            }
            Subcommand::Replace(replace) => {
                let successor =
                    replace.board.as_deref().map(RosterEntry::parse).transpose().map_err(misuse)?;
                replace.run(
                    &Command::Replace { dead: replace.dead.clone(), successor },
                    &replace.identity,
                )
            }
            Subcommand::Renew(renew) => renew.run(&Command::Renew, &[]),
            Subcommand::Move(moved)
                if moved.boards.is_empty()
                    || moved.boards.iter().any(|text| !text.contains('=')) =>
            {
                Err(misuse("name each board with its new address, as NAME=ADDRESS"))
            }
            Subcommand::Move(moved) => moved.run(&Command::Move(parse_boards(&moved.boards)?), &[]),
            Subcommand::Remove(remove) if remove.boards.is_empty() => {
                Err(misuse("name at least one board"))
            }
            Subcommand::Remove(remove) => remove.run(&Command::Remove(remove.boards.clone()), &[]),
            Subcommand::Client(client) => Ok(clients::issue(&client.options()?, &client.name)?),
            Subcommand::Revoke(revoke) => revoke
                .run(&Command::Revoke { name: revoke.name.clone(), keeps_card: revoke.keep }, &[]),
            Subcommand::Sync(sync) => {
                sync.run(&Command::Sync(parse_addresses(&sync.addresses)?), &sync.identity)
            }
            Subcommand::NewCa(new_ca) => {
                new_ca.run(&Command::NewCa(parse_addresses(&new_ca.addresses)?), &[])
            }
            Subcommand::Recover(args) => {
                Ok(recover::run(&args, &invocation(args.dry_run, args.yes)?)?)
            }
            Subcommand::Rejoin(args) => {
                Ok(rejoin::run(&args, &invocation(args.dry_run, args.yes)?)?)
            }
        }
    }
}
