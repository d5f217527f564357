//! Resolves and opens the saved state that a command names.

use std::path::PathBuf;

use bramble_core::backup::{
    Answer, Backup, Destination, HashCheck, Identities, Ledger, Progress, ReadOptions, Requester,
    RestoreOptions, Restored, Selection, Source, Timeline, restore, scratch_dir,
};
use bramble_core::config::{Config, lossless};
use bramble_core::error::Fault;
use bramble_core::escape;

use super::flags::CommandLine;
use super::session::given_endpoints;
use crate::board::model::backups::readable_destination;
use crate::board::model::board::Board;
use crate::board::model::saved_states;
use crate::board::operation::check_target;
use crate::terminal::progress::with_progress;
use crate::terminal::{CommandError, misuse, wrap_for};

/// A saved state that has been named, but not read.
pub struct Named {
    pub source: Source,
    pub selection: Selection,
    pub requester: Requester,
    /// The directory for temporary files.
    scratch: PathBuf,
}

impl Named {
    /// Resolves `place`, or else the backups of this board's service.
    pub fn new(
        place: Option<&str>,
        selection: Selection,
        line: &CommandLine,
    ) -> Result<Named, CommandError> {
        let (source, requester) = match place {
            Some(place) => (Source::resolve(place, &variables())?, Requester::default()),
            None => service_backups(line)
                .map(|(destination, requester)| (Source::Scheduled(destination), requester))?,
        };
        source.check(&selection).map_err(misuse)?;
        Ok(Named {
            source,
            selection,
            requester,
            scratch: scratch_dir(&lossless::path(place.unwrap_or_default())),
        })
    }

    /// Resolves the positional arguments of `snapshot COMMAND`.
    pub fn from_arguments(
        command: &str,
        args: &[String],
        selection: Selection,
        line: &CommandLine,
    ) -> Result<Named, CommandError> {
        let usage = format!("snapshot {command} requires exactly one argument");
        match args {
            [place] => Named::new(Some(place), selection, line),
            // In a script for etcdutl, a missing argument is an unset variable, and must not create
            // a store.
            [] if selection != Selection::default() || command != "restore" => {
                Named::new(None, selection, line)
                    .map_err(|exit| misuse(format!("{usage}: {}", exit)))
            }
            _ => Err(misuse(usage)),
        }
    }

    /// How a command that changes nothing reads backups.
    pub fn options<'a>(&'a self, identities: &'a Identities) -> ReadOptions<'a> {
        ReadOptions { identities, scratch: &self.scratch, check: HashCheck::IfPresent }
    }

    /// Opens the state, and prints its warnings and how it was chosen.
    fn open(&self, options: ReadOptions<'_>) -> Result<Backup, Fault> {
        if let Source::Scheduled(destination @ Destination::Directory(_)) = &self.source {
            let member = self.selection.member.as_deref();
            let timeline = Timeline::list(destination, member, options.identities)?;
            self.check_has_not_moved(&timeline, |revision| format!("use `--at {revision}`"))
                .map_err(|refusal| Fault::new(refusal.to_string()))?;
        }
        let (mut backup, lines) = with_progress(|progress| {
            self.source.open(&self.selection, &self.requester, options, progress)
        })?;
        print_warnings(&std::mem::take(&mut backup.warnings));
        for line in lines {
            eprintln_lossy!("{}", escape::text(&line));
        }
        Ok(backup)
    }

    /// Fails if the backups of `timeline` have moved on before the selected state, which another
    /// destination may have. `anyway` says how to do without that, given the last revision here.
    pub fn check_has_not_moved(
        &self,
        timeline: &Timeline,
        anyway: impl FnOnce(i64) -> String,
    ) -> Result<(), CommandError> {
        // Opening the source reports any other answer.
        let Answer::Chosen(choice) = timeline.choose(&self.selection, &self.requester) else {
            return Ok(());
        };
        let revision = choice.end().revision;
        saved_states::check_is_furthest(
            revision,
            saved_states::backups_after(&timeline.destination, &choice),
            |_| "name those backups instead".into(),
            &anyway(revision),
        )
    }

    /// Creates the data directory of `config`.
    pub fn restore(
        &self,
        identities: &Identities,
        config: &Config,
        options: RestoreOptions,
    ) -> Result<Restored, Fault> {
        let name = format!("\"{}\"", self.source);
        if matches!(self.source, Source::Scheduled(_)) || self.selection.at.is_some() {
            // The choice is printed before the store is written, which a line of progress would
            // garble.
            return restore(
                &name,
                &|options| self.open(options),
                identities,
                config,
                options,
                &|_, _, _| {},
            );
        }
        with_progress(|progress| {
            let open = |options: ReadOptions<'_>| {
                Ok(self.source.open(&self.selection, &self.requester, options, progress)?.0)
            };
            restore(&name, &open, identities, config, options, progress)
        })
    }

    /// Opens the state for a command that changes nothing, and runs `read`. An error of either step
    /// names the source.
    pub fn inspect<T>(
        &self,
        identities: &Identities,
        read: impl FnOnce(Backup, Progress<'_>) -> Result<T, Fault>,
    ) -> Result<T, CommandError> {
        let result = self
            .open(self.options(identities))
            .and_then(|backup| with_progress(|progress| read(backup, progress)));
        Ok(result.map_err(|fault| {
            Fault::new(format!("cannot read snapshot \"{}\": {fault}", self.source))
        })?)
    }
}

/// Parses a directory or URL. The default is the destination of this board's service.
pub fn destination(place: Option<&str>, line: &CommandLine) -> Result<Destination, CommandError> {
    match place {
        Some(place) => Ok(Destination::parse(place, &variables())?.or_nested()?),
        None => Ok(service_backups(line)?.0),
    }
}

/// Reads the files that the values of `--identity` name.
pub fn read_identities(files: &[String]) -> Result<Identities, CommandError> {
    let paths: Vec<PathBuf> = files.iter().map(|file| lossless::path(file)).collect();
    Ok(Identities::read(&paths)?)
}

/// Prints each warning on a line of stderr.
pub fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        eprintln_lossy!(
            "{}",
            wrap_for(std::io::stderr(), &format!("Warning: {}", escape::text(warning)), 2)
        );
    }
}

fn service_backups(line: &CommandLine) -> Result<(Destination, Requester), CommandError> {
    check_target(&given_endpoints(line))?;
    let unknown = |why: &str| {
        misuse(format!("cannot find this board's backups ({why}). Name their directory or URL"))
    };
    if !rustix::process::geteuid().is_root() {
        return Err(unknown("that needs sudo"));
    }
    let board = Board::inspect();
    let service = board.service().map_err(|exit| unknown(&exit.to_string()))?;
    Ok((
        readable_destination(service),
        Requester::of(&service.config, &Ledger::load(&service.config.dirs().member)),
    ))
}

/// The variables of this process, of which a URL needs `AWS_*`.
fn variables() -> Vec<(String, String)> {
    let encode = |text: std::ffi::OsString| lossless::encode(text.as_encoded_bytes());
    std::env::vars_os().map(|(name, value)| (encode(name), encode(value))).collect()
}
