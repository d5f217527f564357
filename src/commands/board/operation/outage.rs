//! Finds the causes of an outage that neither systemd nor the server reports. It changes nothing.

use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::data_dir::DataDir;
use bramble_core::escape::shell_word;
use bramble_core::finding::Severity::{Critical, Note};
use bramble_core::finding::{Finding, FindingId};
use bramble_core::server::InstalledRoster;

use super::pending::{self, Pending};
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::DISK_VARIABLES;
use crate::board::model::board::Board;
use crate::board::model::k3s::state::{FRESH, SWITCH};
use crate::board::model::k3s::{Datastore, K3sFacts, StoreKind};
use crate::board::model::lockout;
use crate::board::model::service::{Unit, UnitState};
use crate::board::report::Assessment;

/// Why the service is down or has no store to open, with the first step first. Only root can see
/// all causes.
pub fn causes(unit: &Unit) -> Vec<Finding> {
    let dir = unit.variable("ETCD_DATA_DIR").ok().flatten().map(PathBuf::from);
    // systemd links the directory into /var/lib/private, where only root could resolve it.
    let dir =
        dir.map(|dir| fs::read_link(&dir).map(|target| dir.with_file_name(target)).unwrap_or(dir));
    let unfinished = pending::read(dir.as_deref()).into_iter().filter(Pending::explains_outage);
    let mut causes = Vec::from_iter(dir.as_deref().and_then(missing_mount));
    let lockout = dir.as_deref().and_then(|dir| lockout::of_store(dir, &Board::inspect()));
    causes.extend(lockout.map(|finding| Finding { severity: Critical, ..finding }));
    causes.extend(unfinished.map(|pending| pending.finding(Critical)));
    // A starting server may be restoring or converting its store by itself.
    if causes.is_empty() && unit.state != UnitState::Starting {
        causes.extend(dir.and_then(|dir| awaited_data(&DataDir::at(&dir))));
    }
    causes
}

/// Why a stopped service is not simply to be started: k3s has a datastore of its own. Only root can
/// see that.
pub fn unused_service() -> Option<Finding> {
    let Assessment { facts, board, .. } = Assessment::take().ok()?;
    let facts = facts.filter(K3sFacts::is_installed)?;
    // The last board of a cluster keeps its settings when k3s leaves.
    let is_last_board =
        board.service().is_ok_and(|own| own.boards.is_some() && own.other_boards().is_empty());
    let is_alone = facts.is_local || is_last_board;
    let advice = match facts.datastore {
        Datastore::Etcd(_) => "Do not start it, because it would take etcd's ports",
        Datastore::Sqlite(_) if is_alone && facts.store.kind == StoreKind::Empty => {
            "Nothing is wrong, unless k3s should use Bramble"
        }
        _ => return None,
    };
    let command =
        if facts.store.kind == StoreKind::Shared { "bramble k3s leave --ssh" } else { SWITCH };
    let message =
        format!("bramble.service is off, and k3s uses {}. {advice}.", facts.datastore.name());
    Some(
        Finding::new(FindingId::ServiceStopped, message)
            .with_severity(Note)
            .run(command.to_owned()),
    )
}

/// Why a starting member waits in vain for the others.
pub fn changed_address() -> Option<Finding> {
    let (message, command) = InstalledRoster::read()?.moved()?.advice();
    Some(Finding::new(FindingId::AddressChanged, message).with_severity(Critical).run(command))
}

fn missing_mount(dir: &Path) -> Option<Finding> {
    let unmounted = unmounted_above(dir, &Mounts::configured().ok()?, &Mounts::current().ok()?);
    let (advice, command) = match unmounted {
        Some(point) => (
            "plug it in, and mount it",
            format!("sudo mount {} && sudo systemctl start bramble", shell_word(&point)),
        ),
        None if Path::new(DISK_VARIABLES).exists() && matches!(dir.try_exists(), Ok(false)) => {
            ("plug it in, correct its line in /etc/fstab, and reboot", "lsblk --fs".to_owned())
        }
        None => return None,
    };
    let message = format!(
        "bramble.service cannot start, because the disk with {} is not mounted: {advice}. If it is dead, see \"Data on another \
         disk\" in the manual.",
        dir.display()
    );
    Some(Finding::new(FindingId::MountMissing, message).run(command))
}

/// The outermost mount point on the path to `dir` that `fstab` lists and `mounts` does not.
fn unmounted_above(dir: &Path, fstab: &Mounts, mounts: &Mounts) -> Option<PathBuf> {
    let is_mounted = |point: &PathBuf| {
        let point = fs::canonicalize(point).unwrap_or_else(|_| point.clone());
        // An automount point is listed even while its disk is absent.
        mounts.0.iter().any(|mount| mount.point == point && mount.kind != "autofs")
    };
    fstab.above(dir).map(|mount| mount.point.clone()).filter(|point| !is_mounted(point)).min()
}

/// `bramble disk` leaves this state when it gives up a dead disk, and the service when it finds
/// backups of a Kubernetes but no store.
fn awaited_data(dirs: &DataDir) -> Option<Finding> {
    let restore = format!(
        "restore a backup. To start with an empty store instead, run `{FRESH}`, or delete {}",
        dirs.staging().display()
    );
    let (advice, command) = match InstalledRoster::read() {
        _ if dirs.member.exists() || !dirs.staging().exists() => return None,
        Some(roster) if roster.boards.len() > 1 => {
            ("copy that from the other boards", "sudo bramble cluster rejoin")
        }
        _ => (restore.as_str(), "sudo bramble restore"),
    };
    let message = format!("bramble.service has no store, because it awaits its data: {advice}.");
    Some(
        Finding::new(FindingId::RestoreUnfinished, message)
            .with_severity(Critical)
            .run(command.to_owned()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absent_mounts_above_the_store_count() {
        let fstab = "a / ext4 rw\n#b /m ext4 rw\nc /m/usb vfat rw\nUUID=d\t/m/my\\040ssd/ ext4 nofail\ne none swap sw\n";
        let find = |dir: &str, mounts: &str| {
            unmounted_above(Path::new(dir), &Mounts::parse(fstab), &Mounts::parse(mounts))
        };
        assert_eq!(
            find("/m/my ssd/store", "s /m/my\\040ssd autofs rw").unwrap(),
            Path::new("/m/my ssd")
        );
        assert_eq!(find("/m/my ssd/store", "d /m/my\\040ssd ext4 rw"), None);
        assert_eq!(find("/m/usb2/store", ""), None);
    }
}
