//! The arguments of `k3s`.

use std::time::Duration;

use argh::{ArgsInfo, FromArgs};

use super::Exit;
use super::flags::CommandLine;
use super::native::Run;
use super::output::Format;
use crate::board::k3s::report::{self, Assessment};
use crate::board::switch::{Choice, Command, Request, Wishes};
use crate::terminal::Consent;
use crate::{escape, json};

/// How long k3s may take to start, in seconds. A Pi with an SD card can need minutes.
const DEFAULT_WAIT_SECS: u32 = 300;

/// Move this board's k3s server to Bramble or back to SQLite, or check it. Run it as root.
#[derive(ArgsInfo, FromArgs)]
#[argh(help_triggers("-h", "--help"), note = "No command deletes data. After an interruption, run `switch` or `leave`.")]
pub struct K3s {
    #[argh(subcommand)]
    command: Subcommand,
}

#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand)]
enum Subcommand {
    Switch(Switch),
    Leave(Leave),
    Status(Status),
}

/// Move k3s from SQLite or its embedded etcd to Bramble, or prepare for its installation.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "switch",
    help_triggers("-h", "--help"),
    example = "sudo {command_name}\nsudo {command_name} --yes --tls --low-wear",
    note = "When it asks, its plan includes --tls, and --low-wear for a card unless k3s had etcd. With --yes, only flags turn them on.",
    note = "If k3s does not come up on Bramble, it gets its own datastore back, with every write."
)]
#[allow(clippy::struct_excessive_bools)] // flags
struct Switch {
    /// let only root use the store, by mutual TLS
    #[argh(switch)]
    tls: bool,
    /// let every local user use the store
    #[argh(switch)]
    no_tls: bool,
    /// sync Kubernetes's leases and events only every 30 s, and turn lazytime on
    #[argh(switch)]
    low_wear: bool,
    /// sync every write
    #[argh(switch)]
    no_low_wear: bool,
    /// if the store holds an earlier cluster, give that to k3s
    #[argh(switch, long = "continue")]
    continues: bool,
    /// if the store holds an earlier cluster, move that aside
    #[argh(switch)]
    fresh: bool,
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

/// Show whether this board's k3s uses Bramble, and what to do next.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "status",
    help_triggers("-h", "--help"),
    example = "sudo {command_name}\nsudo {command_name} -w json",
    note = "The exit code is 1 if there is a warning."
)]
struct Status {}

impl Run for K3s {
    fn run(self, line: &CommandLine) -> Result<(), Exit> {
        let format = Format::requested(line)?;
        let request = match self.command {
            Subcommand::Status(_) => return print_status(format),
            _ if format != Format::Simple => return Err(Exit::bad_feature("k3s supports only --write-out=simple")),
            Subcommand::Leave(Leave { wait, dry_run, yes }) => request(Command::Leave, wait, Consent { dry_run, yes })?,
            Subcommand::Switch(Switch { tls, no_tls, low_wear, no_low_wear, continues, fresh, wait, dry_run, yes }) => Request {
                choice: either(continues, fresh, "--continue and --fresh")?
                    .map(|first| if first { Choice::Continue } else { Choice::Fresh }),
                wishes: Wishes {
                    tls: either(tls, no_tls, "--tls and --no-tls")?,
                    low_wear: either(low_wear, no_low_wear, "--low-wear and --no-low-wear")?,
                },
                ..request(Command::Switch, wait, Consent { dry_run, yes })?
            },
        };
        request.run()
    }
}

fn request(command: Command, wait: u32, consent: Consent) -> Result<Request, Exit> {
    if wait == 0 {
        return Err(Exit::bad_args("--wait must be at least one second"));
    }
    Ok(Request { command, consent, timeout: Duration::from_secs(wait.into()), choice: None, wishes: Wishes::default() })
}

/// Whether the first of two opposite flags is given. `None` if neither is.
fn either(first: bool, second: bool, names: &str) -> Result<Option<bool>, Exit> {
    if first && second {
        return Err(Exit::bad_args(format!("{names} exclude each other")));
    }
    Ok((first || second).then_some(first))
}

fn print_status(format: Format) -> Result<(), Exit> {
    if !matches!(format, Format::Simple | Format::Json) {
        return Err(Exit::bad_feature("k3s status supports only --write-out=simple and json"));
    }
    let assessment = Assessment::take()?.with_service_state();
    report::publish();
    if format == Format::Json {
        println_lossy!("{}", escape::json(&json::to_string(&assessment.report)));
    } else {
        for (label, text) in assessment.lines() {
            println_escaped!("{label:<10}{text}");
        }
    }
    assessment.report.problem().map_or(Ok(()), |_| Err(Exit::error("")))
}
