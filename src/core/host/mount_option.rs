//! The ext4 mount options that affect flash wear.

use std::fs::File;
use std::io::{BufRead, BufReader};

use super::device::number;

/// ext4 commit interval, in seconds, from which `lazytime` saves too little to be advised.
const LONG_COMMIT_INTERVAL: u32 = 30;

/// Whether timestamps alone cause frequent journal commits with these ext4 options, one per line.
/// Without a journal there is no `data=` option, and with `data=journal` every write is journaled.
pub(super) fn commits_often_for_timestamps(options: &str) -> bool {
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
