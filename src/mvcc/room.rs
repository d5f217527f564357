//! What answers may hold that are in memory as wholes: those to writes and to transactions. One can ask for every key many times over, and many can
//! ask for large values at the same time.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::error::Error;

/// Bytes that all such answers of a store may hold together.
pub const MOST_HELD: usize = 128 << 20;
/// What a row takes beside its bytes.
pub(super) const DECODED_ROW: usize = 160;
/// What each answer may hold, whatever others do. It is not counted: most are shorter.
const UNCOUNTED: usize = 64 << 10;
/// A longer one takes so much at a time, or what it needs if that is more.
const STEP: usize = 16 << 10;

/// The memory for all answers of a store.
#[derive(Debug)]
pub(super) struct Answers {
    most: usize,
    held: AtomicUsize,
}

impl Answers {
    /// So many bytes.
    pub fn new(most: usize) -> Arc<Answers> {
        Arc::new(Answers { most, held: AtomicUsize::new(0) })
    }
}

/// What an answer takes of the memory for all, until this is dropped.
#[derive(Debug, Default)]
pub struct Held(Option<(Arc<Answers>, usize)>);

impl Held {
    fn grow(&mut self, answers: &Arc<Answers>, bytes: usize) -> bool {
        if answers.held.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) > answers.most {
            answers.held.fetch_sub(bytes, Ordering::Relaxed);
            return false;
        }
        self.0.get_or_insert_with(|| (answers.clone(), 0)).1 += bytes;
        true
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some((answers, bytes)) = &self.0 {
            answers.held.fetch_sub(*bytes, Ordering::Relaxed);
        }
    }
}

/// An answer, with what it takes of the memory for all.
#[derive(Debug)]
pub struct Answered<R> {
    /// What the client gets.
    pub response: R,
    /// To be kept until it has it.
    pub held: Held,
}

impl<R> Deref for Answered<R> {
    type Target = R;

    fn deref(&self) -> &R {
        &self.response
    }
}

/// Where one answer grows.
pub(super) struct Room<'a> {
    answers: &'a Arc<Answers>,
    held: Held,
    left: usize,
    is_exceeded: bool,
}

impl<'a> Room<'a> {
    /// For a new answer.
    pub fn of(answers: &'a Arc<Answers>) -> Room<'a> {
        Room { answers, held: Held::default(), left: UNCOUNTED, is_exceeded: false }
    }

    /// Bytes that all answers may hold together.
    pub fn most(&self) -> usize {
        self.answers.most
    }

    /// Whether the answer may hold this row too. Once one has no room, none has.
    pub fn takes(&mut self, row: &[u8]) -> bool {
        let needed = row.len() + DECODED_ROW;
        if needed > self.left && !self.is_exceeded {
            let more = (needed - self.left).max(STEP);
            match self.held.grow(self.answers, more) {
                true => self.left += more,
                false => self.exceed(),
            }
        }
        if !self.is_exceeded {
            self.left -= needed;
        }
        !self.is_exceeded
    }

    /// It needs more than there is.
    pub fn exceed(&mut self) {
        (self.held, self.is_exceeded) = (Held::default(), true);
    }

    /// # Errors
    /// `AnswerTooLarge`, if something had no room.
    pub fn suffices(&self) -> Result<(), Error> {
        if self.is_exceeded { Err(Error::AnswerTooLarge) } else { Ok(()) }
    }

    /// What the answer has taken.
    pub fn into_held(self) -> Held {
        self.held
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_share_their_memory_and_short_ones_need_none_of_it() {
        const ROW: usize = 1 << 20;
        let answers = Answers::new(4 * ROW);
        let row = vec![0; ROW - DECODED_ROW];
        let rows = |most: usize| {
            let mut room = Room::of(&answers);
            let taken = (0..most).take_while(|_| room.takes(&row)).count();
            (taken, room)
        };
        let (taken, first) = rows(3);
        assert_eq!((taken, first.suffices()), (3, Ok(())));
        let held = first.into_held();
        let (taken, mut second) = rows(3);
        assert_eq!((taken, second.suffices()), (1, Err(Error::AnswerTooLarge)), "the first still holds three of four");
        assert!(!second.takes(b""), "once one has no room, none has");
        drop(held);
        assert_eq!(rows(9).0, 4);
        assert_eq!(answers.held.load(Ordering::Relaxed), 0, "all is given back");
    }
}
