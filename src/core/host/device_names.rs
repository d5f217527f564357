//! The names under which `/sys` and `/proc` list a block device.

use std::fs;

use rustix::fs::{major, minor};

/// The kernel's name of a block device, such as `mmcblk0p2`.
pub(super) fn name(device: u64) -> Option<String> {
    let link = fs::read_link(format!("/sys/dev/block/{}", number(device))).ok()?;
    Some(link.file_name()?.to_str()?.to_owned())
}

/// Formats a device number as the kernel does: `179:2`.
pub(super) fn number(device: u64) -> String {
    format!("{}:{}", major(device), minor(device))
}
