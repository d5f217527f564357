//! Detects a backup directory that has stopped responding. A blocked system call can be neither
//! cancelled nor given a timeout.

use std::io::{self, Read};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Shared by the thread that uses the destination and the thread that watches it.
#[derive(Clone)]
pub struct Watchdog {
    /// How long an operation on the destination may block.
    pub timeout: Duration,
    /// When the last operation returned. `None` while the thread reads the store instead.
    last_progress: Arc<Mutex<Option<Instant>>>,
}

impl Watchdog {
    pub fn new(timeout: Duration) -> Watchdog {
        Watchdog { timeout, last_progress: Arc::default() }
    }

    pub fn note_progress(&self) {
        *self.lock() = Some(Instant::now());
    }

    /// Runs `work` without counting its time against the destination.
    pub fn suspended<T>(&self, work: impl FnOnce() -> T) -> T {
        *self.lock() = None;
        let result = work();
        self.note_progress();
        result
    }

    /// Wraps `reader` so that each read counts as progress.
    pub fn watch<'a>(&'a self, reader: &'a mut dyn Read) -> impl Read + 'a {
        WatchedReader { reader, watchdog: self }
    }

    /// When the current hang began, if there is one.
    pub fn hung_since(&self) -> Option<Instant> {
        self.lock().filter(|since| since.elapsed() >= self.timeout)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Instant>> {
        self.last_progress.lock().expect("a panic aborts the process")
    }
}

struct WatchedReader<'a> {
    reader: &'a mut dyn Read,
    watchdog: &'a Watchdog,
}

impl Read for WatchedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer).inspect(|_| self.watchdog.note_progress())
    }
}
