//! The backups and revocations of a member, as it reports them to the others.

use std::collections::BTreeSet;

use super::setup::Setup;
use crate::host::crc32c::crc32c;
use crate::metrics::{BACKUPS, BackupStatus};
use crate::net::tls::revoked_key_prefixes;

/// Most revoked keys in a report, which is sent every second. Longer lists are compared by their
/// length.
const MAX_REVOKED_KEYS: usize = 1024;

/// One member's report.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Protection {
    #[prost(enumeration = "BackupPlace", tag = "1")]
    pub backups: i32,
    /// The keys of k3s's bootstrap data whose tokens are in its newest backup.
    #[prost(string, repeated, tag = "2")]
    pub bootstrap_keys: Vec<String>,
    #[prost(uint64, tag = "3")]
    pub revoked_count: u64,
    /// The start of each revoked key's fingerprint, in ascending order. Empty above
    /// [`MAX_REVOKED_KEYS`].
    #[prost(fixed32, repeated, tag = "4")]
    pub revoked_keys: Vec<u32>,
    /// Whether its backups are encrypted. Releases before 0.7.0 do not tell.
    #[prost(bool, optional, tag = "5")]
    pub is_encrypted: Option<bool>,
    /// A checksum of its set of recipients, if it has any. Releases before 0.8.0 do not tell.
    #[prost(fixed32, optional, tag = "6")]
    pub recipients: Option<u32>,
}

/// Where a member's backups go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum BackupPlace {
    /// The first attempt has not ended, or the member has not reported.
    Unknown = 0,
    Off = 1,
    /// To the device of the store or of the operating system, or to memory.
    OnBoard = 2,
    OffBoard = 3,
    /// They should leave the board, but the last attempt failed.
    Failing = 4,
}

impl Protection {
    /// This member's report. It waits for no I/O.
    pub fn own(setup: &Setup) -> Protection {
        let revoked =
            setup.revocation_list.as_deref().map(revoked_key_prefixes).unwrap_or_default();
        let backups = setup.has_backups.then(|| BACKUPS.status().unwrap_or_default());
        Protection {
            backups: backups.as_ref().map_or(BackupPlace::Off, BackupPlace::of).into(),
            bootstrap_keys: backups.and_then(|backups| backups.bootstrap_keys).unwrap_or_default(),
            revoked_count: revoked.len() as u64,
            revoked_keys: if revoked.len() <= MAX_REVOKED_KEYS { revoked } else { Vec::new() },
            is_encrypted: Some(setup.recipients.is_some()),
            recipients: setup.recipients.as_deref().map(checksum),
        }
    }

    /// How many of the keys that `other` has revoked this member still accepts, at least.
    pub fn missed_revocations(&self, other: &Protection) -> u64 {
        let is_complete = self.revoked_keys.len() as u64 == self.revoked_count;
        let missing = other
            .revoked_keys
            .iter()
            .filter(|key| is_complete && self.revoked_keys.binary_search(key).is_err());
        other.revoked_count.saturating_sub(self.revoked_count).max(missing.count() as u64)
    }
}

fn checksum(recipients: &[String]) -> u32 {
    let keys = BTreeSet::from_iter(recipients.iter().map(|key| key.to_ascii_lowercase()));
    crc32c(String::from_iter(keys).as_bytes())
}

impl BackupPlace {
    fn of(status: &BackupStatus) -> BackupPlace {
        if status.shares_device || status.is_on_system_device || status.volatile.is_some() {
            BackupPlace::OnBoard
        } else if status.error.is_some() {
            BackupPlace::Failing
        } else if status.revision.is_some() || status.is_store_empty {
            BackupPlace::OffBoard
        } else {
            BackupPlace::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_compared_by_their_keys_or_else_by_their_length() {
        let list = |revoked_count, keys: &[u32]| Protection {
            revoked_count,
            revoked_keys: keys.into(),
            ..Protection::default()
        };
        for (one, other, expected) in [
            (list(2, &[1, 2]), list(2, &[1, 2]), [0, 0]),
            (list(2, &[1, 2]), list(2, &[1, 3]), [1, 1]),
            (list(0, &[]), list(2, &[1, 3]), [2, 0]),
            (list(1, &[1]), list(2000, &[]), [1999, 0]),
        ] {
            assert_eq!([one.missed_revocations(&other), other.missed_revocations(&one)], expected);
        }
    }
}
