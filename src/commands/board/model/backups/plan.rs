//! Decides how the backup settings change. This module does no I/O.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::backup::Destination;
use bramble_core::config::DEFAULT_LOG_INTERVAL;
use bramble_core::host::Mount;
use bramble_core::pending_file::parent;

use crate::board::machine::mounts::{MOUNT_PARENTS, Mounts};
use crate::board::machine::paths::DEFAULT_BACKUP_DIR;
use crate::terminal::{Result, failure};

/// The results of the command's inspection.
pub struct BackupFacts {
    /// The member already runs with the wanted settings.
    pub is_in_force: bool,
    pub has_leader: bool,
    /// The warning if the cluster cannot spare the member.
    pub quorum_risk: Option<String>,
    /// The destination, if it is a new one below [`MOUNT_PARENTS`] and no disk is mounted there.
    pub unmounted: Option<PathBuf>,
}

/// The command's planned action.
#[derive(Debug, PartialEq, Eq)]
pub struct Activation {
    pub restarts: bool,
    /// The consequences to which the operator must agree.
    pub risks: Vec<String>,
}

/// Returns the plan, or the reason for a refusal.
pub fn decide(facts: &BackupFacts) -> Result<Activation> {
    if facts.is_in_force && facts.unmounted.is_some() {
        return Err(failure("backups already go there, but the disk is missing").hint("mount it"));
    }
    if facts.is_in_force {
        return Ok(Activation { restarts: false, risks: Vec::new() });
    }
    if !facts.has_leader {
        return Err(failure("the cluster has no leader, so a restarted member would not serve")
            .hint("start the other boards first"));
    }
    let unmounted = facts.unmounted.iter().map(|dir| {
        format!("no disk is mounted for {}. Backups would go to the card, and fail once a disk is mounted there", dir.display())
    });
    Ok(Activation { restarts: true, risks: unmounted.chain(facts.quorum_risk.clone()).collect() })
}

/// Refuses an argument that is more likely a subcommand or a file than a new destination.
pub fn check_destination(text: &str, is_dir: bool) -> Result<(), String> {
    let path = text.split('?').next().unwrap_or_default();
    let advice = match text {
        "list" | "ls" | "show" => "To list the backups: sudo bramble snapshot list",
        "off" | "stop" | "disable" => "To turn backups off: sudo bramble backup --off",
        "status" | "check" | "verify" => "To check the backups: bramble status",
        "now" | "save" | "create" | "run" => "To take a backup now: sudo bramble backup",
        "restore" => "To restore one: sudo bramble restore",
        _ if is_dir => return Ok(()),
        _ if [".db", ".gz", ".zip", ".age"].iter().any(|suffix| path.ends_with(suffix)) => {
            "To save one file: bramble snapshot save FILE"
        }
        _ if text.contains('/') => return Ok(()),
        _ => "To create a directory, give its path, such as /mnt/usb/NAME or ./NAME",
    };
    Err(format!(
        "backup takes the new directory or URL for all later backups, and {path:?} does not look like one. {advice}"
    ))
}

/// How often changes are sent to `destination`. A bucket charges for each request.
pub fn log_interval(destination: &Destination) -> Duration {
    match destination {
        _ if is_default_dir(destination) => DEFAULT_LOG_INTERVAL,
        Destination::Directory(_) => Duration::from_secs(10),
        Destination::Bucket(_) => Duration::from_secs(60),
    }
}

/// The path that the unit must add to `ReadWritePaths` for backups in `dir`, if any.
///
/// systemd resolves that path before it runs the server, so it must not be on a share, whose outage
/// would block the start.
pub fn writable_path(dir: &Path, mounts: &Mounts) -> Result<Option<PathBuf>, String> {
    let outermost = mounts
        .above(dir)
        .filter(|mount| mount.is_remote())
        .min_by_key(|mount| mount.point.components().count());
    let refusal = |Mount { point, .. }: &Mount| {
        format!(
            "an outage of the share at {} would keep the service from starting: mount it at /mnt/nas instead",
            point.display()
        )
    };
    if let Some(writable) = MOUNT_PARENTS
        .iter()
        .chain(&["/var/backups", DEFAULT_BACKUP_DIR])
        .find(|writable| dir.starts_with(writable))
    {
        return outermost
            .filter(|share| share.point == Path::new(writable))
            .map_or(Ok(None), |share| Err(refusal(share)));
    }
    // systemd cannot make the root writable.
    let above = outermost
        .or_else(|| mounts.holding(dir))
        .map(|mount| parent(&mount.point))
        .filter(|dir| dir.parent().is_some());
    match (above, outermost) {
        (None, Some(share)) => Err(refusal(share)),
        _ => Ok(Some(above.unwrap_or(dir).to_owned())),
    }
}

/// The unit that delays the unmounting of `point` until the service has stopped. The escapes are
/// those of systemd.unit(5).
pub fn mount_holder(point: &Path) -> Option<String> {
    let escape = |(at, byte): (usize, &u8)| match byte {
        b'/' => "-".to_owned(),
        b'.' if at > 0 => ".".to_owned(),
        _ if byte.is_ascii_alphanumeric() || b":_".contains(byte) => char::from(*byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    let name: String = point
        .strip_prefix("/")
        .ok()?
        .as_os_str()
        .as_encoded_bytes()
        .iter()
        .enumerate()
        .map(escape)
        .collect();
    (!name.is_empty()).then(|| format!("bramble-backup-mount@{name}.service"))
}

/// Whether `destination` is the package's own directory.
pub fn is_default_dir(destination: &Destination) -> bool {
    matches!(destination, Destination::Directory(dir) if dir == Path::new(DEFAULT_BACKUP_DIR))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_harmful_change_needs_consent() {
        // In force, has a leader, quorum at risk, unmounted; whether it restarts, and the number of
        // risks.
        for (facts, expected) in [
            ([true, false, true, false], Some((false, 0))),
            ([true, true, false, true], None),
            ([false, false, false, false], None),
            ([false, true, false, false], Some((true, 0))),
            ([false, true, true, false], Some((true, 1))),
            ([false, true, false, true], Some((true, 1))),
            ([false, true, true, true], Some((true, 2))),
        ] {
            let [is_in_force, has_leader, is_needed, is_unmounted] = facts;
            let quorum_risk = is_needed.then(String::new);
            let plan = decide(&BackupFacts {
                is_in_force,
                has_leader,
                quorum_risk,
                unmounted: is_unmounted.then(PathBuf::new),
            });
            assert_eq!(
                plan.ok().map(|plan| (plan.restarts, plan.risks.len())),
                expected,
                "{facts:?}"
            );
        }
    }

    #[test]
    fn subcommands_and_files_are_no_destinations() {
        for (text, is_dir) in [
            ("list", false),
            ("off", true),
            ("lsit", false),
            ("one.db", false),
            ("/mnt/usb/a.db.gz", false),
            ("s3://b/a.db?x=y", false),
        ] {
            assert!(check_destination(text, is_dir).is_err(), "{text}");
        }
        for (text, is_dir) in [
            ("usb", true),
            ("./list", false),
            ("/mnt/usb/new", false),
            ("/mnt/etcd.db", true),
            ("s3://b/home", false),
        ] {
            assert_eq!(check_destination(text, is_dir), Ok(()), "{text}");
        }
    }

    #[test]
    fn mount_point_is_escaped_as_systemd_does() {
        assert_eq!(
            mount_holder("/mnt/my usb-1.é%".as_ref()).unwrap(),
            r"bramble-backup-mount@mnt-my\x20usb\x2d1.\xc3\xa9\x25.service"
        );
        assert_eq!(mount_holder("/".as_ref()), None);
    }

    #[test]
    fn unit_names_no_path_on_a_share() {
        let mounts = Mounts::parse(
            "a / ext4\nn /nas nfs4\nn /srv/nas cifs\nn /srv/nas/a/b nfs\nn /mnt/nas nfs\nn /media nfs\nb /data ext4\nc /opt/usb ext4\n\
             s /auto autofs\nd /auto ext4",
        );
        for (dir, expected) in [
            ("/mnt/nas/x", Some(None)),
            ("/srv/nas/x", Some(Some("/srv"))),
            ("/srv/nas/a/b/x", Some(Some("/srv"))),
            ("/opt/usb/x", Some(Some("/opt"))),
            ("/data/x", Some(Some("/data/x"))),
            ("/srv/x", Some(Some("/srv/x"))),
            ("/nas/x", None),
            ("/auto/x", None),
            ("/media/x", None),
        ] {
            assert_eq!(
                writable_path(Path::new(dir), &mounts).ok(),
                expected.map(|path| path.map(PathBuf::from)),
                "{dir}"
            );
        }
    }
}
