//! The record in each scheduled backup of the store that wrote it, and of the state that it
//! continues.
//!
//! It is JSON followed by its CRC-32C, in the first gzip header. So it is encrypted, copied and
//! removed with its backup.

use std::collections::BTreeMap;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::host::crc32c::crc32c;

pub const VERSION: u32 = 1;
/// The most entries in [`Lineage::earlier`]. The record shares a header of 64 KiB with 60 KiB of
/// attachments.
pub const MAX_EARLIER: usize = 64;
/// The most entries in [`Lineage::peers`], for the same reason.
pub const MAX_PEERS: usize = 6;

/// A chain's place among the others. Times are Unix times in seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    pub version: u32,
    /// A random number that the store has chosen for this history.
    pub store: u64,
    pub origin: Origin,
    /// When the history's first backup was taken.
    pub began: u64,
    /// The highest revision of each of the member's earlier histories at that time.
    pub earlier: BTreeMap<u64, i64>,
    /// The revision of the full backup, or the one from which the store has skipped ahead since its
    /// previous backup.
    pub continues: i64,
    /// The latest date of the states that precede this chain.
    pub follows: u64,
    /// The backup takes one of the places of `--backup-retention`. Otherwise it was taken early.
    pub is_scheduled: bool,
    /// The full backup has no key.
    pub is_empty: bool,
    /// A record of release 0.5.0 lacks this and the following fields.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<Handover>,
    /// Of the UID of the Kubernetes cluster in the full backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Fingerprint>,
    /// The names of the cluster's other members, as file names have them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<String>,
    /// The end of the previous chain, if only Kubernetes's Leases, Events and Node status have
    /// changed between it and the start of the full backup's key history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ephemeral_since: Option<i64>,
}

/// The first 64 bits of the SHA-256 of something that identifies a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint(u64);

impl Fingerprint {
    pub fn of(identifier: impl AsRef<[u8]>) -> Fingerprint {
        let hash = digest(&SHA256, identifier.as_ref());
        Fingerprint(u64::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes")))
    }
}

/// How a history may continue another one's revisions without a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Handover {
    None,
    /// The store was converted from another datastore, which was at `revision`.
    Converted {
        revision: i64,
    },
    /// The member has a new name since `revision`. `last` names its last full backup under the
    /// former one.
    Renamed {
        revision: i64,
        last: String,
    },
}

/// How a store came by the state with which its history begins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// It started empty, or was converted from another datastore.
    #[default]
    Fresh,
    /// Its backups began under a release that recorded no lineage.
    Unrecorded,
    /// The operator has restored the state at `from`, which continues at `to`.
    Restored { from: i64, to: i64 },
    /// It has its cluster's state, which was at this revision.
    Replicated { revision: i64 },
    /// It has gone back to `revision`, as an old image of a card does. `left` names the last full
    /// backup of the history that it left.
    Reverted { revision: i64, left: String },
}

impl Origin {
    /// Whether the store is meant to take the place of one that has reached `revision`.
    pub fn supersedes(&self, revision: i64) -> bool {
        matches!(*self, Origin::Restored { to: start, .. } | Origin::Replicated { revision: start } if start >= revision)
    }

    /// A phrase for the operator, who chooses between histories.
    pub fn describe(&self) -> Option<String> {
        match self {
            Origin::Fresh => Some("began afresh".to_owned()),
            Origin::Restored { from, .. } => Some(format!("was restored from revision {from}")),
            Origin::Reverted { revision, .. } => Some(format!("went back to revision {revision}")),
            Origin::Unrecorded | Origin::Replicated { .. } => None,
        }
    }
}

impl Lineage {
    /// Like [`Origin::describe`], but a handover takes precedence.
    pub fn describe(&self) -> Option<String> {
        match &self.handover {
            Some(Handover::Converted { revision }) => {
                Some(format!("was converted at revision {revision}"))
            }
            Some(Handover::Renamed { revision, .. }) => {
                Some(format!("was renamed at revision {revision}"))
            }
            Some(Handover::None) | None => self.origin.describe(),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = crate::json::to_string(self).into_bytes();
        bytes.extend(crc32c(&bytes).to_be_bytes());
        bytes
    }

    /// A record that is damaged, or of another version, counts as none.
    pub fn decode(bytes: &[u8]) -> Option<Lineage> {
        let (json, _) =
            bytes.split_last_chunk().filter(|(json, crc)| crc32c(json).to_be_bytes() == **crc)?;
        serde_json::from_slice(json).ok().filter(|lineage: &Lineage| lineage.version == VERSION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::names::BackupFile;

    const FORMAT_1: &str = concat!(
        r#"{"version":1,"store":7,"origin":{"restored":{"from":5,"to":20000005}},"began":1800000000,"earlier":{"1":9},"#,
        r#""continues":20000006,"follows":1799999000,"is_scheduled":true,"is_empty":false}"#
    );

    #[test]
    fn format_1_is_read_and_written_and_any_damage_is_found() {
        let fixture = [FORMAT_1.as_bytes(), &crc32c(FORMAT_1.as_bytes()).to_be_bytes()].concat();
        let lineage = Lineage::decode(&fixture).unwrap();
        assert_eq!(lineage.encode(), fixture);
        assert_eq!(Lineage::decode(&Lineage { version: 2, ..lineage }.encode()), None);
        for at in 0..fixture.len() {
            let mut flipped = fixture.clone();
            flipped[at] ^= 1;
            assert_eq!(Lineage::decode(&flipped).or(Lineage::decode(&fixture[..at])), None);
        }
    }

    #[test]
    fn optional_fields_are_read_and_written() {
        for handover in [
            r#""none""#,
            r#"{"converted":{"revision":5}}"#,
            r#"{"renamed":{"revision":5,"last":"n"}}"#,
        ] {
            let fields = format!(
                r#"false,"handover":{handover},"kubernetes":13436514500253700074,"peers":["pi2"],"ephemeral_since":9"#
            );
            let json = FORMAT_1.replace("false", &fields);
            let fixture = [json.as_bytes(), &crc32c(json.as_bytes()).to_be_bytes()].concat();
            let lineage = Lineage::decode(&fixture).unwrap();
            assert_eq!(lineage.kubernetes, Some(Fingerprint::of("abc")));
            assert_eq!(lineage.encode(), fixture);
        }
    }

    #[test]
    fn largest_record_fits_its_header() {
        let file =
            BackupFile::new(&"x".repeat(1024), u64::MAX / 2, std::time::UNIX_EPOCH, i64::MIN, true);
        let lineage = Lineage {
            version: VERSION,
            store: u64::MAX,
            origin: Origin::Reverted { revision: i64::MAX, left: file.name.clone() },
            began: u64::MAX,
            earlier: (0..MAX_EARLIER as u64)
                .map(|back| (file.history() - back, i64::MIN))
                .collect(),
            continues: i64::MAX,
            follows: u64::MAX,
            is_scheduled: false,
            is_empty: false,
            handover: Some(Handover::Renamed { revision: i64::MAX, last: file.name }),
            kubernetes: Some(Fingerprint(u64::MAX)),
            peers: vec![file.member; MAX_PEERS],
            ephemeral_since: Some(i64::MAX),
        };
        assert!(lineage.encode().len() < 4087);
    }
}
