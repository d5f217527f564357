//! Tracks which keys of the v2 API may exist, because a conversion would drop them.
//!
//! The log holds requests without their results, and values are not tracked, so the outcome of some
//! requests is unknown. The model then errs towards a key that exists: it may refuse a directory
//! without keys, but never accepts one that has a key.
//!
//! A v2 key no longer counts once it is deleted, or once a logged `SYNC` or the clock has passed
//! its expiry or that of a directory above it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::v2_request::Request;
use crate::error::Fault;

/// Most memory for the tracked paths. From half of it on, only top-level names are tracked.
const MAX_TRACKED_BYTES: usize = 16 << 20;
/// The memory that tracking a path takes beside its text.
const ITEM_BYTES: usize = 64;
/// Longest path that is tracked by itself, which bounds the work for its parents.
const MAX_PATH_BYTES: usize = 1024;

/// The time at which etcd deletes a key or a directory, in nanoseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry(i64);

impl Expiry {
    const NEVER: Expiry = Expiry(i64::MAX);

    /// etcd takes any time before the year 2000 to mean no expiry.
    fn from_nanos(nanos: i64) -> Expiry {
        if nanos < 946_684_800_000_000_000 { Expiry::NEVER } else { Expiry(nanos) }
    }

    /// Parses a time as Go writes it, such as `2026-01-02T03:04:05.678+01:00`. Any other text means
    /// no expiry.
    pub fn parse(text: &str) -> Expiry {
        let nanos = text
            .parse::<jiff::Timestamp>()
            .ok()
            .and_then(|time| time.as_nanosecond().try_into().ok());
        nanos.map_or(Expiry::NEVER, Expiry::from_nanos)
    }
}

/// The possible contents of a path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Item {
    /// A key that may exist, at most until its expiry.
    Key(Expiry),
    /// A directory, which holds no data itself. If it has an expiry, then it certainly exists and
    /// that expiry is exact.
    Directory(Expiry),
    /// Anything, until the path is deleted recursively.
    Unknown,
}

impl Item {
    fn expiry(self) -> Expiry {
        match self {
            Item::Key(expiry) | Item::Directory(expiry) => expiry,
            Item::Unknown => Expiry::NEVER,
        }
    }

    /// The contents of a path that had `old`, after the write `request`.
    fn after_put(old: Option<Item>, request: &Request) -> Item {
        let new = Expiry::from_nanos(request.expiration);
        match (old, request.is_directory) {
            (None, false) => Item::Key(new),
            (None, true) if request.creates() => Item::Directory(new),
            (Some(Item::Key(_)), false) if request.replaces() => Item::Key(new),
            (Some(Item::Key(old)), false) => Item::Key(old.max(new)),
            (Some(Item::Directory(old)), _)
                if old != Expiry::NEVER && request.updates_directory() =>
            {
                Item::Directory(new)
            }
            (Some(Item::Directory(Expiry::NEVER)), true) if new == Expiry::NEVER => {
                Item::Directory(new)
            }
            _ => Item::Unknown,
        }
    }
}

/// The paths of the v2 key space that may exist, without a leading slash.
#[derive(Default)]
pub struct UserKeys {
    items: BTreeMap<String, Item>,
    tracked_bytes: usize,
    /// No item expires before this. etcd logs a `SYNC` twice a second, and most of them need no
    /// search.
    next_expiry: Option<Expiry>,
}

impl UserKeys {
    /// Records the contents of `path`.
    pub fn insert(&mut self, path: &str, item: Item) {
        let is_trackable =
            path.len() <= MAX_PATH_BYTES && self.tracked_bytes < MAX_TRACKED_BYTES / 2;
        let (path, item) =
            if is_trackable { (path, item) } else { (top_level_name(path), Item::Unknown) };
        self.next_expiry = Some(self.next_expiry.unwrap_or(Expiry::NEVER).min(item.expiry()));
        if self.items.insert(path.to_owned(), item).is_none() {
            self.tracked_bytes += path.len() + ITEM_BYTES;
        }
    }

    /// Applies a logged request.
    ///
    /// # Errors
    /// If there are too many keys to track.
    pub fn apply(&mut self, request: &Request) -> Result<(), Fault> {
        let path = request
            .path
            .strip_prefix(b"/1/")
            .filter(|path| !path.is_empty())
            .map(String::from_utf8_lossy);
        match (request.method.as_str(), path) {
            ("SYNC", _) => self.expire(request.time),
            ("PUT", Some(path)) => self.write(&path, |old| Item::after_put(old, request)),
            // The new key's name is not logged, so one empty name stands for all such keys of a
            // directory.
            ("POST", Some(path)) => self.write(&format!("{path}/"), |old| match old {
                _ if request.is_directory => Item::Unknown,
                Some(old) => Item::Key(old.expiry().max(Expiry::from_nanos(request.expiration))),
                None => Item::Key(Expiry::from_nanos(request.expiration)),
            }),
            ("DELETE", Some(path)) => self.delete(&path, request),
            _ => {}
        }
        if self.tracked_bytes > MAX_TRACKED_BYTES { self.check_no_key() } else { Ok(()) }
    }

    /// Fails if a key may be left at `now`, the time since 1970. etcd would delete the expired ones
    /// when it starts.
    pub fn check_empty(&mut self, now: Duration) -> Result<(), Fault> {
        self.expire(i64::try_from(now.as_nanos()).unwrap_or(0));
        self.check_no_key()
    }

    fn check_no_key(&self) -> Result<(), Fault> {
        match self.items.iter().find(|(_, item)| !matches!(item, Item::Directory(_))) {
            Some((path, _)) => Err(user_data_fault(&format!(
                "one key is {:?}",
                format!("/{}", top_level_name(path))
            ))),
            None => Ok(()),
        }
    }

    /// A write creates the missing parents, without an expiry, and fails if one of them is a key.
    fn write(&mut self, path: &str, change: impl FnOnce(Option<Item>) -> Item) {
        for (end, _) in path.match_indices('/').take_while(|(end, _)| *end <= MAX_PATH_BYTES) {
            match self.items.get(&path[..end]) {
                None => self.insert(&path[..end], Item::Directory(Expiry::NEVER)),
                Some(Item::Directory(_)) => {}
                Some(Item::Key(_) | Item::Unknown) => {
                    return self.insert(&path[..end], Item::Unknown);
                }
            }
        }
        self.insert(path, change(self.items.get(path).copied()));
    }

    fn delete(&mut self, path: &str, request: &Request) {
        match self.items.get(path) {
            Some(item)
                if !request.compares()
                    && (request.is_recursive || matches!(item, Item::Key(_))) =>
            {
                self.remove(path)
            }
            // The directory may be gone, and a later write would create it again without an expiry.
            Some(Item::Directory(expiry)) if *expiry != Expiry::NEVER => {
                self.insert(path, Item::Unknown)
            }
            _ => {}
        }
    }

    /// Removes the items that expire at or before `nanos`.
    fn expire(&mut self, nanos: i64) {
        let is_due = |expiry: Expiry| expiry != Expiry::NEVER && expiry.0 <= nanos;
        if self.next_expiry.is_some_and(is_due) {
            let due: Vec<String> = self
                .items
                .iter()
                .filter(|(_, item)| is_due(item.expiry()))
                .map(|(path, _)| path.clone())
                .collect();
            for path in &due {
                self.remove(path);
            }
            self.next_expiry = self.items.values().map(|item| item.expiry()).min();
        }
    }

    /// Removes `path` and everything below it.
    fn remove(&mut self, path: &str) {
        // `0` is the character after `/`.
        let below =
            self.items.range(format!("{path}/")..format!("{path}0")).map(|(path, _)| path.clone());
        for path in below.chain([path.to_owned()]).collect::<Vec<_>>() {
            if self.items.remove(&path).is_some() {
                self.tracked_bytes -= path.len() + ITEM_BYTES;
            }
        }
    }
}

fn top_level_name(path: &str) -> &str {
    path.split_once('/').map_or(path, |(name, _)| name)
}

/// The refusal of a directory with v2 keys. `evidence` says how they were noticed.
pub fn user_data_fault(evidence: &str) -> Fault {
    Fault::new(format!(
        "it holds keys of the v2 API, which Bramble does not serve ({evidence}). Start etcd with --enable-v2, move what you need \
         to the v3 API, delete the rest with `ETCDCTL_API=2 etcdctl rm --recursive KEY`, and stop etcd"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed_as_go_writes_them() {
        assert_eq!(Expiry::parse("2001-09-09T01:46:40Z"), Expiry(1_000_000_000_000_000_000));
        assert_eq!(
            Expiry::parse("2001-09-09T07:16:40.25+05:30"),
            Expiry(1_000_000_000_250_000_000)
        );
        assert_eq!(
            Expiry::parse("2001-09-08T20:46:40.000000001-05:00"),
            Expiry(1_000_000_000_000_000_001)
        );
        for text in [
            "0001-01-01T00:00:00Z",
            "1970-01-02T00:00:00Z",
            "9999-01-01T00:00:00Z",
            "2001-09-09T01:46:40",
            "",
        ] {
            assert_eq!(Expiry::parse(text), Expiry::NEVER, "{text}");
        }
    }
}
