//! A map from the names of objects, in their order.
//!
//! It has a level for each part of a name. In a single `BTreeMap`, nearly every comparison would
//! begin with an equal resource and an equal namespace.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use super::super::names::Name;

/// The values by resource, namespace and name.
#[derive(Clone)]
pub struct NameMap<V>(BTreeMap<String, BTreeMap<String, BTreeMap<InNamespace, V>>>);

/// A name that is compared only with others of its resource and namespace.
#[derive(Clone, PartialEq, Eq)]
struct InNamespace(Name);

impl Ord for InNamespace {
    fn cmp(&self, other: &InNamespace) -> Ordering {
        self.0.name.cmp(&other.0.name)
    }
}

impl PartialOrd for InNamespace {
    fn partial_cmp(&self, other: &InNamespace) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Borrow<str> for InNamespace {
    fn borrow(&self) -> &str {
        &self.0.name
    }
}

impl<V> Default for NameMap<V> {
    fn default() -> NameMap<V> {
        NameMap(BTreeMap::new())
    }
}

impl<V> NameMap<V> {
    /// The map's own copy of `name`, and its value.
    pub fn get(&self, name: &Name) -> Option<(&Name, &V)> {
        let names = self.0.get(&name.resource)?.get(&name.namespace)?;
        names.get_key_value(name.name.as_str()).map(|(name, value)| (&name.0, value))
    }

    pub fn get_or_insert_with(&mut self, name: Name, new: impl FnOnce() -> V) -> &mut V {
        let namespaces = self.0.entry(name.resource.clone()).or_default();
        let names = namespaces.entry(name.namespace.clone()).or_default();
        names.entry(InNamespace(name)).or_insert_with(new)
    }

    pub fn resources(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Name, &V)> {
        self.0.values().flat_map(BTreeMap::values).flatten().map(|(name, value)| (&name.0, value))
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.values_mut().flat_map(BTreeMap::values_mut).flat_map(BTreeMap::values_mut)
    }

    /// The entries from `first` on that have its resource.
    pub fn resource_from(&self, first: Name) -> impl Iterator<Item = (&Name, &V)> {
        let from = (Included(first.namespace.as_str()), Unbounded);
        let namespaces = self.0.get(&first.resource);
        let later = namespaces.map(|all| all.range::<str, _>(from));
        let entries = later.into_iter().flatten().flat_map(move |(namespace, names)| {
            let name = if *namespace == first.namespace { first.name.as_str() } else { "" };
            names.range::<str, _>((Included(name), Unbounded))
        });
        entries.map(|(name, value)| (&name.0, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_in_the_order_of_names() {
        let parts = ["b", "", "a", "ab"];
        let name = |n: usize| Name::new(parts[n % 4], parts[n / 4 % 4], parts[n / 16]);
        let mut map = NameMap::default();
        let mut model = BTreeMap::new();
        for n in (0..64).filter(|n| n % 3 > 0) {
            map.get_or_insert_with(name(n), || n);
            model.insert(name(n), n);
        }
        assert!(map.iter().eq(&model));
        for first in (0..64).map(name) {
            assert_eq!(map.get(&first), model.get_key_value(&first));
            let expected =
                model.range(&first..).filter(|(name, _)| name.resource == first.resource);
            assert!(map.resource_from(first.clone()).eq(expected), "{first:?}");
        }
    }
}
