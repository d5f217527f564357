//! Detects the available memory, from which the default `--memory-limit` follows.

use std::fs;
use std::path::Path;

pub(super) use crate::memory::MIN_LIMIT;

/// The default `--memory-limit`: half of the available memory. It is capped for 32-bit processes,
/// which on some boards have 2 GiB of address space, half of it taken by the checkpoint's map.
pub fn default_limit(total: u64, address_bits: u32) -> u64 {
    let max = if address_bits == 32 { 512 << 20 } else { u64::MAX };
    (total / 2).clamp(MIN_LIMIT, max)
}

/// The memory available to this process, in bytes: the machine's RAM or the cgroup v2 limit,
/// whichever is lower. `None` if `/proc/meminfo` cannot be read.
pub fn available() -> Option<u64> {
    let meminfo = fs::read_to_string("/proc/meminfo").ok()?;
    let machine = kib(&meminfo, "MemTotal:")?;
    let group = fs::read_to_string("/proc/self/cgroup")
        .ok()
        .and_then(|groups| cgroup_limit(&groups, Path::new("/sys/fs/cgroup")));
    Some(group.map_or(machine, |limit| limit.min(machine)))
}

fn kib(meminfo: &str, name: &str) -> Option<u64> {
    let rest = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
    rest.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The lowest `memory.max` of this process's cgroup and its ancestors. `groups` is the content of
/// `/proc/self/cgroup`.
fn cgroup_limit(groups: &str, mount: &Path) -> Option<u64> {
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let files = Path::new(own).ancestors().map(|group| mount.join(group).join("memory.max"));
    // A cgroup without a limit has "max", which fails to parse and is skipped.
    files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meminfo_is_parsed() {
        assert_eq!(
            kib("MemTotal:         498180 kB\nMemFree: 1 kB\n", "MemTotal:"),
            Some(498_180 * 1024)
        );
        assert_eq!(kib("MemFree: 1 kB\n", "MemTotal:"), None);
        assert!(available().unwrap() > 64 << 20);
    }

    #[test]
    fn default_limit_is_half_of_memory_capped_on_32_bit() {
        let limits = |total: u64| [32, 64].map(|bits| default_limit(total << 20, bits) >> 20);
        assert_eq!([limits(128), limits(512), limits(4096)], [[64, 64], [256, 256], [512, 2048]]);
    }

    #[test]
    fn lowest_ancestor_cgroup_limit_applies() {
        let mount = tempfile::tempdir().unwrap();
        let service = mount.path().join("system.slice/bramble.service");
        fs::create_dir_all(&service).unwrap();
        let limit =
            || cgroup_limit("1:cpu:/other\n0::/system.slice/bramble.service\n", mount.path());
        assert_eq!(limit(), None);
        fs::write(service.join("memory.max"), "max\n").unwrap();
        assert_eq!(limit(), None);
        fs::write(mount.path().join("system.slice/memory.max"), "300000000\n").unwrap();
        assert_eq!(limit(), Some(300_000_000));
        fs::write(service.join("memory.max"), "400000000\n").unwrap();
        assert_eq!(limit(), Some(300_000_000));
    }
}
