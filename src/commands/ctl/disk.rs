//! The arguments of `disk`.

use argh::{ArgsInfo, FromArgs};

use super::Exit;
use crate::board::disk::{DiskArgs, Keep, show_location};
use crate::frontend::flags::CommandLine;
use crate::frontend::native::Run;
use crate::frontend::session::invocation;
use crate::terminal::Consent;

/// Move this board's store to another disk, or adopt the store that is there. Run it as root.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    example = "sudo {command_name} /mnt/ssd\nsudo {command_name} /var/lib/bramble",
    note = "No store is overwritten or deleted. After an interruption, run the same command again."
)]
pub struct Disk {
    /// where the disk is mounted, or /var/lib/bramble to return to the card; without it, show where the store is
    #[argh(positional, arg_name = "[dir]")]
    dir: Vec<String>,
    /// the store to use if both have data: disk or present; the other is moved aside
    #[argh(option, arg_name = "store")]
    keep: Option<Keep>,
    /// show the plan, but change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

impl Run for Disk {
    fn run(self, line: &CommandLine) -> Result<(), Exit> {
        let invocation = invocation("disk", line, Consent { dry_run: self.dry_run, yes: self.yes })?;
        match &self.dir[..] {
            [dir] => Ok(DiskArgs { dir: dir.clone(), keep: self.keep, invocation }.run()?),
            [] if self.keep.is_none() && !self.yes && !self.dry_run => Ok(show_location()?),
            _ => Err(Exit::bad_args("name one directory, as in `sudo bramble disk /mnt/ssd`")),
        }
    }
}
