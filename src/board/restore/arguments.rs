//! The arguments of `restore`, and the command lines that repeat them.

use std::path::Path;

use crate::backup::Destination;
use crate::escape::{shell_argument, shell_word};
use crate::terminal::Consent;

/// The arguments of the command.
#[derive(Clone)]
pub struct Request {
    /// A file, a directory or a URL.
    pub source: Option<String>,
    /// The files with secret keys.
    pub identity: Vec<String>,
    pub member: Option<String>,
    pub history: Option<u64>,
    pub no_files: bool,
    pub no_resume: bool,
    pub consent: Consent,
}

impl Request {
    /// The command line, for any working directory. It asks for confirmation.
    pub(super) fn command(&self) -> String {
        let path = |text: &str| shell_word(&std::path::absolute(Path::new(text)).unwrap_or_else(|_| text.into()));
        let mut words = vec!["sudo bramble restore".to_owned()];
        words.extend(self.source.iter().map(|text| if Destination::is_url(text) { shell_argument(text) } else { path(text) }));
        words.extend(self.identity.iter().map(|file| format!("--identity {}", path(file))));
        words.extend(self.no_files.then(|| "--no-files".into()));
        words.extend(self.no_resume.then(|| "--no-resume".into()));
        words.join(" ") + &self.selection()
    }

    /// The flags that select a state within the source, each after a space.
    pub(super) fn selection(&self) -> String {
        let flags = [("member", self.member.clone()), ("history", self.history.map(|number| number.to_string()))];
        flags.into_iter().filter_map(|(name, value)| Some(format!(" --{name} {}", shell_argument(&value?)))).collect()
    }
}
