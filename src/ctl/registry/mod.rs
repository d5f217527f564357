//! `registry ls|get|diff|watch|top`: inspects the objects that Kubernetes stores, and its writes.
//!
//! ```text
//! args.rs      arguments and help
//! names.rs     maps keys to kubectl's resource names
//! object.rs    decodes values without the Kubernetes schemas
//! history.rs   replays and sums up events
//! ```

mod args;
pub mod decode;
mod history;
mod names;
mod object;
pub mod render;
mod schema;

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use super::Exit;
use super::flags::CommandLine;
use super::format::Listing;
use super::kv::prefix_end;
use super::native::Run;
use super::output::{Format, Table};
use super::session::Session;
use crate::config::value::format_bytes;
use crate::pb::etcdserverpb::RangeRequest;
use crate::pb::mvccpb::{Event, KeyValue};
pub use args::Registry;
use args::{Diff, Get, Ls, Subcommand, Top, Watch};
use history::{Changes, Until, follow};
use names::Name;
use object::Object;

impl Run for Registry {
    fn run(self, line: &CommandLine) -> Result<(), Exit> {
        match self.command {
            Subcommand::Ls(args) => ls(&args, line),
            Subcommand::Get(args) => get(&args, line),
            Subcommand::Diff(args) => diff(&args, line),
            Subcommand::Watch(args) => watch(&args, line),
            Subcommand::Top(args) => top(&args, line),
        }
    }
}

/// The number of keys per range request.
const BATCH: i64 = 500;

/// The objects that a command covers, and how they are decoded.
struct View {
    prefix: String,
    /// The key prefix of the selected resource, or of all resources.
    path: String,
    namespace: String,
    show_secrets: bool,
}

impl View {
    fn new(etcd_prefix: &str, resource: Option<&str>, namespace: &str, show_secrets: bool) -> View {
        let prefix = etcd_prefix.trim_end_matches('/').to_owned();
        let path = resource.map_or_else(|| format!("{prefix}/"), |resource| names::path(resource, &prefix));
        View { prefix, path, namespace: namespace.to_owned(), show_secrets }
    }

    /// Parses a key. Returns `None` if it names no object in the selected namespace.
    fn name(&self, key: &[u8]) -> Option<Name> {
        let name = Name::parse(key, &self.prefix)?;
        (self.namespace.is_empty() || self.namespace == name.namespace).then_some(name)
    }

    fn object(&self, name: &Name, value: &[u8]) -> Object {
        Object::read(value, name.resource == "secrets", self.show_secrets)
    }
}

/// Visits all keys under `path` at a single revision, in batches to bound memory use.
fn for_each_key(session: &mut Session, path: &str, mut visit: impl FnMut(&KeyValue)) -> Result<(), Exit> {
    let mut request = RangeRequest {
        key: path.to_owned().into(),
        range_end: prefix_end(path.as_bytes()).into(),
        limit: BATCH,
        ..RangeRequest::default()
    };
    loop {
        let response = session.call(&request)?;
        response.kvs.iter().for_each(&mut visit);
        let Some(last) = response.kvs.last().filter(|_| response.more) else { return Ok(()) };
        request.key = [&last.key[..], &[0]].concat().into();
        request.revision = request.revision.max(response.header.unwrap_or_default().revision);
    }
}

/// `registry ls [RESOURCE]`: lists all resources, or the objects of one.
fn ls(args: &Ls, line: &CommandLine) -> Result<(), Exit> {
    let view = args.view(args.resource.as_deref());
    let mut session = Session::open(line)?;
    let table = if args.resource.is_none() { resources(&view, &mut session)? } else { objects(&view, &mut session)? };
    session.show(&Listing(table))
}

fn resources(view: &View, session: &mut Session) -> Result<Table, Exit> {
    let mut found: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    for_each_key(session, &view.path, |kv| {
        if let Some(name) = view.name(&kv.key) {
            let (count, bytes) = found.entry(name.resource).or_default();
            *count += 1;
            *bytes += kv.key.len() + kv.value.len();
        }
    })?;
    let rows = found.into_iter().map(|(resource, (count, bytes))| vec![resource, count.to_string(), bytes.to_string()]).collect();
    Ok(Table { columns: vec!["resource", "objects", "bytes"], rows })
}

fn objects(view: &View, session: &mut Session) -> Result<Table, Exit> {
    let mut rows = Vec::new();
    for_each_key(session, &view.path, |kv| {
        if let Some(name) = view.name(&kv.key) {
            let kind = view.object(&name, &kv.value).kind;
            let numbers = [kv.mod_revision, kv.version, kv.value.len() as i64].map(|number| number.to_string());
            rows.push([name.namespace, name.name, kind].into_iter().chain(numbers).collect());
        }
    })?;
    Ok(Table { columns: vec!["namespace", "name", "kind", "revision", "writes", "bytes"], rows })
}

/// `registry get RESOURCE [NAMESPACE/]NAME`. Also accepts the single slash-separated name that the
/// other commands print.
fn get(args: &Get, line: &CommandLine) -> Result<(), Exit> {
    let object = args.object.join("/");
    let (resource, name) =
        object.split_once('/').ok_or_else(|| Exit::bad_args("registry get needs an object: RESOURCE [NAMESPACE/]NAME"))?;
    let view = args.view(Some(resource));
    let namespace = if view.namespace.is_empty() { String::new() } else { format!("{}/", view.namespace) };
    let key = format!("{}{namespace}{name}", view.path);
    let mut session = Session::open(line)?;
    let response = session.call(&RangeRequest { key: key.clone().into(), revision: args.rev, ..RangeRequest::default() })?;
    let Some(kv) = response.kvs.first() else {
        return Err(Exit::error(format!("{key} not found; run `registry ls {resource}` to list the objects")));
    };
    if session.format != Format::Simple {
        let is_secret = Name::parse(&kv.key, &view.prefix).is_some_and(|name| view.object(&name, &kv.value).is_hidden);
        return match is_secret {
            true => Err(Exit::error("this output format would reveal the contents of a Secret: add --show-secrets")),
            false => session.show(&response),
        };
    }
    let name =
        Name::parse(&kv.key, &view.prefix).ok_or_else(|| Exit::error(format!("{key} is not the key of a Kubernetes object")))?;
    let object = view.object(&name, &kv.value);
    session.out.escaped_line(format_args!("{name}: {} {}, {} bytes", object.api_version, object.kind, kv.value.len()));
    let (created, changed, writes) = (kv.create_revision, kv.mod_revision, kv.version);
    session.out.escaped_line(format_args!("revision {changed}, created at {created}, written {writes} times"));
    object.lines.iter().for_each(|line| session.out.escaped_line(line));
    session.out.flush()
}

/// `registry diff FROM [TO]`: shows the changes after revision `FROM`, up to and including `TO`.
fn diff(args: &Diff, line: &CommandLine) -> Result<(), Exit> {
    let (from, to) = (args.from, args.to);
    let view = args.view(None);
    let mut session = Session::open(line)?;
    let current = session.call(&RangeRequest { key: view.path.clone().into(), ..RangeRequest::default() })?;
    let current = current.header.unwrap_or_default().revision;
    let to = to.unwrap_or(current);
    if to > current {
        return Err(Exit::error(format!("revision {to} is in the future: the current revision is {current}")));
    }
    let with_values = args.values;
    let mut changes = Changes::default();
    if from < to {
        follow(&mut session, &view.path, from + 1, with_values, Until::Revision(to), |_, event| {
            if let Some(name) = view.name(key(event)) {
                changes.add(name, event, with_values);
            }
            Ok(())
        })?;
    }
    let rows = changes.iter().map(|(name, change)| {
        vec![change.kind().to_owned(), name.to_string(), change.writes.to_string(), change.bytes.to_string()]
    });
    let table = Table { columns: vec!["change", "name", "writes", "bytes"], rows: rows.collect() };
    if !with_values || session.format != Format::Simple {
        return session.show(&Listing(table));
    }
    for (name, change) in changes.iter() {
        session.out.escaped_line(format_args!("{} {name}", change.kind()));
        let object = |value: &Option<bytes::Bytes>| value.as_ref().map_or_else(Vec::new, |value| view.object(name, value).lines);
        difference(&object(&change.before), &object(&change.after)).iter().for_each(|line| session.out.escaped_line(line));
    }
    session.out.flush()
}

/// Returns the removed lines, marked `-`, and the added lines, marked `+`.
fn difference(before: &[String], after: &[String]) -> Vec<String> {
    let (before, after) = (with_paths(before), with_paths(after));
    let [old, new] = [&before, &after].map(|lines| lines.iter().collect::<HashSet<_>>());
    let removed = before.iter().filter(|line| !new.contains(line)).map(|line| format!("  - {line}"));
    let added = after.iter().filter(|line| !old.contains(line)).map(|line| format!("  + {line}"));
    removed.chain(added).collect()
}

/// Prefixes each line of indented JSON with its enclosing keys, so that equal lines in different
/// objects stay distinct. Other lines are unchanged.
fn with_paths(lines: &[String]) -> Vec<String> {
    let mut parents: Vec<&str> = Vec::new();
    let with_paths = lines.iter().map(|line| {
        let text = line.trim_start();
        parents.truncate((line.len() - text.len()) / 2);
        let with_paths = parents.concat() + text;
        // A trailing comma depends on the next line, so it must not count as a change.
        let with_paths = with_paths.trim_end_matches(',').to_owned();
        if text.ends_with(['{', '[']) {
            parents.push(text.trim_end_matches(['{', '[']));
        }
        with_paths
    });
    with_paths.collect()
}

fn key(event: &Event) -> &[u8] {
    event.kv.as_ref().map_or(&[], |kv| &kv.key)
}

/// `registry watch [RESOURCE]`: prints writes as they happen.
fn watch(args: &Watch, line: &CommandLine) -> Result<(), Exit> {
    let view = args.view(args.resource.as_deref());
    let with_values = args.values;
    let mut session = Session::open(line)?;
    follow(&mut session, &view.path, 0, with_values, Until::Never, |out, event| {
        let Some(name) = view.name(key(event)) else { return Ok(()) };
        let mut change = Changes::default();
        change.add(name, event, with_values);
        for (name, change) in change.iter() {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            out.escaped_line(format_args!("{revision} {} {name} {}", change.kind(), format_bytes(change.bytes)));
            let object =
                |value: &Option<bytes::Bytes>| value.as_ref().map_or_else(Vec::new, |value| view.object(name, value).lines);
            difference(&object(&change.before), &object(&change.after)).iter().for_each(|line| out.escaped_line(line));
        }
        out.flush()
    })
}

/// `registry top [RESOURCE]`: ranks keys by writes, over the retained history or for `--time`.
fn top(args: &Top, line: &CommandLine) -> Result<(), Exit> {
    let view = args.view(args.resource.as_deref());
    let by_resource = args.resources;
    let mut session = Session::open(line)?;
    // This request also fails fast if the server is down, whereas a watch would wait indefinitely.
    let current = session.call(&RangeRequest { key: view.path.clone().into(), ..RangeRequest::default() })?;
    let (from, until) = match args.time {
        Duration::ZERO => (1, Until::Revision(current.header.unwrap_or_default().revision)),
        time => (0, Until::Time(time)),
    };
    let mut counts: BTreeMap<String, (u64, u64)> = BTreeMap::new();
    follow(&mut session, &view.path, from, false, until, |_, event| {
        if let Some(name) = view.name(key(event)) {
            let (writes, bytes) = counts.entry(if by_resource { name.resource } else { name.to_string() }).or_default();
            *writes += 1;
            *bytes += event.kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len()) as u64;
        }
        Ok(())
    })?;
    let all: u64 = counts.values().map(|(writes, _)| writes).sum();
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, (writes, bytes))| std::cmp::Reverse((*writes, *bytes)));
    counts.truncate(usize::try_from(args.limit).unwrap_or(usize::MAX));
    let row = |(name, (writes, bytes)): (String, (u64, u64))| {
        let share = format!("{}%", writes * 100 / all.max(1));
        vec![writes.to_string(), share, bytes.to_string(), name]
    };
    session
        .show(&Listing(Table { columns: vec!["writes", "share", "bytes", "name"], rows: counts.into_iter().map(row).collect() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_detects_swapped_values() {
        let object = |backup: bool, monitoring: bool| {
            let json = format!(r#"{{"backup":{{"enabled":{backup}}},"monitoring":{{"enabled":{monitoring}}}}}"#);
            Object::read(json.as_bytes(), false, false).lines
        };
        assert_eq!(
            difference(&object(true, false), &object(false, true)),
            [
                r#"  - "backup": "enabled": true"#,
                r#"  - "monitoring": "enabled": false"#,
                r#"  + "backup": "enabled": false"#,
                r#"  + "monitoring": "enabled": true"#
            ]
        );
        assert_eq!(difference(&object(true, false), &object(true, false)), Vec::<String>::new());
    }
}
