//! `registry get`: prints one object.

use bramble_core::plural::counted;
use serde_json::Value;

use super::args::{Get, Notation};
use super::contents::Contents;
use super::decode::{drop_unknown_fields, is_protobuf};
use super::export::{export, set};
use super::lookup::{FoundObject, ObjectArgs};
use super::names::Name;
use super::render;
use crate::frontend::flags::CommandLine;
use crate::frontend::output::{Format, Output};
use crate::frontend::saved_state::print_warnings;
use crate::frontend::session;
use crate::terminal::{CommandError, failure};

pub fn run(args: &Get, line: &CommandLine) -> Result<(), CommandError> {
    let target = ObjectArgs::parse(&args.object, "get")?;
    let mut out = Output::new(line)?;
    let mut view = args.view();
    let mut source = view.open(line, Some(&target.resource))?;
    let found = target.find(&mut source, &view, args.rev)?;
    let FoundObject { key, name, response, deleted_at } = &found;
    let kv = &response.kvs[0];
    if let (Some(deleted_at), false) = (deleted_at, args.deleted) {
        let last = kv.mod_revision;
        return Err(failure(format!(
            "{key} not found: it was deleted at revision {deleted_at}; add --deleted to read its last retained revision, {last}"
        )));
    }
    let contents = Contents::read(name, &kv.value, &view);
    if args.export || args.output.is_some() {
        print_manifest(args, &found, contents, &mut out)?;
    } else if out.format == Format::Simple {
        print_fields(&found, &contents, &mut out);
    } else if contents.is_hidden {
        return Err(failure(
            "this output format would reveal the contents of a Secret: add --show-secrets",
        ));
    } else {
        session::show(response, &mut out)?;
    }
    out.flush()
}

fn print_fields(found: &FoundObject, contents: &Contents<'_>, out: &mut Output) {
    let kv = &found.response.kvs[0];
    let [api_version, kind] = contents.type_names();
    out.escaped_line(format!("{}: {api_version} {kind}, {} bytes", found.name, kv.value.len()));
    let created = kv.create_revision;
    let changed = kv.mod_revision;
    let writes = kv.version;
    let deleted =
        found.deleted_at.map_or(String::new(), |revision| format!(", deleted at {revision}"));
    out.escaped_line(format!(
        "revision {changed}, created at {created}, written {}{deleted}",
        counted(writes, "time")
    ));
    contents.describe(&mut |_, line| out.escaped_line(line));
}

/// Prints the object as kubectl does.
fn print_manifest(
    args: &Get,
    found: &FoundObject,
    contents: Contents<'_>,
    out: &mut Output,
) -> Result<(), CommandError> {
    let object =
        if args.export { exported(&found.name, contents)? } else { served(found, contents)? };
    let render = match args.output {
        Some(Notation::Json) => render::json,
        Some(Notation::Yaml) | None => render::yaml,
    };
    render(&object, &mut |line| out.line(line));
    Ok(())
}

/// The object as the API server returns it. That does not store the resource version: it is the
/// key's revision.
fn served(found: &FoundObject, contents: Contents<'_>) -> Result<Value, CommandError> {
    let mut object = decoded(&found.name, contents)?;
    if let Some(metadata) = object.get_mut("metadata") {
        set(metadata, "resourceVersion", &found.response.kvs[0].mod_revision.to_string());
    }
    Ok(object)
}

/// The object as `kubectl apply` accepts it.
pub fn exported(name: &Name, contents: Contents<'_>) -> Result<Value, CommandError> {
    let is_shown = check_is_shown(&contents);
    let has_schema = is_protobuf(&contents.bytes);
    let mut object = decoded(name, contents)?;
    is_shown?;
    let unknown = if has_schema { drop_unknown_fields(&mut object) } else { 0 };
    if unknown > 0 {
        print_warnings(&[format!(
            "the export omits {unknown} fields of {name} that this release does not know; `registry get -o yaml` shows them"
        )]);
    }
    export(&name.resource, &mut object);
    Ok(object)
}

/// Fails for a Secret that may not be exported.
pub fn check_is_shown(contents: &Contents<'_>) -> Result<(), CommandError> {
    if contents.is_hidden {
        Err(failure("an export would reveal the contents of a Secret: add --show-secrets"))
    } else {
        Ok(())
    }
}

/// The object as it is stored.
pub fn decoded(name: &Name, contents: Contents<'_>) -> Result<Value, CommandError> {
    contents.into_object().map_err(|problem| failure(format!("cannot decode {name}: {problem}")))
}
