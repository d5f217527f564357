//! `restore`: replaces the installed service's store with the newest good state.
//!
//! ```text
//! source.rs   what the argument names, and opening its backups
//! present.rs  the state of a store, running or stopped
//! choice.rs   which backups belong to this board, and which state is the newest
//! plan.rs     what will be restored, and the report of it
//! files.rs    the Kubernetes files that a backup carries
//! journal.rs  what a later run needs to know about this one
//! revision.rs the revision at which the restored store continues
//! replace.rs  the steps that change the board
//! ```
//!
//! Nothing changes until the chosen state has been read in full and the operator has agreed.

mod choice;
mod files;
mod journal;
mod plan;
mod present;
mod replace;
mod revision;
mod source;

use argh::{ArgsInfo, FromArgs};

use super::Exit;
use super::cluster::{Installed, confirm};
use super::flags::CommandLine;
use super::native::Run;
use super::output::Format;
use super::snapshot::read_identities;
use crate::backup::{Staging, scratch_dir};
use files::Files;
use journal::Journal;
use plan::Plan;
use present::Present;
use revision::Traces;
use source::{Reader, Source};

/// Restore this board's service from the newest good backup or salvage. Run it as root.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    help_triggers("-h", "--help"),
    example = "sudo {command_name}\nsudo {command_name} /mnt/backup --dry-run\nsudo {command_name} s3://bucket/home --identity key.txt",
    note = "The present store is moved aside, never deleted. After an interruption, run the same command again."
)]
pub struct Restore {
    /// a backup, a directory or s3:// URL of backups, or a store that was moved aside (default: the service's backups)
    #[argh(positional, arg_name = "file|dir|url")]
    source: Vec<String>,
    /// file with an age secret key, for encrypted backups
    #[argh(option, arg_name = "file")]
    identity: Vec<String>,
    /// use the backups of this member, if the destination has those of several
    #[argh(option, arg_name = "name")]
    member: Option<String>,
    /// do not put back the Kubernetes files that the backup carries
    #[argh(switch)]
    no_files: bool,
    /// check the backup and show the plan, but change nothing
    #[argh(switch)]
    dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    yes: bool,
}

impl Run for Restore {
    fn run(self, line: &CommandLine) -> Result<(), Exit> {
        if Format::requested(line)? != Format::Simple {
            return Err(Exit::bad_feature("restore supports only --write-out=simple"));
        }
        // A pattern such as `*.db.gz` must not select the oldest file, nor an unset variable the default.
        let argument = match &self.source[..] {
            [] => None,
            [argument] if !argument.is_empty() => Some(argument.as_str()),
            _ => return Err(Exit::bad_args("restore takes one FILE, DIR or URL. For the newest backup, name its directory")),
        };
        let identities = read_identities(&self.identity)?;
        let installed = Installed::open("restore")?;
        let reader = Reader { identities, scratch: scratch_dir(&installed.config.data_dir) };
        self.restore(&installed, argument, &reader)
    }
}

impl Restore {
    fn restore(&self, installed: &Installed, argument: Option<&str>, reader: &Reader) -> Result<(), Exit> {
        let source = Source::resolve(argument, installed)?;
        let journal = Journal::read();
        let present = Present::inspect(&installed.config, reader)?;
        if matches!(&present, Present::Intact(store) if journal.has_restored(&source, store.revision)) {
            println_lossy!("An interrupted run has already restored the store from {source}. Only the start remains.");
            return if self.dry_run { Ok(()) } else { replace::start(installed) };
        }
        installed.check_others_are_down()?;
        let Some(plan) = Plan::make(&source, &present, self.member.as_deref(), installed, reader)? else { return Ok(()) };
        let files = if self.no_files { Files::default() } else { Files::plan(plan.attachments())? };
        Staging::check_replaceable(&installed.config.data_dir)?;
        let traces = Traces::gather(installed, &plan, &journal);
        plan.report(&present);
        traces.report(&plan, &present);
        files.report();
        if self.dry_run {
            println_lossy!("This was a dry run: nothing was changed.");
            return Ok(());
        }
        confirm("Stop bramble.service and restore?", self.yes)?;
        // The answer may have taken long.
        installed.check_others_are_down()?;
        replace::replace(installed, &source, plan, &files, &traces, reader)
    }
}
