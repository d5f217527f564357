//! Opens the state that `--at` names.
//!
//! A [`Past`] resolves the moment to a revision. The state is then streamed from the source that
//! has that revision, because an index of all objects would not fit a small board's memory.

use bramble_core::backup::{self, Answer, At, Choice, Keyspace, Selection, format_time};
use bramble_core::escape;

use super::super::View;
use super::super::source::KeySource;
use super::{Backups, Past, Scope, choose_revision};
use crate::frontend::flags::CommandLine;
use crate::frontend::saved_state::{Named, print_warnings};
use crate::terminal::CommandError;
use crate::terminal::progress::with_progress;

pub fn open(view: &View, mut at: At, line: &CommandLine) -> Result<KeySource, CommandError> {
    if !view.names_backups()
        && let Some(server) = on_server(view, &mut at, line)?
    {
        return Ok(server);
    }
    let mut named = Named::new(
        view.backup.as_deref(),
        Selection { at: Some(at), ..view.selection.clone() },
        line,
    )?;
    if !matches!(named.source, backup::Source::Scheduled(_)) {
        return KeySource::of_backup(&named, view);
    }
    let backups = Backups::list(view, line)?;
    let choose = |at| {
        backups
            .timeline
            .choose(&Selection { at: Some(at), ..view.selection.clone() }, &backups.named.requester)
    };
    match choose(at) {
        Answer::Chosen(saved) if matches!(at, At::Time(_)) => {
            named.selection.at = Some(refine(view, &backups, at, &saved)?);
        }
        Answer::Ambiguous(options) if options.iter().any(|option| option.at != Some(at)) => {
            let revisions = Vec::from_iter(options.iter().map(|option| option.end().revision));
            named.selection.at = Some(choose_revision(view, at, &revisions)?);
        }
        _ => {}
    }
    if let Some(mut exact @ At::Revision(revision)) = named.selection.at {
        match choose(exact) {
            Answer::Chosen(saved) if saved.end().revision == revision => warn_without_log(&saved),
            Answer::Ambiguous(_) => {}
            Answer::Chosen(_) | Answer::None(_) => {
                let mut found =
                    tolerate(in_next_backup(view, &backups, revision), "the next backup");
                if found.is_none()
                    && view.backup.is_some()
                    && view.selection.member.is_none()
                    && view.selection.history.is_none()
                {
                    found = on_server(view, &mut exact, line)?;
                }
                if let Some(source) = found {
                    return Ok(source);
                }
            }
        }
    }
    // This reports a moment that no backup has, and prints the state that it has chosen.
    KeySource::of_backup(&named, view)
}

/// Turns the failure of one `place` into a warning, because another may have the state.
fn tolerate<T>(searched: Result<Option<T>, CommandError>, place: &str) -> Option<T> {
    searched.unwrap_or_else(|exit| {
        print_warnings(&[format!("{place} is not searched: {}", exit)]);
        None
    })
}

/// `at` becomes a revision if the operator has had to choose one.
fn on_server(
    view: &View,
    at: &mut At,
    line: &CommandLine,
) -> Result<Option<KeySource>, CommandError> {
    let mut past = Past::new(view, Scope::DatesUpTo(*at));
    let mut read = || {
        let Some(mut source) = view.present(line)? else { return Ok(None) };
        let At::Revision(revision) = *at else {
            return past.read_server(&mut source).map(|()| Some(source));
        };
        // The user may lack the permission to read the Leases.
        let has_begun = (1..=source.revision(&view.path)?).contains(&revision);
        Ok((has_begun && !source.is_compacted(&view.path, revision)?).then_some(source))
    };
    let Some(mut source) = tolerate(read(), "the server's key history") else { return Ok(None) };
    let revision = if let At::Revision(revision) = *at {
        revision
    } else {
        *at = past.settle(*at)?;
        let Some(revision) = resolve(&past, *at, 0) else { return Ok(None) };
        revision
    };
    source.server().expect("the present is a server").pinned_revision = Some(revision);
    eprintln_lossy!("Using {}, from the server's key history", past.describe(revision));
    Ok(Some(source))
}

/// Finds a revision that is closer to `at` than the `saved` state, unless a restore has rewound
/// that state. Otherwise it returns `at`.
fn refine(view: &View, backups: &Backups, at: At, saved: &Choice<'_>) -> Result<At, CommandError> {
    let end = saved.end().revision;
    let mut past = Past::new(view, Scope::DatesUpTo(at));
    let read = backups.ancestry().and_then(|ancestry| {
        let is_current = ancestry.histories.contains(&saved.history);
        is_current.then(|| past.read_backups(backups, Some(At::Revision(end)), None)).transpose()
    });
    tolerate(read, "the key history in the backups");
    let revision = match (past.settle(at)?, past.clock.highest_by(at)) {
        (At::Revision(chosen), _) => Some(chosen),
        // Without a later date, the replay has to warn that the backups end too early.
        (_, i64::MAX) => None,
        // The clock of the backups has trailed the API server's, by which the saved state is too
        // late.
        (_, highest) if highest <= end => resolve(&past, at, 0),
        _ => resolve(&past, at, end),
    };
    Ok(revision.map_or(at, At::Revision))
}

/// The revision for `at`, if its state is known and follows `after`.
fn resolve(past: &Past<'_>, at: At, after: i64) -> Option<i64> {
    let revision = past.clock.last_before(at);
    if revision <= after || !past.versions.covers(revision, revision) {
        return None;
    }
    if let Some(miss) = at.describe_miss(past.clock.date(revision)) {
        eprintln_lossy!("{miss}");
    }
    Some(revision)
}

fn warn_without_log(saved: &Choice<'_>) {
    if saved.replays.iter().all(|(chain, _)| chain.piece_count() == 0) {
        let time = saved.end().time.map_or("it was taken".into(), format_time);
        print_warnings(&[format!(
            "this backup has no log, so any changes after {time} are left out"
        )]);
    }
}

/// Each full backup also has the key history of its last minutes.
fn in_next_backup(
    view: &View,
    backups: &Backups,
    revision: i64,
) -> Result<Option<KeySource>, CommandError> {
    let later = backups
        .ancestry()?
        .chains
        .into_iter()
        .map(|chain| &chain.full)
        .filter(|full| full.revision > revision);
    let Some(next) = later.min_by_key(|full| full.revision) else { return Ok(None) };
    let destination = &backups.timeline.destination;
    let location = destination.locate(&next.name);
    let options = backups.named.options(view.identities()?);
    let mut keyspace = with_progress(|progress| {
        let backup = destination
            .open_backup(&next.name, options, progress)
            .map_err(backup::OpenError::into_fault)?;
        Keyspace::of(backup, location.clone(), progress)
    })?;
    if revision < keyspace.compacted {
        return Ok(None);
    }
    keyspace.revision = revision;
    eprintln_lossy!(
        "Using revision {revision}, from the key history in {}",
        escape::text(&location)
    );
    Ok(Some(KeySource::Backup(keyspace)))
}
