//! A temporary cgroup, in version 1 or 2, that limits memory or the use of block devices.

use std::fs;
use std::path::{Path, PathBuf};

use super::skipped;

/// A cgroup controller, by its names in versions 1 and 2.
#[derive(Clone, Copy)]
pub struct Controller(&'static str, &'static str);

/// Limits memory.
pub const MEMORY: Controller = Controller("memory", "memory");
/// Limits block devices.
#[allow(dead_code, reason = "used only by the benchmarks")]
pub const IO: Controller = Controller("blkio", "io");

/// A cgroup. Dropping it removes it, so its processes must have ended by then.
pub struct Cgroup {
    dir: PathBuf,
    is_v1: bool,
}

impl Cgroup {
    /// Creates an empty cgroup. Reports the test as skipped and returns `None` if that is not possible.
    pub fn create(controller: Controller) -> Option<Cgroup> {
        Cgroup::named(controller, "test")
    }

    /// Like [`Cgroup::create`], for one of several cgroups that exist at the same time.
    pub fn named(controller: Controller, name: &str) -> Option<Cgroup> {
        let Some((parent, is_v1)) = parent(controller) else {
            skipped(&format!("the cgroup controller {} is not enabled", controller.1));
            return None;
        };
        // In version 2, a process has one cgroup for all controllers, so the directory may exist.
        let dir = parent.join(format!("bramble-{name}-{}", std::process::id()));
        if let Err(error) = fs::create_dir_all(&dir) {
            skipped(&format!("cannot create the cgroup {}: {error}; run as root", dir.display()));
            return None;
        }
        Some(Cgroup { dir, is_v1 })
    }

    /// Moves a process into the cgroup.
    pub fn add(&self, pid: u32) {
        fs::write(self.dir.join("cgroup.procs"), pid.to_string()).unwrap();
    }

    /// Moves a process into a [`MEMORY`] cgroup. The kernel kills it if it allocates `bytes` more.
    pub fn confine(&self, pid: u32, bytes: u64) {
        let (limit, swap) =
            if self.is_v1 { ("memory.limit_in_bytes", "memory.swappiness") } else { ("memory.max", "memory.swap.max") };
        fs::write(self.dir.join(limit), bytes.to_string()).unwrap();
        // A kernel without swap accounting lacks the file.
        if self.dir.join(swap).exists() {
            fs::write(self.dir.join(swap), "0").unwrap();
        }
        self.add(pid);
    }

    /// Limits the requests and bytes per second that an [`IO`] cgroup writes to `device`, which is `MAJOR:MINOR`.
    #[allow(dead_code, reason = "used only by the benchmarks")]
    pub fn limit_writes(&self, device: &str, requests: u32, bytes: u64) {
        self.limit_io("write", device, requests, bytes);
    }

    /// Like [`Cgroup::limit_writes`], for reads.
    #[allow(dead_code, reason = "used only by the benchmarks")]
    pub fn limit_reads(&self, device: &str, requests: u32, bytes: u64) {
        self.limit_io("read", device, requests, bytes);
    }

    fn limit_io(&self, direction: &str, device: &str, requests: u32, bytes: u64) {
        let write = |file: &str, limit: String| fs::write(self.dir.join(file), format!("{device} {limit}")).unwrap();
        if self.is_v1 {
            write(&format!("blkio.throttle.{direction}_iops_device"), requests.to_string());
            write(&format!("blkio.throttle.{direction}_bps_device"), bytes.to_string());
        } else {
            let initial = &direction[..1];
            write("io.max", format!("{initial}iops={requests} {initial}bps={bytes}"));
        }
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let removed = fs::remove_dir(&self.dir);
        assert!(!self.dir.exists() || std::thread::panicking(), "cannot remove {}: {removed:?}", self.dir.display());
    }
}

/// The directory in which to create the cgroup, and whether it has version 1. In version 2, a cgroup
/// with processes cannot delegate a controller, so that is the nearest ancestor that does.
fn parent(Controller(v1, v2): Controller) -> Option<(PathBuf, bool)> {
    let mount = Path::new("/sys/fs/cgroup");
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    if let Some((_, own)) = groups.lines().find_map(|line| line.split_once(&format!(":{v1}:/"))) {
        // A container may have its own cgroup mounted as the root.
        let candidates = [mount.join(v1).join(own), mount.join(v1)];
        return candidates.into_iter().find(|dir| dir.is_dir()).map(|dir| (dir, true));
    }
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let delegates = |dir: &PathBuf| {
        fs::read_to_string(dir.join("cgroup.subtree_control")).is_ok_and(|list| list.split_whitespace().any(|name| name == v2))
    };
    Path::new(own).ancestors().map(|group| mount.join(group)).find(delegates).map(|dir| (dir, false))
}
