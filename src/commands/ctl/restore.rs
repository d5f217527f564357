//! The arguments of `restore`.

use argh::{ArgsInfo, FromArgs};

use super::Exit;
use crate::board::restore::{self, RestoreArgs, VolumeQuery};
use crate::frontend::flags::CommandLine;
use crate::frontend::native::Run;
use crate::frontend::saved_state::read_identities;
use crate::frontend::session::invocation;
use crate::terminal::Consent;

/// Restore this board's service from the newest good backup or salvage. Run it as root.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    example = "sudo {command_name}\nsudo {command_name} --at 10m\nsudo {command_name} /mnt/backup --dry-run\n\
               sudo {command_name} s3://bucket/home --identity key.txt\nsudo {command_name} --volumes\nsudo {command_name} --volumes shop/data photos/cat.jpg --at 48h",
    note = "The present store is moved aside, never deleted. After an interruption, run the same command again."
)]
pub struct Restore {
    /// a backup, a directory or s3:// URL of backups, or a store that was moved aside (default: the
    /// service's backups); with --volumes, one NAMESPACE/CLAIM, and any one path within it
    #[argh(positional, arg_name = "[file|dir|url]")]
    source: Vec<String>,
    /// restore the state at a revision, a time (14:30, 2027-01-15T08:00:00Z) or an age (10m); with
    /// --volumes, a number is that of a copy
    #[argh(option, arg_name = "revision|time|age")]
    at: Option<String>,
    /// file with an age secret key, for encrypted backups
    #[argh(option, arg_name = "file")]
    identity: Vec<String>,
    /// use the backups or the volumes of this member, if the destination has those of several
    #[argh(option, arg_name = "name")]
    member: Option<String>,
    /// use this history of the member, as `snapshot list` numbers them, even if the present store
    /// is newer
    #[argh(option, arg_name = "number")]
    history: Option<u64>,
    /// on a new card, do not send further backups to the disk or bucket
    #[argh(switch)]
    no_resume: bool,
    /// do not put back the Kubernetes files that the backup carries
    #[argh(switch)]
    no_files: bool,
    /// restore no store, but fill the missing or empty local volumes from restic's repository;
    /// a named one that has files gets its copy beside it
    #[argh(switch)]
    volumes: bool,
    /// check the backup and show the plan, but change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

impl Run for Restore {
    fn run(self, line: &CommandLine) -> Result<(), Exit> {
        let invocation =
            invocation("restore", line, Consent { dry_run: self.dry_run, yes: self.yes })?;
        // A pattern such as `*.db.gz` must not select the oldest file, nor an unset variable the
        // default.
        let source = match &self.source[..] {
            [] => None,
            [argument] if !argument.is_empty() => Some(argument.clone()),
            [claim, path] if self.volumes && !claim.is_empty() && !path.is_empty() => {
                Some(claim.clone())
            }
            _ if self.volumes => {
                return Err(Exit::bad_args(
                    "--volumes takes at most one NAMESPACE/CLAIM, and one path within it",
                ));
            }
            _ => {
                return Err(Exit::bad_args(
                    "restore takes one FILE, DIR or URL. For the newest backup, name its directory",
                ));
            }
        };
        let at = self
            .at
            .as_deref()
            .map(str::parse)
            .transpose()
            .map_err(|why| Exit::bad_args(format!("--at: {why}")))?
            .zip(self.at);
        if self.volumes {
            if self.history.is_some() || self.no_files || !self.identity.is_empty() {
                return Err(Exit::bad_args(
                    "--volumes takes no --history, --identity or --no-files",
                ));
            }
            if source
                .as_ref()
                .is_some_and(|name| name.starts_with(['/', '.']) || name.contains("://"))
            {
                return Err(Exit::bad_args(
                    "--volumes takes only a NAMESPACE/CLAIM, and finds the repository itself",
                ));
            }
            let query = VolumeQuery {
                name: source,
                path: self.source.get(1).cloned(),
                at: at.map(|(at, _)| at),
                member: self.member,
                is_refill: false,
            };
            return Ok(restore::volumes(query, self.no_resume, &invocation)?);
        }
        let identities = read_identities(&self.identity)?;
        let Restore { identity, member, history, no_resume, no_files, .. } = self;
        Ok(restore::run(
            &RestoreArgs { source, at, identity, member, history, no_files, no_resume, invocation },
            identities,
        )?)
    }
}
