//! Maps the identifiers of open streams to their slots. A client's identifiers only increase (RFC
//! 9113 §5.1.1), so appending keeps the list sorted and no hashing is needed.

use std::collections::VecDeque;

/// The capacity that an idle connection retains, in entries.
const IDLE_CAPACITY: usize = 16;

/// The open streams of a connection.
#[derive(Default)]
pub struct OpenStreams {
    /// (identifier, slot) pairs sorted by identifier. A closed stream has no slot, and is never
    /// first or last.
    entries: VecDeque<(u32, Option<usize>)>,
    closed: usize,
}

impl OpenStreams {
    /// Adds a stream. Its identifier must be higher than all others.
    pub fn push(&mut self, number: u32, slot: usize) {
        debug_assert!(self.entries.back().is_none_or(|(newest, _)| *newest < number));
        self.entries.push_back((number, Some(slot)));
    }

    /// The number of open streams.
    pub fn len(&self) -> usize {
        self.entries.len() - self.closed
    }

    /// The slot of a stream, if it is open.
    pub fn get(&self, number: u32) -> Option<usize> {
        self.find(number).and_then(|at| self.entries[at].1)
    }

    /// Marks a stream as closed. Idempotent.
    pub fn remove(&mut self, number: u32) {
        let Some(at) = self.find(number) else { return };
        self.closed += usize::from(self.entries[at].1.take().is_some());
        while self.entries.pop_front_if(|(_, slot)| slot.is_none()).is_some() {
            self.closed -= 1;
        }
        while self.entries.pop_back_if(|(_, slot)| slot.is_none()).is_some() {
            self.closed -= 1;
        }
        // Compact, so that closed entries never outnumber open ones.
        if self.closed > self.entries.len() / 2 {
            self.entries.retain(|(_, slot)| slot.is_some());
            self.closed = 0;
        }
        if self.entries.is_empty() {
            self.entries.shrink_to(IDLE_CAPACITY);
        }
    }

    fn find(&self, number: u32) -> Option<usize> {
        match self.entries.back()?.0 == number {
            true => Some(self.entries.len() - 1),
            false => self.entries.binary_search_by_key(&number, |(other, _)| *other).ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn lookup_survives_any_close_order() {
        for step in [1, 2, 3, 7, 50, 99] {
            let mut open_streams = OpenStreams::default();
            let mut model = BTreeMap::new();
            let mut number = 1;
            for round in 0..2_000_u32 {
                open_streams.push(number, round as usize);
                model.insert(number, round as usize);
                number += 2 + 2 * (round % 3);
                // Vary the position, to close streams at both ends and in the middle.
                if model.len() > step as usize {
                    let at = (round * step) as usize % model.len();
                    let victim = *model.keys().nth(at).unwrap();
                    model.remove(&victim);
                    open_streams.remove(victim);
                    open_streams.remove(victim);
                }
                for probe in number.saturating_sub(300)..number + 2 {
                    assert_eq!(
                        open_streams.get(probe),
                        model.get(&probe).copied(),
                        "{probe}, step {step}"
                    );
                }
                assert_eq!(open_streams.len(), model.len());
                assert!(
                    open_streams.entries.len() <= 2 * model.len() + 1,
                    "{} kept for {}",
                    open_streams.entries.len(),
                    model.len()
                );
            }
            for victim in model.keys() {
                open_streams.remove(*victim);
            }
            assert!(open_streams.entries.is_empty() && open_streams.closed == 0);
        }
    }
}
