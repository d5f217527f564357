//! Measures how long a sampled value has stayed the same, to detect a lack of progress.

use std::time::Duration;

/// The last sample, and when it was first seen.
pub(super) struct Unchanged<T>(Option<(T, Duration)>);

impl<T> Default for Unchanged<T> {
    fn default() -> Self {
        Unchanged(None)
    }
}

impl<T: Copy + PartialEq> Unchanged<T> {
    /// Records a sample, and returns whether it has been the same for `time`. `None` ends the
    /// measurement.
    pub fn observe(&mut self, sample: Option<T>, now: Duration, time: Duration) -> bool {
        self.0 = sample
            .map(|sample| self.0.filter(|(seen, _)| *seen == sample).unwrap_or((sample, now)));
        self.0.is_some_and(|(_, since)| now >= since + time)
    }
}
