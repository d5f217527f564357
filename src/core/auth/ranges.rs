//! The key ranges that a role grants, and the union of several roles' ranges.

use bytes::Bytes;

/// Sorted ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RangeSet(Vec<Range>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Range {
    start: Bytes,
    /// Exclusive; `None` is unbounded.
    end: Option<Bytes>,
}

/// Whether a permission's key and range end, in the API's encoding, cover at least one key.
pub(super) fn is_valid(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (matches!(range_end, [] | [0]) || key < range_end)
}

impl RangeSet {
    /// Merges ranges in the API's encoding: an empty end is a single key, and `\0` is unbounded.
    pub fn of<'a>(ranges: impl Iterator<Item = (&'a Bytes, &'a Bytes)>) -> RangeSet {
        let range = |(key, range_end): (&Bytes, &Bytes)| Range {
            start: key.clone(),
            end: match range_end[..] {
                [] => Some([key, &[0][..]].concat().into()),
                [0] => None,
                _ => Some(range_end.clone()),
            },
        };
        // Old versions of etcd stored invalid ranges, which grant nothing.
        let mut ranges: Vec<Range> =
            ranges.filter(|(key, range_end)| is_valid(key, range_end)).map(range).collect();
        ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        ranges.dedup_by(|next, merged| {
            let touches = merged.end.as_ref().is_none_or(|end| next.start <= *end);
            if touches {
                merged.end = merged.end.take().zip(next.end.take()).map(|(a, b)| a.max(b));
            }
            touches
        });
        RangeSet(ranges)
    }

    /// The end of the range that includes `key`, if one does.
    fn end_from(&self, key: &[u8]) -> Option<End<'_>> {
        let range = self.0[..self.0.partition_point(|range| range.start <= *key)].last()?;
        match &range.end {
            Some(end) => (key < &end[..]).then_some(End::Before(end)),
            None => Some(End::Unbounded),
        }
    }
}

/// The end of a range. A later end is greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum End<'a> {
    Before(&'a [u8]),
    Unbounded,
}

/// The union of several sets. It is never built, because each user would then hold a copy of its
/// roles' ranges.
pub(super) struct Union<Sets>(pub Sets);

impl<'a, Sets: Iterator<Item = &'a RangeSet> + Clone> Union<Sets> {
    /// The latest end of the ranges that include `key`, if any does.
    pub fn end_from(&self, key: &[u8]) -> Option<End<'a>> {
        self.0.clone().filter_map(|set| set.end_from(key)).max()
    }

    /// Whether the union includes `key` and every key from there to `range_end`.
    pub fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        let mut reached = self.end_from(key);
        while let Some(End::Before(end)) = reached {
            if range_end != [0] && range_end <= end {
                return true;
            }
            reached = self.end_from(end);
        }
        reached.is_some()
    }
}
