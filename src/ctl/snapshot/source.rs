//! The argument of `snapshot restore`: a snapshot, a stopped member, or a directory or bucket with scheduled backups.

use super::print_warnings;
use crate::backup::{self, At, Backup, Destination, Identities, OpenError, ReadOptions, RestoreOptions, Restored, Selection};
use crate::config::{Config, lossless};
use crate::ctl::Exit;
use crate::ctl::flags::CommandLine;
use crate::data_dir::DataDir;
use crate::escape;
use crate::terminal::progress::with_progress;

/// Parses a directory or URL, with the `AWS_*` variables of this process.
pub fn destination(place: &str) -> Result<Destination, Exit> {
    let encode = |text: std::ffi::OsString| lossless::encode(text.as_encoded_bytes());
    let env: Vec<_> = std::env::vars_os().map(|(name, value)| (encode(name), encode(value))).collect();
    Ok(Destination::parse(place, &env)?.or_nested()?)
}

/// Restores from `place`.
pub fn restore(
    place: &str,
    line: &CommandLine,
    identities: &Identities,
    config: &Config,
    options: RestoreOptions,
) -> Result<Restored, Exit> {
    let selection = selection(line)?;
    let destination = destination(place)?;
    let source = destination.to_string();
    if has_scheduled_backups(place, &destination) {
        let open = |options: ReadOptions<'_>| {
            let (mut backup, summary) = with_progress(|progress| selection.open(&destination, options, progress))?;
            print_warnings(&std::mem::take(&mut backup.warnings));
            eprintln_lossy!("{}", escape::text(&summary));
            Ok(backup)
        };
        return Ok(backup::restore_opened(&source, &open, identities, config, options, &|_, _, _| {})?);
    }
    if let Some(flag) = ["at", "member", "history"].into_iter().find(|flag| line.is_given(flag)) {
        return Err(Exit::bad_args(format!("--{flag} needs a directory or URL with scheduled backups, and {source} is none")));
    }
    Ok(with_progress(|progress| {
        let Some((prefix, name)) = destination.split_file() else {
            return backup::restore_with(&lossless::path(place), identities, config, options, progress);
        };
        let open = |options: ReadOptions<'_>| {
            Backup::from_reader(&mut prefix.open(&name)?, options, progress).map_err(OpenError::into_fault)
        };
        backup::restore_opened(&source, &open, identities, config, options, progress)
    })?)
}

fn selection(line: &CommandLine) -> Result<Selection, Exit> {
    let given = |flag| line.is_given(flag).then(|| line.text(flag));
    let at = given("at").map(str::parse::<At>).transpose().map_err(|why| Exit::bad_args(format!("invalid --at: {why}")))?;
    let history = line.is_given("history").then(|| line.number("history").cast_unsigned());
    Ok(Selection { member: given("member").map(str::to_owned), history, at })
}

/// A member's directory stands for that member, even if it also holds backups.
fn has_scheduled_backups(place: &str, destination: &Destination) -> bool {
    if Destination::is_url(place) {
        return destination.split_file().is_none();
    }
    let path = lossless::path(place);
    let is_member = DataDir::at(&path).member.is_dir() || DataDir::of_member(&path).snap.is_dir();
    path.is_dir() && !is_member && !destination.backups().is_ok_and(|backups| backups.is_empty())
}
