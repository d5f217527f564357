//! Orders the writes of an undo.
//!
//! An object follows all that it needs, and a dependent follows its owner directly. Both are then in the Raft log before an operator
//! can see the owner, and create another password or an empty volume.
//!
//! The garbage collector remembers the UIDs of deleted owners, even after they return. It deletes their dependents whenever it
//! examines them, which it does if it sees a reference to one before it sees the dependent itself. So a dependent's own dependents
//! wait for the next stage. A claim does not, because its StatefulSet would create an empty one meanwhile.

use std::collections::BTreeMap;

use super::super::export::rank;
use super::super::names::{CLAIMS, DEFINITIONS, Name};
use super::admission::{Candidate, Need};

/// The longest chain of objects that need each other. A longer one is taken for a cycle.
const MAX_DEPTH: u8 = 16;
/// The stage of most objects. Only definitions and allocations precede it.
pub const MAIN_STAGE: u8 = 1;
/// The resources that can make the API server refuse other objects, among them the Pods that would answer for them.
const GATES: [&str; 4] =
    ["mutatingwebhookconfigurations", "validatingwebhookconfigurations", "validatingadmissionpolicybindings", "apiservices"];

/// An object's place among the writes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// A stage begins once the previous one is committed, and Kubernetes has had time to see it.
    pub stage: u8,
    /// Any of the others may own such an object.
    is_opaque: bool,
    /// An operator finds the built-in objects in place.
    is_custom: bool,
    rank: Option<usize>,
    /// The index of the object, or of the one that it follows.
    family: usize,
    depth: u8,
}

/// The place of each candidate, except those that depend on a cycle.
pub fn places<'c>(candidates: &BTreeMap<&'c Name, Candidate<'c>>) -> BTreeMap<&'c Name, Place> {
    let mut places = BTreeMap::new();
    for _ in 0..MAX_DEPTH {
        for (index, (name, candidate)) in candidates.iter().enumerate() {
            if !places.contains_key(name)
                && let Some(place) = place(name, candidate, index, candidates, &places)
            {
                places.insert(*name, place);
            }
        }
    }
    places
}

pub fn has_owner(candidate: &Candidate<'_>) -> bool {
    candidate.needs.iter().any(|(_, need)| *need == Need::Owner)
}

/// Returns `None` until all that precedes the object has its place.
fn place(
    name: &Name,
    candidate: &Candidate<'_>,
    index: usize,
    candidates: &BTreeMap<&Name, Candidate<'_>>,
    places: &BTreeMap<&Name, Place>,
) -> Option<Place> {
    let stage = match name.resource.as_str() {
        DEFINITIONS => 0,
        resource if GATES.contains(&resource) => MAIN_STAGE + 1,
        _ => MAIN_STAGE,
    };
    let family = if has_owner(candidate) { 0 } else { index };
    let is_custom = name.definition().is_some();
    let mut place = Place { stage, is_opaque: candidate.is_opaque, is_custom, rank: rank(&name.resource), family, depth: 0 };
    for (needed, need) in candidate.needs.iter().filter(|(_, need)| *need != Need::Companion) {
        let Some(predecessor) = candidates.get(needed) else { continue };
        let before = *places.get(needed).filter(|before| before.depth < MAX_DEPTH)?;
        let waits = *need == Need::Owner && has_owner(predecessor) && name.resource != CLAIMS;
        place = place.max(Place { stage: before.stage + u8::from(waits), depth: before.depth + 1, ..before });
    }
    Some(place)
}
