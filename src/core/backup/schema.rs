//! The buckets of etcd's database, versions 3.4 to 3.7, and the encodings of their entries.

use bytes::Buf;

use crate::bbolt::Database;
use crate::error::Fault;
use crate::lease::{LeaseId, LeaseRecord, MAX_TTL_SECS};
use crate::mvcc::{Revision, RowFields};

/// An encoded `AlarmMember` to an empty value.
pub const ALARM: &[u8] = b"alarm";
pub const AUTH: &[u8] = b"auth";
pub const AUTH_ROLES: &[u8] = b"authRoles";
pub const AUTH_USERS: &[u8] = b"authUsers";
/// A [`RevisionKey`] to an encoded `mvccpb.KeyValue`.
pub const KEY: &[u8] = b"key";
/// A big-endian lease id to an encoded [`Lease`].
pub const LEASE: &[u8] = b"lease";
pub const META: &[u8] = b"meta";

/// Key in [`AUTH`]: one byte, 1 if authentication is enabled.
pub const AUTH_ENABLED: &[u8] = b"authEnabled";
/// Keys in [`META`], in order: the last compaction that finished and the last that was requested,
/// as [`RevisionKey`]s.
pub const COMPACTIONS: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];
const STORAGE_VERSION: &[u8] = b"storageVersion";

/// etcd's `leasepb.Lease`. Times are in seconds.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// 0 unless the lease was checkpointed.
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}

impl Lease {
    pub fn of(record: &LeaseRecord) -> Lease {
        Lease {
            id: record.id.0,
            ttl: record.ttl_secs,
            remaining_ttl: record.remaining_secs.unwrap_or(0),
        }
    }

    pub fn record(&self) -> LeaseRecord {
        let remaining_secs =
            (self.remaining_ttl > 0).then_some(self.remaining_ttl.min(MAX_TTL_SECS));
        LeaseRecord { id: LeaseId(self.id), ttl_secs: self.ttl.max(1), remaining_secs }
    }
}

/// A revision as etcd stores it: main and sub revision, big-endian, with `_` between them and `t`
/// after a tombstone's.
#[derive(Clone, Copy)]
pub struct RevisionKey {
    pub revision: Revision,
    pub is_tombstone: bool,
}

impl RevisionKey {
    /// The key of the first put in revision `main`.
    pub fn first_of(main: i64) -> RevisionKey {
        RevisionKey { revision: Revision::first_of(main), is_tombstone: false }
    }

    pub fn encode(self, buffer: &mut [u8; 18]) -> &[u8] {
        self.revision.to_etcd_key(self.is_tombstone, buffer)
    }

    pub fn decode(key: &[u8]) -> Result<RevisionKey, Fault> {
        let malformed = || corrupt("a revision is malformed or out of range");
        let Some((mut fields, suffix @ (b"" | b"t"))) = key.split_at_checked(17) else {
            return Err(malformed());
        };
        let main = fields.get_i64();
        let separator = fields.get_u8();
        let sub = fields.get_u64();
        if !(0..=Revision::MAIN_MAX).contains(&main)
            || separator != b'_'
            || sub >= Revision::SUB_END.into()
        {
            return Err(malformed());
        }
        Ok(RevisionKey {
            revision: Revision { main, sub: sub as u32 },
            is_tombstone: !suffix.is_empty(),
        })
    }
}

/// Decodes an entry of [`KEY`].
pub fn decode_row<'a>(key: &[u8], value: &'a [u8]) -> Result<(RevisionKey, RowFields<'a>), Fault> {
    let key = RevisionKey::decode(key)?;
    let malformed =
        || corrupt(&format!("the key-value at revision {} cannot be decoded", key.revision.main));
    Ok((key, RowFields::parse(value).ok_or_else(malformed)?))
}

/// The revision of the last compaction, finished or only scheduled; -1 if there was none.
pub fn compacted(database: &Database) -> Result<i64, Fault> {
    let mut compacted = -1;
    for name in COMPACTIONS {
        if let Some(value) = database.get(META, name)? {
            compacted = compacted.max(RevisionKey::decode(&value)?.revision.main);
        }
    }
    Ok(compacted)
}

/// The storage version, as major, minor and patch. etcd records it from 3.6 on.
pub fn storage_version(database: &Database) -> Result<Option<[u32; 3]>, Fault> {
    let text = database.get(META, STORAGE_VERSION)?;
    text.map(|text| parse_version(&text).ok_or_else(|| corrupt("the storage version is malformed")))
        .transpose()
}

/// Parses a version such as `3.6.0` into major, minor and patch.
pub fn parse_version(text: &[u8]) -> Option<[u32; 3]> {
    let numbers: Option<Vec<u32>> =
        str::from_utf8(text).ok()?.splitn(4, '.').map(|part| part.parse().ok()).collect();
    numbers?.try_into().ok()
}

/// Fails for the bbolt database of a program other than etcd.
pub fn check_buckets(database: &Database) -> Result<(), Fault> {
    if [KEY, META].iter().all(|required| database.buckets().any(|name| name == *required)) {
        return Ok(());
    }
    Err(Fault::new(
        "the file is not an etcd snapshot: it is a bbolt database without the buckets `key` and `meta`",
    ))
}

pub fn corrupt(cause: &str) -> Fault {
    Fault::new(format!("the file is corrupt: {cause}"))
}
