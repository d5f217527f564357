//! Predicts when a growing store reaches a limit.

use std::time::Duration;

use super::{Admission, RESERVED_BYTES};
use crate::host;
use crate::server::health::Footprint;

impl Admission {
    pub fn footprint(&self) -> Footprint {
        Footprint { stored: self.used_bytes(), index: self.index_bytes() }
    }

    /// The time until writes fail if the store grows by `rate` per second, and the name of the
    /// limit that it reaches.
    pub fn time_left(&self, rate: Footprint) -> Option<(Duration, &'static str)> {
        let memory = self.limits.memory_bytes.filter(|_| rate.index > 0).map(|limit| {
            (limit / 2)
                .saturating_sub(self.index_bytes())
                .max(limit.saturating_sub(host::anonymous_memory().unwrap_or(0)))
        });
        let limits = [
            (
                "quota",
                self.limits.quota_bytes.map(|quota| quota.saturating_sub(self.used_bytes())),
                rate.stored,
            ),
            ("disk", Some(self.unclaimed_disk_bytes().saturating_sub(RESERVED_BYTES)), rate.stored),
            ("memory limit", memory, rate.index),
        ];
        limits
            .into_iter()
            .filter_map(|(name, left, rate)| {
                Some((Duration::from_secs(left?.checked_div(rate)?), name))
            })
            .min()
    }
}
