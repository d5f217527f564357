//! Finds the file system and the physical disks that hold a directory.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxFlags, major, minor, statx};

use crate::host::{Mount, existing_ancestor};

/// Where a directory is stored.
#[derive(Debug)]
pub struct Placement {
    /// The device number of the file system, as `MAJOR:MINOR`.
    file_system: String,
    /// The whole disks in sysfs, or the name of a ZFS pool. It is empty if they are unknown.
    disks: BTreeSet<PathBuf>,
}

impl Placement {
    pub fn of(dir: &Path) -> Option<Placement> {
        let device = fs::metadata(dir).ok()?.dev();
        let file_system = format!("{}:{}", major(device), minor(device));
        let disks = whole_disks(&Path::new("/sys/dev/block").join(&file_system));
        // Each subvolume of btrfs and each dataset of ZFS has a number without a block device.
        let mounted = if disks.is_empty() { Placement::of_mount(dir) } else { None };
        Some(mounted.unwrap_or(Placement { file_system, disks }))
    }

    /// Returns `None` before Linux 5.8, which has no mount id in `statx(2)`.
    fn of_mount(dir: &Path) -> Option<Placement> {
        let id = statx(CWD, dir, AtFlags::empty(), StatxFlags::MNT_ID).ok()?.stx_mnt_id;
        Placement::of_listed(Mount::current().ok()?.find(|mount| mount.id == id)?)
    }

    fn of_listed(mount: Mount) -> Option<Placement> {
        let disks = match (mount.kind.as_str(), mount.source.as_str()) {
            ("zfs", dataset) => BTreeSet::from([dataset.split('/').next()?.into()]),
            ("btrfs" | "bcachefs", source) => {
                let device = fs::canonicalize(source).unwrap_or(source.into());
                whole_disks(&Path::new("/sys/class/block").join(device.file_name()?))
            }
            _ => return None,
        };
        Some(Placement { file_system: mount.device, disks })
    }

    /// Whether `dir`, or else its nearest ancestor that exists, is on a disk of another machine. The
    /// root file system does not count, because a board that boots from one has all its files there.
    pub(super) fn is_on_network_disk(dir: &Path) -> bool {
        let existing = existing_ancestor(dir).unwrap_or(Path::new("."));
        let Some(placement) = Placement::of(existing) else { return false };
        placement.has_network_disk()
            && !Placement::of(Path::new("/"))
                .is_some_and(|root| root.shares_file_system(&placement))
    }

    /// Whether one of the disks is an iSCSI, NBD or RBD device.
    fn has_network_disk(&self) -> bool {
        self.disks.iter().any(|disk| is_network_disk(disk))
    }

    /// Whether both directories draw on the same free space.
    pub fn shares_file_system(&self, other: &Placement) -> bool {
        self.file_system == other.file_system
    }

    /// Whether one failed disk or card can lose both directories.
    pub fn shares_device(&self, other: &Placement) -> bool {
        self.shares_file_system(other) || !self.disks.is_disjoint(&other.disks)
    }
}

/// Whether `disk` in sysfs is called `nbdN` or `rbdN`, or belongs to an iSCSI session, which is its
/// ancestor `sessionN`.
fn is_network_disk(disk: &Path) -> bool {
    let is_numbered = |path: &Path, prefix: &str| {
        let number = path.file_name().and_then(|name| name.to_str()?.strip_prefix(prefix));
        number.is_some_and(|number| number.parse::<u32>().is_ok())
    };
    // The name of a ZFS pool is relative, and its owner's choice.
    disk.is_absolute()
        && (is_numbered(disk, "nbd")
            || is_numbered(disk, "rbd")
            || disk.ancestors().any(|parent| is_numbered(parent, "session")))
}

/// The disks under the block device at `link` in sysfs. A partition is a subdirectory of its disk,
/// and a device of LVM, LUKS or RAID lists those that it is made of as its `slaves`.
fn whole_disks(link: &Path) -> BTreeSet<PathBuf> {
    let Ok(mut device) = link.canonicalize() else { return BTreeSet::new() };
    if device.join("partition").exists() {
        device.pop();
    }
    let parts = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten();
    let disks = BTreeSet::from_iter(parts.flat_map(|part| whole_disks(&part.path())));
    if disks.is_empty() { BTreeSet::from([device]) } else { disks }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_and_logical_volumes_of_one_disk_share_a_device() {
        let sysfs = tempfile::tempdir().unwrap();
        let path = |device: &str| sysfs.path().join(device);
        for partition in ["mmcblk0/mmcblk0p1", "mmcblk0/mmcblk0p2", "sda/sda1"] {
            fs::create_dir_all(path(partition)).unwrap();
            fs::write(path(partition).join("partition"), "").unwrap();
        }
        // Two logical volumes, on an encrypted partition.
        for (device, part) in [("dm-0", "sda/sda1"), ("dm-1", "dm-0"), ("dm-2", "dm-0")] {
            fs::create_dir_all(path(device).join("slaves")).unwrap();
            std::os::unix::fs::symlink(path(part), path(device).join("slaves/part")).unwrap();
        }
        let placement = |device: &str| Placement {
            file_system: device.into(),
            disks: whole_disks(&path(device)),
        };
        for (one, other, expected) in [
            ("mmcblk0/mmcblk0p1", "mmcblk0/mmcblk0p2", true),
            ("mmcblk0/mmcblk0p1", "sda/sda1", false),
            ("dm-1", "dm-2", true),
            ("dm-1", "mmcblk0/mmcblk0p2", false),
            ("unknown", "other", false),
        ] {
            assert_eq!(placement(one).shares_device(&placement(other)), expected, "{one}, {other}");
            assert!(!placement(one).shares_file_system(&placement(other)));
        }
    }

    #[test]
    fn network_disks_are_found_below_partitions_and_stacked_devices() {
        for (disk, expected) in [
            ("platform/host2/session1/target2:0:0/2:0:0:1/block/sdb", true),
            ("virtual/block/nbd0", true),
            ("rbd/0/block/rbd12", true),
            ("platform/usb2/host0/target0:0:0/0:0:0:0/block/sdb", false),
            ("platform/mmc0/block/mmcblk0", false),
        ] {
            let sysfs = tempfile::tempdir().unwrap();
            let path = |device: &str| sysfs.path().join(device);
            let partition = format!("{disk}/part1");
            fs::create_dir_all(path(&partition)).unwrap();
            fs::write(path(&partition).join("partition"), "").unwrap();
            fs::create_dir(path("sda")).unwrap();
            // A logical volume on an encrypted mirror, whose other half is local.
            let stack =
                [("md0", "sda"), ("md0", partition.as_str()), ("dm-0", "md0"), ("dm-1", "dm-0")];
            for (number, (device, part)) in stack.into_iter().enumerate() {
                let slaves = path(device).join("slaves");
                fs::create_dir_all(&slaves).unwrap();
                std::os::unix::fs::symlink(path(part), slaves.join(number.to_string())).unwrap();
            }
            for device in [disk, partition.as_str(), "md0", "dm-1"] {
                let placement =
                    Placement { file_system: device.into(), disks: whole_disks(&path(device)) };
                assert_eq!(placement.has_network_disk(), expected, "{device} on {disk}");
            }
        }
    }

    #[test]
    fn subvolumes_share_their_file_system_and_datasets_their_pool() {
        let mounts = "\
            3 1 0:40 /a /a rw shared:1 - btrfs /dev/none rw\n\
            30 1 0:40 /b /b rw - btrfs /dev/none rw\n\
            31 1 0:50 / /c rw - zfs tank/c rw\n\
            32 1 0:51 / /d rw - zfs tank/d rw\n\
            33 1 0:52 / /e rw - zfs other rw\n\
            34 1 0:53 / /f rw - tmpfs none rw";
        let listed = |id| {
            let mut all = mounts.lines().filter_map(|line| Mount::from_mountinfo(line.as_bytes()));
            Placement::of_listed(all.find(|mount| mount.id == id).unwrap())
        };
        let placement = |id| listed(id).unwrap();
        assert!(placement(3).shares_file_system(&placement(30)));
        assert!(placement(31).shares_device(&placement(32)));
        assert!(!placement(31).shares_device(&placement(33)));
        assert!(listed(34).is_none());
    }
}
