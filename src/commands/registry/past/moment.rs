//! Opens the state that `--at` names. Besides the saved states, the key history of the server and of each full backup can have it.

use bramble_core::backup::{Answer, At, Keyspace, format_time};
use bramble_core::host::system_time;

use super::super::View;
use super::super::names::{self, Name};
use super::super::replay::Until;
use super::super::source::{Keys, Source};
use super::{Backups, Clock};
use crate::frontend::flags::CommandLine;
use crate::frontend::saved_state::{Named, print_warnings};
use crate::terminal::Exit;
use crate::terminal::progress::with_progress;

pub fn open(view: &View, at: At, line: &CommandLine) -> Result<Source, Exit> {
    if !view.names_backups()
        && let Some(server) = on_server(view, at, line)
    {
        return Ok(server);
    }
    // The timeline reports any error below, and warns if it misses a time.
    if let At::Revision(revision) = at
        && let Ok(backups) = Backups::list(view, line)
        && !is_saved(view, &backups, revision)
    {
        let names_only_place = view.backup.is_some() && view.selection.member.is_none() && view.selection.history.is_none();
        if let Some(backup) = in_next_backup(view, &backups, revision) {
            return Ok(backup);
        }
        if names_only_place && let Some(server) = on_server(view, at, line) {
            return Ok(server);
        }
    }
    Source::of_backup(&Named::new(view.backup.as_deref(), view.selection.clone(), line)?, view.identities()?)
}

/// Whether a backup or its log has exactly `revision`. Warns if nothing records what followed.
fn is_saved(view: &View, backups: &Backups, revision: i64) -> bool {
    match backups.timeline.choose(&view.selection, &backups.named.asker) {
        Answer::Chosen(choice) if choice.end().revision == revision => {
            if choice.replays.iter().all(|(chain, _)| chain.piece_count() == 0) {
                let time = choice.end().time.map_or("it was taken".into(), format_time);
                print_warnings(&[format!("this backup has no log, so any changes after {time} are left out")]);
            }
            true
        }
        Answer::Ambiguous(_) => true,
        Answer::Chosen(_) | Answer::None(_) => false,
    }
}

fn in_next_backup(view: &View, backups: &Backups, revision: i64) -> Option<Source> {
    let later = backups.course().ok()?.chains.into_iter().map(|chain| &chain.full).filter(|full| full.revision > revision);
    let next = later.min_by_key(|full| full.revision)?;
    let destination = &backups.timeline.destination;
    let location = destination.locate(&next.name);
    let options = backups.named.options(view.identities().ok()?);
    let mut keyspace = with_progress(|progress| {
        Keyspace::of(destination.open_backup(&next.name, options, progress).ok()?, location.clone(), progress).ok()
    })?;
    if revision < keyspace.compacted {
        return None;
    }
    keyspace.revision = revision;
    eprintln_lossy!("Using revision {revision}, from the key history in {}", bramble_core::escape::text(&location));
    Some(Source::Backup(keyspace))
}

fn on_server(view: &View, at: At, line: &CommandLine) -> Option<Source> {
    let mut source = view.present(line).ok()??;
    let mut clock = Clock::default();
    if matches!(at, At::Time(time) if time <= system_time()) {
        let leases = Keys::under(&format!("{}kube-system/", names::path("leases", &view.prefix)));
        let until = Until::Revision(source.revision(&view.path).ok()?);
        let replayed = source.replay(&leases, 1, until, false, &mut |write| {
            if let Some(name) = Name::parse(&write.kv.key, &view.prefix) {
                clock.add_write(&name, write.kv.mod_revision, &write.kv.value);
            }
            Ok(())
        });
        replayed.ok()?;
    }
    let revision = clock.last_before(at);
    if revision == 0 || source.is_compacted(&view.path, revision) != Ok(false) {
        return None;
    }
    source.server()?.pinned_revision = Some(revision);
    if let Some(miss) = at.describe_miss(clock.date(revision)) {
        eprintln_lossy!("{miss}");
    }
    eprintln_lossy!("Using revision {revision}, from the server's key history");
    Some(source)
}
