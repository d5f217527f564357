//! The record in each scheduled backup of the store that wrote it, and of the state that it continues.
//!
//! It is JSON followed by its CRC-32C, in the first gzip header. So it is encrypted, copied and removed with its backup.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::host::crc32c::crc32c;

pub const VERSION: u32 = 1;
/// The most entries in [`Lineage::earlier`]. The record shares a header of 64 KiB with 60 KiB of attachments.
pub const MAX_EARLIER: usize = 64;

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
    /// The revision of the full backup, or the one from which the store has skipped ahead since its previous backup.
    pub continues: i64,
    /// The latest date of the states that precede this chain.
    pub follows: u64,
    /// The backup takes one of the places of `--backup-retention`. Otherwise it was taken early.
    pub is_scheduled: bool,
    /// The full backup has no key.
    pub is_empty: bool,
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
    /// It has gone back to `revision`, as an old image of a card does. `left` names the last full backup of the history that it left.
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
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = crate::json::to_string(self).into_bytes();
        bytes.extend(crc32c(&bytes).to_be_bytes());
        bytes
    }

    /// A record that is damaged, or of another version, counts as none.
    pub fn decode(bytes: &[u8]) -> Option<Lineage> {
        let (json, _) = bytes.split_last_chunk().filter(|(json, crc)| crc32c(json).to_be_bytes() == **crc)?;
        serde_json::from_slice(json).ok().filter(|lineage: &Lineage| lineage.version == VERSION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn largest_record_fits_its_header() {
        let earlier = (0..MAX_EARLIER as u64).map(|history| (u64::MAX - history, i64::MIN)).collect();
        let origin = Origin::Reverted { revision: i64::MAX, left: "x".repeat(1024) };
        assert!(Lineage { earlier, origin, ..serde_json::from_str(FORMAT_1).unwrap() }.encode().len() < 4087);
    }
}
