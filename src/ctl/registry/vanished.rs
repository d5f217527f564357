//! Follows the objects through a series of states, and finds those that have vanished. This module does no I/O.

use std::collections::BTreeMap;
use std::time::SystemTime;

/// One write, as far as it matters here.
#[derive(Clone, Copy)]
pub enum Row {
    Put,
    /// The object awaits its finalizers. A namespace loses its contents meanwhile.
    Terminating,
    /// A put whose successor was compacted before it was saved.
    Superseded,
    Deletion,
}

/// An object that no longer exists.
#[derive(Debug, PartialEq, Eq)]
pub struct Vanished {
    /// The last saved revision that has the object intact.
    pub intact_at: i64,
    /// The revision and the time by which it was gone.
    pub revision: i64,
    pub time: Option<SystemTime>,
}

#[derive(Default)]
struct Tracked {
    intact_at: Option<i64>,
    /// The last row of the current pass, and its revision.
    last: Option<(Row, i64)>,
    gone: Option<(i64, Option<SystemTime>)>,
}

/// The objects so far, by key. Each chain is one pass, and so is the present state.
#[derive(Default)]
pub struct Objects(BTreeMap<Box<[u8]>, Tracked>);

impl Objects {
    /// Adds a row of a pass whose revisions can be restored from `start` on.
    pub fn add(&mut self, key: &[u8], revision: i64, row: Row, start: i64) {
        let object = self.0.entry(key.into()).or_default();
        let was_intact = matches!(object.last, Some((Row::Put | Row::Superseded, _)));
        if was_intact && revision > start {
            object.intact_at = Some(revision - 1);
        }
        object.last = Some((row, revision));
    }

    /// Ends a pass that could be restored from `start` to `end`. `date` gives the time by which a revision was written.
    pub fn end_pass(&mut self, start: i64, end: i64, date: &dyn Fn(i64) -> Option<SystemTime>) {
        for object in self.0.values_mut() {
            let gone_by = |revision| Some((revision, date(revision)));
            match object.last.take() {
                Some((Row::Put, _)) => *object = Tracked { intact_at: Some(end), ..Tracked::default() },
                Some((Row::Terminating, _)) => object.gone = None,
                Some((Row::Superseded, revision)) => {
                    object.intact_at = Some(revision.max(start));
                    object.gone = gone_by(end);
                }
                // The next full backup repeats a recent deletion.
                Some((Row::Deletion, revision)) if revision > start || object.gone.is_none() => object.gone = gone_by(revision),
                Some((Row::Deletion, _)) | None => object.gone = object.gone.or_else(|| gone_by(start)),
            }
        }
    }

    /// The objects that are gone, and that some saved state has.
    pub fn vanished(self) -> impl Iterator<Item = (Box<[u8]>, Vanished)> {
        self.0.into_iter().filter_map(|(key, object)| {
            let (revision, time) = object.gone?;
            Some((key, Vanished { intact_at: object.intact_at?, revision, time }))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Row::*;
    use super::*;

    #[test]
    fn last_intact_revision_is_one_that_can_be_restored() {
        // The rows in a chain from 10 to 20 and in one from 30 to 40; the last intact revision, and that of the deletion.
        for (first, second, expected) in [
            (&[(2, Put), (15, Deletion)][..], &[(15, Deletion)][..], Some((14, 15))),
            (&[(2, Put), (12, Terminating), (13, Terminating), (15, Deletion)], &[], Some((11, 15))),
            (&[(2, Put), (12, Terminating)], &[(12, Terminating), (35, Deletion)], Some((11, 35))),
            (&[(2, Put)], &[], Some((20, 30))),
            (&[(2, Put)], &[(2, Put), (25, Deletion)], Some((20, 25))),
            (&[(2, Superseded)], &[], Some((10, 20))),
            (&[(2, Put), (15, Deletion)], &[(35, Put)], None),
            (&[], &[(22, Put), (25, Deletion)], None),
        ] {
            let mut objects = Objects::default();
            for (rows, start) in [(first, 10), (second, 30)] {
                rows.iter().for_each(|(revision, row)| objects.add(b"key", *revision, *row, start));
                objects.end_pass(start, start + 10, &|_| None);
            }
            assert_eq!(objects.vanished().next().map(|(_, gone)| (gone.intact_at, gone.revision)), expected);
        }
    }
}
