//! The clients' observations: acknowledged writes, requests with an unknown outcome, reads and
//! watch events.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::relaxed::Relaxed;
use super::rows::{Effect, Event, Row, Rows};

/// A write request: a put, a delete or a transaction.
#[derive(Clone, Debug)]
pub struct Write {
    /// A transaction's comparison: a key and its expected mod revision, which is 0 for a missing
    /// key.
    pub condition: Option<(String, i64)>,
    /// The operations to run if the comparison holds, or if there is none.
    pub success: Vec<Effect>,
    /// The operations to run otherwise.
    pub failure: Vec<Effect>,
}

impl Write {
    /// Whether the comparison holds.
    pub fn holds(&self, rows: &Rows) -> bool {
        self.condition
            .as_ref()
            .is_none_or(|(key, modified)| rows.get(key).map_or(0, |row| row.modified) == *modified)
    }

    /// The operations of one branch.
    pub fn branch(&self, succeeded: bool) -> &[Effect] {
        if succeeded { &self.success } else { &self.failure }
    }
}

/// A write request with its response.
#[derive(Clone, Debug)]
pub struct Acknowledged {
    /// The request.
    pub write: Write,
    /// The header's revision.
    pub revision: i64,
    /// Which branch was taken.
    pub succeeded: bool,
    /// The number of keys deleted by each delete in the branch.
    pub deleted: Vec<i64>,
}

impl Acknowledged {
    /// The operations of the branch that ran.
    pub fn effects(&self) -> &[Effect] {
        self.write.branch(self.succeeded)
    }

    /// Whether the request created a revision.
    pub fn wrote(&self) -> bool {
        self.deleted.iter().any(|count| *count > 0)
            || self.effects().iter().any(|effect| matches!(effect, Effect::Put { .. }))
    }
}

/// A request whose outcome is unknown.
#[derive(Clone, Debug)]
pub enum Pending {
    /// A write, and the last revision that its client had seen. If applied, the write has a later
    /// one.
    Write(Write, i64),
    /// A lease grant: id and TTL in seconds.
    Grant(i64, i64),
    /// A revoke of the lease with this id.
    Revoke(i64),
    /// A compaction at this revision.
    Compaction(i64),
    /// An alarm activation or deactivation.
    Alarm,
    /// A defragmentation, which has no visible effect.
    Defragmentation,
}

/// An observation about a lease.
#[derive(Clone, Copy, Debug)]
pub enum LeaseEvent {
    /// A grant or renewal sent at `sent` succeeded, so the lease lives at least `ttl` seconds from
    /// then.
    Alive { id: i64, ttl: i64, sent: Instant },
    /// It was revoked, or a request found it gone.
    Gone { id: i64 },
}

/// A key as a linearizable read found it.
#[derive(Clone, Debug)]
pub struct Read {
    /// The header's revision.
    pub revision: i64,
    /// The key.
    pub key: String,
    /// The key's row, if it existed.
    pub row: Option<Row>,
}

/// A HashKV response.
#[derive(Clone, Copy, Debug)]
pub struct Hash {
    /// The revision that was hashed.
    pub revision: i64,
    /// The compacted revision at the time.
    pub compacted: i64,
    /// The hash.
    pub hash: u32,
}

/// One client's observations during one run of the server.
#[derive(Debug, Default)]
#[allow(missing_docs)] // the fields mirror those of `Ledger`
pub struct Observations {
    pub acknowledged: Vec<Acknowledged>,
    pub pending: Vec<Pending>,
    pub leases: Vec<LeaseEvent>,
    pub compacted: i64,
    pub alarm: Option<bool>,
    pub watched: BTreeMap<i64, Vec<Event>>,
    pub reads: Vec<Read>,
    pub hashes: Vec<Hash>,
    pub revision: i64,
    pub term: u64,
    pub index: u64,
}

/// A lease that may exist.
#[derive(Clone, Copy, Debug)]
pub struct Lease {
    /// The granted TTL in seconds.
    pub ttl: i64,
    /// The lease must exist until this time.
    pub until: Option<Instant>,
    /// Whether the outcome of its grant or revoke is unknown.
    pub pending: bool,
}

/// A TTL in seconds that outlasts any test.
pub const LONG_TTL: i64 = 9_000;

impl Lease {
    /// Whether the lease may expire during a test.
    pub fn can_expire(&self) -> bool {
        self.ttl < LONG_TTL
    }
}

/// All clients' observations since the start of the campaign.
#[derive(Default)]
pub struct Ledger {
    /// The revision up to which everything has been verified.
    pub verified: i64,
    /// The last compaction that was verified.
    pub compacted: i64,
    /// The last compaction that was acknowledged.
    pub acknowledged_compaction: i64,
    /// The rows at revision `compacted`.
    pub base: Rows,
    /// The events of each revision after `compacted`.
    pub history: BTreeMap<i64, Vec<Event>>,
    /// Leases that may exist.
    pub leases: BTreeMap<i64, Lease>,
    /// Leases that were revoked or expired, and must not reappear.
    pub gone: BTreeSet<i64>,
    /// Whether the alarm is active, or `None` if that is unknown.
    pub alarm: Option<bool>,
    /// Writes not verified yet, by revision.
    pub acknowledged: BTreeMap<i64, Acknowledged>,
    /// Acknowledged writes that changed nothing.
    pub no_ops: Vec<Acknowledged>,
    /// Requests with an unknown outcome.
    pub pending: Vec<Pending>,
    /// Reads not verified yet.
    pub reads: Vec<Read>,
    /// Hashes not verified yet.
    pub hashes: Vec<Hash>,
    /// The highest revision, term and index in any response.
    pub seen: (i64, u64, u64),
    /// The server's relaxed durability settings, which determine what a power cut may lose.
    pub relaxed: Relaxed,
    /// Verification counts, for the report.
    pub tally: Tally,
}

/// Counts of the items that were verified.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs)]
pub struct Tally {
    pub kills: u64,
    pub acknowledged: u64,
    pub revisions: u64,
    pub pending: u64,
    pub pending_applied: u64,
    pub pending_defragmentations: u64,
    pub pending_compactions: u64,
    pub compactions: u64,
    pub reads: u64,
    pub hashes: u64,
    pub snapshots: u64,
    pub leases: u64,
    pub expired: u64,
    pub cuts: u64,
    pub lost: u64,
}

impl Ledger {
    /// The ledger of an empty store.
    pub fn new() -> Ledger {
        Ledger { verified: 1, alarm: Some(false), ..Ledger::default() }
    }

    /// Merges the clients' observations from one run of the server.
    pub fn add(&mut self, logs: Vec<Observations>) {
        // Record leases first: one client's pending revoke may refer to another client's grant.
        for event in logs.iter().flat_map(|log| &log.leases) {
            self.record_lease(*event);
        }
        for log in logs {
            self.add_one(log);
        }
    }

    fn add_one(&mut self, log: Observations) {
        let Observations {
            acknowledged,
            pending,
            leases: _,
            compacted,
            alarm,
            watched,
            reads,
            hashes,
            revision,
            term,
            index,
        } = log;
        for write in acknowledged {
            self.tally.acknowledged += 1;
            if !write.wrote() {
                self.no_ops.push(write);
            } else if let Some(other) = self.acknowledged.insert(write.revision, write) {
                panic!(
                    "two writes were acknowledged with the same revision, {}: {other:?}",
                    other.revision
                );
            }
        }
        for (revision, events) in watched {
            let before = self.history.insert(revision, events);
            assert!(
                before.is_none(),
                "revision {revision} was known already, and was watched again as new"
            );
        }
        for request in &pending {
            self.record_pending(request);
        }
        if !pending.iter().any(|request| matches!(request, Pending::Alarm)) {
            self.alarm = alarm.or(self.alarm);
        }
        self.tally.pending += pending.len() as u64;
        self.pending.extend(pending);
        self.acknowledged_compaction = self.acknowledged_compaction.max(compacted);
        self.reads.extend(reads);
        self.hashes.extend(hashes);
        let (seen_revision, seen_term, seen_index) = self.seen;
        self.seen = (seen_revision.max(revision), seen_term.max(term), seen_index.max(index));
    }

    fn record_lease(&mut self, event: LeaseEvent) {
        match event {
            LeaseEvent::Alive { id, ttl, sent } => {
                let until = u64::try_from(ttl).ok().map(|ttl| sent + Duration::from_secs(ttl));
                let lease = self.leases.entry(id).or_insert(Lease { ttl, until, pending: false });
                lease.until = lease.until.max(until);
            }
            LeaseEvent::Gone { id } => drop(self.gone.insert(id)),
        }
    }

    fn record_pending(&mut self, request: &Pending) {
        match request {
            Pending::Grant(id, ttl) => {
                self.leases.insert(*id, Lease { ttl: *ttl, until: None, pending: true });
            }
            Pending::Revoke(id) => {
                if let Some(lease) = self.leases.get_mut(id) {
                    lease.pending = true;
                }
            }
            Pending::Alarm => self.alarm = None,
            Pending::Compaction(_) => self.tally.pending_compactions += 1,
            Pending::Defragmentation => self.tally.pending_defragmentations += 1,
            Pending::Write(..) => {}
        }
    }
}
