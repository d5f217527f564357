//! Writes a large file to the device in steps. A WAL sync would otherwise queue behind all of it.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

/// Bytes per step, which is the most that a WAL sync waits for: 13 ms on an SD card that writes 20
/// MB/s.
pub(crate) const WRITE_BACK_BYTES: usize = 256 << 10;

/// Writes a range of the file back to the device, without flushing the device's cache.
pub(crate) fn write_back(file: impl AsFd, at: u64, len: u64) -> io::Result<()> {
    let all = libc::SYNC_FILE_RANGE_WAIT_BEFORE
        | libc::SYNC_FILE_RANGE_WRITE
        | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes numbers only, and the file is open as long as it is borrowed.
    match unsafe { libc::sync_file_range(file.as_fd().as_raw_fd(), at as i64, len as i64, all) } {
        0 => Ok(()),
        _ => match io::Error::last_os_error() {
            // The call is advisory. If the file system lacks it or a sandbox denies it, the final
            // sync does all the work.
            error
                if matches!(
                    error.raw_os_error(),
                    Some(
                        libc::ENOSYS | libc::EPERM | libc::EINVAL | libc::ESPIPE | libc::EOPNOTSUPP
                    )
                ) =>
            {
                Ok(())
            }
            error => Err(error),
        },
    }
}
