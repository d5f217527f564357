//! The block device under a directory: its write counter and its mount options, from `/sys` and
//! `/proc`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{major, minor};

use super::SECTOR;

/// ext4 commit interval, in seconds, from which `lazytime` saves too little to be advised.
const LONG_COMMIT_INTERVAL: u32 = 30;

/// Counts the writes to a partition or disk, from the time of its creation.
pub(crate) struct DeviceMeter {
    device: u64,
    started: Instant,
    sectors_at_start: u64,
}

/// A reading of a [`DeviceMeter`].
#[derive(Clone, Debug)]
pub(crate) struct DeviceWear {
    /// The kernel's name of the device, such as `mmcblk0p2`.
    pub name: String,
    /// Bytes that all programs and the file system itself have written.
    pub bytes: u64,
    /// The period that `bytes` covers.
    pub time: Duration,
    /// Whether the `lazytime` mount option would save journal commits.
    pub needs_lazytime: bool,
}

impl DeviceMeter {
    /// Starts counting. Returns `None` if `dir` is not directly on a block device (tmpfs, overlayfs,
    /// btrfs, NFS), or if `/sys` is missing.
    pub fn start(dir: &Path) -> Option<DeviceMeter> {
        let device = fs::metadata(dir).ok()?.dev();
        Some(DeviceMeter { device, started: Instant::now(), sectors_at_start: sectors_written(device)? })
    }

    pub fn is_same_device(&self, other: &DeviceMeter) -> bool {
        self.device == other.device
    }

    /// The bytes written so far.
    pub fn bytes(&self) -> Option<u64> {
        Some(sectors_written(self.device)?.saturating_sub(self.sectors_at_start) * SECTOR as u64)
    }

    /// Reads the counter and the current mount options.
    pub fn read(&self) -> Option<DeviceWear> {
        let link = fs::read_link(format!("/sys/dev/block/{}", number(self.device))).ok()?;
        let name = link.file_name()?.to_str()?.to_owned();
        let options = fs::read_to_string(format!("/proc/fs/ext4/{name}/options")).unwrap_or_default();
        Some(DeviceWear {
            name,
            bytes: self.bytes()?,
            time: self.started.elapsed(),
            needs_lazytime: commits_often_for_timestamps(&options) && !has_lazytime(self.device),
        })
    }
}

/// Formats a device number as the kernel does: `179:2`.
fn number(device: u64) -> String {
    format!("{}:{}", major(device), minor(device))
}

/// See the kernel's `Documentation/block/stat.rst`.
fn sectors_written(device: u64) -> Option<u64> {
    let stat = fs::read_to_string(format!("/sys/dev/block/{}/stat", number(device))).ok()?;
    stat.split_ascii_whitespace().nth(6)?.parse().ok()
}

/// Whether timestamps alone cause frequent journal commits with these ext4 options, one per line.
/// Without a journal there is no `data=` option, and with `data=journal` every write is journaled.
fn commits_often_for_timestamps(options: &str) -> bool {
    let value = |name: &str| options.lines().find_map(|line| line.strip_prefix(name));
    matches!(value("data="), Some("ordered" | "writeback"))
        && value("commit=").is_some_and(|seconds| seconds.parse().is_ok_and(|seconds: u32| seconds < LONG_COMMIT_INTERVAL))
}

/// Whether the file system on `device` is mounted with `lazytime`, which `statvfs(3)` does not report.
pub(super) fn has_lazytime(device: u64) -> bool {
    File::open("/proc/self/mountinfo").is_ok_and(|mounts| lists_lazytime(&mut BufReader::new(mounts), &number(device)))
}

/// Searches proc_pid_mountinfo(5), in which the third field is the device and the last has the
/// options of the file system. Paths need not be UTF-8.
fn lists_lazytime(mounts: &mut dyn BufRead, device: &str) -> bool {
    let mut line = Vec::new();
    while mounts.read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
        let text = String::from_utf8_lossy(&line);
        let mut fields = text.split_ascii_whitespace();
        if fields.nth(2) == Some(device) {
            return fields.next_back().is_some_and(|options| options.split(',').any(|option| option == "lazytime"));
        }
        line.clear();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lazytime_is_found_by_device() {
        let mounts = b"50 32 7:0 / /mnt/\xff,lazytime rw,noatime - ext4 /dev/loop0 rw\n\
            52 32 7:2 / /data rw,noatime shared:1 - ext4 /dev/loop2 rw,lazytime,commit=9\n";
        assert_eq!(["7:0", "7:2", "7:20"].map(|device| lists_lazytime(&mut &mounts[..], device)), [false, true, false]);
    }

    #[test]
    fn lazytime_helps_only_a_metadata_journal_with_frequent_commits() {
        assert!(commits_often_for_timestamps("rw\ncommit=5\ndata=ordered\n"));
        for options in ["commit=60\ndata=ordered\n", "commit=5\ndata=journal\n", "commit=5\n", ""] {
            assert!(!commits_often_for_timestamps(options), "{options}");
        }
    }
}
