//! The reference model of the store's contents at each revision.
//!
//! Its inputs are the writes (sent, then acknowledged, rejected or lost) and the events of the
//! audit watch. It applies revisions in order and without gaps. Every revision must have a cause:
//! an acknowledged write, a write whose response was lost, or the expiry of a lease that was due.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Bound;
use std::time::Instant;

use bramble::pb::mvccpb::event::EventType;
use bramble::pb::mvccpb::{Event, KeyValue};
use bytes::Bytes;

use crate::support::requests::prefix_end;

/// Describes how the server contradicted the model.
pub type Violation = String;

/// A hash that stands in for a value, because the values are too large to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(u64);

impl Fingerprint {
    /// Hashes `value`.
    pub fn of(value: &[u8]) -> Fingerprint {
        let mut hasher = DefaultHasher::new();
        value.hash(&mut hasher);
        Fingerprint(hasher.finish())
    }
}

/// The keys in `[key, end)`, in etcd's notation: an empty `end` selects one key, and `\0` selects
/// all keys from `key` on.
#[derive(Clone, Debug)]
pub struct Span {
    /// The first key.
    pub key: Bytes,
    /// The request's `range_end`.
    pub end: Bytes,
}

impl Span {
    /// One key.
    pub fn one(key: impl Into<Bytes>) -> Span {
        Span { key: key.into(), end: Bytes::new() }
    }

    /// The keys that start with `prefix`.
    pub fn prefix(prefix: impl Into<Bytes>) -> Span {
        let key = prefix.into();
        Span { end: prefix_end(&key), key }
    }

    /// All keys.
    pub fn everything() -> Span {
        Span { key: Bytes::from_static(b"\0"), end: Bytes::from_static(b"\0") }
    }

    /// Whether `key` is in the span.
    pub fn contains(&self, key: &Bytes) -> bool {
        match &self.end[..] {
            b"" => *key == self.key,
            b"\0" => *key >= self.key,
            end => *key >= self.key && key[..] < *end,
        }
    }

    fn bounds(&self) -> (Bound<&Bytes>, Bound<&Bytes>) {
        let end = match &self.end[..] {
            b"" => Bound::Included(&self.key),
            b"\0" => Bound::Unbounded,
            _ => Bound::Excluded(&self.end),
        };
        (Bound::Included(&self.key), end)
    }
}

/// The value and lease stored under a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The value's hash.
    pub fingerprint: Fingerprint,
    /// The lease ID, or 0 for none.
    pub lease: i64,
}

/// The comparison that a transaction makes before it writes.
#[derive(Clone, Copy, Debug)]
pub enum Precondition {
    /// The key has this `mod_revision`; 0 means that it does not exist.
    Modified(i64),
    /// The key has this `version`.
    Version(i64),
}

impl Precondition {
    /// Whether the comparison succeeds for a key in state `now`.
    pub fn holds(self, now: Option<&Version>) -> bool {
        match self {
            Precondition::Modified(revision) => {
                now.map_or(0, |version| version.modified) == revision
            }
            Precondition::Version(number) => now.map_or(0, |version| version.version) == number,
        }
    }
}

/// A Kubernetes-style write: one key and one precondition.
#[derive(Clone, Debug)]
pub struct Write {
    /// The key.
    pub key: Bytes,
    /// The condition for the write to apply.
    pub precondition: Precondition,
    /// The new contents, or `None` for a deletion.
    pub to: Option<Stored>,
    /// The time at which the request was sent.
    pub sent: Instant,
}

/// The state of a key from one revision on.
#[derive(Clone, Debug)]
pub struct Version {
    /// `create_revision`
    pub create: i64,
    /// `mod_revision`
    pub modified: i64,
    /// `version`
    pub version: i64,
    /// `None` if the key was deleted.
    pub stored: Option<Stored>,
}

impl Version {
    /// Whether `kv`, as returned by the server, is this version of `key`.
    pub fn is(&self, key: &Bytes, kv: &KeyValue) -> bool {
        let stored = Some(Stored { fingerprint: Fingerprint::of(&kv.value), lease: kv.lease });
        kv.key == *key
            && (kv.create_revision, kv.mod_revision, kv.version)
                == (self.create, self.modified, self.version)
            && stored == self.stored
    }
}

#[derive(Debug)]
struct Lease {
    /// The lease must not expire before this time.
    earliest_expiry: Instant,
    keys: BTreeSet<Bytes>,
    /// The revision that deleted its keys.
    expired_at: Option<i64>,
}

#[derive(Default)]
struct Changes {
    keys: Vec<Bytes>,
    sent: Option<Instant>,
}

/// The cause of a revision that no response has acknowledged.
enum Cause {
    /// A write that still awaits its response may have created it.
    Open,
    /// The lost write at this index of `History::lost` created it.
    Lost(usize),
    /// The expiry of this lease created it.
    Expiry(i64),
}

/// The applied revisions, and the writes whose outcome is still unknown.
pub struct History {
    keys: BTreeMap<Bytes, Vec<Version>>,
    /// Indexed by revision. Entries 0 and 1 are empty, because a fresh store is at revision 1.
    revisions: Vec<Changes>,
    open: HashMap<u64, Write>,
    opened: u64,
    acknowledged: BTreeMap<i64, Write>,
    lost: Vec<Write>,
    /// Audit watch events, with their arrival time, for revisions that are not applied yet.
    observed: BTreeMap<i64, (Instant, Vec<Event>)>,
    leases: HashMap<i64, Lease>,
    expiries: usize,
    resolved: usize,
}

impl History {
    /// Creates the history of a fresh store.
    pub fn new() -> History {
        History {
            keys: BTreeMap::new(),
            revisions: vec![Changes::default(), Changes::default()],
            open: HashMap::new(),
            opened: 0,
            acknowledged: BTreeMap::new(),
            lost: Vec::new(),
            observed: BTreeMap::new(),
            leases: HashMap::new(),
            expiries: 0,
            resolved: 0,
        }
    }

    /// The last revision whose state is known.
    pub fn applied(&self) -> i64 {
        self.revisions.len() as i64 - 1
    }

    /// Returns the number of expired leases that had keys, and of lost writes that took effect.
    pub fn resolved(&self) -> (usize, usize) {
        (self.expiries, self.resolved)
    }

    /// Registers a write that is about to be sent. Returns the ID under which to report its
    /// outcome.
    pub fn open(&mut self, write: Write) -> u64 {
        self.opened += 1;
        self.open.insert(self.opened, write);
        self.opened
    }

    /// Records that write `id` was applied at `revision`.
    pub fn acknowledge(&mut self, id: u64, revision: i64) -> Result<(), Violation> {
        let write = self.open.remove(&id).expect("an open write");
        if revision <= self.applied() || self.acknowledged.contains_key(&revision) {
            return Err(format!(
                "revision {revision} was acknowledged for {write:?}, but belongs to another change"
            ));
        }
        self.acknowledged.insert(revision, write);
        self.advance()
    }

    /// Records that write `id` was not applied, and returns it.
    pub fn reject(&mut self, id: u64) -> Result<Write, Violation> {
        let write = self.open.remove(&id).expect("an open write");
        self.advance()?;
        Ok(write)
    }

    /// Records that the response to write `id` was lost, so that its outcome is unknown.
    pub fn mark_lost(&mut self, id: u64) -> Result<(), Violation> {
        let write = self.open.remove(&id).expect("an open write");
        self.lost.push(write);
        self.advance()
    }

    /// Records a granted lease, which must not expire before `earliest_expiry`.
    pub fn grant(&mut self, id: i64, earliest_expiry: Instant) -> Result<(), Violation> {
        match self
            .leases
            .insert(id, Lease { earliest_expiry, keys: BTreeSet::new(), expired_at: None })
        {
            None => Ok(()),
            Some(before) => Err(format!("lease {id} was granted twice: {before:?}")),
        }
    }

    /// Whether lease `id` may have expired by now.
    pub fn may_have_expired(&self, id: i64) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.earliest_expiry <= Instant::now())
    }

    /// Records events that the audit watch received at time `at`.
    pub fn observe_events(&mut self, at: Instant, events: &[Event]) -> Result<(), Violation> {
        for event in events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            if revision > self.applied() {
                self.observed
                    .entry(revision)
                    .or_insert_with(|| (at, Vec::new()))
                    .1
                    .push(event.clone());
            }
        }
        self.advance()
    }

    /// Applies every revision whose cause is known, in order.
    fn advance(&mut self) -> Result<(), Violation> {
        loop {
            let next = self.applied() + 1;
            if let Some(write) = self.acknowledged.remove(&next) {
                self.observed.remove(&next);
                self.apply_write(next, &write)?;
                continue;
            }
            let Some((_, events)) = self.observed.get(&next) else { return Ok(()) };
            match self.cause(next, events)? {
                Cause::Open => return Ok(()),
                Cause::Lost(at) => {
                    let write = self.lost.swap_remove(at);
                    self.resolved += 1;
                    self.apply_write(next, &write)?;
                }
                Cause::Expiry(lease) => self.apply_expiry(next, lease),
            }
            self.observed.remove(&next);
        }
    }

    /// Finds the cause of an unacknowledged revision from its events.
    fn cause(&self, revision: i64, events: &[Event]) -> Result<Cause, Violation> {
        let of = |write: &Write| matches!(events, [event] if self.could_cause(write, event));
        if self.open.values().any(of) {
            return Ok(Cause::Open);
        }
        if let Some(at) = self.lost.iter().position(of) {
            return Ok(Cause::Lost(at));
        }
        self.expired(revision, events).map(Cause::Expiry)
    }

    fn could_cause(&self, write: &Write, event: &Event) -> bool {
        let Some(kv) = &event.kv else { return false };
        let stored = match event.r#type() {
            EventType::Put => {
                Some(Stored { fingerprint: Fingerprint::of(&kv.value), lease: kv.lease })
            }
            EventType::Delete => None,
        };
        write.key == kv.key && write.to == stored && write.precondition.holds(self.now(&write.key))
    }

    /// Returns the lease whose expiry explains `events`. They must delete all of its keys, in key
    /// order, and not before its TTL has elapsed.
    fn expired(&self, revision: i64, events: &[Event]) -> Result<i64, Violation> {
        let violation =
            |why: &str| format!("no request explains revision {revision} ({why}): {events:?}");
        let keys: Option<Vec<&Bytes>> = events
            .iter()
            .map(|event| {
                event.kv.as_ref().filter(|_| event.r#type() == EventType::Delete).map(|kv| &kv.key)
            })
            .collect();
        let keys = keys.ok_or_else(|| violation("it is not a deletion"))?;
        let id =
            self.now(keys[0]).and_then(|version| version.stored).map_or(0, |stored| stored.lease);
        let lease = self.leases.get(&id).ok_or_else(|| violation("its key has no lease"))?;
        let (observed, _) = self.observed[&revision];
        if !keys.iter().copied().eq(&lease.keys) {
            return Err(violation(&format!("lease {id} holds other keys: {lease:?}")));
        }
        if observed < lease.earliest_expiry {
            return Err(violation(&format!(
                "lease {id} expired {:?} early",
                lease.earliest_expiry - observed
            )));
        }
        Ok(id)
    }

    fn apply_write(&mut self, revision: i64, write: &Write) -> Result<(), Violation> {
        let now = self.now(&write.key);
        if !write.precondition.holds(now) {
            return Err(format!(
                "revision {revision} was acknowledged for {write:?}, but the key held {now:?}"
            ));
        }
        if write.to.is_none() && now.is_none() {
            return Err(format!("revision {revision} deletes a missing key: {write:?}"));
        }
        self.set(revision, &write.key, write.to);
        self.revisions.push(Changes { keys: vec![write.key.clone()], sent: Some(write.sent) });
        Ok(())
    }

    fn apply_expiry(&mut self, revision: i64, id: i64) {
        let lease = self.leases.get_mut(&id).expect("a known lease");
        lease.expired_at = Some(revision);
        let keys: Vec<Bytes> = std::mem::take(&mut lease.keys).into_iter().collect();
        for key in &keys {
            self.set(revision, key, None);
        }
        self.expiries += 1;
        self.revisions.push(Changes { keys, sent: None });
    }

    fn set(&mut self, revision: i64, key: &Bytes, to: Option<Stored>) {
        let before = self.now(key);
        let old_lease = before.and_then(|version| version.stored).map_or(0, |stored| stored.lease);
        let (create, version) =
            before.map_or((revision, 0), |version| (version.create, version.version));
        if let Some(lease) = self.leases.get_mut(&old_lease) {
            lease.keys.remove(key);
        }
        if let Some(lease) = to.and_then(|stored| self.leases.get_mut(&stored.lease)) {
            lease.keys.insert(key.clone());
        }
        let version = Version { create, modified: revision, version: version + 1, stored: to };
        self.keys.entry(key.clone()).or_default().push(version);
    }

    /// Returns the version of `key` at the last applied revision, if the key exists.
    fn now(&self, key: &Bytes) -> Option<&Version> {
        self.keys.get(key)?.last().filter(|version| version.stored.is_some())
    }

    /// Returns the version of `key` at `revision`, if the key exists.
    pub fn at(&self, key: &Bytes, revision: i64) -> Option<&Version> {
        live_at(self.keys.get(key)?, revision)
    }

    /// Returns the keys of `span` that exist at `revision`, in key order.
    pub fn list(&self, span: &Span, revision: i64) -> Vec<(&Bytes, &Version)> {
        let keys = self.keys.range::<Bytes, _>(span.bounds());
        keys.filter_map(|(key, versions)| Some((key, live_at(versions, revision)?))).collect()
    }

    /// Returns [`History::list`] in the form of a client's cache.
    pub fn cache(&self, span: &Span, revision: i64) -> BTreeMap<Bytes, (i64, Fingerprint)> {
        let pair = |(key, version): (&Bytes, &Version)| {
            Some((key.clone(), (version.modified, version.stored?.fingerprint)))
        };
        self.list(span, revision).into_iter().filter_map(pair).collect()
    }

    /// The first revision in `from..=to` that changes a key of the span.
    pub fn first_change(&self, span: &Span, from: i64, to: i64) -> Option<i64> {
        (from.max(0)..=to).find(|revision| {
            self.revisions[*revision as usize].keys.iter().any(|key| span.contains(key))
        })
    }

    /// The keys of the span that a revision changes, in the order of their events.
    pub fn changes(&self, span: &Span, revision: i64) -> Vec<&Bytes> {
        self.revisions[revision as usize].keys.iter().filter(|key| span.contains(key)).collect()
    }

    /// Returns the version of `key` that `revision` created, and the previous version if the key
    /// existed.
    pub fn change(&self, key: &Bytes, revision: i64) -> Option<(&Version, Option<&Version>)> {
        let versions = self.keys.get(key)?;
        let at = versions.binary_search_by_key(&revision, |version| version.modified).ok()?;
        let before = at
            .checked_sub(1)
            .and_then(|at| versions.get(at))
            .filter(|version| version.stored.is_some());
        Some((&versions[at], before))
    }

    /// Returns the time at which the write of `revision` was sent, or `None` for a lease expiry.
    pub fn sent(&self, revision: i64) -> Option<Instant> {
        self.revisions[revision as usize].sent
    }

    /// Checks a lease list that the server returned at time `responded_at`, after `revision`.
    ///
    /// No lease may be missing before its TTL has elapsed, and no expired lease may be listed. Up
    /// to `lost_grants` leases may be unknown, because their grant responses were lost.
    pub fn check_leases(
        &self,
        listed: &BTreeSet<i64>,
        revision: i64,
        responded_at: Instant,
        lost_grants: usize,
    ) -> Result<(), Violation> {
        let unknown = listed.iter().filter(|id| !self.leases.contains_key(id)).count();
        if unknown > lost_grants {
            return Err(format!("{unknown} listed leases were never granted"));
        }
        for (id, lease) in &self.leases {
            if lease.expired_at.is_some_and(|expired_at| expired_at <= revision)
                && listed.contains(id)
            {
                return Err(format!("lease {id} has expired but is still listed"));
            }
            if responded_at < lease.earliest_expiry && !listed.contains(id) {
                return Err(format!(
                    "lease {id} is gone {:?} early",
                    lease.earliest_expiry - responded_at
                ));
            }
        }
        Ok(())
    }
}

fn live_at(versions: &[Version], revision: i64) -> Option<&Version> {
    let after = versions.partition_point(|version| version.modified <= revision);
    versions[..after].last().filter(|version| version.stored.is_some())
}
