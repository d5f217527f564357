//! Detects a read of the disk that hangs. A page fault has no timeout, so each thread marks its
//! reads, and a monitor samples the marks.
//!
//! Samples are counted rather than timed, so a pause of the whole process is no stall. Without a
//! monitor, no read ever hangs.

use std::cell::OnceCell;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use smol::{Executor, Task};

/// The time between two calls of [`sample`].
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

static THREADS: Mutex<Vec<Sampled>> = Mutex::new(Vec::new());
/// The intervals for which the oldest read had been pending at the last sample.
static HUNG_INTERVALS: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// Changes at the start and the end of each read, and is odd in between. Only its own thread
    /// writes it.
    static MARK: Arc<AtomicU32> = register();
    /// The executor that this thread runs, if another thread takes it over when a read hangs.
    static EXECUTOR: OnceCell<Arc<Executor<'static>>> = const { OnceCell::new() };
}

/// Lets [`spawn`] use `executor` on the calling thread.
pub(crate) fn set_executor(executor: Arc<Executor<'static>>) {
    EXECUTOR.with(|own| _ = own.set(executor));
}

/// Runs a short read where it cannot block the calling task. Unless a read hangs already, that
/// costs no switch of threads.
pub(crate) fn spawn<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> Task<T> {
    EXECUTOR.with(|executor| match executor.get() {
        Some(executor) => {
            executor.spawn(async { if is_hung() { smol::unblock(read).await } else { read() } })
        }
        None => smol::unblock(read),
    })
}

/// Marks the calling thread as reading, or as not reading, until it is dropped. Guards may nest.
pub(crate) struct ReadGuard {
    was_reading: bool,
}

impl ReadGuard {
    #[inline]
    pub fn begin() -> ReadGuard {
        ReadGuard { was_reading: set_mark(true) }
    }

    /// Interrupts a long read, for work that may wait for something else.
    #[inline]
    pub fn pause() -> ReadGuard {
        ReadGuard { was_reading: set_mark(false) }
    }
}

impl Drop for ReadGuard {
    #[inline]
    fn drop(&mut self) {
        set_mark(self.was_reading);
    }
}

/// Returns whether the thread was reading.
#[inline]
fn set_mark(is_reading: bool) -> bool {
    MARK.with(|mark| {
        let before = mark.load(Ordering::Relaxed);
        mark.store((before | 1).wrapping_add(1 + u32::from(is_reading)), Ordering::Relaxed);
        before % 2 == 1
    })
}

/// How long the oldest read has been pending, in whole sample intervals.
pub(crate) fn hung_for() -> Duration {
    SAMPLE_INTERVAL * HUNG_INTERVALS.load(Ordering::Relaxed)
}

/// Whether a read has been pending for at least one sample interval.
pub(crate) fn is_hung() -> bool {
    HUNG_INTERVALS.load(Ordering::Relaxed) > 0
}

/// Updates [`hung_for`].
pub(crate) fn sample() {
    let mut longest = 0;
    for thread in threads().iter_mut() {
        longest = longest.max(thread.sample());
    }
    HUNG_INTERVALS.store(longest, Ordering::Relaxed);
}

/// One thread's mark, as the monitor has last seen it.
#[derive(Default)]
struct Sampled {
    mark: Weak<AtomicU32>,
    seen: u32,
    hung_intervals: u32,
}

impl Sampled {
    fn sample(&mut self) -> u32 {
        let mark = self.mark.upgrade().map_or(0, |mark| mark.load(Ordering::Relaxed));
        self.hung_intervals = if mark == self.seen && mark % 2 == 1 {
            self.hung_intervals.saturating_add(1)
        } else {
            0
        };
        self.seen = mark;
        self.hung_intervals
    }
}

fn register() -> Arc<AtomicU32> {
    let mark = Arc::default();
    let mut threads = threads();
    threads.retain(|thread| thread.mark.strong_count() > 0);
    threads.push(Sampled { mark: Arc::downgrade(&mark), ..Sampled::default() });
    mark
}

fn threads() -> MutexGuard<'static, Vec<Sampled>> {
    THREADS.lock().expect("a panic aborts the process")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_uninterrupted_read_hangs() {
        let mut thread = Sampled { mark: MARK.with(Arc::downgrade), ..Sampled::default() };
        let mut samples = || [thread.sample(), thread.sample(), thread.sample()];
        assert_eq!(samples(), [0, 0, 0]);
        let scan = ReadGuard::begin();
        assert_eq!(samples(), [0, 1, 2]);
        let row = ReadGuard::pause();
        assert_eq!(samples(), [0, 0, 0]);
        drop(row);
        assert_eq!(samples(), [0, 1, 2]);
        drop(ReadGuard::begin());
        assert_eq!(samples(), [0, 1, 2]);
        drop(scan);
        assert_eq!(samples(), [0, 0, 0]);
    }
}
