//! Writes a commit's pages to the device in steps.
//!
//! LMDB writes all pages of a commit to the page cache and then syncs them. The device would get
//! megabytes at once, and a WAL sync would queue behind them. LMDB has no callback between its
//! writes, so this module defines [`writev`], and the linker prefers that to the C library's. This
//! needs no build setting, which `cargo install --git` or a dependent crate would lack. LMDB's
//! syncs are unchanged.

use std::cell::Cell;
use std::ffi::{c_int, c_long};
use std::io;
use std::os::fd::BorrowedFd;

use crate::host::{WRITE_BACK_BYTES, write_back};

/// A shorter run of pages is left to the sync, which submits many of them at once.
const MIN_STEP_BYTES: u64 = WRITE_BACK_BYTES as u64 / 4;

thread_local! {
    /// The bytes that this thread's commit has written back. `None` outside [`paced`].
    static WRITTEN_BACK: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Runs `commit`. Returns its result, and the number of bytes that reached the device in steps.
pub(super) fn paced<T>(commit: impl FnOnce() -> T) -> (T, u64) {
    WRITTEN_BACK.set(Some(0));
    let result = commit();
    (result, WRITTEN_BACK.take().unwrap_or(0))
}

/// C's `writev`, which LMDB calls with up to 64 adjacent pages. Inside [`paced`], it waits until
/// the device has them. For any other caller, it is the plain system call.
///
/// # Safety
/// `file` must be open, and `parts` must point to `count` valid buffers.
#[unsafe(no_mangle)]
unsafe extern "C" fn writev(file: c_int, parts: *const libc::iovec, count: c_int) -> isize {
    // SAFETY: the system call needs only what the caller guarantees. Each argument has the width of
    // a register.
    let written =
        unsafe { libc::syscall(libc::SYS_writev, c_long::from(file), parts, c_long::from(count)) }
            as isize;
    let (Some(total), Ok(len @ MIN_STEP_BYTES..)) = (WRITTEN_BACK.get(), u64::try_from(written))
    else {
        return written;
    };
    // SAFETY: the caller keeps the file open during this call.
    let file = unsafe { BorrowedFd::borrow_raw(file) };
    match rustix::fs::tell(file)
        .map_err(io::Error::from)
        .and_then(|end| write_back(file, end - len, len))
    {
        Ok(()) => {
            WRITTEN_BACK.set(Some(total + len));
            written
        }
        // The kernel reports a failed write-back only once, so the sync would miss it. The commit
        // has to fail here.
        Err(error) => {
            // SAFETY: the pointer to this thread's `errno` is always valid.
            unsafe { *libc::__errno_location() = error.raw_os_error().unwrap_or(libc::EIO) };
            -1
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::{Backend, Options, Table};

    /// Also proves that LMDB is linked to this module's `writev`.
    #[test]
    fn large_commit_is_written_back_in_steps() {
        const ROWS: u64 = 1000;
        const ROW_BYTES: usize = 2000;
        let dir = tempfile::tempdir().unwrap();
        // With `no_fsync`, the backend does not pace the commit itself.
        let backend =
            Backend::open(&dir.path().join("db"), Options { map_bytes: 64 << 20, no_fsync: true })
                .unwrap();
        let append = |mut rows: std::ops::Range<u64>| {
            let write = || {
                backend.write(|writer| {
                    rows.try_for_each(|n| {
                        writer.append(Table::Row, &n.to_be_bytes(), &[7; ROW_BYTES])
                    })
                })
            };
            let (result, written_back) = paced(write);
            result.unwrap();
            written_back
        };
        assert!(append(0..ROWS) >= ROWS * ROW_BYTES as u64 - MIN_STEP_BYTES);
        assert_eq!(append(ROWS..ROWS + 1), 0);
        assert_eq!(
            backend.reader().unwrap().get(Table::Row, &500u64.to_be_bytes()).unwrap(),
            Some(&[7; ROW_BYTES][..])
        );
    }
}
