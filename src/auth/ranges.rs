//! The union of the key ranges that a user's roles grant.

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
        let mut ranges: Vec<Range> = ranges.filter(|(key, range_end)| is_valid(key, range_end)).map(range).collect();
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

    /// Whether the set includes `key` and every key from there to `range_end`.
    pub fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        let Some(range) = self.0[..self.0.partition_point(|range| range.start <= *key)].last() else { return false };
        range.end.as_ref().is_none_or(|end| key < &end[..] && range_end != [0] && range_end <= &end[..])
    }
}
