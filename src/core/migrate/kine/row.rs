//! Interprets one row of kine's table.

use std::borrow::Cow;

use rusqlite::types::ValueRef::{self, Blob, Integer, Null, Real, Text};

use crate::error::Fault;
use crate::migrate::sqlite::corrupt;
use crate::mvcc::Revision;

/// The key in which kube-apiserver coordinates compactions. kine uses the name for its own
/// compacted revision.
pub(super) const COMPACT_REV_KEY: &[u8] = b"compact_rev_key";
/// The name under which kine stores kube-apiserver's key instead.
pub(super) const APISERVER_COMPACT_REV_KEY: &[u8] = b"compact_rev_key_apiserver";
/// Half of the range of revisions stays free for the writes to come.
pub(super) const MAX_REVISION: i64 = Revision::MAIN_MAX / 2;

/// The meaning of a row.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Row<'a> {
    Put {
        key: Cow<'a, [u8]>,
        value: &'a [u8],
        create_revision: i64,
        /// The TTL in seconds, which is also the lease id; 0 for none.
        lease: i64,
        /// kine stores a version only for [`COMPACT_REV_KEY`].
        version: Option<i64>,
    },
    Delete {
        key: Cow<'a, [u8]>,
    },
    /// The compacted revision; 0 before the first compaction.
    Compaction(i64),
    /// Fills a revision that no write used.
    Gap,
}

impl<'a> Row<'a> {
    /// Interprets the row with rowid `id`, from its columns `name` to `value`.
    pub fn parse(id: i64, columns: [ValueRef<'a>; 7]) -> Result<Row<'a>, Fault> {
        let row = Row::from_columns(id, columns).filter(|_| (1..=MAX_REVISION).contains(&id));
        row.ok_or_else(|| corrupt(&format!("row {id} has a value that kine does not write")))
    }

    fn from_columns(id: i64, columns: [ValueRef<'a>; 7]) -> Option<Row<'a>> {
        let [name, created, deleted, create_revision, prev_revision, lease, value] = columns;
        let numbers = [created, deleted, create_revision, prev_revision, lease];
        if numbers.iter().any(|number| matches!(number, Text(_))) {
            return None;
        }
        let name = match name {
            Text(name) | Blob(name) if !name.is_empty() => Cow::Borrowed(name),
            // Older versions declare the column as INTEGER, so SQLite stores a key of digits as a
            // number.
            Integer(name) => Cow::Owned(name.to_string().into_bytes()),
            Text(_) | Blob(_) | Null | Real(_) => return None,
        };
        if *name == *COMPACT_REV_KEY {
            return integer(prev_revision)
                .filter(|revision| (0..=MAX_REVISION).contains(revision))
                .map(Row::Compaction);
        }
        let is_compact_rev_key = *name == *APISERVER_COMPACT_REV_KEY;
        let key = if is_compact_rev_key { Cow::Borrowed(COMPACT_REV_KEY) } else { name };
        if boolean(deleted)? {
            let is_gap =
                key.strip_prefix(b"gap-").is_some_and(|number| number == id.to_string().as_bytes());
            return Some(if is_gap { Row::Gap } else { Row::Delete { key } });
        }
        let value = match value {
            Text(value) | Blob(value) => value,
            Null => b"",
            Integer(_) | Real(_) => return None,
        };
        let (version, value) =
            if is_compact_rev_key { split_version(value) } else { (None, value) };
        let create_revision = if boolean(created)? { id } else { integer(create_revision)? };
        // The store requires a version in this range. With another one, kube-apiserver skips a
        // compaction and reads it anew.
        let version = version.filter(|version| (1..=id).contains(version));
        (1..=id).contains(&create_revision).then_some(Row::Put {
            key,
            value,
            create_revision,
            lease: integer(lease)?,
            version,
        })
    }
}

fn integer(value: ValueRef<'_>) -> Option<i64> {
    match value {
        Null => Some(0),
        Integer(number) => Some(number),
        Real(_) | Text(_) | Blob(_) => None,
    }
}

fn boolean(value: ValueRef<'_>) -> Option<bool> {
    integer(value).filter(|number| matches!(number, 0 | 1)).map(|number| number == 1)
}

/// Splits `VERSION|VALUE`. Older versions of kine store only the version, and serve the value `0`.
fn split_version(stored: &[u8]) -> (Option<i64>, &[u8]) {
    let mut parts = stored.splitn(2, |byte| *byte == b'|');
    let version = parts.next().and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
    (version, parts.next().unwrap_or(b"0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Row 9, which updates or deletes a key that revision 3 created.
    fn row<'a>(name: ValueRef<'a>, deleted: i64, value: &'a [u8]) -> Result<Row<'a>, Fault> {
        let [created, deleted, create, previous] = [0, deleted, 3, 5].map(Integer);
        Row::parse(9, [name, created, deleted, create, previous, Null, Blob(value)])
    }

    fn put<'a>(key: &'a [u8], value: &'a [u8], version: Option<i64>) -> Row<'a> {
        Row::Put { key: key.into(), value, create_revision: 3, lease: 0, version }
    }

    #[test]
    fn rows_of_older_versions_are_read() {
        assert_eq!(row(Integer(42), 0, b"v").unwrap(), put(b"42", b"v", None));
        assert_eq!(
            row(Text(APISERVER_COMPACT_REV_KEY), 0, b"4").unwrap(),
            put(COMPACT_REV_KEY, b"0", Some(4))
        );
        assert_eq!(row(Text(b"k"), 1, b"old value").unwrap(), Row::Delete { key: b"k"[..].into() });
    }

    #[test]
    fn internal_rows_are_not_keys() {
        assert_eq!(row(Text(COMPACT_REV_KEY), 0, b"").unwrap(), Row::Compaction(5));
        assert_eq!(row(Text(b"gap-9"), 1, b"").unwrap(), Row::Gap);
        assert_eq!(row(Text(b"gap-3"), 1, b"").unwrap(), Row::Delete { key: b"gap-3"[..].into() });
    }

    #[test]
    fn impossible_values_are_refused() {
        let [zero, one] = [0, 1].map(Integer);
        assert!(Row::parse(9, [Text(b"k"), zero, one, one, Text(b"5"), zero, Null]).is_err());
        assert!(
            row(Null, 0, b"").is_err()
                && row(Text(b""), 0, b"").is_err()
                && row(Text(b"k"), 2, b"").is_err()
        );
    }
}
