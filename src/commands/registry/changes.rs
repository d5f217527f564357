//! Computes the net change of each object, in name order, without keeping any value in memory.

use std::collections::BTreeMap;

use bramble_core::backup::Location;
use bramble_core::pb::mvccpb::KeyValue;
use prost::Message;

use super::View;
use super::names::Name;
use super::replay::Until;
use super::source::{KeySource, Keys, Stored, Write, index, scan};
use crate::frontend::spool::Sorter;
use crate::terminal::{CommandError, failure};

/// The objects that have changed, in name order.
pub(super) type Changes<'a> = Box<dyn Iterator<Item = (Name, ObjectChange)> + 'a>;

/// The net change of one object. The arrays hold the state before and after.
#[derive(Debug, Default)]
pub(super) struct ObjectChange {
    /// The number of puts and deletes.
    pub writes: u64,
    /// The total size of the written values.
    pub bytes: u64,
    exists: [bool; 2],
    pub values: [Option<Stored>; 2],
}

impl ObjectChange {
    /// Accounts for one write, which leaves the key at `version` with a value of `bytes`.
    pub(super) fn add(&mut self, version: i64, bytes: u64) {
        if self.writes == 0 {
            // Every write but a creation implies that the key existed.
            self.exists[0] = version != 1;
        }
        self.writes += 1;
        self.bytes += bytes;
        self.exists[1] = version > 0;
    }

    /// The net effect. `passed` means that the object was created and deleted again.
    pub(super) fn kind(&self) -> &'static str {
        match self.exists {
            [false, true] => "created",
            [true, true] => "changed",
            [true, false] => "deleted",
            [false, false] => "passed",
        }
    }
}

/// A write without its value.
#[derive(Message)]
struct Entry {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    /// Whether the write belongs to the state before the change.
    #[prost(bool)]
    is_old: bool,
    #[prost(int64)]
    version: i64,
    /// The size of the value.
    #[prost(uint64)]
    bytes: u64,
    #[prost(int64)]
    create_revision: i64,
    #[prost(int64)]
    mod_revision: i64,
    #[prost(message)]
    location: Option<Location>,
}

impl Entry {
    /// A handle to the value of a put, which must still be the key's value at `revision`.
    fn into_value(self, revision: i64) -> Option<Stored> {
        (self.version > 0).then(|| {
            self.location.map_or(Stored::OnServer { key: self.key, revision }, Stored::InFile)
        })
    }
}

/// The writes to the objects of a view, grouped by object.
struct Entries<'a> {
    view: &'a View,
    sorter: Sorter<'a, Entry, Name>,
}

impl<'a> Entries<'a> {
    fn new(view: &'a View) -> Entries<'a> {
        Entries {
            view,
            sorter: Sorter::by_key(|entry: &Entry| view.name(&entry.key).expect("checked by push")),
        }
    }

    fn push(&mut self, write: &Write, is_old: bool) {
        let KeyValue { ref key, ref value, version, create_revision, mod_revision, .. } = write.kv;
        if self.view.name(key).is_some() {
            let bytes = value.len() as u64;
            let location = write.location;
            self.sorter.push(Entry {
                key: key.to_vec(),
                is_old,
                version,
                bytes,
                create_revision,
                mod_revision,
                location,
            });
        }
    }

    /// Calls `sum` for each object. It must consume the object's entries, which are in the order of
    /// their insertion.
    fn into_changes(
        self,
        sum: impl Fn(&mut dyn Iterator<Item = Entry>) -> ObjectChange + 'a,
    ) -> Changes<'a> {
        let mut sorted = self.sorter.into_sorted().peekable();
        let changes = std::iter::from_fn(move || {
            let (name, first) = sorted.next()?;
            let rest = std::iter::from_fn(|| {
                sorted.next_if(|(next, _)| *next == name).map(|(_, entry)| entry)
            });
            let change = sum(&mut std::iter::once(first).chain(rest));
            Some((name, change))
        });
        Box::new(changes.filter(|(_, change)| change.writes > 0))
    }
}

/// Sums the writes after revision `from`, up to and including `to`. The old values are found only
/// if `with_values` is set.
pub(super) fn sum_writes<'a>(
    source: &mut KeySource,
    view: &'a View,
    from: i64,
    to: i64,
    with_values: bool,
) -> Result<Changes<'a>, CommandError> {
    if from > to {
        return Err(failure(format!("revision {from} is later than revision {to}"))
            .hint("name the earlier one first"));
    }
    if from == to {
        return Ok(Box::new(std::iter::empty()));
    }
    let keys = Keys::under(&view.path);
    let mut entries = Entries::new(view);
    let mut push = |write: Write| {
        entries.push(&write, write.kv.mod_revision <= from);
        Ok(())
    };
    let mut oldest = from;
    match source {
        KeySource::Backup(keyspace) if with_values => scan(keyspace, &keys, from, &mut push)?,
        // The writes of the compacted revision are retained, but not the values that they replaced.
        KeySource::Server(server) if with_values => {
            oldest += i64::from(server.is_compacted(&view.path, from)?)
        }
        _ => {}
    }
    source.replay(&keys, from + 1, Until::Revision(to), false, &mut push)?;
    Ok(entries.into_changes(move |entries| sum_history(entries, oldest, to)))
}

/// Sums one object's writes up to revision `last`. A server has its values from revision `oldest`
/// on.
fn sum_history(entries: &mut dyn Iterator<Item = Entry>, oldest: i64, last: i64) -> ObjectChange {
    let mut change = ObjectChange::default();
    // Several keys can have the same name, such as `minions/a` and `nodes/a`.
    let mut old_values = BTreeMap::new();
    for entry in entries {
        if entry.is_old {
            old_values.insert(entry.key.clone(), entry.into_value(oldest));
            continue;
        }
        change.add(entry.version, entry.bytes);
        if change.writes == 1 && change.exists[0] {
            let revision = entry.mod_revision - 1;
            change.values[0] = match entry.location {
                Some(_) => old_values.remove(&entry.key).flatten(),
                None => (revision >= oldest)
                    .then(|| Stored::OnServer { key: entry.key.clone(), revision }),
            };
        }
        change.values[1] = entry.into_value(last);
    }
    change
}

/// Compares the values in two stores, each at a revision (0: the latest). At least one must be a
/// backup.
pub(super) fn compare_states<'a>(
    sides: [(&mut KeySource, i64); 2],
    view: &'a View,
) -> Result<Changes<'a>, CommandError> {
    let (is_backup_old, backup, backup_revision, (other, revision)) = match sides {
        [(KeySource::Backup(backup), revision), other] => (true, backup, revision, other),
        [other, (KeySource::Backup(backup), revision)] => (false, backup, revision, other),
        _ => unreachable!("two revisions of a server are compared by their history"),
    };
    let keys = Keys::under(&view.path);
    let read = |location| backup.read(location).map(|kv| Write::in_file(kv, location));
    let mut saved_keys = index(backup, &keys, backup_revision)?.peekable();
    let revision = if revision > 0 { revision } else { other.revision(&view.path)? };
    let mut entries = Entries::new(view);
    // A merge join: both sides are in key order.
    other.list(&keys, revision, &mut |write| {
        while let Some((_, location)) = saved_keys.next_if(|(key, _)| key[..] <= write.kv.key[..]) {
            let saved = read(location)?;
            if saved.kv.key == write.kv.key && saved.kv.value == write.kv.value {
                return Ok(());
            }
            entries.push(&saved, is_backup_old);
        }
        entries.push(&write, !is_backup_old);
        Ok(())
    })?;
    for (_, location) in saved_keys {
        entries.push(&read(location)?, is_backup_old);
    }
    Ok(entries.into_changes(move |entries| sum_states(entries, revision)))
}

/// The change between one object's two states, of which a server's is that of `revision`. The
/// history between them is unknown, so `writes` is the smallest number that explains the key's
/// versions, and `bytes` is the size of the new value.
fn sum_states(entries: &mut dyn Iterator<Item = Entry>, revision: i64) -> ObjectChange {
    let mut states = [None, None];
    for entry in entries {
        let side = usize::from(!entry.is_old);
        states[side] = Some(entry);
    }
    let writes = match &states {
        [Some(old), Some(new)] if old.create_revision == new.create_revision => {
            old.version.abs_diff(new.version).max(1)
        }
        [old, new] => {
            u64::from(old.is_some()) + new.as_ref().map_or(0, |new| new.version.unsigned_abs())
        }
    };
    let bytes = states[1].as_ref().map_or(0, |new| new.bytes);
    let exists = states.each_ref().map(Option::is_some);
    ObjectChange { writes, bytes, exists, values: states.map(|state| state?.into_value(revision)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_sum_to_one_change() {
        let cases: [(&[i64], &str, u64); 5] = [
            (&[1, 2, 3], "created", 3),
            (&[7], "changed", 1),
            (&[4, 0], "deleted", 2),
            (&[1, 0], "passed", 2),
            (&[0, 1], "changed", 2),
        ];
        for (versions, kind, writes) in cases {
            let mut change = ObjectChange::default();
            for version in versions {
                change.add(*version, 2);
            }
            assert_eq!(
                (change.kind(), change.writes, change.bytes),
                (kind, writes, 2 * writes),
                "{versions:?}"
            );
        }
    }
}
