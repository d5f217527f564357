//! Dispatches `restore`.

use super::Exit;
use crate::board::restore::{self, Restore, RestoreArgs, VolumeQuery};
use crate::frontend::flags::CommandLine;
use crate::frontend::native::Run;
use crate::frontend::saved_state::read_identities;
use crate::frontend::session::invocation;
use crate::terminal::Consent;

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
