//! Controls a process's wall clock with libfaketime. A board without a battery-backed clock boots
//! in 1970 and jumps by decades when NTP synchronises it. The monotonic clock is not affected.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// A lower bound on the number of days since 1970.
const TODAY: i64 = 20_000;

/// A fake wall clock for one process and its restarts.
pub struct WallClock {
    library: PathBuf,
    dir: TempDir,
}

impl WallClock {
    /// Creates a clock that starts at the real time. Reports a skipped test and returns `None` if
    /// libfaketime is missing.
    pub fn new() -> Option<WallClock> {
        let candidates = std::fs::read_dir("/usr/lib")
            .ok()?
            .flatten()
            .map(|dir| dir.path().join("faketime/libfaketimeMT.so.1"));
        let Some(library) = candidates.into_iter().find(|path| path.exists()) else {
            super::skipped("cannot move the wall clock: libfaketime is not installed");
            return None;
        };
        let clock = WallClock {
            library,
            dir: tempfile::Builder::new().prefix("bramble-calendar-").tempdir().unwrap(),
        };
        clock.set(0);
        Some(clock)
    }

    /// The environment variables that make a process use this clock.
    pub fn env(&self) -> [(&'static str, OsString); 5] {
        [
            ("LD_PRELOAD", self.library.clone().into()),
            ("FAKETIME_TIMESTAMP_FILE", self.offset().into()),
            ("FAKETIME_NO_CACHE", "1".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            ("NO_FAKE_STAT", "1".into()),
        ]
    }

    /// Sets the clock's offset from the real time, in days.
    pub fn set(&self, days: i64) {
        assert!(days > -TODAY, "before 1970");
        // The process may read the file at any time, so replace it atomically.
        let next = self.dir.path().join("next");
        std::fs::write(&next, format!("{days:+}d\n")).unwrap();
        std::fs::rename(next, self.offset()).unwrap();
    }

    fn offset(&self) -> PathBuf {
        self.dir.path().join("offset")
    }
}

/// Removes the shared memory objects, named by pid, that libfaketime leaves behind when a process
/// is killed.
impl Drop for WallClock {
    fn drop(&mut self) {
        let names = std::fs::read_dir("/dev/shm").into_iter().flatten().flatten();
        for path in names
            .map(|entry| entry.path())
            .filter(|path| path.to_string_lossy().contains("faketime_"))
        {
            let pid = path.to_string_lossy().rsplit('_').next().unwrap_or_default().to_owned();
            if !Path::new("/proc").join(pid).exists() {
                let _ = std::fs::remove_file(path);
            }
        }
    }
}
