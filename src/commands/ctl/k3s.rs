//! Dispatches `k3s`, and prints `k3s status`.

use std::time::Duration;

use argh::{ArgsInfo, FromArgs};
use bramble_core::{escape, json};

use super::cluster::arguments::{options, parse_boards};
use crate::board::cluster::coordinator::workspace::Options;
use crate::board::k3s::arguments::{LeaveArgs, StepArgs, SwitchArgs};
use crate::board::k3s::several::{agent, coordinator};
use crate::board::k3s::single;
use crate::board::model::journal::Direction;
use crate::board::model::pki::roster::RosterEntry;
use crate::board::report::{self, Assessment};
use crate::board::steps::remote::ssh::Ssh;
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::output::Format;
use crate::frontend::session::invocation;
use crate::terminal::{CommandError, Consent, LABEL_WIDTH, failure, misuse, wrap_for};

/// Move k3s servers to Bramble or back, or check this board's. Run it as root, or with --ssh.
#[derive(ArgsInfo, FromArgs)]
#[argh(note = "No command deletes data. After an interruption, run `switch` or `leave`.")]
pub struct K3s {
    #[argh(subcommand)]
    command: Subcommand,
}

#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand)]
enum Subcommand {
    Switch(SwitchArgs),
    Leave(LeaveArgs),
    Status(Status),
    Step(StepArgs),
}

/// Show whether this board's k3s uses Bramble, and what to do next.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    subcommand,
    name = "status",
    example = "sudo {command_name}\nsudo {command_name} -w json",
    note = "The exit code is 1 if there is a warning."
)]
struct Status {}

impl Run for K3s {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        match self.command {
            Subcommand::Switch(args) => switch(&args, line),
            Subcommand::Leave(args) => leave(&args, line),
            Subcommand::Status(_) => print_status(Format::requested(line)?),
            // The ssh user's `ETCDCTL_` variables are not meant for the agent.
            Subcommand::Step(args) if args.name == "serve" => {
                agent::serve(args.argument.as_deref())
            }
            Subcommand::Step(args) => Ok(agent::run(
                &args.name,
                args.argument.as_deref(),
                Duration::from_secs(args.wait.into()),
                &invocation("k3s", line, Consent { dry_run: false, yes: true })?,
            )?),
        }
    }
}

fn switch(args: &SwitchArgs, line: &CommandLine) -> Result<(), CommandError> {
    for (has_both, names) in [
        (args.continues && args.fresh, "--continue and --fresh"),
        (args.tls && args.no_tls, "--tls and --no-tls"),
        (args.low_wear && args.no_low_wear, "--low-wear and --no-low-wear"),
    ] {
        if has_both {
            return Err(misuse(format!("{names} exclude each other")));
        }
    }
    let invocation = invocation("k3s", line, Consent { dry_run: args.dry_run, yes: args.yes })?;
    let timeout = timeout(args.wait)?;
    if !args.ssh {
        require_single(&args.boards, args.ssh_user.as_deref(), args.out.as_deref())?;
        return single::switch(args, &invocation);
    }
    if args.no_tls || args.low_wear || args.continues || args.fresh {
        return Err(misuse("--no-tls, --low-wear, --continue and --fresh are for a single server"));
    }
    let options = ssh_options(args.ssh_user.as_deref(), args.out.as_deref(), invocation.consent)?;
    coordinator::run(Direction::Switch, boards(&args.boards)?, &options, timeout)
}

fn leave(args: &LeaveArgs, line: &CommandLine) -> Result<(), CommandError> {
    let invocation = invocation("k3s", line, Consent { dry_run: args.dry_run, yes: args.yes })?;
    let timeout = timeout(args.wait)?;
    if !args.ssh {
        require_single(&args.boards, args.ssh_user.as_deref(), args.out.as_deref())?;
        return single::leave(args, &invocation);
    }
    let options = ssh_options(args.ssh_user.as_deref(), args.out.as_deref(), invocation.consent)?;
    coordinator::run(Direction::Leave, boards(&args.boards)?, &options, timeout)
}

/// Validates `--wait`.
fn timeout(seconds: u32) -> Result<Duration, CommandError> {
    if seconds == 0 {
        return Err(misuse("--wait must be at least one second"));
    }
    Ok(Duration::from_secs(seconds.into()))
}

/// Refuses the arguments that are only for several servers.
fn require_single(
    boards: &[String],
    ssh_user: Option<&str>,
    out: Option<&str>,
) -> Result<(), CommandError> {
    if !boards.is_empty() || ssh_user.is_some() || out.is_some() {
        return Err(misuse(
            "several servers need --ssh. For a route without it, see `bramble k3s step --help`",
        ));
    }
    Ok(())
}

fn ssh_options(
    user: Option<&str>,
    out: Option<&str>,
    consent: Consent,
) -> Result<Options, CommandError> {
    let ssh = Ssh::new(true, user)?;
    Ok(Options { ssh, ..options(out, None, consent)? })
}

/// Parses the named boards. The coordinator decides what it means if there are none.
fn boards(texts: &[String]) -> Result<Vec<RosterEntry>, CommandError> {
    if texts.is_empty() { Ok(Vec::new()) } else { parse_boards(texts) }
}

fn print_status(format: Format) -> Result<(), CommandError> {
    if !matches!(format, Format::Simple | Format::Json) {
        return Err(CommandError::bad_feature(
            "k3s status supports only --write-out=simple and json",
        ));
    }
    let assessment = Assessment::take()?.with_service_state();
    report::publish();
    if format == Format::Json {
        println_lossy!("{}", escape::json(&json::to_string(&assessment.report)));
    } else {
        for (label, text) in assessment.lines() {
            println_lossy!(
                "{}",
                wrap_for(
                    std::io::stdout(),
                    &escape::text(&format!("{label:<LABEL_WIDTH$}{text}")),
                    LABEL_WIDTH
                )
            );
        }
    }
    assessment.report.problem().map_or(Ok(()), |_| Err(failure("")))
}
