//! Relaxed durability: which log entries may be acknowledged before they are synced.
//!
//! A power failure loses a suffix of the log. A strict entry makes all earlier entries durable, and
//! with them everything that it may have read or depended on. An entry is strict unless it
//! certainly writes only relaxed keys.
//!
//! # Which entries are relaxed
//!
//! - Puts and deletes of keys under `--relaxed-prefixes`, and transactions that write nothing else
//!   in any branch. The prefix [`API_SERVER_IDENTITIES`] covers only the names that kube-apiserver
//!   generates.
//! - With `--relaxed-leases`: lease grants, revocations of leases that hold only such keys, and
//!   records of remaining TTL.
//!
//! Everything else is strict, including every doubtful case: a revocation while a strict entry is
//! still unapplied, a range that extends beyond a prefix, compactions, alarms, membership changes,
//! auth entries, and the writes of the Lock and Election services. With any other member, even a
//! learner, everything is strict.
//!
//! # Write path
//!
//! 1. The event loop marks relaxed batches. The WAL writes them through the page cache and reports
//!    them as `Written`. Raft treats that as durable, so they are applied, published and
//!    acknowledged like any other. They survive the process, because the kernel holds them.
//! 2. Their frames form one run, which awaits a single `fdatasync`. The next strict entry triggers
//!    it. Otherwise the event loop does after `--relaxed-interval`, or the WAL does at 1000 entries
//!    or 1 MiB. A new term, a vote, entries that replace others, and the first frame after a
//!    clean-shutdown marker are always synced at once.
//! 3. A checkpoint is captured immediately, but written only when the WAL is synced up to its
//!    index.
//! 4. A clean shutdown syncs everything and appends a marker. Without that marker in a segment with
//!    relaxed durability, up to 1000 entries may be missing, each with at most one revision.
//!    Startup then appends `SkipRevisions(1000)` in a new term before Raft starts, so every later
//!    replay counts alike. It does so after a plain kill too. After a power cut, the larger skip
//!    (`docs/internals/formats.md`) takes its place.
//!
//! # Consequences
//!
//! Recovery removes entries only from the end of the WAL, and a strict entry is acknowledged only
//! after everything before it is synced. So a strict write never outlives anything that it read or
//! compared, and a lost write leaves no hole.
//!
//! - The index of a lost entry is reused in a later term, so `raftIndex` can fall while `raftTerm`
//!   rises.
//! - A kill loses nothing, so every watcher resumes, and a read at a skipped revision sees the last
//!   write before it.
//! - After a power cut, a client that has seen a lost write gets `ErrCompacted` (`mvcc/gaps.rs`).

use bytes::Bytes;

use crate::config;
use crate::lease::{LeaseId, Lessor};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{DeleteRangeRequest, RequestOp, TxnRequest};
use crate::raft::{Entry, Index};
use crate::server::state::command::Command;

/// Most entries that may wait for a sync. Each entry creates at most one revision, so recovery
/// after a possible loss skips this many revisions.
pub(crate) const MAX_UNSYNCED: u32 = 1000;

/// The start of the keys of kube-apiserver's identity Leases (KEP-1965). Applications keep their
/// locks in the same namespace, under names such as `apiserver-network-proxy`.
const API_SERVER_IDENTITIES: &[u8] = b"/registry/leases/kube-system/apiserver-";
/// The length of the hash that follows: 16 bytes in lowercase base32, without padding.
const IDENTITY_HASH_CHARS: usize = 26;

/// The keys and leases for which the operator has enabled relaxed durability.
#[derive(Clone)]
pub(crate) struct RelaxedPolicy {
    prefixes: Vec<Bytes>,
    leases: bool,
}

impl RelaxedPolicy {
    pub fn new(config: &config::Relaxed) -> RelaxedPolicy {
        let prefixes = config
            .prefixes
            .iter()
            .map(|prefix| Bytes::copy_from_slice(prefix.as_bytes()))
            .collect();
        RelaxedPolicy { prefixes, leases: config.leases }
    }

    /// Whether everything that `command` could write, in any state, is relaxed.
    ///
    /// `only_relaxed_pending` means that no unapplied entry is strict, so `lessor` already knows
    /// every strict key that will be attached when this command is applied.
    pub fn allows(&self, command: &Command, lessor: &Lessor, only_relaxed_pending: bool) -> bool {
        match command {
            Command::Put(put) => self.allows_key(&put.key),
            Command::DeleteRange(delete) => self.allows_deletion(delete),
            Command::Txn(txn) => self.allows_txn(txn),
            // Attaching a strict key later also makes the grant durable.
            Command::LeaseGrant(_) => self.leases,
            Command::LeaseRevoke(revoke) => {
                self.leases
                    && only_relaxed_pending
                    && lessor.keys(LeaseId(revoke.id)).all(|key| self.allows_key(key))
            }
            // Losing a lease checkpoint only extends the lease. A remaining TTL of 0 records a
            // renewal, and losing that would shorten it.
            Command::LeaseCheckpoint(request) => {
                self.leases && request.checkpoints.iter().all(|lease| lease.remaining_ttl > 0)
            }
            Command::Compaction(_)
            | Command::Alarm(_)
            | Command::ClusterVersion(_)
            | Command::MemberAttributes(_)
            | Command::MemberUpdate(..)
            | Command::SkipRevisions(_)
            | Command::Auth(_) => false,
        }
    }

    fn allows_key(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| match key.strip_prefix(&prefix[..]) {
            Some(rest) if prefix == API_SERVER_IDENTITIES => is_identity_hash(rest),
            Some(_) => true,
            None => false,
        })
    }

    /// A range is relaxed if it lies within one prefix. An end of `\0` means that it is unbounded.
    fn allows_deletion(&self, delete: &DeleteRangeRequest) -> bool {
        let key = &delete.key[..];
        let end = &delete.range_end[..];
        let within = |prefix: &&Bytes| {
            *prefix != API_SERVER_IDENTITIES
                && key.starts_with(prefix)
                && end_of(prefix).is_some_and(|bound| end <= &bound[..])
        };
        match end {
            [] => self.allows_key(key),
            [0] => false,
            _ => self.prefixes.iter().any(|prefix| within(&prefix)),
        }
    }

    fn allows_txn(&self, txn: &TxnRequest) -> bool {
        txn.success.iter().chain(&txn.failure).all(|RequestOp { request }| match request {
            None | Some(Request::RequestRange(_)) => true,
            Some(Request::RequestPut(put)) => self.allows_key(&put.key),
            Some(Request::RequestDeleteRange(delete)) => self.allows_deletion(delete),
            Some(Request::RequestTxn(nested)) => self.allows_txn(nested),
        })
    }
}

fn is_identity_hash(name: &[u8]) -> bool {
    name.len() == IDENTITY_HASH_CHARS
        && name.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'2'..=b'7'))
}

/// The first key after all keys with this prefix, if there is one.
fn end_of(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// The last unbroken sequence of entries that were proposed as relaxed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RelaxedTail {
    first: Index,
    last: Index,
}

impl RelaxedTail {
    /// Records a relaxed entry.
    pub fn add(&mut self, index: Index) {
        if index.0 != self.last.0 + 1 {
            self.first = index;
        }
        self.last = index;
    }

    /// Whether all of these consecutive entries are in the sequence.
    pub fn contains(&self, entries: &[Entry]) -> bool {
        match entries {
            [first, .., last] => self.first <= first.id.index && last.id.index <= self.last,
            [one] => self.first <= one.id.index && one.id.index <= self.last,
            [] => false,
        }
    }

    /// Whether all entries in `(after, last]` are in the sequence.
    pub fn covers(&self, after: Index, last: Index) -> bool {
        after == last || (self.first.0 <= after.0 + 1 && self.last == last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb::{
        AlarmRequest, CompactionRequest, LeaseCheckpoint, LeaseCheckpointRequest,
        LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, SkipRevisionsRequest,
    };
    use crate::raft::{EntryKind, LogId, Term};
    use std::time::Duration;

    fn policy(leases: bool) -> RelaxedPolicy {
        let prefixes = vec!["/r/leases/".to_owned(), "/r/events/".to_owned()];
        RelaxedPolicy::new(&config::Relaxed { prefixes, leases, interval: Duration::from_secs(1) })
    }

    fn lessor() -> Lessor {
        let second = Duration::from_secs(1);
        let config = crate::lease::Config {
            min_ttl_secs: 1,
            retry_interval: second,
            checkpoint_interval: second,
        };
        let mut lessor = Lessor::new(config, []);
        for (id, key) in [(1, "/r/leases/a"), (2, "/r/pods/a")] {
            lessor.grant(LeaseId(id), 10, Duration::ZERO).unwrap();
            lessor.attach(Bytes::from_static(key.as_bytes()), LeaseId(id)).unwrap();
        }
        lessor.attach(Bytes::from_static(b"/r/events/a"), LeaseId(2)).unwrap();
        lessor.grant(LeaseId(3), 10, Duration::ZERO).unwrap();
        lessor
    }

    fn put(key: &'static str) -> Request {
        Request::RequestPut(PutRequest { key: key.into(), ..PutRequest::default() })
    }

    fn delete(key: &'static str, range_end: &'static str) -> DeleteRangeRequest {
        DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false }
    }

    fn txn(success: Vec<Request>, failure: Vec<Request>) -> TxnRequest {
        let ops = |requests: Vec<Request>| {
            requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
        };
        TxnRequest { compare: Vec::new(), success: ops(success), failure: ops(failure) }
    }

    fn allows(command: Command) -> bool {
        policy(true).allows(&command, &lessor(), true)
    }

    #[test]
    fn put_is_relaxed_by_prefix() {
        let put = |key: &'static str| {
            allows(Command::Put(PutRequest { key: key.into(), lease: 2, ..PutRequest::default() }))
        };
        assert!(put("/r/leases/a") && put("/r/leases/") && put("/r/events/x"));
        assert!(
            !put("/r/leases")
                && !put("/r/pods/a")
                && !put("/r/lease/")
                && !put("")
                && !put("x/r/leases/a")
        );
    }

    #[test]
    fn low_wear_relaxes_heartbeats_and_events_but_no_lock() {
        let settings = include_str!("../../../commands/board/model/service/low_wear.env");
        let mut lines = settings.lines();
        let list = lines.find_map(|line| line.strip_prefix("ETCD_RELAXED_PREFIXES=")).unwrap();
        let prefixes = list.split(',').map(|prefix| Bytes::from_static(prefix.as_bytes()));
        let policy = RelaxedPolicy { prefixes: prefixes.collect(), leases: true };
        for (key, is_relaxed) in [
            ("events/shop/db.17a", true),
            ("leases/kube-node-lease/pi1", true),
            ("leases/kube-system/apiserver-tz5qxk2nvb7hw3mjrc4dy6elfa", true),
            ("masterleases/10.0.0.1", true),
            ("peerserverleases/apiserver-tz5qxk2nvb7hw3mjrc4dy6elfa", true),
            ("leases/shop/schema-migration", false),
            ("leases/kube-node-lease-operator/lock", false),
            ("leases/kube-system/apiserver-network-proxy-leader-elec", false),
            ("leases/kube-system/apiserver-lock", false),
            ("leases/kube-system/cert-manager-controller", false),
            ("leases/kube-system/k3s", false),
            ("leases/kube-system/kube-scheduler", false),
            ("events.example.com/alerts/shop/a", false),
        ] {
            assert_eq!(
                policy.allows_key(format!("/registry/{key}").as_bytes()),
                is_relaxed,
                "{key}"
            );
        }
        let all_names = DeleteRangeRequest {
            key: API_SERVER_IDENTITIES.into(),
            range_end: end_of(API_SERVER_IDENTITIES).unwrap().into(),
            ..DeleteRangeRequest::default()
        };
        assert!(!policy.allows_deletion(&all_names));
    }

    #[test]
    fn deletion_is_relaxed_within_one_prefix() {
        let delete = |key, end| allows(Command::DeleteRange(delete(key, end)));
        assert!(
            delete("/r/leases/a", "")
                && delete("/r/leases/a", "/r/leases/b")
                && delete("/r/leases/", "/r/leases0")
        );
        assert!(
            !delete("/r/leases/a", "/r/leases1")
                && !delete("/r/leases/a", "\0")
                && !delete("/r/leases", "/r/leases0")
        );
        assert!(!delete("/r/events/a", "/r/leases/b") && !delete("/r/pods/a", ""));
        assert!(!delete("\0", "\0"));
    }

    #[test]
    fn unbounded_prefix_relaxes_no_range() {
        let policy =
            RelaxedPolicy { prefixes: vec![Bytes::from_static(&[0xff, 0xff])], leases: false };
        let delete = |end: &'static [u8]| DeleteRangeRequest {
            key: b"\xff\xffa"[..].into(),
            range_end: end.into(),
            prev_kv: false,
        };
        assert!(policy.allows_deletion(&delete(b"")));
        assert!(!policy.allows_deletion(&delete(b"\xff\xffb")));
        assert_eq!(end_of(b"a\xff\xff"), Some(b"b".to_vec()));
    }

    #[test]
    fn txn_is_relaxed_if_every_branch_is() {
        let nested = |inner| Request::RequestTxn(inner);
        let range = || {
            Request::RequestRange(RangeRequest {
                key: "/r/pods/a".into(),
                ..RangeRequest::default()
            })
        };
        assert!(allows(Command::Txn(txn(vec![put("/r/leases/a")], vec![range()]))));
        assert!(allows(Command::Txn(txn(
            vec![nested(txn(vec![put("/r/leases/a")], vec![]))],
            vec![]
        ))));
        assert!(!allows(Command::Txn(txn(vec![put("/r/leases/a")], vec![put("/r/pods/a")]))));
        assert!(!allows(Command::Txn(txn(vec![put("/r/leases/a"), put("/r/pods/a")], vec![]))));
        assert!(!allows(Command::Txn(txn(
            vec![nested(txn(vec![], vec![put("/r/pods/a")]))],
            vec![]
        ))));
        assert!(!allows(Command::Txn(txn(
            vec![Request::RequestDeleteRange(delete("/r/leases/a", "\0"))],
            vec![]
        ))));
    }

    #[test]
    fn lease_is_relaxed_if_its_keys_are() {
        let revoke = |id| Command::LeaseRevoke(LeaseRevokeRequest { id });
        assert!(
            allows(revoke(1))
                && allows(revoke(3))
                && allows(Command::LeaseGrant(LeaseGrantRequest { id: 9, ttl: 1 }))
        );
        assert!(!allows(revoke(2)), "a strict key is attached");
        assert!(
            !policy(true).allows(&revoke(1), &lessor(), false),
            "a strict key may be about to be attached"
        );
        for command in [revoke(1), Command::LeaseGrant(LeaseGrantRequest { id: 9, ttl: 1 })] {
            assert!(
                !policy(false).allows(&command, &lessor(), true),
                "{command:?} without --relaxed-leases"
            );
        }
        let checkpoint = |remaining_ttl| {
            let checkpoints = vec![LeaseCheckpoint { id: 2, remaining_ttl }];
            Command::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints })
        };
        assert!(allows(checkpoint(9)));
        assert!(!allows(checkpoint(0)), "a renewal promised the full TTL");
    }

    #[test]
    fn everything_else_is_strict() {
        assert!(!allows(Command::Compaction(CompactionRequest { revision: 5, physical: false })));
        assert!(!allows(Command::Alarm(AlarmRequest::default())));
        assert!(!allows(Command::SkipRevisions(SkipRevisionsRequest::default())));
    }

    #[test]
    fn relaxed_tail_restarts_after_a_strict_entry() {
        let entry = |index| Entry {
            id: LogId { term: Term(1), index: Index(index) },
            kind: EntryKind::Normal,
            data: Bytes::new(),
        };
        let entries = |range: std::ops::RangeInclusive<u64>| range.map(entry).collect::<Vec<_>>();
        let mut end = RelaxedTail::default();
        assert!(!end.contains(&[]) && !end.contains(&entries(1..=1)));
        [3, 4, 6, 7].into_iter().for_each(|index| end.add(Index(index)));
        assert!(end.contains(&entries(6..=7)) && end.contains(&entries(7..=7)));
        assert!(
            !end.contains(&entries(4..=4))
                && !end.contains(&entries(5..=7))
                && !end.contains(&entries(7..=8))
        );
        assert!(
            end.covers(Index(5), Index(7))
                && end.covers(Index(6), Index(7))
                && end.covers(Index(9), Index(9))
        );
        assert!(!end.covers(Index(4), Index(7)) && !end.covers(Index(6), Index(8)));
    }
}
