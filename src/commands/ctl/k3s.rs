//! Dispatches `k3s`, and prints `k3s status`.

use std::time::Duration;

use argh::{ArgsInfo, FromArgs};
use bramble_core::{escape, json};

use super::Exit;
use super::cluster::arguments::{options, parse_boards};
use crate::board::cluster::coordinator::workspace::Options;
use crate::board::k3s::arguments::{Leave, Step, Switch};
use crate::board::k3s::several::{agent, coordinator};
use crate::board::k3s::single::{Choice, Direction, SwitchArgs, Wishes};
use crate::board::model::remote::ssh::Ssh;
use crate::board::operation::Invocation;
use crate::board::report::{self, Assessment};
use crate::frontend::flags::CommandLine;
use crate::frontend::native::Run;
use crate::frontend::output::Format;
use crate::frontend::session::invocation;
use crate::terminal::{Consent, LABEL_WIDTH, wrap_for};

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
    Switch(Switch),
    Leave(Leave),
    Status(Status),
    Step(Step),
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

/// The arguments that make a command one for several servers.
struct Servers {
    boards: Vec<String>,
    ssh: bool,
    ssh_user: Option<String>,
    out: Option<String>,
}

impl Servers {
    fn run(self, request: &SwitchArgs) -> Result<(), Exit> {
        if !self.ssh && self.boards.is_empty() && self.ssh_user.is_none() && self.out.is_none() {
            return Ok(request.run()?);
        }
        if !self.ssh {
            return Err(Exit::bad_args(
                "several servers need --ssh. For a route without it, see `bramble k3s step --help`",
            ));
        }
        if request.choice.is_some()
            || request.wishes.tls == Some(false)
            || request.wishes.low_wear == Some(true)
        {
            return Err(Exit::bad_args(
                "--no-tls, --low-wear, --continue and --fresh are for a single server",
            ));
        }
        let ssh = Ssh::new(true, self.ssh_user.as_deref())?;
        let options =
            Options { ssh, ..options(self.out.as_deref(), None, request.invocation.consent)? };
        let boards = if self.boards.is_empty() { Vec::new() } else { parse_boards(&self.boards)? };
        Ok(coordinator::run(request.command, boards, &options, request.timeout)?)
    }
}

impl Run for K3s {
    fn run(self, line: &CommandLine) -> Result<(), Exit> {
        let invocation = |dry_run, yes| invocation("k3s", line, Consent { dry_run, yes });
        match self.command {
            Subcommand::Status(_) => print_status(Format::requested(line)?),
            Subcommand::Step(Step { name, argument, wait }) => Ok(agent::run(
                &name,
                argument.as_deref(),
                Duration::from_secs(wait.into()),
                &invocation(false, true)?,
            )?),
            Subcommand::Leave(Leave { boards, ssh, ssh_user, out, wait, dry_run, yes }) => {
                Servers { boards, ssh, ssh_user, out }.run(&request(
                    Direction::Leave,
                    wait,
                    invocation(dry_run, yes)?,
                )?)
            }
            Subcommand::Switch(args) => {
                let continues = either(args.continues, args.fresh, "--continue and --fresh")?;
                let request = SwitchArgs {
                    choice: continues
                        .map(|continues| if continues { Choice::Continue } else { Choice::Fresh }),
                    wishes: Wishes {
                        tls: either(args.tls, args.no_tls, "--tls and --no-tls")?,
                        low_wear: either(
                            args.low_wear,
                            args.no_low_wear,
                            "--low-wear and --no-low-wear",
                        )?,
                    },
                    ..request(Direction::Switch, args.wait, invocation(args.dry_run, args.yes)?)?
                };
                Servers {
                    boards: args.boards,
                    ssh: args.ssh,
                    ssh_user: args.ssh_user,
                    out: args.out,
                }
                .run(&request)
            }
        }
    }
}

fn request(command: Direction, wait: u32, invocation: Invocation) -> Result<SwitchArgs, Exit> {
    if wait == 0 {
        return Err(Exit::bad_args("--wait must be at least one second"));
    }
    Ok(SwitchArgs {
        command,
        invocation,
        timeout: Duration::from_secs(wait.into()),
        choice: None,
        wishes: Wishes::default(),
    })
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
    assessment.report.problem().map_or(Ok(()), |_| Err(Exit::error("")))
}
