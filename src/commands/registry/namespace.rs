//! `registry export`: prints a namespace with its objects, their definitions and their volumes, for
//! `kubectl apply`.
//!
//! Definitions and volumes are shared with the rest of the cluster. Those that still exist are left
//! out, so that their later changes remain.
//!
//! Whether the export has an object depends on its kind:
//!
//! - **The namespace and its objects:** yes. Secrets and claims even if a controller owns them.
//! - **The definitions of its custom resources, and the volumes of its claims:** only if they no
//!   longer exist, so that later changes remain. If a definition is new, kubectl may need a second
//!   run.
//! - **A volume that its deleted claim has released:** as it is now, without the old claim's UID. A
//!   second `apply` of the same file fails for it, which keeps it bound.
//! - **A volume with the policy `Delete` that the running cluster has released or deleted:** no.
//!   Its claim asks for a new one.
//! - **Events, leases, and what controllers recreate, such as a Deployment's Pods:** no.
//! - **Finished Jobs and Pods:** no, because they would run again.
//! - **Other cluster-scoped objects, such as ClusterRoles:** no. A warning names those that have
//!   vanished, for `get --export`.
//!
//! `export` and `deleted` compare the backups with the running store. With `--backup`, they do so
//! only if `--endpoints` is named too.

use std::collections::{BTreeMap, BTreeSet};

use bramble_core::escape;
use bramble_core::pb::mvccpb::KeyValue;
use bramble_core::plural::counted;
use serde_json::{Value, json};

use super::args::Export;
use super::contents::Contents;
use super::decode::Undecodable;
use super::export::{is_left_out, rank, unbind_claim};
use super::fields::text;
use super::get::{check_is_shown, decoded, exported};
use super::lifecycle::{
    has_changed, is_bookkeeping, is_reclaimed, is_released, is_terminating, is_uninstalling,
};
use super::names::{CLAIMS, DEFINITIONS, Name, VOLUMES, enumerate, system_namespace};
use super::source::{KeySource, Keys, LARGE_VALUE_BATCH, Stored};
use super::{View, render};
use crate::frontend::flags::CommandLine;
use crate::frontend::output::{Format, Output};
use crate::frontend::saved_state::print_warnings;
use crate::terminal::{CommandError, failure, misuse};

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
    /// The cluster-wide objects that are not exported.
    others: Vec<Name>,
    left_out: BTreeSet<Name>,
    /// One sentence for each object that cannot be decoded.
    problems: Vec<String>,
    is_terminating: bool,
}

/// The reasons to look at an object before the export is applied.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Caution {
    LostVolume,
    DoubtfulVolume,
    Changed,
    RunsAgain,
    Uninstalling,
    AlsoGone,
}

impl Caution {
    fn clause(self) -> &'static str {
        match self {
            Caution::LostVolume => {
                "these claims ask for new, empty volumes, because theirs are deleted together with a claim"
            }
            Caution::DoubtfulVolume => {
                "these volumes are gone if their claims were deleted. Then remove them, and each volumeName"
            }
            Caution::Changed => {
                "these objects have changed since, and applying the export takes that back"
            }
            Caution::RunsAgain => {
                "these objects lose their status, so they may repeat finished work"
            }
            Caution::Uninstalling => {
                "Helm was already removing these releases, so use an earlier --at"
            }
            Caution::AlsoGone => {
                "these cluster-wide objects have vanished since, and are not in the export"
            }
        }
    }
}

/// Prepares each object, and compares it with the running store.
struct Exporter<'a> {
    view: &'a View,
    present: Option<KeySource>,
    /// Only then does a volume's absence show that it was reclaimed. A lost cluster has left its
    /// files behind.
    is_same_cluster: bool,
    /// The volumes so far whose files are gone. They precede their claims.
    lost_volumes: BTreeSet<&'a str>,
    cautions: BTreeMap<Caution, Vec<&'a Name>>,
    notes: BTreeSet<&'static str>,
}

pub fn run(args: &Export, line: &CommandLine) -> Result<(), CommandError> {
    Format::require_simple(line, "registry export")?;
    let mut out = Output::new(line)?;
    let mut view = args.view();
    if view.namespace.is_empty() {
        return Err(misuse(
            "registry export needs -n NAMESPACE. For one object, use `registry get --export`",
        ));
    }
    let mut source = view.open(line, None)?;
    let inventory = Inventory::take(&mut source, &view)?;
    let mut present = match view.is_saved().then(|| view.present(line)) {
        Some(Err(exit)) if inventory.needed.is_empty() => {
            print_warnings(&[exit.to_string()]);
            None
        }
        present => present.transpose()?.flatten(),
    };
    let is_same_cluster = match &mut present {
        Some(server) if !inventory.needed.is_empty() => {
            cluster_uid(server, &view)? == cluster_uid(&mut source, &view)?
        }
        _ => false,
    };
    let mut exporter = Exporter {
        view: &view,
        present,
        is_same_cluster,
        lost_volumes: BTreeSet::new(),
        cautions: BTreeMap::new(),
        notes: BTreeSet::new(),
    };
    let mut objects = Vec::from_iter(&inventory.objects);
    objects.sort_by_cached_key(|(name, _)| rank(&name.resource));
    let mut count = 0;
    for batch in objects.chunks(LARGE_VALUE_BATCH) {
        let values = source.load(batch.iter().map(|(_, stored)| *stored))?;
        for ((name, _), value) in batch.iter().zip(values) {
            if let Some(object) = exporter.manifest(name, &value)? {
                out.line("---");
                render::yaml(&object, &mut |line| {
                    out.bytes(line.as_bytes());
                    out.bytes(b"\n");
                });
                count += 1;
            }
        }
        out.flush()?;
    }
    eprintln_lossy!(
        "Exported {}, and left out Events, leases, and {} that a controller maintains or that had finished.",
        counted(count, "object"),
        inventory.left_out.len()
    );
    for name in &inventory.left_out {
        eprintln_lossy!("  {}", escape::text(&name.to_string()));
    }
    exporter.print_advice(&inventory.others)?;
    inventory.check_is_complete()
}

impl<'a> Exporter<'a> {
    /// Returns `None` for a shared object that needs no change, or that cannot return.
    fn manifest(&mut self, name: &'a Name, value: &[u8]) -> Result<Option<Value>, CommandError> {
        let contents = Contents::read(name, value, self.view);
        let current = self.current(name)?;
        let now = match &current {
            Some(kv) if name.resource == VOLUMES => Some(object_to_compare(name, kv, self.view)?),
            // An unreadable one counts as changed.
            Some(kv) => Some(self.view.decode(name, &kv.value).unwrap_or_default()),
            None => None,
        };
        let then = contents.object().unwrap_or_default();
        self.notes.extend(note(name, self.present.is_some(), current.is_some()));
        let is_lost = || {
            now.as_ref()
                .map_or(is_reclaimed(&then), |volume| is_reclaimed(volume) && is_released(volume))
        };
        if name.resource == VOLUMES && self.is_same_cluster && is_lost() {
            self.lost_volumes.insert(&name.name);
            return Ok(None);
        }
        if let (DEFINITIONS | VOLUMES, Some(current)) = (name.resource.as_str(), &current) {
            return rebound(name, current, self.view);
        }
        let has_lost_volume = name.resource == CLAIMS
            && self.lost_volumes.contains(text(&then["spec"]["volumeName"]));
        let is_work =
            name.resource == "jobs" || name.definition().is_some() && then["status"].is_object();
        for (applies, caution) in [
            (has_lost_volume, Caution::LostVolume),
            (
                name.resource == VOLUMES && self.view.is_saved() && is_reclaimed(&then),
                Caution::DoubtfulVolume,
            ),
            (now.is_some_and(|now| has_changed(&then, &now)), Caution::Changed),
            (is_work && current.is_none(), Caution::RunsAgain),
            (is_uninstalling(name, &then), Caution::Uninstalling),
        ] {
            if applies {
                self.cautions.entry(caution).or_default().push(name);
            }
        }
        let mut object = exported(name, contents)?;
        if has_lost_volume {
            unbind_claim(&mut object);
        }
        if render::compact(&object).len() > MAX_APPLIED_BYTES {
            self.notes.insert(
                "An object is too large for kubectl's annotation. If kubectl refuses it, add --server-side --force-conflicts.",
            );
        }
        Ok(Some(object))
    }

    fn current(&mut self, name: &Name) -> Result<Option<KeyValue>, CommandError> {
        let Some(server) = &mut self.present else { return Ok(None) };
        Ok(server.get(&name.key(&self.view.prefix), 0)?.kvs.pop())
    }

    fn print_advice(mut self, others: &'a [Name]) -> Result<(), CommandError> {
        for name in others {
            if self.present.is_some() && self.current(name)?.is_none() {
                self.cautions.entry(Caution::AlsoGone).or_default().push(name);
            }
        }
        for note in self.notes {
            eprintln_lossy!("{note}");
        }
        for (caution, names) in self.cautions {
            print_warnings(&[format!("{}: {}", caution.clause(), enumerate(&names))]);
        }
        Ok(())
    }
}

impl Inventory {
    fn take(source: &mut KeySource, view: &View) -> Result<Inventory, CommandError> {
        let mut inventory = Inventory::default();
        let revision = source.revision(&view.path)?;
        let mut own = Vec::new();
        source.list(&Keys::under(&view.path).without_values(), revision, &mut |write| {
            let Some(name) =
                Name::parse(&write.kv.key, &view.prefix).filter(|name| !name.is_ephemeral())
            else {
                return Ok(());
            };
            if name.namespace.is_empty()
                && !name.belongs_to(&view.namespace)
                && !is_bookkeeping(&name)
            {
                inventory.others.push(name.clone());
            }
            if [DEFINITIONS, VOLUMES].contains(&name.resource.as_str()) {
                inventory.objects.insert(name, write.handle(revision));
            } else if name.belongs_to(&view.namespace) {
                own.push((name, write.handle(revision)));
            }
            Ok(())
        })?;
        let mut own = own.into_iter();
        while own.len() > 0 {
            let batch = Vec::from_iter(own.by_ref().take(LARGE_VALUE_BATCH));
            let values = source.load(batch.iter().map(|(_, stored)| stored))?;
            for ((name, stored), value) in batch.into_iter().zip(values) {
                inventory.add(name, stored, &value, view)?;
            }
        }
        let Inventory { objects, needed, derived, others, left_out, problems, .. } = &mut inventory;
        others.retain(|name| !needed.contains(name));
        left_out.extend(derived.iter().filter(|name| objects.contains_key(name)).cloned());
        objects.retain(|name, _| {
            name.belongs_to(&view.namespace) && !derived.contains(name) || needed.contains(name)
        });
        if objects.is_empty() && problems.is_empty() {
            return Err(failure(format!(
                "revision {revision} has no namespace {}. `bramble registry deleted` shows the --at that has a deleted one",
                view.namespace
            )));
        }
        Ok(inventory)
    }

    /// Adds one of the namespace's own objects.
    fn add(
        &mut self,
        name: Name,
        stored: Stored,
        value: &[u8],
        view: &View,
    ) -> Result<(), CommandError> {
        let contents = Contents::read(&name, value, view);
        check_is_shown(&contents)?;
        match decoded(&name, contents) {
            Err(exit) => self.problems.push(exit.to_string()),
            Ok(object) if is_left_out(&name, &object) => _ = self.left_out.insert(name),
            Ok(object) => {
                self.note_references(&name, &object);
                self.objects.insert(name, stored);
            }
        }
        Ok(())
    }

    fn note_references(&mut self, name: &Name, object: &Value) {
        match name.resource.as_str() {
            "namespaces" => self.is_terminating = is_terminating(object),
            "persistentvolumeclaims" => {
                _ = self
                    .needed
                    .insert(Name::cluster_wide(VOLUMES, text(&object["spec"]["volumeName"])))
            }
            "services" if object["spec"]["selector"].is_object() => {
                _ = self.derived.insert(Name { resource: "endpoints".into(), ..name.clone() })
            }
            custom if custom.contains('.') => {
                _ = self.needed.insert(Name::cluster_wide(DEFINITIONS, custom))
            }
            _ => {}
        }
    }

    fn check_is_complete(&self) -> Result<(), CommandError> {
        if self.is_terminating {
            print_warnings(&[
                "the namespace was already being deleted, so objects may be missing. Use an earlier --at".to_owned()
            ]);
        }
        print_warnings(&self.problems);
        match self.problems.len() {
            0 => Ok(()),
            count => Err(failure(format!(
                "the export lacks {}. Encrypted ones need --show-secrets beside an API server, or `bramble undo`",
                counted(count, "object")
            ))),
        }
    }
}

/// The manifest that lets a retained volume bind to its restored claim. `None` for a shared object
/// that needs no change.
fn rebound(name: &Name, current: &KeyValue, view: &View) -> Result<Option<Value>, CommandError> {
    let awaits_claim = |volume: Value| {
        volume["spec"]["claimRef"]["namespace"] == view.namespace && is_released(&volume)
    };
    if name.resource != VOLUMES || !view.decode(name, &current.value).is_ok_and(awaits_claim) {
        return Ok(None);
    }
    let mut volume = exported(name, Contents::read(name, &current.value, view))?;
    // A null removes the old claim's UID. The version makes a second `apply` of this manifest fail,
    // which would unbind the new claim.
    let changes = [
        ("/spec/claimRef", "uid", Value::Null),
        ("/metadata", "resourceVersion", json!(current.mod_revision.to_string())),
    ];
    for (parent, field, value) in changes {
        if let Some(Value::Object(fields)) = volume.pointer_mut(parent) {
            fields.insert(field.to_owned(), value);
        }
    }
    Ok(Some(volume))
}

fn cluster_uid(source: &mut KeySource, view: &View) -> Result<Option<Value>, CommandError> {
    let name = system_namespace();
    let Some(kv) = source.get(&name.key(&view.prefix), 0)?.kvs.pop() else { return Ok(None) };
    Ok(Some(object_to_compare(&name, &kv, view)?["metadata"]["uid"].clone()))
}

/// The object in `kv`, or null for a value that is none. Fails for an unreadable one, on which the
/// fate of a volume depends.
fn object_to_compare(name: &Name, kv: &KeyValue, view: &View) -> Result<Value, CommandError> {
    match view.decode(name, &kv.value) {
        Err(Undecodable::Wrapped(cause)) => Err(failure(format!(
            "cannot compare the backup with the running store, because {name} is unreadable ({cause}). \
             Run this with sudo beside an API server, or name only --backup"
        ))),
        decoded => Ok(decoded.unwrap_or_default()),
    }
}

/// The advice that an object calls for. `is_compared` says whether it is known if the object still
/// `exists`.
fn note(name: &Name, is_compared: bool, exists: bool) -> Option<&'static str> {
    match name.resource.as_str() {
        "persistentvolumeclaims" => Some(
            "The files in volumes are not in an export. `sudo bramble undo` returns a claim with its last saved ones.",
        ),
        DEFINITIONS | VOLUMES if !is_compared => Some(
            "The export replaces any later versions of its definitions and volumes, and rebinds no Released volume. To avoid both, \
             export a backup with the cluster's --endpoints.",
        ),
        DEFINITIONS if !exists => Some(
            "If kubectl finds no match for a kind, its definition was not ready yet: run the command again.",
        ),
        _ => None,
    }
}
