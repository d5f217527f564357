//! Detects a backup directory that has stopped responding. A blocked system call can be neither
//! cancelled nor given a timeout.
//!
//! The server reports a hang and waits it out, under a [`Watchdog`]. A command abandons the
//! [`bounded`] operation, which keeps its thread until the process ends.

use std::io::{self, Read};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// Name of the thread that may block on the destination.
pub const WORKER_THREAD: &str = "backup-io";
/// How long a command waits for one operation on a directory. It is unset in the server.
pub static DIRECTORY_TIMEOUT: OnceLock<Duration> = OnceLock::new();

/// The most operations that [`bounded_each`] hands to another thread at once, and the time after
/// which that thread starts no further one.
const BATCH_OPERATIONS: usize = 16;
const BATCH_TIME: Duration = Duration::from_millis(100);

/// Runs `operation`, and fails with `TimedOut` if it outlasts the [`DIRECTORY_TIMEOUT`].
pub fn bounded<T: Send + 'static>(
    operation: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let Some(&timeout) = DIRECTORY_TIMEOUT.get() else { return operation() };
    let (sender, result) = mpsc::channel();
    // A command makes hundreds of these calls, and a new thread costs more than most of them.
    smol::unblock(move || _ = sender.send(operation())).detach();
    result.recv_timeout(timeout).unwrap_or_else(|_| {
        let cause = format!("it has not responded for {timeout:?}: check its mount");
        Err(io::Error::new(io::ErrorKind::TimedOut, cause))
    })
}

/// Runs each of `operations` on its own thread, and yields their results as they arrive. An error
/// means that a thread could not be started. Once no result has arrived for `timeout`, the iterator
/// ends and abandons the remaining threads.
pub fn run_until_hung<T: Send + 'static>(
    operations: impl IntoIterator<Item = impl FnOnce() -> T + Send + 'static>,
    timeout: Duration,
) -> impl Iterator<Item = io::Result<T>> {
    let (sender, results) = mpsc::channel();
    for operation in operations {
        let own_sender = sender.clone();
        let worker = thread::Builder::new().name(WORKER_THREAD.into());
        if let Err(error) = worker.spawn(move || _ = own_sender.send(Ok(operation()))) {
            _ = sender.send(Err(error));
        }
    }
    std::iter::from_fn(move || results.recv_timeout(timeout).ok())
}

/// Yields the result of a [`bounded`] `operation` on each of `items`, and ends after a timeout. It
/// works in batches, because a change of threads costs more than reading a small file.
pub fn bounded_each<I: Send + 'static, T: Send + 'static>(
    items: Vec<I>,
    operation: fn(I) -> T,
) -> impl Iterator<Item = io::Result<T>> {
    let mut pending = items.into_iter();
    let mut ready = Vec::new().into_iter();
    std::iter::from_fn(move || {
        if ready.len() == 0 && pending.len() > 0 {
            let mut items = std::mem::take(&mut pending);
            match bounded(move || Ok((run_batch(&mut items, operation), items))) {
                Ok((results, rest)) => (ready, pending) = (results.into_iter(), rest),
                Err(error) => return Some(Err(error)),
            }
        }
        ready.next().map(Ok)
    })
}

fn run_batch<I, T>(items: &mut impl Iterator<Item = I>, operation: fn(I) -> T) -> Vec<T> {
    let started = Instant::now();
    let mut results = Vec::new();
    for item in items.take(BATCH_OPERATIONS) {
        results.push(operation(item));
        if started.elapsed() >= BATCH_TIME {
            break;
        }
    }
    results
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_end_when_every_operation_has_returned() {
        let operations = [1, 2, 3].map(|number| move || number);
        let results = run_until_hung(operations, Duration::MAX);
        assert_eq!(results.map(Result::unwrap).sum::<i32>(), 6);
    }

    #[test]
    fn hung_operation_is_abandoned() {
        let (_release, blocked) = mpsc::channel::<()>();
        let mut results = run_until_hung([move || blocked.recv()], Duration::from_millis(1));
        assert!(results.next().is_none());
    }

    #[test]
    fn batches_yield_each_result_in_order() {
        for count in [0, 1, BATCH_OPERATIONS, 2 * BATCH_OPERATIONS + 1] {
            let results = bounded_each(Vec::from_iter(0..count), |number| number + 1);
            assert!(results.map(Result::unwrap).eq(1..=count));
        }
    }
}
