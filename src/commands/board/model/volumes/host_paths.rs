//! Finds the board's directories that running Pods have mounted for writing, as with `hostPath`.
//! It reads the containers' mount tables, so it needs no store, and works on an agent too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::host::Mount;

/// These hold the system's files, and no application's data.
const SYSTEM_DIRS: [&str; 19] = [
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/lib",
    "/opt/cni",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/tmp",
    "/usr",
    "/var/lib/calico",
    "/var/lib/cni",
    "/var/lib/etcd",
    "/var/lib/kubelet",
    "/var/lib/rancher",
    "/var/log",
    "/var/run",
];
/// The owner may have moved the kubelet's and the runtime's directories to another disk.
const SYSTEM_NAMES: [&str; 2] = ["kubelet", "containerd"];

/// `host` is this process's mount table.
pub fn mounted(host: &[Mount]) -> BTreeSet<PathBuf> {
    // One process stands for each container.
    let mut containers = BTreeMap::new();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let cgroups = fs::read_to_string(process.path().join("cgroup")).unwrap_or_default();
        if cgroups.contains("kubepods") {
            containers.insert(cgroups, process.path().join("mountinfo"));
        }
    }
    let tables = containers.into_values().filter_map(|table| Mount::read(table).ok());
    tables.flat_map(|table| of_container(&Vec::from_iter(table), host)).collect()
}

fn of_container(table: &[Mount], host: &[Mount]) -> Vec<PathBuf> {
    let on_host = |mount: &Mount| {
        let sources = host.iter().filter(|own| own.device == mount.device);
        let paths = sources.filter_map(|own| {
            Some(PathBuf::from_iter(
                own.point.join(mount.root.strip_prefix(&own.root).ok()?).components(),
            ))
        });
        paths.min_by_key(|path| (is_of_system(path), path.components().count()))
    };
    // A container that mounts the host's root gets every disk with it.
    if table.iter().filter_map(on_host).any(|path| path == Path::new("/")) {
        return Vec::new();
    }
    let writable = table.iter().filter(|mount| !mount.is_read_only);
    writable.filter_map(on_host).filter(|path| !is_of_system(path)).collect()
}

fn is_of_system(path: &Path) -> bool {
    SYSTEM_DIRS.iter().any(|dir| path.starts_with(dir))
        || path.iter().any(|part| SYSTEM_NAMES.iter().any(|name| part == *name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row has a device, the root within it, the mount point and the access.
    fn table(rows: &[&str]) -> Vec<Mount> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines = rows.iter().map(|row| format!("1 1 {row} - ext4 /dev/disk rw\n"));
        fs::write(&file, String::from_iter(lines)).unwrap();
        Mount::read(file.path().to_owned()).unwrap().collect()
    }

    #[test]
    fn only_writable_directories_outside_the_systems_are_named() {
        let host = table(&["179:2 / / rw", "8:1 / /mnt/ssd rw", "0:9 / /run/k3s/rootfs rw"]);
        let rows = [
            "0:9 / / rw",
            "179:2 /srv/home /config rw",
            "179:2 /srv/music /music ro",
            "179:2 /var/lib/kubelet/pods/a/etc-hosts /etc/hosts rw",
            "179:2 /var/log /logs rw",
            "8:1 /photos /data rw",
            "8:1 /k3s/agent/containerd/hostname /etc/hostname rw",
        ];
        assert_eq!(
            of_container(&table(&rows), &host),
            ["/srv/home", "/mnt/ssd/photos"].map(Path::new)
        );
        let monitor = table(&["179:2 / /host ro", "8:1 / /host/mnt/ssd rw"]);
        assert_eq!(of_container(&monitor, &host).len(), 0);
    }
}
