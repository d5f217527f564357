//! Orders the writes of an undo.
//!
//! An object follows all that it needs, and a dependent follows its owner directly. Both are then
//! in the Raft log before an operator can see the owner, and create another password or an empty
//! volume.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::super::export::rank;
use super::super::names::Name;
use super::admission::{Need, UndoCandidate};
use super::cluster::Cluster;
use super::gitops::MANAGERS;
use super::workloads::is_served;

/// The longest chain of objects that need each other. A longer one is taken for a cycle.
const MAX_DEPTH: u8 = 16;
/// The resources that can make the API server refuse other objects, among them the Pods that would
/// answer for them.
const GATES: [&str; 4] = [
    "mutatingwebhookconfigurations",
    "validatingwebhookconfigurations",
    "validatingadmissionpolicybindings",
    "apiservices",
];

/// An object's place among the writes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WritePosition {
    /// The managers come last, because they create whatever is missing. Among them, one that was
    /// deleted later may belong to an earlier one.
    manager: Option<Reverse<i64>>,
    /// It is one of the [`GATES`] whose Service has no Pod yet, or needs such a gate.
    pub awaits_pods: bool,
    is_gate: bool,
    /// Any of the others may own such an object.
    is_opaque: bool,
    /// An operator finds the built-in objects in place.
    is_custom: bool,
    rank: Option<usize>,
    /// The index of the object, or of the one that it follows.
    family: usize,
    depth: u8,
}

pub fn is_gate(name: &Name) -> bool {
    GATES.contains(&name.resource.as_str())
}

/// The place of each candidate, except those that depend on a cycle.
pub fn places<'c>(
    cluster: &Cluster<'_>,
    candidates: &BTreeMap<&'c Name, UndoCandidate<'c>>,
) -> BTreeMap<&'c Name, WritePosition> {
    let mut places = BTreeMap::new();
    for _ in 0..MAX_DEPTH {
        if places.len() == candidates.len() {
            break;
        }
        for (index, (name, candidate)) in candidates.iter().enumerate() {
            if !places.contains_key(name)
                && let Some(place) = place(cluster, name, candidate, index, candidates, &places)
            {
                places.insert(*name, place);
            }
        }
    }
    places
}

/// Returns `None` until all that precedes the object has its place.
fn place(
    cluster: &Cluster<'_>,
    name: &Name,
    candidate: &UndoCandidate<'_>,
    index: usize,
    candidates: &BTreeMap<&Name, UndoCandidate<'_>>,
    places: &BTreeMap<&Name, WritePosition>,
) -> Option<WritePosition> {
    let has_owner = candidate.needs.iter().any(|(_, need)| *need == Need::Owner);
    let lacks_pod = |(needed, _): &(&Name, Need)| {
        let has_pod = |service| is_served(cluster, &needed.namespace, &service, &[]);
        needed.resource == "services" && !cluster.current(needed).is_some_and(has_pod)
    };
    let mut place = WritePosition {
        manager: MANAGERS.contains(&&*name.resource).then_some(Reverse(candidate.put.until)),
        awaits_pods: is_gate(name) && candidate.needs.iter().any(lacks_pod),
        is_gate: is_gate(name),
        is_opaque: candidate.is_opaque,
        is_custom: name.definition().is_some(),
        rank: rank(&name.resource),
        family: if has_owner { 0 } else { index },
        depth: 0,
    };
    for (needed, _) in candidate
        .needs
        .iter()
        .filter(|(needed, need)| *need != Need::Companion && candidates.contains_key(needed))
    {
        let before = *places.get(needed).filter(|before| before.depth < MAX_DEPTH)?;
        place = place.max(WritePosition { depth: before.depth + 1, ..before });
    }
    Some(place)
}
