//! Reads the keys of a snapshot and their history, without restoring it.
//!
//! A snapshot stores its rows in revision order, so each query is a scan. Callers remember the
//! [`Location`] of a value instead of the value, which keeps their memory use independent of the
//! size of the values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::input::Backup;
use super::schema::{self, corrupt};
use super::{Progress, import};
use crate::bbolt::Database;
use crate::error::Fault;
use crate::mvcc::RowFields;
use crate::pb::mvccpb::KeyValue;
use crate::server::{Bootstrap, lease_renewal};

/// A snapshot that is open for reading.
pub struct Keyspace {
    database: Database,
    name: String,
    /// The store's revision when the snapshot was taken.
    pub revision: i64,
    /// The oldest revision that can be read; -1 if the store was never compacted.
    pub compacted: i64,
}

/// The position of a row in the file.
#[derive(Clone, Copy, prost::Message)]
pub struct Location {
    #[prost(uint64, tag = "1")]
    offset: u64,
    #[prost(uint64)]
    length: u64,
}

/// The state that a restore of a backup yields, before any revision bump.
#[derive(Clone, Copy, Debug)]
pub struct Contents {
    pub revision: i64,
    /// Number of live keys.
    pub keys: usize,
}

impl Backup {
    /// k3s's bootstrap data, if the state has any.
    pub fn bootstrap(&self, progress: Progress<'_>) -> Result<Option<Bootstrap>, Fault> {
        let mut live: BTreeMap<String, Option<Bootstrap>> = BTreeMap::new();
        check_rows(&self.database, progress, &mut |row| {
            if let Some(data) = Bootstrap::parse(row.key, row.value, row.mod_revision) {
                live.insert(data.key.clone(), (!row.is_tombstone()).then_some(data));
            }
        })?;
        Ok(live.into_values().flatten().max())
    }

    /// Returns the keys that exist in the state, and whose value `is_wanted`.
    pub fn find_keys(
        &self,
        progress: Progress<'_>,
        is_wanted: &dyn Fn(&str, &[u8]) -> bool,
    ) -> Result<BTreeSet<String>, Fault> {
        let mut found = BTreeSet::new();
        check_rows(&self.database, progress, &mut |row| {
            let key = String::from_utf8_lossy(row.key);
            found.remove(&*key);
            if !row.is_tombstone() && is_wanted(&key, row.value) {
                found.insert(key.into_owned());
            }
        })?;
        Ok(found)
    }

    /// Checks every row, and counts the keys. Also returns the Unix time at which Kubernetes last
    /// renewed a Lease.
    pub fn contents(&self, progress: Progress<'_>) -> Result<(Contents, Option<Duration>), Fault> {
        let mut live: BTreeSet<Box<[u8]>> = BTreeSet::new();
        let mut last_renewal = None;
        let revision = check_rows(&self.database, progress, &mut |row| {
            _ = if row.is_tombstone() { live.remove(row.key) } else { live.insert(row.key.into()) };
            last_renewal = last_renewal.max(lease_renewal(row));
        })?;
        Ok((Contents { revision, keys: live.len() }, last_renewal))
    }
}

/// Checks and visits every row, and returns the store's revision.
pub fn check_rows(
    database: &Database,
    progress: Progress<'_>,
    visit: &mut dyn FnMut(&RowFields<'_>),
) -> Result<i64, Fault> {
    import::check_supported(database)?;
    let mut revision = schema::compacted(database)?.max(1);
    let mut done = 0;
    database.scan(schema::KEY, &mut |key, value| {
        done += (key.len() + value.len()) as u64;
        progress("Reading", done, database.size());
        let (key, row) = schema::decode_row(key, value)?;
        let main = key.revision.main;
        revision = revision.max(main);
        // An empty row only carries the store's revision.
        if value.is_empty() {
            return Ok(());
        }
        if !row.is_valid(main) || row.is_tombstone() != key.is_tombstone {
            return Err(corrupt(&format!("the key-value at revision {main} is inconsistent")));
        }
        visit(&row);
        Ok(())
    })?;
    Ok(revision)
}

impl Keyspace {
    /// Checks the rows of `backup`. `name` stands for it in errors.
    pub fn of(
        Backup { database, .. }: Backup,
        name: String,
        progress: Progress<'_>,
    ) -> Result<Keyspace, Fault> {
        let revision = check_rows(&database, progress, &mut |_| {})?;
        let compacted = schema::compacted(&database)?;
        Ok(Keyspace { database, name, revision, compacted })
    }

    /// Visits the rows of the keys in `start..end`, in revision order, until `visit` returns false.
    /// As in a watch event, a deletion has version 0.
    pub fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(KeyValue, Location) -> bool,
    ) -> Result<(), Fault> {
        let mut is_stopped = false;
        let result = self.database.scan_with_offsets(schema::KEY, &mut |key, value, offset| {
            let (key, row) = schema::decode_row(key, value)?;
            if !value.is_empty() && (start..end).contains(&row.key) {
                let kv = KeyValue { mod_revision: key.revision.main, ..key_value(&row) };
                is_stopped = !visit(kv, Location { offset, length: value.len() as u64 });
            }
            // Only an error ends a scan early.
            if is_stopped { Err(Fault::new("stopped")) } else { Ok(()) }
        });
        if is_stopped { Ok(()) } else { result.map_err(|fault| unreadable(&self.name, &fault)) }
    }

    /// Reads a put that [`scan`](Keyspace::scan) has visited.
    pub fn read(&self, location: Location) -> Result<KeyValue, Fault> {
        let bytes = self
            .database
            .value_at(location.offset, location.length as usize)
            .map_err(|fault| unreadable(&self.name, &fault))?;
        let changed =
            || unreadable(&self.name, &Fault::new("the file changed while it was being read"));
        RowFields::parse(&bytes).map(|row| key_value(&row)).ok_or_else(changed)
    }
}

fn key_value(row: &RowFields<'_>) -> KeyValue {
    let RowFields { key, create_revision, mod_revision, version, value, lease } = *row;
    KeyValue {
        key: Bytes::copy_from_slice(key),
        create_revision,
        mod_revision,
        version,
        value: Bytes::copy_from_slice(value),
        lease,
    }
}

fn unreadable(name: &str, fault: &Fault) -> Fault {
    Fault::new(format!("cannot read snapshot \"{name}\": {fault}"))
}
