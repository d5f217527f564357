//! The arguments of `k3s`.

use std::time::Duration;

use argh::{ArgsInfo, FromArgs};

use super::Exit;
use super::flags::CommandLine;
use super::native::Run;
use super::output::Format;
use crate::board::switch::{Command, Request};
use crate::terminal::Consent;

/// How long k3s may take to start, in seconds. A Pi with an SD card can need minutes.
const DEFAULT_WAIT_SECS: u32 = 300;

/// Move this board's k3s server to Bramble, or back to SQLite. Run it as root.
#[derive(ArgsInfo, FromArgs)]
#[argh(help_triggers("-h", "--help"), note = "Neither command deletes data. After an interruption, run either of them.")]
pub struct K3s {
    #[argh(subcommand)]
    command: Subcommand,
}

#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand)]
enum Subcommand {
    Switch(Switch),
    Leave(Leave),
}

/// Move k3s from SQLite or its embedded etcd to Bramble, or prepare for its installation.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "switch",
    help_triggers("-h", "--help"),
    example = "sudo {command_name}",
    note = "If k3s does not come up on Bramble, it gets its own datastore back, with every write."
)]
struct Switch {
    /// how long k3s may take to become ready and to write (default: 300)
    #[argh(option, arg_name = "seconds", default = "DEFAULT_WAIT_SECS")]
    wait: u32,
    /// show the plan, but change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

/// Return a single k3s server to SQLite with its current data, and turn Bramble off.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "leave",
    help_triggers("-h", "--help"),
    example = "sudo {command_name}",
    note = "This needs the sqlite3 program."
)]
struct Leave {
    /// how long k3s may take to become ready and to write (default: 300)
    #[argh(option, arg_name = "seconds", default = "DEFAULT_WAIT_SECS")]
    wait: u32,
    /// show the plan, but change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

impl Run for K3s {
    fn run(self, line: &CommandLine) -> Result<(), Exit> {
        if Format::requested(line)? != Format::Simple {
            return Err(Exit::bad_feature("k3s supports only --write-out=simple"));
        }
        let (command, wait, consent) = match self.command {
            Subcommand::Switch(Switch { wait, dry_run, yes }) => (Command::Switch, wait, Consent { dry_run, yes }),
            Subcommand::Leave(Leave { wait, dry_run, yes }) => (Command::Leave, wait, Consent { dry_run, yes }),
        };
        if wait == 0 {
            return Err(Exit::bad_args("--wait must be at least one second"));
        }
        Request { command, consent, timeout: Duration::from_secs(wait.into()) }.run()
    }
}
