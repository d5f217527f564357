//! `registry diff` and `registry watch`: the objects that change, and their changed fields.

use bramble_core::backup::{At, Selection};
use bramble_core::escape;
use bramble_core::go::format_bytes;
use bytes::Bytes;

use super::args::{Diff, Point, Watch};
use super::changes::{Changes, ObjectChange, compare_states, sum_writes};
use super::contents::difference;
use super::names::Name;
use super::replay::Until;
use super::source::{KeySource, Keys, LARGE_VALUE_BATCH, check_not_future};
use super::{View, past};
use crate::frontend::flags::CommandLine;
use crate::frontend::format::Listing;
use crate::frontend::output::{Format, Output};
use crate::frontend::saved_state::{Named, print_warnings};
use crate::terminal::CommandError;

/// `registry diff FROM [TO]`: shows the changes after `FROM`, up to and including `TO`.
pub fn diff(args: &Diff, line: &CommandLine) -> Result<(), CommandError> {
    let mut out = Output::new(line)?;
    let view = args.view();
    view.locate_keys(line);
    let with_values = args.values && out.format == Format::Simple;
    let need = if matches!(args.to, None | Some(Point::Revision(_))) {
        Need::LaterWrites
    } else {
        Need::State
    };
    let (mut old, from) = open(Some(&args.from), need, &view, line)?;
    let mut new = None;
    let changes = match (&args.from, &args.to) {
        (Point::Revision(_), None | Some(Point::Revision(_))) if from > 0 => {
            let current = old.revision(&view.path)?;
            let to = if let Some(Point::Revision(to)) = args.to { to } else { current };
            check_not_future(from.max(to), current)?;
            sum_writes(&mut old, &view, from, to, with_values)?
        }
        _ => match open(args.to.as_ref(), Need::State, &view, line)? {
            (mut source @ KeySource::Server(_), to) if old.server().is_some() => {
                let from = if from > 0 { from } else { old.revision(&view.path)? };
                let current = source.revision(&view.path)?;
                check_not_future(from.max(to), current)?;
                sum_writes(&mut old, &view, from, if to > 0 { to } else { current }, with_values)?
            }
            (source, to) => {
                if !matches!(args.from, Point::Backup(_)) {
                    eprintln_lossy!("Comparing two states, without the writes between them.");
                }
                compare_states([(&mut old, from), (new.insert(source), to)], &view)?
            }
        },
    };
    if with_values {
        print_values(changes, old, new, &view, &mut out)
    } else {
        print_summary(changes, &mut out)
    }
}

/// The data that `diff` needs for revision N. After a compaction at N + 1, a range at N fails, but
/// a watch from N + 1 succeeds.
#[derive(PartialEq)]
enum Need {
    State,
    LaterWrites,
}

/// Opens one side of a comparison, and returns its revision (0: the latest).
fn open(
    point: Option<&Point>,
    need: Need,
    view: &View,
    line: &CommandLine,
) -> Result<(KeySource, i64), CommandError> {
    Ok(match point {
        Some(Point::Backup(place)) => {
            (KeySource::of_backup(&Named::new(Some(place), Selection::default(), line)?, view)?, 0)
        }
        Some(Point::Time(at)) => (past::open(view, *at, line)?, 0),
        Some(Point::Revision(revision)) => {
            let mut source = view.open_source(line)?;
            // To a range request, 0 would mean the latest revision. Revision 1 is the empty store.
            let revision = (*revision).max(1);
            let is_missing = revision < source.revision(&view.path)?
                && source.is_compacted(&view.path, revision)?
                && (need == Need::State || source.is_compacted(&view.path, revision + 1)?);
            if is_missing {
                match past::open(view, At::Revision(revision), line) {
                    Ok(saved) => return Ok((saved, 0)),
                    Err(exit) => print_warnings(&[exit.to_string()]),
                }
            }
            (source, revision)
        }
        None => (view.open_source(line)?, 0),
    })
}

fn print_summary(changes: Changes<'_>, out: &mut Output) -> Result<(), CommandError> {
    let mut listing = Listing::new(&["change", "name", "writes", "bytes"]);
    for (name, change) in changes {
        listing.push(vec![
            change.kind().to_owned(),
            name.to_string(),
            change.writes.to_string(),
            change.bytes.to_string(),
        ]);
    }
    listing.show(out)
}

/// Prints the changed fields. Without `new`, the store `old` holds the new values too.
fn print_values(
    mut changes: Changes<'_>,
    mut old: KeySource,
    mut new: Option<KeySource>,
    view: &View,
    out: &mut Output,
) -> Result<(), CommandError> {
    loop {
        let batch: Vec<_> = changes.by_ref().take(LARGE_VALUE_BATCH).collect();
        if batch.is_empty() {
            return Ok(());
        }
        let before = load_side(&mut old, &batch, 0)?;
        let after = load_side(new.as_mut().unwrap_or(&mut old), &batch, 1)?;
        for (((name, change), before), after) in batch.iter().zip(before).zip(after) {
            out.escaped_line(format!("{} {name}", change.kind()));
            print_difference(name, [before.as_deref(), after.as_deref()], view, out);
        }
        out.flush()?;
    }
}

/// Reads the old (0) or the new (1) value of each change.
fn load_side(
    source: &mut KeySource,
    batch: &[(Name, ObjectChange)],
    side: usize,
) -> Result<Vec<Option<Bytes>>, CommandError> {
    let handles = batch.iter().map(|(_, change)| change.values[side].as_ref());
    let mut values = source.load(handles.clone().flatten())?.into_iter();
    Ok(handles.map(|handle| handle.and_then(|_| values.next())).collect())
}

fn print_difference(name: &Name, values: [Option<&[u8]>; 2], view: &View, out: &mut Output) {
    difference(name, values, view, &mut |sign, field| {
        for part in ["  ", sign.encode_utf8(&mut [0; 4]), " ", &escape::text(field), "\n"] {
            out.bytes(part.as_bytes());
        }
    });
}

/// `registry watch [RESOURCE]`: prints writes as they happen.
pub fn watch(args: &Watch, line: &CommandLine) -> Result<(), CommandError> {
    let mut out = Output::new(line)?;
    let mut view = args.view();
    let mut source = view.open(line, args.resource.as_deref())?;
    source.replay(&Keys::under(&view.path), 0, Until::Never, args.values, &mut |write| {
        let Some(name) = view.name(&write.kv.key) else { return Ok(()) };
        let kv = write.kv;
        let mut change = ObjectChange::default();
        change.add(kv.version, kv.value.len() as u64);
        out.escaped_line(format!(
            "{} {} {name} {}",
            kv.mod_revision,
            change.kind(),
            format_bytes(change.bytes)
        ));
        let values = [write.previous.as_deref(), (kv.version > 0).then_some(&kv.value[..])];
        print_difference(&name, if args.values { values } else { [None, None] }, &view, &mut out);
        out.flush()
    })
}
