//! The block device under a directory: its write counter and the mount option that it needs, from
//! `/sys` and `/proc`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use super::SECTOR;
use super::device_names::{name, number};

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
}

impl DeviceMeter {
    /// Starts counting. Returns `None` if `dir` is not directly on a block device (tmpfs,
    /// overlayfs, btrfs, NFS), or if `/sys` is missing.
    pub fn start(dir: &Path) -> Option<DeviceMeter> {
        let device = fs::metadata(dir).ok()?.dev();
        Some(DeviceMeter {
            device,
            started: Instant::now(),
            sectors_at_start: sectors_written(device)?,
        })
    }

    /// Reads the counter.
    pub fn read(&self) -> Option<DeviceWear> {
        let sectors = sectors_written(self.device)?.saturating_sub(self.sectors_at_start);
        Some(DeviceWear {
            name: name(self.device)?,
            bytes: sectors * SECTOR as u64,
            time: self.started.elapsed(),
        })
    }
}

/// See the kernel's `Documentation/block/stat.rst`.
fn sectors_written(device: u64) -> Option<u64> {
    let stat = fs::read_to_string(format!("/sys/dev/block/{}/stat", number(device))).ok()?;
    stat.split_ascii_whitespace().nth(6)?.parse().ok()
}
