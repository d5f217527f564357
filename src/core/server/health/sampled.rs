//! A value that is measured on another thread, so that its reader can give up when the disk hangs.

use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

/// The latest result of a measurement. At most one measurement runs at a time.
pub(crate) struct Sampled<T>(Arc<(Mutex<State<T>>, Condvar)>);

struct State<T> {
    latest: Option<T>,
    /// The number of finished measurements.
    finished: u64,
    /// The start of the measurement in progress.
    running_since: Option<Instant>,
}

impl<T> Default for Sampled<T> {
    fn default() -> Sampled<T> {
        Sampled(Arc::new((
            Mutex::new(State { latest: None, finished: 0, running_since: None }),
            Condvar::new(),
        )))
    }
}

impl<T: Clone + Send + 'static> Sampled<T> {
    /// The result of the last measurement that had one.
    pub fn latest(&self) -> Option<T> {
        self.lock().latest.clone()
    }

    /// Waits up to `patience` for a measurement that starts after this call. `measure` runs unless
    /// another caller's does.
    ///
    /// # Errors
    /// The time for which the measurement in progress has run, if it does not finish in time.
    pub fn refresh(
        &self,
        patience: Duration,
        measure: impl FnOnce() -> Option<T> + Send + 'static,
    ) -> Result<(), Duration> {
        let mut state = self.lock();
        let wanted = state.finished + 1 + u64::from(state.running_since.is_some());
        // A measurement that already hangs is not waited for again.
        let deadline = state.running_since.unwrap_or_else(Instant::now) + patience;
        let mut measure = Some(measure);
        while state.finished < wanted {
            if state.running_since.is_none() {
                if !measure.take().is_some_and(|measure| self.start(measure)) {
                    // The process is out of threads, which says nothing about the disk.
                    return Ok(());
                }
                state.running_since = Some(Instant::now());
            }
            let Some(remaining) = deadline.checked_duration_since(Instant::now()) else {
                return Err(state.running_since.map_or(patience, |since| since.elapsed()));
            };
            state = self.0.1.wait_timeout(state, remaining).expect("a panic aborts the process").0;
        }
        Ok(())
    }

    /// Returns false if no thread can be started.
    fn start(&self, measure: impl FnOnce() -> Option<T> + Send + 'static) -> bool {
        let sampled = Sampled(self.0.clone());
        let work = move || {
            let value = measure();
            let mut state = sampled.lock();
            state.latest = value.or(state.latest.take());
            state.finished += 1;
            state.running_since = None;
            sampled.0.1.notify_all();
        };
        thread::Builder::new().name("measure".into()).spawn(work).is_ok()
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.0.0.lock().expect("a panic aborts the process")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_measurement_keeps_the_last_value_and_is_not_repeated() {
        const LONG: Duration = Duration::from_secs(60);
        const SHORT: Duration = Duration::from_millis(5);
        let sampled = Sampled::default();
        assert_eq!(sampled.refresh(LONG, || Some(1)), Ok(()));
        let (release, released) = std::sync::mpsc::channel();
        assert!(sampled.refresh(SHORT, move || released.recv().ok()).is_err());
        assert!(sampled.refresh(SHORT, || Some(9)).is_err());
        assert_eq!(sampled.latest(), Some(1));
        release.send(2).unwrap();
        assert_eq!(sampled.refresh(LONG, || Some(3)), Ok(()));
        assert_eq!(sampled.refresh(LONG, || None), Ok(()));
        assert_eq!(sampled.latest(), Some(3));
    }
}
