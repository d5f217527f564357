//! The arguments of `backup`.

use argh::{ArgsInfo, FromArgs};

/// Take a backup now, or send this board's backups to a disk or a bucket. Run it as root.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    example = "sudo {command_name}\nsudo {command_name} /mnt/backup\n\
               sudo {command_name} 's3://bucket/home?region=eu-west-1&credentials-file=/root/s3' --recipient age1...",
    note = "A change restarts the service, and is kept only if a backup with it succeeds."
)]
pub struct BackupArgs {
    /// the new destination of scheduled backups
    #[argh(positional, arg_name = "[dir|url]")]
    pub destination: Vec<String>,
    /// encrypt backups to this age public key (default: the present keys; for a bucket or a share, else a new one)
    #[argh(option, arg_name = "key")]
    pub recipient: Vec<String>,
    /// stop encrypting backups, or send Kubernetes's keys to a bucket or a share unencrypted
    #[argh(switch)]
    pub no_encryption: bool,
    /// turn scheduled backups off; existing ones are kept
    #[argh(switch)]
    pub off: bool,
    /// show the plan, but change nothing
    #[argh(switch)]
    pub dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    pub yes: bool,
    /// for bramble-files.service: give the server Kubernetes's current files
    #[argh(switch, hidden_help)]
    pub refresh_files: bool,
    /// for bramble-volumes.service: have restic back the local volumes up
    #[argh(switch, hidden_help)]
    pub volumes: bool,
    /// for the package's removal: save the stopped service's store in this directory
    #[argh(option, arg_name = "dir", hidden_help)]
    pub save_stopped: Option<String>,
}
