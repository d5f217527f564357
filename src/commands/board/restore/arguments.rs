//! The arguments of `restore`, and the command lines that repeat them.

use argh::{ArgsInfo, FromArgs};
use bramble_core::backup::{At, BackupFile, Destination, Selection};
use bramble_core::escape::shell_argument;

use crate::board::model::journal::Arguments;
use crate::board::operation::location_word;
use crate::terminal::Consent;

/// Restore this board's service from the newest good backup or salvage. Run it as root.
#[derive(ArgsInfo, Clone, FromArgs)]
#[argh(
    example = "sudo {command_name}\nsudo {command_name} --at 10m\nsudo {command_name} /mnt/backup --dry-run\n\
               sudo {command_name} s3://bucket/home --identity key.txt\nsudo {command_name} --volumes\nsudo {command_name} --volumes shop/data photos/cat.jpg --at 48h",
    note = "The present store is moved aside, never deleted. After an interruption, run the same command again."
)]
pub struct RestoreArgs {
    /// a backup, a directory or s3:// URL of backups, or a store that was moved aside (default: the
    /// service's backups); with --volumes, one NAMESPACE/CLAIM, and any one path within it
    #[argh(positional, arg_name = "[file|dir|url]")]
    pub source: Vec<String>,
    /// restore the state at a revision, a time (14:30, 2027-01-15T08:00:00Z) or an age (10m); with
    /// --volumes, a number is that of a copy
    #[argh(option, arg_name = "revision|time|age", from_str_fn(moment))]
    pub at: Option<Moment>,
    /// file with an age secret key, for encrypted backups
    #[argh(option, arg_name = "file")]
    pub identity: Vec<String>,
    /// use the backups or the volumes of this member, if the destination has those of several
    #[argh(option, arg_name = "name")]
    pub member: Option<String>,
    /// use this history of the member, as `snapshot list` numbers them, even if the present store
    /// is newer
    #[argh(option, arg_name = "number")]
    pub history: Option<u64>,
    /// on a new card, do not send further backups to the disk or bucket
    #[argh(switch)]
    pub no_resume: bool,
    /// do not put back the Kubernetes files that the backup carries
    #[argh(switch)]
    pub no_files: bool,
    /// restore no store, but fill the missing or empty local volumes from restic's repository;
    /// a named one that has files gets its copy beside it
    #[argh(switch)]
    pub volumes: bool,
    /// check the backup and show the plan, but change nothing
    #[argh(switch)]
    pub dry_run: bool,
    /// do not ask for confirmation
    #[argh(switch, short = 'y')]
    pub yes: bool,
}

/// The value of `--at`.
#[derive(Clone)]
pub struct Moment {
    /// The value as it was given, by which a repeated command is recognised.
    pub text: String,
    /// The meaning of `text`, or why it has none. It is parsed once, because an age names a later
    /// time whenever it is parsed.
    pub parsed: Result<At, String>,
}

impl From<At> for Moment {
    fn from(at: At) -> Moment {
        let text = match at {
            At::Revision(revision) => revision.to_string(),
            At::Time(_) => at.to_string(),
        };
        Moment { text, parsed: Ok(at) }
    }
}

/// The command reports an invalid value itself, with the exit code of bad arguments.
fn moment(text: &str) -> Result<Moment, String> {
    Ok(Moment { text: text.to_owned(), parsed: text.parse() })
}

impl RestoreArgs {
    /// The named file, directory or URL. With `--volumes`, it is the claim.
    pub fn source(&self) -> Option<&str> {
        self.source.first().map(String::as_str)
    }

    /// The values of `--dry-run` and `--yes`.
    pub fn consent(&self) -> Consent {
        Consent { dry_run: self.dry_run, yes: self.yes }
    }

    /// The moment to restore, unless that is the newest.
    pub fn moment(&self) -> Option<At> {
        self.at.as_ref()?.parsed.clone().ok()
    }

    /// Whether the owner has chosen a history or a moment. Otherwise the newest state is meant, which
    /// may be the present store's, or that in k3s's `server/db`.
    pub(super) fn names_state(&self) -> bool {
        self.history.is_some() || self.at.is_some()
    }

    /// The same request for the history of `file`.
    pub(super) fn selecting(&self, file: &BackupFile) -> RestoreArgs {
        RestoreArgs {
            member: Some(file.member.clone()),
            history: Some(file.history()),
            ..self.clone()
        }
    }

    /// The query for the timeline.
    pub(super) fn to_selection(&self) -> Selection {
        Selection { member: self.member.clone(), history: self.history, at: self.moment() }
    }

    /// The command line, for any working directory. It asks for confirmation.
    pub(super) fn command(&self) -> String {
        let mut words = vec!["sudo bramble restore".to_owned()];
        words.extend(self.source.iter().map(|text| location_word(text)));
        words
            .extend(self.identity.iter().map(|file| format!("--identity {}", location_word(file))));
        if self.no_files {
            words.push("--no-files".into());
        }
        if self.no_resume {
            words.push("--no-resume".into());
        }
        // An age would name a later moment by the time that the command runs.
        let at = match self.moment() {
            Some(time @ At::Time(_)) => Some(time.into()),
            _ => self.at.clone(),
        };
        words.join(" ") + &RestoreArgs { at, ..self.clone() }.selection()
    }

    /// The command's entry in the journal.
    pub(super) fn to_arguments(&self) -> Arguments {
        let is_private =
            !self.identity.is_empty() || self.source().is_some_and(Destination::is_url);
        Arguments { is_private, ..Arguments::public(self.command()) }
    }

    /// The flags that select a state within the source, each after a space.
    pub(super) fn selection(&self) -> String {
        let flags = [
            ("member", self.member.clone()),
            ("history", self.history.map(|number| number.to_string())),
            ("at", self.at.clone().map(|moment| moment.text)),
        ];
        flags
            .into_iter()
            .filter_map(|(name, value)| Some(format!(" --{name} {}", shell_argument(&value?))))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::syntax::Parser;

    #[test]
    fn printed_command_parses_to_the_same_arguments() {
        let line = "sudo bramble restore '/mnt/a b' --identity /a --identity /b --no-files --no-resume \
                    --member pi1 --history 2 --at 2020-01-15T08:00:00Z";
        let words = shlex::split(line).unwrap();
        let args: RestoreArgs = Parser::default().parse(&words[3..]).unwrap();
        assert_eq!(shlex::split(&args.command()).unwrap(), words);
    }
}
