//! Requests that read or write more than their first key. [`super::fixture`] lists the owner's
//! permissions; a case that needs `Root` is one that the owner must not get through.

use bramble::pb::etcdserverpb::compare::{CompareResult, TargetUnion};
use bramble::pb::etcdserverpb::watch_request::RequestUnion;
use bramble::pb::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use bramble::pb::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ResignRequest};
use bramble::pb::v3lockpb::{LockRequest, UnlockRequest};

use super::Caller::{self, Owner, Root};
use super::Case;
use super::fixture::{OWN_LEASE, READ_LEASE, SPARE_LEASE, TTL, WRITE_LEASE};
use crate::support::Client;
use crate::support::requests::{
    IntoOp, KEEP_ALIVE, OBSERVE, RANGE_STREAM, WATCH, bytes, cmp, delete, delete_range, grant, key,
    put, put_leased, range, then, txn, watch,
};

pub fn cases() -> Vec<Case> {
    [reads(), writes(), transactions(), leases(), concurrency()].into_iter().flatten().collect()
}

pub fn watch_case(least: Caller, create: WatchCreateRequest) -> Case {
    Case::at(
        WATCH,
        least,
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) },
    )
}

/// Nests an operation in the branch that does not run, two transactions deep.
fn hidden(op: RequestOp) -> TxnRequest {
    then(vec![txn(Vec::new(), Vec::new(), vec![then(vec![op]).op()]).op()])
}

fn compare(key: &str, end: &str) -> Compare {
    Compare {
        range_end: bytes(end),
        ..cmp(key, CompareResult::Equal, TargetUnion::Value("guess".into()))
    }
}

/// Each range in every request that can read it.
fn reads() -> Vec<Case> {
    let ranges = [
        (Owner, "m", "o"),
        (Root, "m", "o\0"),
        (Owner, "y", "\0"),
        (Root, "own/", "\0"),
        (Root, "own/", "read0"),
        (Root, "own0", ""),
        (Owner, "single", "single\0"),
        (Root, "single", "singlf"),
        (Root, "write/a", ""),
    ];
    let in_every_request = |(least, key, end): (Caller, &str, &str)| {
        [
            Case::unary(least, range(key, end)),
            Case::at(RANGE_STREAM, least, range(key, end)),
            Case::unary(least, hidden(range(key, end).op())),
            Case::unary(least, txn(vec![compare(key, end)], Vec::new(), Vec::new())),
            watch_case(least, WatchCreateRequest { range_end: bytes(end), ..watch(key) }),
        ]
    };
    let mut cases: Vec<Case> = ranges.into_iter().flat_map(in_every_request).collect();
    cases.extend([
        Case::unary(Root, RangeRequest { count_only: true, ..key("secret") }),
        Case::unary(Root, RangeRequest { serializable: true, ..key("secret") }),
        Case::at(
            RANGE_STREAM,
            Root,
            RangeRequest { count_only: true, serializable: true, ..key("secret") },
        ),
        // An empty key stands for the smallest key.
        watch_case(Root, WatchCreateRequest { range_end: bytes("\0"), ..watch("") }),
    ]);
    cases
}

/// Each write on its own and in a transaction.
fn writes() -> Vec<Case> {
    let puts = [
        (Owner, put("write/a", "")),
        (Root, put("read/a", "")),
        (Root, put("single\0", "")),
        (Owner, PutRequest { prev_kv: true, ..put("own/a", "") }),
        (Root, PutRequest { prev_kv: true, ..put("write/a", "") }),
        // Whoever attaches a key to a lease must be able to write the lease's other keys.
        (Owner, put_leased("own/b", "", WRITE_LEASE)),
        (Root, put_leased("own/c", "", READ_LEASE)),
    ];
    let deletes = [
        (Owner, delete("write/a")),
        (Root, delete("read/a")),
        (Root, DeleteRangeRequest { prev_kv: true, ..delete("write/a") }),
        (Owner, delete_range("m", "o")),
        (Root, delete_range("m", "o\0")),
        (Root, delete_range("write/z", "\0")),
    ];
    let puts = puts.map(|(least, put)| {
        [Case::unary(least, put.clone()), Case::unary(least, hidden(put.op()))]
    });
    let deletes = deletes.map(|(least, delete)| {
        [Case::unary(least, delete.clone()), Case::unary(least, hidden(delete.op()))]
    });
    puts.into_iter().chain(deletes).flatten().collect()
}

/// Transactions whose first operation is permitted, and must have no effect if a later one is not.
fn transactions() -> Vec<Case> {
    let permitted = || put("own/a", "").op();
    let guarded = |key| txn(vec![compare(key, "")], Vec::new(), Vec::new()).op();
    vec![
        Case::unary(Owner, then(vec![permitted(), key("read/a").op(), guarded("read/a")])),
        Case::unary(Root, then(vec![permitted(), key("secret").op()])),
        Case::unary(Root, then(vec![permitted(), guarded("secret")])),
        Case::unary(Root, txn(Vec::new(), vec![permitted()], vec![put("secret", "").op()])),
    ]
}

fn leases() -> Vec<Case> {
    let grant_with_foreign_key = |root: &Client| {
        let _ = root.try_call(&grant(TTL, SPARE_LEASE));
        root.call(&put_leased("own/spare", "", SPARE_LEASE));
        root.call(&put_leased("read/spare", "", SPARE_LEASE));
    };
    vec![
        Case::unary(Root, LeaseRevokeRequest { id: SPARE_LEASE }).after(grant_with_foreign_key),
        Case::at(KEEP_ALIVE, Owner, LeaseKeepAliveRequest { id: WRITE_LEASE }),
        Case::at(KEEP_ALIVE, Root, LeaseKeepAliveRequest { id: READ_LEASE }),
        Case::unary(Owner, LeaseTimeToLiveRequest { id: READ_LEASE, keys: true }),
        Case::unary(Root, LeaseTimeToLiveRequest { id: WRITE_LEASE, keys: true }),
    ]
}

/// The Lock and Election services read and write keys on the caller's behalf.
fn concurrency() -> Vec<Case> {
    let leader = Some(LeaderKey {
        name: "own/election".into(),
        key: "secret".into(),
        rev: 1,
        lease: OWN_LEASE,
    });
    vec![
        Case::unary(Root, UnlockRequest { key: "read/a".into() }),
        Case::unary(Root, ResignRequest { leader }),
        Case::unary(Root, LockRequest { name: "own/held".into(), lease: READ_LEASE }),
        Case::unary(Root, LockRequest { name: "write/lock".into(), lease: WRITE_LEASE }),
        Case::unary(
            Root,
            CampaignRequest {
                name: "write/election".into(),
                lease: WRITE_LEASE,
                value: "value".into(),
            },
        ),
        Case::unary(Root, LeaderRequest { name: "write/election".into() }),
        Case::at(OBSERVE, Root, LeaderRequest { name: "write/election".into() }),
    ]
}
