//! Keeps finished calls charged until their last frames have been written.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use crate::memory::Reservation;

/// The number of calls for which capacity is retained between bursts.
const KEPT_CALLS: usize = 128;

/// The reservations of calls whose final frames still wait in the connection's output, where they
/// use as much memory as the open call did.
#[derive(Default)]
pub struct FinishedCalls(Mutex<Reservations>);

#[derive(Default)]
struct Reservations {
    /// Calls that finished since the last [`FinishedCalls::release_sent`].
    new: Vec<Reservation>,
    /// Earlier calls, each with the output offset that must be written before it is released.
    old: VecDeque<(u64, Reservation)>,
}

impl FinishedCalls {
    /// Adds a call that has finished.
    pub fn push(&self, reservation: Reservation) {
        self.lock().new.push(reservation);
    }

    /// Releases every reservation. Call it when all output has been written.
    pub fn clear(&self) {
        let mut reservations = self.lock();
        reservations.new.clear();
        reservations.new.shrink_to(KEPT_CALLS);
        if reservations.old.capacity() > 0 {
            reservations.old = VecDeque::new();
        }
    }

    /// Releases the calls whose frames have been written. `sent` and `queued` are byte totals since
    /// the connection opened.
    pub fn release_sent(&self, sent: u64, queued: u64) {
        let mut reservations = self.lock();
        let Reservations { new, old } = &mut *reservations;
        old.extend(new.drain(..).map(|reservation| (queued, reservation)));
        while old.pop_front_if(|(until, _)| *until <= sent).is_some() {}
    }

    /// Total bytes still reserved.
    pub fn bytes(&self) -> usize {
        let reservations = self.lock();
        reservations
            .new
            .iter()
            .chain(reservations.old.iter().map(|(_, reservation)| reservation))
            .map(Reservation::bytes)
            .sum()
    }

    fn lock(&self) -> MutexGuard<'_, Reservations> {
        self.0.lock().expect("lock poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Budget;

    /// A busy connection always has pending output, and must not look unresponsive because of it.
    #[test]
    fn reservation_is_released_once_its_bytes_are_sent() {
        let calls = Budget::new(100);
        let finished = FinishedCalls::default();
        finished.push(calls.charge(10));
        finished.release_sent(0, 500);
        finished.push(calls.charge(20));
        finished.release_sent(499, 900);
        assert_eq!(finished.bytes(), 30);
        finished.release_sent(500, 1000);
        assert_eq!(finished.bytes(), 20);
        finished.release_sent(900, 2000);
        assert!(finished.bytes() == 0 && calls.is_idle());
    }
}
