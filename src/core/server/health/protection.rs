//! The backups and revocations of a member, as it reports them to the others.

use std::collections::BTreeSet;

use super::setup::Setup;
use crate::host::crc32c::crc32c;
use crate::metrics::{BACKUPS, BackupStatus};
use crate::net::tls::revoked_key_prefixes;
use crate::pb::peerpb::{BackupPlace, Protection};

/// Most revoked keys in a report, which is sent every second. Longer lists are compared by their
/// length.
const MAX_REVOKED_KEYS: usize = 1024;

impl Protection {
    /// This member's report. It waits for no I/O.
    pub(crate) fn own(setup: &Setup) -> Protection {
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
    pub(crate) fn missed_revocations(&self, other: &Protection) -> u64 {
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
