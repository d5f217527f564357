//! A temporary cgroup, in version 1 or 2, that limits memory.

use std::fs;
use std::path::{Path, PathBuf};

use super::skipped;

/// A cgroup. Dropping it removes it, so its processes must have ended by then.
pub struct Cgroup {
    dir: PathBuf,
    is_v1: bool,
}

impl Cgroup {
    /// Creates an empty cgroup. Reports the test as skipped and returns `None` if that is not
    /// possible.
    pub fn create(name: &str) -> Option<Cgroup> {
        let Some((parent, is_v1)) = parent() else {
            skipped("the memory cgroup is not enabled");
            return None;
        };
        let dir = parent.join(format!("bramble-{name}-{}", std::process::id()));
        if let Err(error) = fs::create_dir_all(&dir) {
            skipped(&format!("cannot create the cgroup {}: {error}; run as root", dir.display()));
            return None;
        }
        Some(Cgroup { dir, is_v1 })
    }

    /// Moves a process into the cgroup. The kernel kills it if it allocates `bytes` more.
    pub fn confine(&self, pid: u32, bytes: u64) {
        let (limit, swap) = if self.is_v1 {
            ("memory.limit_in_bytes", "memory.swappiness")
        } else {
            ("memory.max", "memory.swap.max")
        };
        fs::write(self.dir.join(limit), bytes.to_string()).unwrap();
        // A kernel without swap accounting lacks the file.
        if self.dir.join(swap).exists() {
            fs::write(self.dir.join(swap), "0").unwrap();
        }
        fs::write(self.dir.join("cgroup.procs"), pid.to_string()).unwrap();
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let removed = fs::remove_dir(&self.dir);
        assert!(
            !self.dir.exists() || std::thread::panicking(),
            "cannot remove {}: {removed:?}",
            self.dir.display()
        );
    }
}

/// The directory in which to create the cgroup, and whether it has version 1. In version 2, a
/// cgroup with processes cannot delegate a controller, so that is the nearest ancestor that does.
fn parent() -> Option<(PathBuf, bool)> {
    let mount = Path::new("/sys/fs/cgroup");
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    if let Some((_, own)) = groups.lines().find_map(|line| line.split_once(":memory:/")) {
        // A container may have its own cgroup mounted as the root.
        let candidates = [mount.join("memory").join(own), mount.join("memory")];
        return candidates.into_iter().find(|dir| dir.is_dir()).map(|dir| (dir, true));
    }
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let delegates = |dir: &PathBuf| {
        fs::read_to_string(dir.join("cgroup.subtree_control"))
            .is_ok_and(|list| list.split_whitespace().any(|name| name == "memory"))
    };
    Path::new(own)
        .ancestors()
        .map(|group| mount.join(group))
        .find(delegates)
        .map(|dir| (dir, false))
}
