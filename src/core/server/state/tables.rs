//! The replicated tables other than the key space, and their encoding in checkpoints and Raft
//! snapshots.

use prost::Message;

use super::alarm::Alarms;
use super::membership::{Member, Membership};
use crate::auth::{AuthState, StoredAuth};
use crate::backend::{Reader, Table, WriteError, Writer};
use crate::error::Fault;
use crate::lease::{LeaseId, LeaseRecord};
use crate::pb::etcdserverpb::{self as pb, AlarmMember};
use crate::raft::MemberId;

const META_CLUSTER_VERSION: &[u8] = b"cluster_version";
/// The whole auth state, as a [`StoredAuth`]. Absent until auth is first used.
pub(crate) const META_AUTH: &[u8] = b"auth";
/// The version of the checkpoint's tables.
pub(crate) const META_FORMAT: &[u8] = b"format";
/// The format of a checkpoint with auth state. Releases that would ignore that state refuse it.
pub(crate) const FORMAT_WITH_AUTH: u64 = 2;

/// Receives encoded rows as `(table, key, value)`.
pub(crate) type Put<'a> = &'a mut dyn FnMut(Table, &[u8], &[u8]) -> Result<(), WriteError>;

/// The small replicated tables, which are always copied and written whole. A new table belongs
/// here.
///
/// Code that stores or loads this struct names every field, without `..`. A new field therefore
/// does not compile until the checkpoint, the Raft snapshot, backup and restore all handle it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tables {
    pub alarms: Alarms,
    pub auth: AuthState,
    pub membership: Membership,
}

impl Tables {
    /// Encodes every table as rows.
    pub(crate) fn write(&self, put: Put<'_>) -> Result<(), WriteError> {
        let Tables { alarms, auth, membership } = self;
        if auth.is_used() {
            put(Table::Meta, META_AUTH, &auth.to_stored().encode_to_vec())?;
            write_auth_format(put)?;
        }
        for (number, alarm) in (0_u32..).zip(alarms.list()) {
            put(Table::Alarm, &number.to_be_bytes(), &alarm.encode_to_vec())?;
        }
        for member in membership.list() {
            put(
                Table::Member,
                &member.id.0.to_be_bytes(),
                &pb::Member::from(&member).encode_to_vec(),
            )?;
        }
        for removed in membership.removed() {
            put(Table::Member, &removed.0.to_be_bytes(), b"")?;
        }
        membership
            .cluster_version()
            .map_or(Ok(()), |version| put(Table::Meta, META_CLUSTER_VERSION, version.as_bytes()))
    }

    /// Replaces the tables in an existing checkpoint.
    pub(crate) fn overwrite(&self, writer: &mut Writer<'_>) -> Result<(), WriteError> {
        for table in Table::ALL {
            match table {
                Table::Alarm | Table::Member => writer.clear(table)?,
                // These are updated incrementally.
                Table::Lease | Table::Meta | Table::Row => {}
            }
        }
        self.write(&mut |table, key, value| writer.put(table, key, value))
    }

    /// Decodes the rows that [`Tables::write`] produced.
    pub(crate) fn read(reader: &mut Reader) -> Result<Tables, Fault> {
        let cluster_version = reader
            .get(Table::Meta, META_CLUSTER_VERSION)?
            .map(|v| String::from_utf8_lossy(v).into_owned());
        let alarms = rows(reader, Table::Alarm, |_, value| AlarmMember::decode(value).ok())?;
        let members: Vec<Result<Member, MemberId>> = rows(reader, Table::Member, decode_member)?;
        let removed: Vec<MemberId> =
            members.iter().filter_map(|member| member.as_ref().err().copied()).collect();
        let members: Vec<Member> = members.into_iter().filter_map(Result::ok).collect();
        Ok(Tables {
            alarms: Alarms::of(alarms),
            auth: read_auth(reader)?,
            membership: Membership::of(members, removed, cluster_version),
        })
    }
}

/// Marks a checkpoint as having auth state. This must follow the position, which writes the base
/// format.
pub(crate) fn write_auth_format(put: Put<'_>) -> Result<(), WriteError> {
    put(Table::Meta, META_FORMAT, &FORMAT_WITH_AUTH.to_be_bytes())
}

fn read_auth(reader: &mut Reader) -> Result<AuthState, Fault> {
    let Some(encoded) = reader.get(Table::Meta, META_AUTH)? else {
        return Ok(AuthState::default());
    };
    let state = StoredAuth::decode(encoded)
        .or(Err("its auth state cannot be decoded"))
        .and_then(AuthState::from_stored);
    state.map_err(|defect| Fault::corrupt(format!("the checkpoint is corrupt: {defect}")))
}

pub(crate) fn write_lease(record: &LeaseRecord, put: Put<'_>) -> Result<(), WriteError> {
    put(Table::Lease, &record.id.0.to_be_bytes(), &encode_lease(record))
}

pub(crate) fn read_leases(reader: &Reader) -> Result<Vec<LeaseRecord>, Fault> {
    rows(reader, Table::Lease, decode_lease)
}

fn rows<T>(
    reader: &Reader,
    table: Table,
    decode: impl Fn(&[u8], &[u8]) -> Option<T>,
) -> Result<Vec<T>, Fault> {
    let malformed =
        || Fault::corrupt(format!("the checkpoint holds a row of {table:?} that cannot be read"));
    let mut rows = Vec::new();
    reader.scan(table, b"", |key, value| {
        rows.push(decode(key, value).ok_or_else(malformed)?);
        Ok(true)
    })?;
    Ok(rows)
}

/// A member, or the id of one that was removed.
fn decode_member(key: &[u8], value: &[u8]) -> Option<Result<Member, MemberId>> {
    let id = MemberId(u64::from_be_bytes(key.try_into().ok()?));
    if value.is_empty() {
        return Some(Err(id));
    }
    Some(Ok(Member::from(pb::Member::decode(value).ok()?)))
        .filter(|member| member.as_ref().is_ok_and(|member| member.id == id))
}

/// Granted seconds, and remaining seconds or -1.
fn encode_lease(record: &LeaseRecord) -> [u8; 16] {
    let mut value = [0; 16];
    value[..8].copy_from_slice(&record.ttl_secs.to_be_bytes());
    value[8..].copy_from_slice(&record.remaining_secs.unwrap_or(-1).to_be_bytes());
    value
}

fn decode_lease(key: &[u8], value: &[u8]) -> Option<LeaseRecord> {
    let id = LeaseId(i64::from_be_bytes(key.try_into().ok()?));
    let (ttl, remaining) = value.split_first_chunk::<8>()?;
    let remaining = i64::from_be_bytes(remaining.try_into().ok()?);
    Some(LeaseRecord {
        id,
        ttl_secs: i64::from_be_bytes(*ttl),
        remaining_secs: (remaining >= 0).then_some(remaining),
    })
}
