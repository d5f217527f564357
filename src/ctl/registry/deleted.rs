//! `registry deleted`: lists the objects that the backups have and the cluster has lost.

use std::cmp::Reverse;
use std::time::Duration;

use super::View;
use super::args::Deleted;
use super::decode::decode;
use super::names::Name;
use super::source::Keys;
use super::vanished::{Objects, Row};
use crate::backup::{self, Answer, At, Chain, Course, OpenError, Selection, Timeline, format_time};
use crate::ctl::Exit;
use crate::ctl::flags::CommandLine;
use crate::ctl::format::Listing;
use crate::ctl::output::Output;
use crate::ctl::snapshot::{Named, print_warnings};
use crate::host::system_time;
use crate::terminal::progress::with_progress;

const DEFAULT_SPAN: Duration = Duration::from_hours(24);

pub fn run(args: &Deleted, line: &CommandLine) -> Result<(), Exit> {
    let mut out = Output::new(line)?;
    let view = args.view();
    if view.selection.at.is_some() {
        return Err(Exit::bad_args("registry deleted takes --since instead of --at"));
    }
    let named = Named::new(view.backup.as_deref(), view.selection.clone(), line)?;
    let backup::Source::Scheduled(destination) = &named.source else {
        return Err(Exit::bad_args(
            "registry deleted needs a directory or URL with scheduled backups. For a file, use `registry diff FILE`",
        ));
    };
    let timeline = Timeline::list(destination, named.selection.member.as_deref(), view.identities()?)?;
    let since = args.since.unwrap_or(At::Time(system_time() - DEFAULT_SPAN));
    let (chains, after) = span(&timeline, &named, since)?;
    let mut objects = Objects::default();
    let mut reached = 0;
    for chain in chains {
        reached = add_chain(&mut objects, chain, reached, &timeline, &named, &view)?;
    }
    if reached == 0 {
        return Err(Exit::error(format!("no backup in {destination} is usable")));
    }
    add_present(&mut objects, &view, line)?;

    let mut vanished = Vec::from_iter(objects.vanished().filter(|(_, gone)| gone.revision > after));
    vanished.sort_by_key(|(_, gone)| Reverse(gone.revision));
    if vanished.is_empty() {
        eprintln_lossy!("No object in the backups has vanished since {since}.");
    }
    let mut listing = Listing::new(&["gone by", "name", "restore at"]);
    for (key, gone) in vanished {
        let name = selected(&view, &key).expect("only selected objects are tracked");
        listing.push(vec![gone.time.map_or("unknown".into(), format_time), name.to_string(), gone.intact_at.to_string()]);
    }
    listing.show(&mut out)
}

/// The chains of the running cluster from `since` on, and its revision at that moment.
fn span<'t>(timeline: &'t Timeline, named: &Named, since: At) -> Result<(Vec<&'t Chain>, i64), Exit> {
    let now = Selection { at: Some(At::Time(system_time() + Duration::from_secs(2))), ..named.selection.clone() };
    let running =
        timeline.choose_or_refuse(&named.selection, &named.asker).or_else(|_| timeline.choose_or_refuse(&now, &named.asker));
    let running = running.map_err(|fault| Exit::error(format!("cannot read {}: {fault}", timeline.destination)))?;
    let Course { histories, mut chains } = Course::to(&running, &named.selection, &timeline.kinship());
    let starts = histories.iter().filter_map(|history| {
        let then = Selection { member: Some(history.member().to_owned()), history: Some(history.number()), at: Some(since) };
        if let Answer::Chosen(start) = timeline.choose(&then, &named.asker) { Some(start) } else { None }
    });
    let Some(start) = starts.max_by_key(|start| start.end().revision) else {
        let oldest = &chains[0].full;
        let time = oldest.time.map_or("an unknown time".into(), format_time);
        eprintln_lossy!("The backups of history {} reach back only to {time}.", oldest.history());
        return Ok((chains, 0));
    };
    print_warnings(&start.warnings);
    let revision = start.end().revision;
    let base = chains.iter().rposition(|chain| chain.full.revision <= revision).unwrap_or(0);
    let first = chains[..base].iter().position(|chain| chain.highest_revision() > revision).unwrap_or(base);
    Ok((chains.split_off(first), revision))
}

/// Adds a chain unless it is damaged, and returns the revision that the objects have `reached` then.
fn add_chain(
    objects: &mut Objects,
    chain: &Chain,
    reached: i64,
    timeline: &Timeline,
    named: &Named,
    view: &View,
) -> Result<i64, Exit> {
    if chain.highest_revision() <= reached {
        return Ok(reached);
    }
    let start = chain.full.revision;
    let options = named.options(view.identities()?);
    let scanned = with_progress(|progress| {
        chain.scan(&timeline.destination, options, progress, &mut |revision, row, is_current| {
            if let Some(name) = selected(view, row.key) {
                let kind = match row {
                    _ if row.is_tombstone() => Row::Deletion,
                    _ if is_terminating(&name, row.value) => Row::Terminating,
                    _ if is_current => Row::Put,
                    _ => Row::Superseded,
                };
                objects.add(row.key, revision.main, kind, start);
            }
            Ok(())
        })
    });
    let end = match scanned {
        Err(OpenError::Unusable(fault)) => {
            print_warnings(&[fault.to_string()]);
            return Ok(reached);
        }
        scanned => scanned.map_err(OpenError::into_fault)?,
    };
    print_warnings(&end.backup.warnings);
    let states = Vec::from_iter(chain.states());
    objects
        .end_pass(start, end.revision, &|revision| states.get(states.partition_point(|state| state.revision < revision))?.time);
    Ok(end.revision)
}

/// Adds the deletions that no backup has yet.
fn add_present(objects: &mut Objects, view: &View, line: &CommandLine) -> Result<(), Exit> {
    let Some(mut server) = view.present(line)? else { return Ok(()) };
    server.list(&Keys::under(&view.path).of_large_values(), 0, &mut |write| {
        if selected(view, &write.kv.key).is_some() {
            objects.add(&write.kv.key, 0, Row::Put, i64::MAX);
        }
        Ok(())
    })?;
    let now = system_time();
    objects.end_pass(i64::MAX, i64::MAX, &|_| Some(now));
    Ok(())
}

/// A namespace counts as part of itself.
fn selected(view: &View, key: &[u8]) -> Option<Name> {
    let name = Name::parse(key, &view.prefix).filter(|name| !name.is_ephemeral())?;
    (view.namespace.is_empty() || name.belongs_to(&view.namespace)).then_some(name)
}

/// Only these resources delete other objects before they go.
fn is_terminating(name: &Name, value: &[u8]) -> bool {
    matches!(name.resource.as_str(), "namespaces" | "customresourcedefinitions")
        && decode(value).is_ok_and(|object| object["metadata"]["deletionTimestamp"].is_string())
}
