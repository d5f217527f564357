//! The arguments of `backup`.

use argh::{ArgsInfo, FromArgs};
use bramble_core::config::lossless;

use super::Exit;
use crate::board::backup::{self, BackupArgs};
use crate::frontend::flags::CommandLine;
use crate::frontend::native::Run;
use crate::frontend::session::invocation;
use crate::terminal::Consent;

/// Take a backup now, or send this board's backups to a disk or a bucket. Run it as root.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    example = "sudo {command_name}\nsudo {command_name} /mnt/backup\n\
               sudo {command_name} 's3://bucket/home?region=eu-west-1&credentials-file=/root/s3' --recipient age1...",
    note = "A change restarts the service, and is kept only if a backup with it succeeds."
)]
pub struct Backup {
    /// the new destination of scheduled backups
    #[argh(positional, arg_name = "[dir|url]")]
    destination: Vec<String>,
    /// encrypt backups to this age public key (default: the present keys; for a bucket or a share, else a new one)
    #[argh(option, arg_name = "key")]
    recipient: Vec<String>,
    /// stop encrypting backups, or send Kubernetes's keys to a bucket or a share unencrypted
    #[argh(switch)]
    no_encryption: bool,
    /// turn scheduled backups off; existing ones are kept
    #[argh(switch)]
    off: bool,
    /// show the plan, but change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
    /// for bramble-files.service: give the server Kubernetes's current files
    #[argh(switch, hidden_help)]
    refresh_files: bool,
    /// for bramble-volumes.service: have restic back the local volumes up
    #[argh(switch, hidden_help)]
    volumes: bool,
    /// for the package's removal: save the stopped service's store in this directory
    #[argh(option, arg_name = "dir", hidden_help)]
    save_stopped: Option<String>,
}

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
