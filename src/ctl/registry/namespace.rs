//! `registry export`: prints a namespace with its objects, their definitions and their volumes, for `kubectl apply`.
//!
//! Definitions and volumes are shared with the rest of the cluster. Those that still exist are left out, so that their later
//! changes remain.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::args::Export;
use super::contents::Contents;
use super::decode::decode;
use super::export::{is_left_out, rank};
use super::fields::text;
use super::get::{check_is_shown, decoded, exported};
use super::names::{self, Name};
use super::source::{Keys, Source, Stored, Write};
use super::{View, render};
use crate::ctl::Exit;
use crate::ctl::flags::CommandLine;
use crate::ctl::output::{Format, Output};
use crate::ctl::snapshot::print_warnings;
use crate::pb::mvccpb::KeyValue;

const DEFINITIONS: &str = "customresourcedefinitions";
const VOLUMES: &str = "persistentvolumes";
/// `kubectl apply` copies an object into its annotations, which may have 256 KiB in all.
const MAX_APPLIED_BYTES: usize = 250 << 10;

/// The objects to print. Their values stay in the source until then.
#[derive(Default)]
struct Inventory {
    objects: BTreeMap<Name, Stored>,
    /// The definitions and volumes that the namespace's objects refer to.
    needed: BTreeSet<Name>,
    /// The Endpoints that a controller derives from a selector.
    derived: BTreeSet<Name>,
    left_out: usize,
    /// One sentence for each object that cannot be decoded.
    problems: Vec<String>,
    is_terminating: bool,
}

pub fn run(args: &Export, line: &CommandLine) -> Result<(), Exit> {
    Format::require_simple(line, "registry export")?;
    let mut out = Output::new(line)?;
    let mut view = args.view();
    if view.namespace.is_empty() {
        return Err(Exit::bad_args("registry export needs -n NAMESPACE. For one object, use `registry get --export`"));
    }
    let mut source = view.open(line, None)?;
    let inventory = Inventory::take(&mut source, &view)?;
    let mut present = if view.is_saved() && !inventory.needed.is_empty() { view.present(line)? } else { None };
    let mut objects = Vec::from_iter(&inventory.objects);
    objects.sort_by_cached_key(|(name, _)| rank(&name.resource));
    let mut notes = BTreeSet::new();
    let mut count = 0;
    for (name, stored) in objects {
        let current = match present.as_mut().filter(|_| inventory.needed.contains(name)) {
            Some(server) => server.get(&(names::path(&name.resource, &view.prefix) + &name.name), 0)?.kvs.pop(),
            None => None,
        };
        notes.extend(note(name, present.is_some(), current.is_some()));
        let object = match current {
            Some(current) => rebound(name, &current, &view.namespace)?,
            None => Some(exported(name, &Contents::read(name, &source.load([stored].into_iter())?[0], view.show_secrets))?),
        };
        if let Some(object) = object {
            if render::compact(&object).len() > MAX_APPLIED_BYTES {
                notes.insert("An object is too large for kubectl's annotation. If kubectl refuses it, add --server-side.");
            }
            out.line("---");
            render::yaml(&object, &mut |line| out.line(line));
            out.flush()?;
            count += 1;
        }
    }
    eprintln_lossy!(
        "Exported {count} objects, and left out {} that controllers recreate or that had finished.",
        inventory.left_out
    );
    for note in notes {
        eprintln_lossy!("{note}");
    }
    inventory.check_is_complete()
}

impl Inventory {
    fn take(source: &mut Source, view: &View) -> Result<Inventory, Exit> {
        let mut inventory = Inventory::default();
        let revision = source.revision(&view.path)?;
        source.list(&Keys::under(&view.path).of_large_values(), revision, &mut |write| inventory.add(&write, revision, view))?;
        let Inventory { objects, needed, derived, left_out, problems, .. } = &mut inventory;
        *left_out += derived.iter().filter(|name| objects.contains_key(name)).count();
        objects.retain(|name, _| name.belongs_to(&view.namespace) && !derived.contains(name) || needed.contains(name));
        if objects.is_empty() && problems.is_empty() {
            return Err(Exit::error(format!(
                "revision {revision} has no namespace {}. `bramble registry deleted` shows the --at that has a deleted one",
                view.namespace
            )));
        }
        Ok(inventory)
    }

    fn add(&mut self, write: &Write, revision: i64, view: &View) -> Result<(), Exit> {
        let Some(name) = Name::parse(&write.kv.key, &view.prefix).filter(|name| !name.is_ephemeral()) else { return Ok(()) };
        if [DEFINITIONS, VOLUMES].contains(&name.resource.as_str()) {
            self.objects.insert(name, write.handle(revision));
        } else if name.belongs_to(&view.namespace) {
            let contents = Contents::read(&name, &write.kv.value, view.show_secrets);
            check_is_shown(&contents)?;
            match decoded(&name, &contents) {
                Err(exit) => self.problems.push(exit.text),
                Ok(object) if is_left_out(&name, &object) => self.left_out += 1,
                Ok(object) => {
                    self.note_references(&name, &object);
                    self.objects.insert(name, write.handle(revision));
                }
            }
        }
        Ok(())
    }

    fn note_references(&mut self, name: &Name, object: &Value) {
        let shared = |resource: &str, name: &str| Name { resource: resource.into(), namespace: String::new(), name: name.into() };
        match name.resource.as_str() {
            "namespaces" => self.is_terminating = object["metadata"]["deletionTimestamp"].is_string(),
            "persistentvolumeclaims" => _ = self.needed.insert(shared(VOLUMES, text(&object["spec"]["volumeName"]))),
            "services" if object["spec"]["selector"].is_object() => {
                _ = self.derived.insert(Name { resource: "endpoints".into(), ..name.clone() })
            }
            custom if custom.contains('.') => _ = self.needed.insert(shared(DEFINITIONS, custom)),
            _ => {}
        }
    }

    fn check_is_complete(&self) -> Result<(), Exit> {
        if self.is_terminating {
            print_warnings(&[
                "the namespace was already being deleted, so objects may be missing. Use an earlier --at".to_owned()
            ]);
        }
        print_warnings(&self.problems);
        match self.problems.len() {
            0 => Ok(()),
            count => {
                Err(Exit::error(format!("the export lacks {count} objects. Only `bramble restore` brings encrypted ones back")))
            }
        }
    }
}

/// The manifest that lets a retained volume bind to its restored claim. `None` for a shared object that needs no change.
fn rebound(name: &Name, current: &KeyValue, namespace: &str) -> Result<Option<Value>, Exit> {
    let is_released = |volume: Value| {
        volume["spec"]["claimRef"]["namespace"] == namespace && matches!(text(&volume["status"]["phase"]), "Released" | "Failed")
    };
    if name.resource != VOLUMES || !decode(&current.value).is_ok_and(is_released) {
        return Ok(None);
    }
    let mut volume = exported(name, &Contents::read(name, &current.value, false))?;
    // A null removes the old claim's UID. The version makes a second `apply` of this manifest fail, which would unbind the new claim.
    let changes =
        [("/spec/claimRef", "uid", Value::Null), ("/metadata", "resourceVersion", json!(current.mod_revision.to_string()))];
    for (parent, field, value) in changes {
        if let Some(Value::Object(fields)) = volume.pointer_mut(parent) {
            fields.insert(field.to_owned(), value);
        }
    }
    Ok(Some(volume))
}

/// The advice that an object calls for. `is_compared` says whether it is known if the object still `exists`.
fn note(name: &Name, is_compared: bool, exists: bool) -> Option<&'static str> {
    match name.resource.as_str() {
        "persistentvolumeclaims" => {
            Some("The files in volumes are not in a backup. A volume that was deleted with its claim has lost them.")
        }
        DEFINITIONS | VOLUMES if !is_compared => Some(
            "The export replaces any later versions of its definitions and volumes, and rebinds no Released volume. To avoid both, \
             export a backup with the cluster's --endpoints.",
        ),
        DEFINITIONS if !exists => {
            Some("If kubectl finds no match for a kind, its definition was not ready yet: run the command again.")
        }
        _ => None,
    }
}
