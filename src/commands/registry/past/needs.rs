//! Decides which values an undo copies to its temporary file. This module does no I/O.
//!
//! A copy is needed where a value is in no other place that the undo can still read, or may soon be
//! compacted. The other values stay on the server until a plan asks for one.

use std::collections::BTreeSet;

use super::super::lifecycle::{helm_record, is_bookkeeping};
use super::super::names::{CLAIMS, DEFINITIONS, NAMESPACES, Name, VOLUMES};
use super::versions::{Version, Versions};

/// The resources of which a plan reads every object, for their addresses and their files.
const SURVEYED: [&str; 3] = ["services", CLAIMS, VOLUMES];

/// The existing objects that may yet join a mistake.
#[derive(Default)]
pub struct Exposure {
    /// The deletion can reach any object.
    pub is_unlimited: bool,
    /// The empty one stands for the cluster-wide objects.
    pub namespaces: BTreeSet<String>,
}

impl Exposure {
    pub fn contains(&self, name: &Name) -> bool {
        (self.is_unlimited || self.namespaces.contains(&name.namespace)) && !is_bookkeeping(name)
    }
}

/// Selects the objects whose values are copied from the server.
pub fn from_server<'v>(
    versions: &'v Versions,
    exposure: &'v Exposure,
) -> impl Fn(&Name, &[Version]) -> bool + 'v {
    let terminating = |resource| {
        let existing = versions.existing(resource);
        let marked = existing.filter(|(_, put)| put.value.may_be_terminating);
        BTreeSet::from_iter(marked.map(|(name, _)| &name.name))
    };
    let namespaces = terminating(NAMESPACES);
    let definitions = terminating(DEFINITIONS);
    move |name, writes| {
        let is_exposed = exposure.contains(name)
            || namespaces.contains(&name.namespace)
            || definitions.contains(&name.resource);
        is_exposed
            || SURVEYED.contains(&name.resource.as_str())
            || may_have_deletion(versions, name, writes)
    }
}

/// False if the object with these writes has certainly never been deleted, nor begun to be.
pub fn may_have_deletion(versions: &Versions, name: &Name, writes: &[Version]) -> bool {
    !versions.is_undisturbed(writes) || helm_record(name).is_some()
}

/// Whether to copy the values of `name` that only a backup has, even if it was never deleted. A plan
/// compares the objects beside the deleted ones with their earlier values.
pub fn from_backup(name: &Name) -> bool {
    !is_bookkeeping(name) || helm_record(name).is_some()
}
