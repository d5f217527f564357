//! Copies the contents of etcd's database into the first checkpoint of a new cluster.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

use super::Progress;
use super::schema::{self, RevisionKey, corrupt};
use crate::bbolt::Database;
use crate::error::Fault;
use crate::lease::{LeaseRecord, MAX_TTL_SECS};
use crate::mvcc::{Revision, RowFields, encode_row};
use crate::pb::etcdserverpb::{AlarmMember, AlarmType};
use crate::plural::counted;
use crate::server::offline::{CheckpointBuilder, InitialState};
use crate::server::{Alarms, Member, Membership, Tables};

/// The newest storage version whose buckets are known, as major and minor.
const NEWEST_VERSION: [u32; 2] = [3, 7];

/// The result of an import, apart from the rows.
pub struct Imported {
    pub state: InitialState,
    /// One sentence for each part of the database that was not carried over.
    pub warnings: Vec<String>,
}

/// Writes the rows of `database` to `checkpoint`, and returns the rest of the state for a cluster
/// of `members`.
pub fn import(
    database: &Database,
    members: Vec<Member>,
    checkpoint: &mut CheckpointBuilder,
    progress: Progress<'_>,
) -> Result<Imported, Fault> {
    let Imported { mut state, mut warnings } =
        import_member(database, Membership::of(members, [], None), checkpoint, progress)?;
    // Alarms name members of the old cluster and would block writes to the new one.
    let alarms: BTreeSet<_> =
        std::mem::take(&mut state.tables.alarms).list().iter().map(AlarmMember::alarm).collect();
    let describe = |alarm: &AlarmType| {
        format!(
            "the snapshot was taken during a {} alarm, which is not restored",
            alarm.as_str_name()
        )
    };
    warnings.splice(..0, alarms.iter().map(describe));
    Ok(Imported { state, warnings })
}

/// Like [`import`], for a member that stays in its cluster and therefore keeps the alarms.
pub fn import_member(
    database: &Database,
    membership: Membership,
    checkpoint: &mut CheckpointBuilder,
    progress: Progress<'_>,
) -> Result<Imported, Fault> {
    check_supported(database)?;
    let mut warnings = Vec::new();
    let leases = read_leases(database)?;
    let rows = copy_rows(database, &leases, checkpoint, progress)?;
    if rows.detached > 0 {
        warnings.push(format!(
            "restoring {} without a lease, which the snapshot lacks",
            counted(rows.detached, "key")
        ));
    }
    // Loading the checkpoint completes a compaction that etcd had only scheduled.
    let compacted = schema::compacted(database)?;
    let tables =
        Tables { alarms: read_alarms(database)?, auth: super::auth::read(database)?, membership };
    let revision = rows.last_main.max(compacted).max(1);
    Ok(Imported { state: InitialState { revision, compacted, leases, tables }, warnings })
}

/// Fails for a database of a newer etcd, whose buckets may mean something else.
pub fn check_supported(database: &Database) -> Result<(), Fault> {
    if let Some([major, minor, _]) = schema::storage_version(database)?
        && [major, minor] > NEWEST_VERSION
    {
        return Err(Fault::new(format!(
            "it has storage version {major}.{minor}, and this release reads etcd 3.4 to 3.7"
        )));
    }
    Ok(())
}

pub fn read_alarms(database: &Database) -> Result<Alarms, Fault> {
    let mut alarms = Vec::new();
    database.scan(schema::ALARM, &mut |key, _| {
        alarms.push(AlarmMember::decode(key).map_err(|_| corrupt("an alarm cannot be decoded"))?);
        Ok(())
    })?;
    Ok(Alarms::of(alarms))
}

pub fn read_leases(database: &Database) -> Result<Vec<LeaseRecord>, Fault> {
    let mut leases = Vec::new();
    database.scan(schema::LEASE, &mut |key, value| {
        let is_valid = |lease: &schema::Lease| {
            lease.id != 0 && key == lease.id.to_be_bytes() && lease.ttl <= MAX_TTL_SECS
        };
        let lease = schema::Lease::decode(value)
            .ok()
            .filter(is_valid)
            .ok_or_else(|| corrupt("a lease is malformed"))?;
        leases.push(lease.record());
        Ok(())
    })?;
    Ok(leases)
}

struct CopiedRows {
    /// Main revision of the last row; 0 if there is none.
    last_main: i64,
    /// Number of live keys whose lease does not exist.
    detached: usize,
}

fn copy_rows(
    database: &Database,
    leases: &[LeaseRecord],
    checkpoint: &mut CheckpointBuilder,
    progress: Progress<'_>,
) -> Result<CopiedRows, Fault> {
    let leases: BTreeSet<i64> = leases.iter().map(|lease| lease.id.0).collect();
    // Keys whose newest row so far refers to a missing lease. Usually a later tombstone removes
    // them again.
    let mut orphans: BTreeMap<Vec<u8>, Revision> = BTreeMap::new();
    let mut last = Revision::default();
    let mut done = 0;
    database.scan(schema::KEY, &mut |key, value| {
        done += (key.len() + value.len()) as u64;
        progress("Restoring", done, database.size());
        let (RevisionKey { revision, is_tombstone }, row) = schema::decode_row(key, value)?;
        let is_in_order = std::mem::replace(&mut last, revision) < revision && revision.main > 0;
        if value.is_empty() && is_in_order {
            // An empty row only carries the store's revision.
            return Ok(());
        }
        if !is_in_order || !row.is_valid(revision.main) || row.is_tombstone() != is_tombstone {
            return Err(corrupt(&format!(
                "the key-value at revision {} is inconsistent",
                revision.main
            )));
        }
        if row.lease != 0 && !leases.contains(&row.lease) {
            orphans.insert(row.key.to_vec(), revision);
        } else {
            orphans.remove(row.key);
        }
        // Encoded again, because the store relies on the order of the fields.
        checkpoint.append_row(revision, &row)
    })?;
    // etcd keeps such keys forever. The store requires every lease to exist, so it keeps them
    // without one.
    for revision in orphans.values() {
        checkpoint.rewrite_row(*revision, |row| encode_row(&RowFields { lease: 0, ..row }))?;
    }
    Ok(CopiedRows { last_main: last.main, detached: orphans.len() })
}
