//! The arguments of `close`.

use argh::{ArgsInfo, FromArgs};

use crate::board::{close, operation};
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::session::invocation;
use crate::terminal::{CommandError, Consent};

/// Make this board's stopped service require a client certificate that only root can read.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    example = "sudo {command_name}",
    note = "The package does this at its first installation, and `bramble k3s switch` does it for k3s."
)]
pub struct Close {}

impl Run for Close {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let invocation = invocation("close", line, Consent { dry_run: false, yes: false })?;
        operation::check_target(&invocation.endpoints)?;
        close::run()
    }
}
