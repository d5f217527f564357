//! Dispatches `disk`.

use crate::board::disk::{DiskArgs, show_location};
use crate::board::model::service::remount;
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::session::invocation;
use crate::terminal::{CommandError, Consent, misuse};

impl Run for DiskArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let invocation =
            invocation("disk", line, Consent { dry_run: self.dry_run, yes: self.yes })?;
        let has_no_flags = self.keep.is_none() && !self.yes && !self.dry_run;
        match (&self.dir[..], self.remount) {
            ([_], None) => Ok(DiskArgs::run(&self, &invocation)?),
            ([], None) if has_no_flags => Ok(show_location()?),
            ([], Some(option)) if has_no_flags => {
                if let Some(line) = remount::apply(option)? {
                    println_escaped!("{line}");
                }
                Ok(())
            }
            (_, Some(_)) => Err(misuse("--remount takes no other arguments")),
            _ => Err(misuse("name one directory, as in `sudo bramble disk /mnt/ssd`")),
        }
    }
}
