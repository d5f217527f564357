//! A short title for each finding.

use crate::finding::Finding;

/// Space-separated ids, and their title.
const TITLES: &[(&str, &str)] = &[
    ("no-leader", "No leader"),
    ("address-changed", "This board's address has changed"),
    ("k3s-datastore", "k3s does not use this store"),
    ("k3s-token", "k3s's token does not fit"),
    ("k3s-elections", "k3s needs leader elections"),
    ("k3s-failing", "k3s does not start"),
    ("access-lost", "The service is locked out"),
    ("k3s-advice", "About k3s"),
    ("store-open", "The store is open"),
    ("client-rejected", "A local client is rejected"),
    ("revocation-missed", "A revoked key still works"),
    ("member-not-listed board-not-member", "The list of boards does not match"),
    ("member-down", "A member is down"),
    ("member-waiting", "A member is waiting"),
    ("member-not-started", "A new member has not started"),
    ("member-failing", "A member's disk is failing"),
    ("quorum-failing", "No majority stores the writes"),
    ("out-of-service", "This member is out of service"),
    ("member-slow", "A member's disk is slow"),
    ("member-lagging", "A member is behind"),
    ("mixed-versions", "An upgrade is unfinished"),
    ("clock-skew", "The members' clocks differ"),
    ("no-fault-tolerance", "No member may fail"),
    ("certificate-expiry", "A certificate needs renewing"),
    ("quota", "The store is nearly full"),
    ("alarm-nospace", "The store is full"),
    ("disk-space", "Low on disk space"),
    ("store-filling", "The store is filling fast"),
    ("memory-limit", "The memory limit is reached"),
    ("connection-limit", "Too many connections"),
    ("revision-32-bit revision-digits", "The revision is very high"),
    ("sync-pending read-pending", "The disk hangs"),
    ("sync-slow", "The disk is slow"),
    ("sync-trend", "The disk is getting slower"),
    ("store-in-memory store-on-overlay", "A reboot would lose the data"),
    ("power-cut", "Recovered from a power cut"),
    ("corruption alarm-corrupt", "Corrupt data"),
    ("corruption-repaired", "Corruption was repaired"),
    ("hashes-incomparable", "Members cannot be compared"),
    ("scrub-failing", "The self-test cannot run"),
    ("backups-off", "Backups are off"),
    (
        "backup-same-device backup-on-card off-board-backups-ended backup-destination-lost",
        "Backups stay on the board",
    ),
    ("backup-unconfirmed", "Backups may stay on the board"),
    ("backup-incomplete backup-token backup-lacks-ca backup-lacks-keys", "Backups are incomplete"),
    ("backup-unencrypted backup-exposed", "Some backups are not encrypted"),
    ("backup-keys-differ", "The backups have different keys"),
    ("backup-readable", "Other users can read the backups"),
    ("backup-volatile", "A reboot would lose the backups"),
    ("backup-failing", "Backups fail"),
    ("backup-old backup-log-behind", "Backups are late"),
    ("volumes-not-restored", "The volumes await their files"),
    ("volumes-unsaved", "Some volumes have no backup"),
    ("volumes-same-device", "The volumes and their copies share a disk"),
    ("volume-backup", "The volumes have no current backup"),
    ("backup-attention", "Backups need attention"),
    (
        "switch-unfinished restore-unfinished move-unfinished backup-unfinished cluster-unfinished undo-unfinished",
        "A command was interrupted",
    ),
    ("mount-missing", "A disk is not mounted"),
];

/// Whether `finding` has one of the space-separated `ids`.
pub fn is_among(finding: &Finding, ids: &str) -> bool {
    ids.split(' ').any(|id| id == finding.id)
}

/// A command of a later release can report an id that this server does not know.
pub fn title(finding: &Finding) -> &'static str {
    if finding.id == "power-cut" && finding.is_problem() {
        return "A power cut has lost writes";
    }
    TITLES
        .iter()
        .find(|(ids, _)| is_among(finding, ids))
        .map_or("Needs attention", |(_, title)| title)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_finding_in_the_manual_has_a_title() {
        let rows = include_str!("../../../../../docs/status.md")
            .lines()
            .filter_map(|line| line.strip_prefix("| `")?.split_once(" | "));
        let findings = rows.filter(|(_, rest)| {
            ["critical", "warning", "note"].iter().any(|severity| rest.starts_with(severity))
        });
        let ids = Vec::from_iter(
            findings.flat_map(|(ids, _)| ids.split(", ")).map(|id| id.trim_matches('`')),
        );
        assert!(ids.len() > 40);
        for id in ids {
            assert!(
                TITLES.iter().any(|(known, _)| known.split(' ').any(|known| known == id)),
                "{id}"
            );
        }
    }
}
