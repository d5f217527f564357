//! The memory budget for responses that are built whole: those to writes and transactions. It is
//! needed because one transaction can read every key many times, and many clients can request large
//! values at once.

use std::ops::Deref;
use std::sync::Arc;

use crate::error::Error;
use crate::memory::{Budget, BudgetKind, Reservation};

/// The default limit, in bytes, on all of a store's buffered write and transaction responses.
pub const DEFAULT_RESPONSE_BUDGET: usize = BudgetKind::Transactions.bytes(None);
/// Bytes that a decoded row occupies beyond its encoded length.
pub(super) const DECODED_ROW_OVERHEAD: usize = 160;
/// Bytes that each response may use without a reservation. Most responses are smaller and never
/// touch the shared counter.
const UNMETERED_BYTES: usize = 64 << 10;
/// The minimum size, in bytes, by which a reservation grows.
const RESERVATION_STEP: usize = 16 << 10;

/// A response's share of the store's response budget. Released on drop.
#[derive(Debug, Default)]
pub struct ResponseReservation(Option<Reservation>);

/// A response together with its share of the response budget.
#[derive(Debug)]
pub struct BudgetedResponse<R> {
    /// The response for the client.
    pub response: R,
    /// The reservation. Keep it until the response has been sent.
    pub held: ResponseReservation,
}

impl<R> Deref for BudgetedResponse<R> {
    type Target = R;

    fn deref(&self) -> &R {
        &self.response
    }
}

/// Charges one response to the budget while it is built.
pub(super) struct ResponseMeter<'a> {
    budget: &'a Arc<Budget>,
    held: ResponseReservation,
    /// Bytes that can be charged before the reservation has to grow.
    available: usize,
    is_exceeded: bool,
}

impl<'a> ResponseMeter<'a> {
    /// Starts metering a new response.
    pub fn new(budget: &'a Arc<Budget>) -> ResponseMeter<'a> {
        ResponseMeter {
            budget,
            held: ResponseReservation::default(),
            available: UNMETERED_BYTES,
            is_exceeded: false,
        }
    }

    /// The size of the whole budget in bytes.
    pub fn limit(&self) -> usize {
        self.budget.limit()
    }

    /// Charges `row` to the response. Returns false if it does not fit, and for every row after
    /// that.
    pub fn try_charge(&mut self, row: &[u8]) -> bool {
        let needed = row.len() + DECODED_ROW_OVERHEAD;
        if needed > self.available && !self.is_exceeded {
            let more = (needed - self.available).max(RESERVATION_STEP);
            match self.held.0.get_or_insert_with(|| self.budget.charge(0)).grow(more) {
                true => self.available += more,
                false => self.mark_exceeded(),
            }
        }
        if !self.is_exceeded {
            self.available -= needed;
        }
        !self.is_exceeded
    }

    /// Marks the response as too large and releases its reservation.
    pub fn mark_exceeded(&mut self) {
        (self.held, self.is_exceeded) = (ResponseReservation::default(), true);
    }

    /// Checks that the whole response fitted in the budget.
    ///
    /// # Errors
    /// `AnswerTooLarge` if it did not.
    pub fn check_fits(&self) -> Result<(), Error> {
        if self.is_exceeded { Err(Error::AnswerTooLarge) } else { Ok(()) }
    }

    /// Finishes metering and returns the reservation.
    pub fn into_reservation(self) -> ResponseReservation {
        self.held
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_share_one_budget() {
        const ROW: usize = 1 << 20;
        let budget = Budget::new(4 * ROW);
        let row = vec![0; ROW - DECODED_ROW_OVERHEAD];
        let rows = |limit: usize| {
            let mut meter = ResponseMeter::new(&budget);
            let taken = (0..limit).take_while(|_| meter.try_charge(&row)).count();
            (taken, meter)
        };
        let (taken, first) = rows(3);
        assert_eq!((taken, first.check_fits()), (3, Ok(())));
        let held = first.into_reservation();
        let (taken, mut second) = rows(3);
        assert_eq!(
            (taken, second.check_fits()),
            (1, Err(Error::AnswerTooLarge)),
            "the first response still holds 3 of 4 MiB"
        );
        assert!(!second.try_charge(b""), "every row fails once the budget is exceeded");
        drop(held);
        assert_eq!(rows(9).0, 4);
        assert!(budget.is_idle(), "all reservations are released");
    }
}
