//! The metadata of etcd's database: its version and its position in the log.

use std::fmt;

use super::record::MAX_LOG_NUMBER;
use crate::backup::schema::{self, corrupt};
use crate::bbolt::Database;
use crate::error::Fault;
use crate::raft::{Index, Term};

const CLUSTER: &[u8] = b"cluster";
/// Key in [`CLUSTER`]: the lowest version among the members.
const CLUSTER_VERSION: &[u8] = b"clusterVersion";
/// Keys in the meta bucket: the last applied entry. etcd records its term from 3.5 on.
pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub const CONSISTENT_TERM: &[u8] = b"term";

/// The release series of etcd that wrote a database. The patch release is not recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    V3_4,
    V3_5,
    V3_6,
    V3_7,
}

impl Version {
    /// Finds the version of `database`.
    ///
    /// # Errors
    /// If it is outside 3.4 to 3.7.
    pub fn of(database: &Database) -> Result<Version, Fault> {
        let unknown = |kind: &str, [major, minor, _]: [u32; 3]| {
            let remedy = if [major, minor] < [3, 4] {
                "Upgrade etcd to 3.4 first"
            } else {
                "Use a newer Bramble"
            };
            Fault::new(format!(
                "it has {kind} version {major}.{minor}, and this release reads etcd 3.4 to 3.7. {remedy}"
            ))
        };
        let version = match schema::storage_version(database)? {
            Some([3, 7, _]) => Version::V3_7,
            Some([3, 6, _]) => Version::V3_6,
            Some([3, 5, _]) => Version::V3_5,
            Some(other) => return Err(unknown("storage", other)),
            None if consistent_term(database)?.is_some() => Version::V3_5,
            None => Version::V3_4,
        };
        let Some(text) = database.get(CLUSTER, CLUSTER_VERSION)? else { return Ok(version) };
        match schema::parse_version(&text)
            .ok_or_else(|| corrupt("the cluster version is malformed"))?
        {
            // etcd records its storage version some seconds after its first start. No member is
            // older than the cluster.
            [3, 7, _] => Ok(Version::V3_7),
            [3, 6, _] => Ok(version.max(Version::V3_6)),
            // A new cluster has version 3.0 until all its members have started.
            [3, 0 | 4 | 5, _] => Ok(version),
            // A restore by a newer tool leaves the snapshot's cluster version in place.
            [3, 1..=3, _] if version > Version::V3_4 => Ok(version),
            other => Err(unknown("cluster", other)),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Version::V3_4 => "3.4",
            Version::V3_5 => "3.5",
            Version::V3_6 => "3.6",
            Version::V3_7 => "3.7",
        })
    }
}

/// The index of the last entry that `database` includes; 0 if there is none.
pub fn consistent_index(database: &Database) -> Result<Index, Fault> {
    Ok(Index(log_number(database, CONSISTENT_INDEX)?.unwrap_or(0)))
}

/// The term of that entry, if the database records it.
pub fn consistent_term(database: &Database) -> Result<Option<Term>, Fault> {
    Ok(log_number(database, CONSISTENT_TERM)?.map(Term))
}

fn log_number(database: &Database, key: &[u8]) -> Result<Option<u64>, Fault> {
    let parse = |value: Vec<u8>| {
        value.try_into().ok().map(u64::from_be_bytes).filter(|number| *number <= MAX_LOG_NUMBER)
    };
    let value = database.get(schema::META, key)?;
    value
        .map(|value| parse(value).ok_or_else(|| corrupt("its position in the log is malformed")))
        .transpose()
}
