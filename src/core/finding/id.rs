//! The table of all findings. `docs/status.md` has a row for each, and a test compares the two.

use serde::{Deserialize, Serialize};

use super::Severity;

/// The visibility of a finding's message and command on the status page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Visibility {
    /// Anyone who can reach a listener. The texts have only figures, members, and key prefixes that
    /// the caller may see.
    Public,
    /// Only a caller who may read every key. The texts may name a claim, a namespace, a path or a
    /// backup destination.
    Private,
}

/// The properties of a [`FindingId`].
struct Row<'a> {
    name: &'a str,
    severity: Severity,
    visibility: Visibility,
    title: &'static str,
}

/// Declares [`FindingId`]. Each row has the variant, the id's text, the default [`Severity`], the
/// [`Visibility`] and the title.
macro_rules! finding_ids {
    ($($variant:ident $name:literal $severity:ident $visibility:ident $title:literal;)*) => {
        /// The kind of a finding. Programs rely on its text, which stays the same between releases.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum FindingId {
            $(#[serde(rename = $name)] $variant,)*
            /// An id that a member or a command of another release has reported.
            #[serde(untagged)]
            Unknown(String),
        }

        impl FindingId {
            #[cfg(test)]
            const KNOWN: &[FindingId] = &[$(FindingId::$variant),*];

            fn row(&self) -> Row<'_> {
                match self {
                    $(FindingId::$variant => Row {
                        name: $name,
                        severity: Severity::$severity,
                        visibility: Visibility::$visibility,
                        title: $title,
                    },)*
                    FindingId::Unknown(name) => Row {
                        name,
                        severity: Severity::Warning,
                        visibility: Visibility::Private,
                        title: "Needs attention",
                    },
                }
            }
        }
    };
}

finding_ids! {
    // Members
    NoLeader "no-leader" Critical Public "No leader";
    AddressChanged "address-changed" Warning Private "This board's address has changed";
    K3sDatastore "k3s-datastore" Warning Private "k3s does not use this store";
    K3sToken "k3s-token" Warning Private "k3s's token does not fit";
    K3sElections "k3s-elections" Warning Private "k3s needs leader elections";
    K3sFailing "k3s-failing" Warning Private "k3s does not start";
    K3sAdvice "k3s-advice" Note Private "About k3s";
    StoreOpen "store-open" Warning Private "The store is open";
    ClientRejected "client-rejected" Warning Private "A local client is rejected";
    RevocationMissed "revocation-missed" Warning Private "A revoked key still works";
    MemberNotListed "member-not-listed" Warning Private "The list of boards does not match";
    BoardNotMember "board-not-member" Warning Private "The list of boards does not match";
    MemberDown "member-down" Warning Public "A member is down";
    MemberWaiting "member-waiting" Warning Public "A member is waiting";
    MemberNotStarted "member-not-started" Warning Public "A new member has not started";
    MemberFailing "member-failing" Warning Public "A member's disk is failing";
    QuorumFailing "quorum-failing" Critical Public "No majority stores the writes";
    OutOfService "out-of-service" Warning Public "This member is out of service";
    MemberSlow "member-slow" Note Public "A member's disk is slow";
    MemberLagging "member-lagging" Warning Public "A member is behind";
    MixedVersions "mixed-versions" Warning Public "An upgrade is unfinished";
    ClockSkew "clock-skew" Warning Public "The members' clocks differ";
    NoFaultTolerance "no-fault-tolerance" Note Public "No member may fail";
    CertificateExpiry "certificate-expiry" Warning Private "A certificate needs renewing";

    // Space and revisions
    Quota "quota" Warning Public "The store is nearly full";
    AlarmNospace "alarm-nospace" Critical Public "The store is full";
    DiskSpace "disk-space" Warning Private "Low on disk space";
    StoreFilling "store-filling" Warning Public "The store is filling fast";
    ConnectionLimit "connection-limit" Warning Private "Too many connections";
    MemoryLimit "memory-limit" Critical Public "The memory limit is reached";
    Revision32Bit "revision-32-bit" Warning Public "The revision is very high";
    RevisionDigits "revision-digits" Note Public "The revision is very high";

    // Disk and data
    SyncPending "sync-pending" Warning Public "The disk hangs";
    ReadPending "read-pending" Warning Public "The disk hangs";
    SyncSlow "sync-slow" Warning Public "The disk is slow";
    SyncTrend "sync-trend" Warning Public "The disk is getting slower";
    StoreInMemory "store-in-memory" Warning Private "A reboot would lose the data";
    StoreOnOverlay "store-on-overlay" Warning Private "A reboot would lose the data";
    PowerCut "power-cut" Note Public "Recovered from a power cut";
    Corruption "corruption" Critical Private "Corrupt data";
    CorruptionRepaired "corruption-repaired" Warning Private "Corruption was repaired";
    HashesIncomparable "hashes-incomparable" Warning Public "Members cannot be compared";
    AlarmCorrupt "alarm-corrupt" Critical Public "Corrupt data";
    ScrubFailing "scrub-failing" Warning Private "The self-test cannot run";

    // Backups
    BackupsOff "backups-off" Note Private "Backups are off";
    BackupSameDevice "backup-same-device" Note Private "Backups stay on the board";
    BackupOnCard "backup-on-card" Note Private "Backups stay on the board";
    BackupUnconfirmed "backup-unconfirmed" Note Private "Backups may stay on the board";
    OffBoardBackupsEnded "off-board-backups-ended" Warning Private "Backups stay on the board";
    BackupDestinationLost "backup-destination-lost" Warning Private "Backups stay on the board";
    BackupUnencrypted "backup-unencrypted" Warning Private "Some backups are not encrypted";
    BackupExposed "backup-exposed" Warning Private "Some backups are not encrypted";
    BackupLacksKeys "backup-lacks-keys" Warning Private "Backups are incomplete";
    BackupIncomplete "backup-incomplete" Warning Private "Backups are incomplete";
    BackupLacksCa "backup-lacks-ca" Note Private "Backups are incomplete";
    BackupToken "backup-token" Warning Private "Backups are incomplete";
    BackupFailing "backup-failing" Warning Private "Backups fail";
    BackupOld "backup-old" Warning Public "Backups are late";
    BackupLogBehind "backup-log-behind" Warning Private "Backups are late";
    BackupKeysDiffer "backup-keys-differ" Warning Private "The backups have different keys";
    AccessLost "access-lost" Warning Private "The service is locked out";
    BackupReadable "backup-readable" Warning Private "Other users can read the backups";
    BackupVolatile "backup-volatile" Warning Private "A reboot would lose the backups";
    VolumeBackup "volume-backup" Warning Private "The volumes have no current backup";
    VolumesNotRestored "volumes-not-restored" Warning Private "The volumes await their files";
    VolumesUnsaved "volumes-unsaved" Note Private "Some volumes have no backup";
    VolumesSameDevice "volumes-same-device" Note Private "The volumes and their copies share a disk";
    BackupAttention "backup-attention" Warning Private "Backups need attention";

    // When the server does not respond
    ServiceStopped "service-stopped" Critical Private "The service is stopped";
    ServiceStarting "service-starting" Critical Private "The service is starting";
    ServiceFailing "service-failing" Critical Private "The service is failing";
    ServiceUnresponsive "service-unresponsive" Critical Private "The server does not respond";
    ServiceElsewhere "service-elsewhere" Critical Private "The service listens at another URL";
    ClientCertificate "client-certificate" Critical Private "A client certificate is needed";
    NoStatus "no-status" Critical Private "There is no status page";
    MountMissing "mount-missing" Critical Private "A disk is not mounted";
    SwitchUnfinished "switch-unfinished" Warning Private "A command was interrupted";
    MoveUnfinished "move-unfinished" Warning Private "A command was interrupted";
    BackupUnfinished "backup-unfinished" Warning Private "A command was interrupted";
    ClusterUnfinished "cluster-unfinished" Warning Private "A command was interrupted";
    UndoUnfinished "undo-unfinished" Warning Private "A command was interrupted";
    RestoreUnfinished "restore-unfinished" Warning Private "A command was interrupted";
}

impl FindingId {
    /// The id's text in JSON and in the metrics, such as `no-leader`.
    pub(crate) fn name(&self) -> &str {
        self.row().name
    }

    /// The severity of such a finding, unless its check chooses another.
    pub(crate) fn default_severity(&self) -> Severity {
        self.row().severity
    }

    pub(crate) fn visibility(&self) -> Visibility {
        self.row().visibility
    }

    pub(super) fn title(&self) -> &'static str {
        self.row().title
    }
}

/// The id of a finding whose JSON has none.
impl Default for FindingId {
    fn default() -> FindingId {
        FindingId::Unknown(String::new())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Each id in the manual's tables of findings, with the first severity that its row names. The
    /// last table has no such column.
    fn manual_rows() -> Vec<(&'static str, Option<&'static str>)> {
        let manual = include_str!("../../../docs/status.md");
        let (_, tables) = manual.split_once("### Members").unwrap();
        let (tables, _) = tables.split_once("## A store in memory").unwrap();
        let mut rows = Vec::new();
        for line in tables.lines().filter(|line| line.starts_with("| `")) {
            let (ids, severity) = match Vec::from_iter(line.split(" | "))[..] {
                [ids, severities, _, _] => (ids, severities.split([' ', ',', ';']).next()),
                [ids, _] => (ids, None),
                _ => panic!("{line} has neither two nor four cells"),
            };
            rows.extend(ids.split('`').skip(1).step_by(2).map(|id| (id, severity)));
        }
        rows
    }

    #[test]
    fn manual_has_the_same_ids_and_severities() {
        let mut undocumented =
            BTreeMap::from_iter(FindingId::KNOWN.iter().map(|id| (id.name(), id)));
        for (name, severity) in manual_rows() {
            let id = undocumented
                .remove(name)
                .unwrap_or_else(|| panic!("{name} is unknown or repeated"));
            if let Some(severity) = severity {
                assert_eq!(id.default_severity().name(), severity, "{name}");
            }
        }
        assert!(undocumented.is_empty(), "the manual lacks {undocumented:?}");
    }

    #[test]
    fn known_and_unknown_ids_round_trip() {
        let unknown = FindingId::Unknown("of-a-later-release".into());
        for id in FindingId::KNOWN.iter().chain([&unknown]) {
            let json = serde_json::to_string(id).unwrap();
            assert_eq!(json, format!("\"{}\"", id.name()));
            assert_eq!(serde_json::from_str::<FindingId>(&json).unwrap(), *id);
        }
    }
}
