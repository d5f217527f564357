//! The mounted file systems, and those of `/etc/fstab`. Reading them touches no mount, so a dead
//! share cannot block it.

use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::error::Fault;
use bramble_core::host::Mount;

use super::folder;
use crate::terminal::Result;

/// Where disks are mounted. The unit lets the service write below them.
pub const MOUNT_PARENTS: [&str; 2] = ["/mnt", "/media"];
/// The directory of the owner's units.
const UNIT_DIR: &str = "/etc/systemd/system";

/// A table of mounts, in the order of mounting.
pub struct Mounts(pub Vec<Mount>);

impl Mounts {
    /// The current mounts.
    pub fn current() -> Result<Mounts> {
        let unreadable = |error| Fault::io("read", Path::new(Mount::TABLE), &error);
        Ok(Mounts(Mount::current().map_err(unreadable)?.collect()))
    }

    /// The mounts in `/etc/fstab`.
    pub fn configured() -> Result<Mounts> {
        Ok(Mounts::parse(&folder::read_if_exists("/etc/fstab")?.unwrap_or_default()))
    }

    /// The mount points of `/etc/fstab` and of the owner's mount units that have nothing mounted.
    pub fn absent() -> Result<Vec<PathBuf>> {
        let mut points =
            Vec::from_iter(Mounts::configured()?.0.into_iter().map(|mount| mount.point));
        for entry in fs::read_dir(UNIT_DIR).into_iter().flatten().flatten() {
            if entry.path().extension().is_some_and(|kind| kind == "mount") {
                let text = folder::read(entry.path()).unwrap_or_default();
                let values = text.lines().filter_map(|line| line.trim().strip_prefix("Where="));
                points.extend(values.map(|point| PathBuf::from(point.trim())));
            }
        }
        let current = Mounts::current()?;
        points.retain(|point| {
            point.parent().is_some() && current.0.iter().all(|mount| mount.point != *point)
        });
        Ok(points)
    }

    /// Parses the format of fstab(5).
    pub fn parse(text: &str) -> Mounts {
        Mounts(text.lines().filter_map(Mount::from_fstab).collect())
    }

    /// The mounts that lead to `path`, apart from the root.
    pub fn above(&self, path: &Path) -> impl Iterator<Item = &Mount> {
        self.0
            .iter()
            .filter(move |mount| path.starts_with(&mount.point) && mount.point.parent().is_some())
    }

    /// The mount that holds `path`. `None` stands for the root file system.
    pub fn holding(&self, path: &Path) -> Option<&Mount> {
        self.above(path).max_by_key(|mount| mount.point.components().count())
    }

    /// Whether `dir` is new, and on the card although its path suggests a disk.
    pub fn lacks_disk_for(&self, dir: &Path) -> bool {
        MOUNT_PARENTS.iter().any(|parent| dir.starts_with(parent))
            && self.holding(dir).is_none()
            && !dir.exists()
    }

    /// Like [`Mounts::holding`], except for the tmpfs in which some systems create their mount points.
    pub fn disk_holding(&self, path: &Path) -> Option<&Mount> {
        self.holding(path).filter(|mount| {
            mount.kind != "tmpfs" || MOUNT_PARENTS.iter().all(|dir| mount.point != Path::new(dir))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn innermost_and_latest_mount_holds_a_path() {
        let mounts = Mounts::parse(
            "a / ext4\n#b /srv ext4\ns /mnt/my\\040nas autofs rw\nn:/ /mnt/my\\040nas nfs4 rw\nc /mnt xfs\nbad",
        );
        let kind = |path: &str| mounts.holding(Path::new(path)).map(|mount| mount.kind.as_str());
        assert_eq!(
            ["/srv", "/mnt/my nas/x", "/mnt/my nas2"].map(kind),
            [None, Some("nfs4"), Some("xfs")]
        );
    }
}
