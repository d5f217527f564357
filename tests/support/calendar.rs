//! A process's calendar in our hands: a board without a clock battery boots in 1970, and jumps by decades when it hears of the time. libfaketime
//! answers for the kernel. What counts time since the start goes on as it does.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// Days since 1970 that a test can count on.
const TODAY: i64 = 20_000;

/// A calendar for one process, and those that follow it.
pub struct Calendar {
    library: PathBuf,
    dir: TempDir,
}

impl Calendar {
    /// The machine's own, until it is moved. None, and says so, without the library.
    pub fn new() -> Option<Calendar> {
        let places = std::fs::read_dir("/usr/lib").ok()?.flatten().map(|place| place.path().join("faketime/libfaketimeMT.so.1"));
        let Some(library) = places.into_iter().find(|path| path.exists()) else {
            super::skipped("no calendar jumps in this test: libfaketime is not installed");
            return None;
        };
        let calendar = Calendar { library, dir: tempfile::Builder::new().prefix("bramble-calendar-").tempdir().unwrap() };
        calendar.set(0);
        Some(calendar)
    }

    /// What the process needs in its environment.
    pub fn env(&self) -> [(&'static str, OsString); 5] {
        [
            ("LD_PRELOAD", self.library.clone().into()),
            ("FAKETIME_TIMESTAMP_FILE", self.offset().into()),
            ("FAKETIME_NO_CACHE", "1".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            ("NO_FAKE_STAT", "1".into()),
        ]
    }

    /// Moves it to so many days from the machine's.
    pub fn set(&self, days: i64) {
        assert!(days > -TODAY, "before 1970");
        // Read at any moment, and so never half written.
        let next = self.dir.path().join("next");
        std::fs::write(&next, format!("{days:+}d\n")).unwrap();
        std::fs::rename(next, self.offset()).unwrap();
    }

    fn offset(&self) -> PathBuf {
        self.dir.path().join("offset")
    }
}

/// The library shares memory by names that hold its process's number. Who is killed leaves them.
impl Drop for Calendar {
    fn drop(&mut self) {
        let names = std::fs::read_dir("/dev/shm").into_iter().flatten().flatten();
        for path in names.map(|entry| entry.path()).filter(|path| path.to_string_lossy().contains("faketime_")) {
            let number = path.to_string_lossy().rsplit('_').next().unwrap_or_default().to_owned();
            if !Path::new("/proc").join(number).exists() {
                let _ = std::fs::remove_file(path);
            }
        }
    }
}
