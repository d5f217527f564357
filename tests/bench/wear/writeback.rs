//! Gives one volume the periodic writeback of a stock kernel, without changing the machine's
//! settings.
//!
//! A stock kernel checks every 5 s for files that have been dirty for 30 s, so it writes a busy
//! file about every 35 s. Where `vm.dirty_expire_centisecs` is larger, as in the published runs,
//! this module calls `sync_file_range` at that interval on the volume's files and its device. That
//! causes no flush.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use super::periodic::Periodic;
use crate::support::volume::Volume;

/// Linux's default `vm.dirty_expire_centisecs`.
const STOCK_EXPIRY: Duration = Duration::from_secs(30);
/// Linux's default `vm.dirty_writeback_centisecs`.
const STOCK_WAKEUP_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the writeback. Returns `None` if the kernel's own is at least as frequent as a stock
/// kernel's.
pub fn start(volume: &Volume) -> Option<Periodic> {
    let centiseconds: u64 =
        fs::read_to_string("/proc/sys/vm/dirty_expire_centisecs").unwrap().trim().parse().unwrap();
    if Duration::from_millis(10 * centiseconds) <= STOCK_EXPIRY {
        return None;
    }
    let root = volume.path().to_owned();
    let link = fs::read_link(format!("/sys/dev/block/{}", volume.device())).unwrap();
    let device = File::open(Path::new("/dev").join(link.file_name().unwrap()))
        .expect("open the volume's loop device");
    // A busy file becomes dirty again just after a wakeup, so it also expires just after one, and
    // waits for the next.
    Some(Periodic::start(STOCK_EXPIRY + STOCK_WAKEUP_INTERVAL, move || {
        write_back_tree(&root);
        // ext4 keeps its metadata in the device's page cache.
        write_back(&device);
    }))
}

fn write_back_tree(dir: &Path) {
    // The store may remove an entry at any time.
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            write_back_tree(&path);
        } else if let Ok(file) = File::open(&path) {
            write_back(&file);
        }
    }
}

/// Starts writing the file's dirty pages. Like the kernel's writeback, this neither commits the
/// journal nor flushes the device.
fn write_back(file: &File) {
    // SAFETY: the call takes no pointers, and `file` keeps the descriptor open.
    let result =
        unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
    assert_eq!(result, 0, "cannot write back {file:?}: {}", io::Error::last_os_error());
}
