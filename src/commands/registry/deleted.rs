//! `registry deleted`: lists the objects that the cluster has lost, and that its key history or its
//! backups still have.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bramble_core::backup::{At, format_time};
use bramble_core::host::system_time;

use super::args::Deleted;
use super::decode::Undecodable;
use super::lifecycle::is_terminating;
use super::names::{DEFINITIONS, NAMESPACES, Name};
use super::past::{Backups, DEFAULT_SPAN, Generation, Past, Relation, Scope};
use crate::frontend::flags::CommandLine;
use crate::frontend::format::Listing;
use crate::frontend::output::Output;
use crate::frontend::saved_state::print_warnings;
use crate::terminal::{CommandError, failure, misuse};

pub fn run(args: &Deleted, line: &CommandLine) -> Result<(), CommandError> {
    let mut out = Output::new(line)?;
    let view = args.view();
    if view.selection.at.is_some() {
        return Err(misuse("registry deleted takes --since instead of --at"));
    }
    view.locate_keys(line);
    view.locate_carried_keys(line);
    let since = args.since.unwrap_or(At::Time(system_time() - DEFAULT_SPAN));
    let mut past = Past::new(&view, Scope::Objects(has_contents));
    let mut server = view.present(line)?;
    if let Some(server) = &mut server {
        past.read_server(server)?;
    }
    // A new cluster is compared with the backups of its predecessor by the names of the objects.
    let mut new_cluster = None;
    let mut completeness = Ok(());
    let read = Backups::list(&view, line).and_then(|backups| {
        if past.read_backups(&backups, Some(since), server.as_mut())? == Relation::OtherStore {
            let mut saved = Past::new(&view, Scope::Objects(has_contents));
            saved.read_backups(&backups, Some(since), None)?;
            new_cluster = Some(std::mem::replace(&mut past, saved).versions);
        }
        // Only the same cluster's server knows what has happened since the backups ended.
        if server.is_none() || new_cluster.is_some() {
            let anyway = |_| "take the list above".into();
            completeness = backups.named.check_has_not_moved(&backups.timeline, anyway);
        }
        Ok(())
    });
    view.tolerate_missing_backups(read)?;

    let after = past.announce(if args.since.is_some() { past.settle(since)? } else { since });
    let mut vanished = BTreeMap::new();
    let mut unreadable = None;
    for (name, writes) in past.versions.objects() {
        let present = || {
            new_cluster
                .as_ref()
                .map_or_else(|| past.versions.current_among(writes), |new| new.current(name))
        };
        if (view.namespace.is_empty() || name.belongs_to(&view.namespace))
            && present().is_none()
            && let Some(generation) = past.versions.generations(name).last()
            && generation.gone_by.is_none_or(|gone_by| gone_by > after)
            && let Some(intact_at) = last_intact_revision(&past, generation, &mut unreadable)
        {
            vanished.insert((Reverse(generation.gone_by.unwrap_or(i64::MAX)), name), intact_at);
        }
    }
    past.values.check()?;
    print_warnings(&past.describe_unseen(after));
    if vanished.is_empty() {
        eprintln_lossy!("No known object has vanished since then.");
    }
    let mut listing = Listing::new(&["gone by", "name", "restore at"]);
    for ((Reverse(gone_by), name), intact_at) in vanished {
        let time = past.clock.date(gone_by).unwrap_or_else(system_time);
        listing.push(vec![format_time(time), name.to_string(), intact_at.to_string()]);
    }
    listing.show(&mut out)?;
    completeness.map_err(|error| error.within("later deletions may be missing:"))?;
    unreadable.map_or(Ok(()), |problem| {
        Err(failure(format!(
            "{problem}, so its deletion may have begun before the listed revision. Run this with sudo beside an API server"
        )))
    })
}

/// Only these resources delete other objects before they go.
fn has_contents(name: &Name) -> bool {
    [NAMESPACES, DEFINITIONS].contains(&name.resource.as_str())
}

/// If that revision rests on a value that cannot be read, `unreadable` gets the cause.
fn last_intact_revision(
    past: &Past<'_>,
    Generation { name, puts, .. }: Generation<'_>,
    unreadable: &mut Option<String>,
) -> Option<i64> {
    for put in puts.iter().rev() {
        match past.view.decode(name, &past.value(name, put)) {
            Ok(object) if is_terminating(&object) => continue,
            Err(Undecodable::Wrapped(cause)) => {
                *unreadable = Some(format!("{name} is unreadable ({cause})"));
            }
            _ => {}
        }
        return Some(put.until);
    }
    None
}
