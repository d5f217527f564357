//! The table of the files that commands write on a board. A test checks that a purge of the package
//! removes each one, or keeps it on purpose.
//!
//! The server names the few that it reads too: [`bramble_core::config::CLUSTER_DIR`],
//! [`bramble_core::config::LOOPBACK_TLS_DIR`] and the reports for its status page. The places of
//! k3s's own files follow from its settings.

// The package's unit

/// The store, unless `disk` has moved it.
pub const DEFAULT_DATA_DIR: &str = "/var/lib/bramble";
/// The unit's `ETCD_BACKUP_DEFAULT_DIR`, which systemd creates.
pub const DEFAULT_BACKUP_DIR: &str = "/var/lib/bramble-backups";
/// The owner's variables, to which a new card's commands append. dpkg purges the file.
pub const OWNERS_VARIABLES: &str = "/etc/default/bramble";

// Every command

/// With a dot and a key, one entry about a command that has not finished. Its name has the version of
/// its format.
pub const JOURNAL: &str = "/var/lib/bramble-journal-1";
/// With a dot and the name of a step, the record that the step remains for the owner. In this
/// format, 1, it holds one line of detail, which for the volumes is JSON.
pub const REMAINING: &str = "/var/lib/bramble-remaining-1";

// The records of releases up to 0.10.0, which `model/journal/earlier.rs` reads

pub const NOTE: &str = "/var/lib/bramble-unfinished-1";
pub const RESTORE_UNFINISHED: &str = "/var/lib/bramble-restore/unfinished";
pub const RESTORE_BACKUP: &str = "/var/lib/bramble-restore/backup";
pub const RESTORE_COMMAND: &str = "/var/lib/bramble-restore/command";
pub const SWITCH_RECORD: &str = "/var/lib/bramble-k3s.json";

// `backup`

/// The proven settings.
pub const BACKUP_DROP_IN: &str = "/etc/systemd/system/bramble.service.d/backup.conf";
/// Their variables, which only root can read.
pub const BACKUP_VARIABLES: &str = "/etc/bramble-backup/backup.env";
/// The settings on trial. systemd applies drop-ins in the order of their names, so this one comes
/// second.
pub const TRIAL_DROP_IN: &str = "/run/systemd/system/bramble.service.d/backup.trial.conf";
/// Their variables. The file exists for as long as the trial.
pub const TRIAL_VARIABLES: &str = "/run/bramble-backup.env";

// `restore`

/// Holds the next files, whose formats `restore/journal.rs` describes.
pub const RESTORE_DIR: &str = "/var/lib/bramble-restore";
/// The revision of the last restored store.
pub const RESTORE_REVISION: &str = "/var/lib/bramble-restore/revision";
/// The salvage, which is saved before its store is moved aside.
pub const SALVAGE: &str = "/var/lib/bramble-restore/salvage.db";
/// The directory for carried files that have no known place.
pub const OTHER_FILES: &str = "/var/lib/bramble-restore/files";

// `disk`

/// Sets the data directory.
pub const DISK_VARIABLES: &str = "/etc/bramble-disk.env";
/// Makes the service wait for that directory's disk.
pub const DISK_DROP_IN: &str = "/etc/systemd/system/bramble.service.d/disk.conf";
/// The same for the unit that remounts the disk.
pub const LAZYTIME_DROP_IN: &str = "/etc/systemd/system/bramble-lazytime.service.d/disk.conf";

// `cluster install`

/// The installed copy of a folder's `cluster.conf`.
pub const CLUSTER_DROP_IN: &str = "/etc/systemd/system/bramble.service.d/cluster.conf";
/// Settings for the one start that founds the cluster.
pub const FOUNDING_SETTINGS: &str = "/run/bramble-cluster.env";
/// Exists from before a change of k3s's drop-in until its restart, so that an interrupted run is
/// completed.
pub const RESTART_MARKER: &str = "/run/bramble-k3s-restart";
/// Holds the cause for as long as the backup in k3s's `server/db` cannot be renewed.
pub const K3S_COPY_ERROR: &str = "/run/bramble-k3s-copy-error";
/// Locked while a record is replaced that both a command and a background job write.
pub const RECORDS_LOCK: &str = "/run/bramble-files.lock";

// `cluster client`

/// The place to which the owner copies a client's folder on a Kubernetes server.
pub const CLIENT_DIR: &str = "/etc/bramble-client";

// `k3s`

/// The settings that `close` and a switch give the service. Every user can read them.
pub const TUNING_DROP_IN: &str = "/etc/systemd/system/bramble.service.d/k3s.conf";
/// Those that it gives k3s's unit. k3s's uninstaller leaves the file.
pub const K3S_DROP_IN: &str = "/etc/systemd/system/k3s.service.d/bramble.conf";
/// Holds the next file, and the board's folder until it is installed.
pub const HANDOVER_DIR: &str = "/var/lib/bramble-handover";
/// The record of an unfinished change of several servers.
pub const HANDOVER_JOURNAL: &str = "/var/lib/bramble-handover/journal.json";
/// A drop-in that fails every start of k3s for as long as it exists.
pub const HOLD: &str = "/etc/systemd/system/k3s.service.d/bramble-hold.conf";
/// Names the process that may take steps, and is locked during each.
pub const CLAIM: &str = "/run/bramble-handover.pid";

/// The package creates this directory. Its file `result` has systemd's `$SERVICE_RESULT` of the
/// last backup of the volumes.
pub const VOLUMES_STATE: &str = "/var/lib/bramble-volumes";
/// The link that exists while the timer for the volumes is enabled.
pub const VOLUMES_TIMER: &str = "/etc/systemd/system/timers.target.wants/bramble-volumes.timer";
/// Lists the volumes' last copies. Its name has the version of its format.
pub const VOLUMES_SAVED: &str = "/var/lib/bramble-volumes/saved-2.json";
pub const VOLUMES_SAVED_1: &str = "/var/lib/bramble-volumes/saved-1.json";
/// The last default repository, with any keys. Its name has the version of its format.
pub const VOLUMES_REPOSITORY: &str = "/var/lib/bramble-volumes/repository-1.json";
/// Exists while a run of the volumes' job is unfinished.
pub const VOLUMES_RUNNING: &str = "/var/lib/bramble-volumes/running";
/// The persistent state of the volumes' job. Its name has the version of its format.
pub const VOLUMES_JOB: &str = "/var/lib/bramble-volumes/job-1.json";
/// An empty file. While it exists, a timer that is off has been turned off by the owner.
pub const VOLUMES_CHOSEN: &str = "/var/lib/bramble-volumes/chosen";
/// Lists the cgroups that the volumes' backup has frozen.
pub const VOLUMES_FROZEN: &str = "/run/bramble-volumes-frozen";
