//! Dispatches `restore`.

use crate::board::restore::{self, RestoreArgs, VolumeQuery};
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::saved_state::read_identities;
use crate::frontend::session::invocation;
use crate::terminal::{CommandError, misuse};

impl Run for RestoreArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let invocation = invocation("restore", line, self.consent())?;
        // A pattern such as `*.db.gz` must not select the oldest file, nor an unset variable the
        // default.
        let max_arguments = if self.volumes { 2 } else { 1 };
        if self.source.len() > max_arguments || self.source.iter().any(String::is_empty) {
            return Err(misuse(if self.volumes {
                "--volumes takes at most one NAMESPACE/CLAIM, and one path within it"
            } else {
                "restore takes one FILE, DIR or URL. For the newest backup, name its directory"
            }));
        }
        if let Some(moment) = &self.at
            && let Err(why) = &moment.parsed
        {
            return Err(misuse(format!("--at: {why}")));
        }
        if self.volumes {
            return restore::volumes(volume_query(&self)?, self.no_resume, &invocation);
        }
        restore::run(&self, read_identities(&self.identity)?, &invocation)
    }
}

/// The volumes that `restore --volumes` asks for.
fn volume_query(args: &RestoreArgs) -> Result<VolumeQuery, CommandError> {
    if args.history.is_some() || args.no_files || !args.identity.is_empty() {
        return Err(misuse("--volumes takes no --history, --identity or --no-files"));
    }
    if args.source().is_some_and(|name| name.starts_with(['/', '.']) || name.contains("://")) {
        return Err(misuse(
            "--volumes takes only a NAMESPACE/CLAIM, and finds the repository itself",
        ));
    }
    Ok(VolumeQuery {
        name: args.source.first().cloned(),
        path: args.source.get(1).cloned(),
        at: args.moment(),
        member: args.member.clone(),
        is_refill: false,
    })
}
