//! The wall clock and file times, with 64 bits on every target.
//!
//! On 32-bit musl, Rust's standard library is bound to the C library's 32-bit `time_t` functions.
//! After 19 January 2038, `SystemTime::now` cannot return the time, and `Metadata::modified` wraps
//! to 1901. `SystemTime` itself has 64 bits, so this module fills it from the kernel's 64-bit
//! calls. A test checks that no other module reads the clock through the standard library.

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::time::{ClockId, clock_gettime};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;

/// The time since 1970-01-01 UTC. Linux does not let the clock be set to an earlier date.
pub fn unix_time() -> Duration {
    // rustix bypasses the C library, and so libfaketime, with which the tests move the clock.
    if cfg!(target_pointer_width = "64") {
        return SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    }
    let time = clock_gettime(ClockId::Realtime);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Replaces `SystemTime::now`.
pub fn system_time() -> SystemTime {
    UNIX_EPOCH + unix_time()
}

/// The time from 1970-01-01 UTC to `time`; `None` for an earlier date.
pub fn since_epoch(time: SystemTime) -> Option<Duration> {
    time.duration_since(UNIX_EPOCH).ok()
}

/// Replaces `Metadata::modified`. A date before 1970 is returned as 1970.
///
/// # Errors
/// Returns the error of `stat`.
pub fn modified_time(path: &Path) -> io::Result<SystemTime> {
    match statx(CWD, path, AtFlags::empty(), StatxFlags::MTIME) {
        Ok(stat) => {
            let since_epoch = Duration::new(
                u64::try_from(stat.stx_mtime.tv_sec).unwrap_or(0),
                stat.stx_mtime.tv_nsec,
            );
            UNIX_EPOCH.checked_add(since_epoch).ok_or_else(|| io::ErrorKind::InvalidData.into())
        }
        // `statx` needs Linux 4.11, and old container runtimes deny it.
        Err(_) => path.metadata()?.modified(),
    }
}

/// Replaces rustls's default time provider, which certificates are checked against.
#[derive(Debug)]
pub(crate) struct TlsClock;

impl TimeProvider for TlsClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(unix_time()))
    }
}

/// Replaces musl's 32-bit `clock_gettime`, which fails with `EOVERFLOW` after January 2038. This
/// one saturates instead, because `SystemTime::now` panics on an error, and hyper calls it for
/// every HTTP/1 request even if the result is unused.
///
/// # Safety
/// `time` must be valid for writing a 32-bit `struct timespec`.
#[cfg(all(target_env = "musl", target_arch = "arm", target_endian = "little"))]
#[unsafe(export_name = "clock_gettime")]
unsafe extern "C" fn saturating_clock_gettime(
    clock: libc::clockid_t,
    time: *mut [i32; 2],
) -> libc::c_int {
    unsafe extern "C" {
        fn __clock_gettime64(clock: libc::clockid_t, time: *mut [i64; 2]) -> libc::c_int;
    }
    let mut wide = [0; 2];
    // SAFETY: musl's 64-bit `struct timespec` has the size and alignment of `wide`: 64 bits of
    // seconds, then 32 bits of nanoseconds and 32 of padding.
    let result = unsafe { __clock_gettime64(clock, &raw mut wide) };
    if result == 0 {
        // SAFETY: the caller guarantees that `time` is writable.
        unsafe { time.write([i32::try_from(wide[0]).unwrap_or(i32::MAX), wide[1] as i32]) };
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modified_time_has_64_bits() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let in_2040 = UNIX_EPOCH + Duration::new(2_208_988_800, 500_000_000);
        file.as_file().set_modified(in_2040).unwrap();
        assert_eq!(modified_time(file.path()).unwrap(), in_2040);
        assert_eq!(
            modified_time(&file.path().with_extension("missing")).unwrap_err().kind(),
            io::ErrorKind::NotFound
        );
    }
}
