//! Merges the writes that several sources have of each object. This module does no I/O.
//!
//! Each source is one *pass*: a chain of backups, or the server's key history. Passes may overlap,
//! and come in any order.

use std::ops::RangeInclusive;

use super::super::names::Name;
use super::name_map::NameMap;
use super::values::Slot;

/// One write to an object.
#[derive(Clone, Debug)]
pub struct Version {
    pub revision: i64,
    /// The revision that created the object; 0 if this write deleted it.
    pub created: i64,
    /// The last revision at which this is known to have been the latest write.
    pub until: i64,
    pub value: Slot,
    /// Set if the unfinished pass has this write.
    successor: Option<Successor>,
}

/// Whether a pass includes the next write to the key of one of its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Successor {
    /// The pass has it too, if there is one.
    Known,
    /// It may have been compacted before it was saved.
    Unknown,
}

/// An object from its creation to its deletion.
#[derive(Clone, Copy)]
pub struct Generation<'v> {
    pub name: &'v Name,
    /// Never empty.
    pub puts: &'v [Version],
    /// The first revision that is known to lack the object. `None` if it still exists.
    pub gone_by: Option<i64>,
}

impl<'v> Generation<'v> {
    pub fn last(&self) -> &'v Version {
        &self.puts[self.puts.len() - 1]
    }
}

/// The result of [`Versions::add`].
pub struct Added<'v> {
    /// The value from the first source that had the write.
    pub value: &'v Slot,
    pub is_new: bool,
    writes: &'v [Version],
    end: i64,
}

impl Added<'_> {
    /// See [`Versions::is_undisturbed`].
    pub fn is_undisturbed(&self) -> bool {
        is_undisturbed(self.writes, self.end)
    }
}

/// The known writes of all objects.
#[derive(Clone, Default)]
pub struct Versions {
    objects: NameMap<Vec<Version>>,
    /// The revisions whose states are known: disjoint, and in order.
    spans: Vec<RangeInclusive<i64>>,
}

impl Versions {
    /// Adds a write to the unfinished pass, unless it is known already.
    pub fn add(
        &mut self,
        name: Name,
        revision: i64,
        created: i64,
        value: Slot,
        successor: Successor,
    ) -> Added<'_> {
        let end = self.end();
        let versions = self.objects.get_or_insert_with(name, || Vec::with_capacity(1));
        let found = versions.binary_search_by_key(&revision, |version| version.revision);
        let at = found.unwrap_or_else(|at| at);
        if found.is_err() {
            versions
                .insert(at, Version { revision, created, until: revision, value, successor: None });
        }
        versions[at].successor = Some(successor);
        Added { value: &versions[at].value, is_new: found.is_err(), writes: versions, end }
    }

    /// Begins a pass with the state at `revision`.
    pub fn continue_from(&mut self, revision: i64) {
        for version in self.objects.values_mut().flatten() {
            if (version.revision..=version.until).contains(&revision) {
                version.successor = Some(Successor::Known);
            }
        }
    }

    /// Ends a pass that has had the states of `spans`, which are in order.
    pub fn end_pass(&mut self, spans: &[RangeInclusive<i64>]) {
        let end = spans.last().map_or(0, |span| *span.end());
        for versions in self.objects.values_mut() {
            let mut limit = end;
            for version in versions.iter_mut().rev() {
                let Some(successor) = version.successor.take() else { continue };
                if successor == Successor::Unknown {
                    let before_gap =
                        spans.iter().map(|span| *span.end()).find(|last| *last >= version.revision);
                    limit = limit.min(before_gap.unwrap_or(end));
                }
                version.until = version.until.max(limit);
                limit = version.revision - 1;
            }
            // The backups may have writes that a restore has taken back.
            versions.dedup_by(|later, earlier| later.revision <= earlier.until);
        }
        for span in spans {
            let at = self.spans.partition_point(|known| known.start() <= span.start());
            self.spans.insert(at, span.clone());
        }
        self.spans.dedup_by(|later, earlier| {
            let touches = *later.start() <= earlier.end() + 1;
            if touches {
                *earlier = *earlier.start()..=*earlier.end().max(later.end());
            }
            touches
        });
    }

    /// Records that no object was created, deleted or edited in `span`. It has an effect only if
    /// the states at both of its ends are known.
    pub fn close_gap(&mut self, span: &RangeInclusive<i64>) {
        let are_known = [*span.start(), *span.end()].into_iter().all(|end| self.covers(end, end));
        if are_known && !span.is_empty() && !self.covers(*span.start(), *span.end()) {
            self.end_pass(std::slice::from_ref(span));
        }
    }

    /// The oldest known revision, or 0.
    pub fn start(&self) -> i64 {
        self.spans.first().map_or(0, |span| *span.start())
    }

    /// The newest known revision, or 0.
    pub fn end(&self) -> i64 {
        self.spans.last().map_or(0, |span| *span.end())
    }

    /// Whether every state from `first` to `last` is known.
    pub fn covers(&self, first: i64, last: i64) -> bool {
        self.spans.iter().any(|span| span.contains(&first) && span.contains(&last))
    }

    /// The known revisions before and after each span of unknown ones.
    pub fn gaps(&self) -> impl Iterator<Item = (i64, i64)> {
        self.spans.windows(2).map(|pair| (*pair[0].end(), *pair[1].start()))
    }

    /// The names of all objects, existing or not.
    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.objects.iter().map(|(name, _)| name)
    }

    /// The resources of those objects.
    pub fn resources(&self) -> impl Iterator<Item = &str> {
        self.objects.resources()
    }

    /// All objects, each with its writes in order.
    pub fn objects(&self) -> impl Iterator<Item = (&Name, &[Version])> {
        self.objects.iter().map(|(name, versions)| (name, versions.as_slice()))
    }

    /// Whether an object with these writes has existed since the first, and was never terminating.
    pub fn is_undisturbed(&self, writes: &[Version]) -> bool {
        is_undisturbed(writes, self.end())
    }

    /// The names from `first` on that have its resource.
    pub fn names_from(&self, first: Name) -> impl Iterator<Item = &Name> {
        self.objects.resource_from(first).map(|(name, _)| name)
    }

    /// The existing objects of `resource`.
    pub fn existing(&self, resource: &str) -> impl Iterator<Item = (&Name, &Version)> {
        self.objects
            .resource_from(Name::cluster_wide(resource, ""))
            .filter_map(|(name, writes)| Some((name, self.current_among(writes)?)))
    }

    /// The last known put before or at `revision`, unless it is known to have been deleted by then.
    pub fn at(&self, name: &Name, revision: i64) -> Option<&Version> {
        let generation = self
            .generations(name)
            .find(|generation| generation.gone_by.is_none_or(|gone| gone > revision))?;
        generation.puts.iter().rfind(|put| put.revision <= revision)
    }

    /// The object's value at the newest revision, if it exists.
    pub fn current(&self, name: &Name) -> Option<&Version> {
        self.current_among(self.of(name))
    }

    /// The same for the object with these writes.
    pub fn current_among<'v>(&self, writes: &'v [Version]) -> Option<&'v Version> {
        last_put(writes).filter(|put| put.until >= self.end())
    }

    /// The object's last known value, even if it is deleted.
    pub fn last_put(&self, name: &Name) -> Option<&Version> {
        last_put(self.of(name))
    }

    /// The objects that have had `name`, oldest first.
    pub fn generations<'v>(
        &'v self,
        name: &Name,
    ) -> impl Iterator<Item = Generation<'v>> + use<'v> {
        self.objects.get(name).into_iter().flat_map(move |(name, versions)| {
            versions.chunk_by(|a, b| a.created == b.created).filter(|puts| puts[0].created > 0).map(
                move |puts| {
                    let until = puts[puts.len() - 1].until;
                    let next_span = self.spans.iter().find(|span| *span.end() > until);
                    Generation {
                        name,
                        puts,
                        gone_by: next_span.map(|span| (until + 1).max(*span.start())),
                    }
                },
            )
        })
    }

    fn of(&self, name: &Name) -> &[Version] {
        self.objects.get(name).map_or(&[], |(_, versions)| versions)
    }
}

fn is_undisturbed(writes: &[Version], end: i64) -> bool {
    writes.last().is_some_and(|last| {
        let is_update =
            |put: &Version| put.created == last.created && !put.value.may_be_terminating;
        last.created > 0 && last.until >= end && writes.iter().all(is_update)
    })
}

fn last_put(writes: &[Version]) -> Option<&Version> {
    writes.iter().rfind(|version| version.created > 0)
}

#[cfg(test)]
mod tests {
    use super::Successor::*;
    use super::*;

    #[test]
    fn passes_agree_in_either_order() {
        let name = Name::cluster_wide("namespaces", "shop");
        // The rows of two passes, as revision and creation; then each generation's last revision,
        // and the first without it.
        for (first, second, expected) in [
            (&[(2, 2, Known), (19, 0, Known)][..], &[][..], &[(18, Some(19))][..]),
            (&[(2, 2, Known)], &[], &[(20, Some(30))]),
            (&[(2, 2, Known)], &[(2, 2, Known), (35, 0, Known)], &[(34, Some(35))]),
            (&[(2, 2, Unknown)], &[], &[(14, Some(18))]),
            (&[(2, 2, Unknown), (12, 0, Unknown)], &[], &[(11, Some(12))]),
            (&[(2, 2, Known)], &[(25, 24, Known)], &[(20, Some(30)), (40, None)]),
            (&[(2, 2, Known), (19, 0, Known)], &[(2, 2, Known)], &[(40, None)]),
        ] {
            let mut passes = [(first, vec![10..=14, 18..=20]), (second, vec![30..=35, 36..=40])];
            for _ in 0..2 {
                passes.reverse();
                let mut versions = Versions::default();
                for (rows, spans) in &passes {
                    for &(revision, created, successor) in *rows {
                        versions.add(name.clone(), revision, created, Slot::default(), successor);
                    }
                    versions.end_pass(spans);
                }
                assert_eq!(
                    Vec::from_iter(
                        versions.generations(&name).map(|one| (one.last().until, one.gone_by))
                    ),
                    expected
                );
                assert_eq!(Vec::from_iter(versions.gaps()), [(14, 18), (20, 30)]);
            }
        }
    }
}
