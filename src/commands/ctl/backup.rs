//! Dispatches `backup`.

use bramble_core::config::lossless;

use crate::board::backup::{self, BackupArgs};
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::session::invocation;
use crate::terminal::{CommandError, Consent, misuse};

impl Run for BackupArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let invocation =
            invocation("backup", line, Consent { dry_run: self.dry_run, yes: self.yes })?;
        let is_alone = !self.has_new_settings() && !self.off && !self.dry_run;
        match (self.refresh_files, self.volumes, &self.save_stopped) {
            (false, false, None) => Ok(BackupArgs::run(&self, &invocation)?),
            (true, false, None) if is_alone => Ok(backup::follow_change()?),
            (false, true, None) if is_alone => Ok(backup::back_up_volumes()?),
            (false, false, Some(dir)) if is_alone => {
                Ok(backup::save_stopped(&lossless::path(dir))?)
            }
            _ => {
                Err(misuse("--refresh-files, --volumes and --save-stopped take no other arguments"))
            }
        }
    }
}
