//! Dispatches `backup`.

use bramble_core::config::lossless;

use super::Exit;
use crate::board::backup::{self, Backup, BackupArgs};
use crate::frontend::flags::CommandLine;
use crate::frontend::native::Run;
use crate::frontend::session::invocation;
use crate::terminal::Consent;

impl Run for Backup {
    fn run(self, line: &CommandLine) -> Result<(), Exit> {
        let Backup {
            destination,
            recipient,
            no_encryption,
            off,
            dry_run,
            yes,
            refresh_files,
            volumes,
            save_stopped,
        } = self;
        let invocation = invocation("backup", line, Consent { dry_run, yes })?;
        let request = BackupArgs { destination, recipient, no_encryption, off, invocation };
        let is_alone = !request.has_new_settings() && !off && !dry_run;
        match (refresh_files, volumes, save_stopped) {
            (false, false, None) => Ok(request.run()?),
            (true, false, None) if is_alone => Ok(backup::follow_change()?),
            (false, true, None) if is_alone => Ok(backup::back_up_volumes()?),
            (false, false, Some(dir)) if is_alone => {
                Ok(backup::save_stopped(&lossless::path(&dir))?)
            }
            _ => Err(Exit::bad_args(
                "--refresh-files, --volumes and --save-stopped take no other arguments",
            )),
        }
    }
}
