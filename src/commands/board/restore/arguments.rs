//! The arguments of `restore`, and the command lines that repeat them.

use bramble_core::backup::{At, Selection};
use bramble_core::escape::shell_argument;

use crate::board::operation::{Invocation, location_word};

/// The arguments of the command.
#[derive(Clone)]
pub struct RestoreArgs {
    /// A file, a directory or a URL.
    pub source: Option<String>,
    /// The files with secret keys.
    pub identity: Vec<String>,
    pub member: Option<String>,
    pub history: Option<u64>,
    /// The moment to restore, and the text that names it.
    pub at: Option<(At, String)>,
    pub no_files: bool,
    pub no_resume: bool,
    pub invocation: Invocation,
}

impl RestoreArgs {
    /// The moment to restore, unless that is the newest.
    pub(super) fn moment(&self) -> Option<At> {
        self.at.as_ref().map(|(at, _)| *at)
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
        let at = self
            .at
            .clone()
            .map(|(at, text)| (at, if matches!(at, At::Time(_)) { at.to_string() } else { text }));
        words.join(" ") + &RestoreArgs { at, ..self.clone() }.selection()
    }

    /// The flags that select a state within the source, each after a space.
    pub(super) fn selection(&self) -> String {
        let flags = [
            ("member", self.member.clone()),
            ("history", self.history.map(|number| number.to_string())),
            ("at", self.at.clone().map(|(_, text)| text)),
        ];
        flags
            .into_iter()
            .filter_map(|(name, value)| Some(format!(" --{name} {}", shell_argument(&value?))))
            .collect()
    }
}
