use super::*;
use crate::host::sim::SimRandom;
use prost::Message;

use crate::pb::etcdserverpb::Compare;

fn range_of(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

fn put_of(key: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), ..PutRequest::default() }
}

fn op(request: impl Into<Option<Request>>) -> RequestOp {
    RequestOp { request: request.into() }
}

fn put_op(key: &str) -> RequestOp {
    op(Request::RequestPut(put_of(key)))
}

fn delete_op(key: &str, range_end: &str) -> RequestOp {
    let key = key.to_owned().into();
    let range_end = range_end.to_owned().into();
    op(Request::RequestDeleteRange(DeleteRangeRequest {
        key,
        range_end,
        ..DeleteRangeRequest::default()
    }))
}

fn range_op(serializable: bool) -> RequestOp {
    op(Request::RequestRange(RangeRequest { serializable, ..range_of("a") }))
}

fn nested(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
    op(Request::RequestTxn(TxnRequest { success, failure, ..TxnRequest::default() }))
}

fn then(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

#[test]
fn limit_one_may_still_read_many_rows() {
    let many = |range: RangeRequest| {
        let range = RangeRequest { range_end: "z".into(), limit: 1, ..range };
        may_return_many(&then(vec![op(Request::RequestRange(range))]))
    };
    assert!(!many(range_of("a")));
    assert!(
        !many(RangeRequest { sort_target: SortTarget::Create as i32, ..range_of("a") }),
        "the index knows"
    );
    assert!(many(RangeRequest {
        sort_target: SortTarget::Create as i32,
        revision: 5,
        ..range_of("a")
    }));
    assert!(many(RangeRequest { sort_target: SortTarget::Value as i32, ..range_of("a") }));
}

#[test]
fn empty_key_is_rejected() {
    assert_eq!(range(&range_of("")), Err(Error::EmptyKey));
    assert_eq!(put(&put_of("")), Err(Error::EmptyKey));
    assert_eq!(delete_range(&DeleteRangeRequest::default()), Err(Error::EmptyKey));
    assert_eq!(txn(&then(vec![put_op("")]), 128), Err(Error::EmptyKey));
    let compared = TxnRequest { compare: vec![Compare::default()], ..TxnRequest::default() };
    assert_eq!(txn(&compared, 128), Err(Error::EmptyKey));
}

#[test]
fn oversized_txn_is_rejected_before_decoding() {
    let empty = |count| vec![op(None); count];
    let is_too_long =
        |txn: &TxnRequest| encoded_txn(&txn.encode_to_vec(), 2) == Err(PrecheckError::TooManyOps);
    // The bound is 1024 for two operations.
    assert!(is_too_long(&then(empty(1025))) && !is_too_long(&then(empty(1024))));
    let failure = TxnRequest { failure: empty(1025), ..TxnRequest::default() };
    let compare = TxnRequest { compare: vec![Compare::default(); 1025], ..TxnRequest::default() };
    assert!(is_too_long(&failure) && is_too_long(&compare));
    assert!(is_too_long(&then(vec![
        nested(empty(500), empty(30)),
        nested(vec![nested(empty(500), vec![])], vec![])
    ])));
    let long = PutRequest { value: vec![0x12; 5000].into(), ..put_of("a") };
    let long = then(vec![op(Request::RequestPut(long))]).encode_to_vec();
    assert_eq!(encoded_txn(&long, 2), Ok(()), "a value is not counted");
    assert_eq!(
        encoded_txn(&[&long[..], &[0x7a, 1, 0xff]].concat(), 2),
        Ok(()),
        "an unknown field is accepted"
    );
}

#[test]
fn overrunning_field_is_malformed() {
    // The operation's length ends one byte into its nested transaction, so the outer message
    // appears to continue with field 0.
    let inner = [&[0x78, 0][..], &[0x12, 0].repeat(2047)].concat();
    assert_eq!(
        encoded_txn(&[&[0x12, 4, 0x22, 0x80, 0x20][..], &inner].concat(), 2),
        Err(PrecheckError::Malformed)
    );
    // Here it appears to continue with one field that covers the rest.
    let inner = [&[0x78, 0x7a, 0x80, 0x20][..], &[0], &[0x12, 0].repeat(2047), &[0]].concat();
    assert_eq!(
        encoded_txn(&[&[0x12, 4, 0x22, 0x84, 0x20][..], &inner].concat(), 2),
        Err(PrecheckError::Malformed)
    );
}

#[test]
fn key_is_checked_before_sort_options() {
    let unknown_order = |key| RangeRequest { sort_order: 3, ..range_of(key) };
    assert_eq!(range(&unknown_order("a")), Err(Error::InvalidSortOption));
    assert_eq!(range(&unknown_order("")), Err(Error::EmptyKey));
    assert_eq!(
        range(&RangeRequest { sort_target: 5, ..range_of("a") }),
        Err(Error::InvalidSortOption)
    );
    assert_eq!(range(&RangeRequest { sort_order: 2, sort_target: 4, ..range_of("a") }), Ok(()));
}

#[test]
fn range_stream_rejects_sorting_and_filters() {
    let stream = |sort_order: SortOrder, sort_target: SortTarget, max_mod_revision| {
        let sort_order = sort_order.into();
        let sort_target = sort_target.into();
        range_stream(&RangeRequest { sort_order, sort_target, max_mod_revision, ..range_of("a") })
    };
    assert_eq!(stream(SortOrder::None, SortTarget::Key, 0), Ok(()));
    assert_eq!(stream(SortOrder::Ascend, SortTarget::Key, 0), Ok(()));
    assert_eq!(stream(SortOrder::Descend, SortTarget::Key, 0), Err(Error::StreamSort));
    assert_eq!(stream(SortOrder::Ascend, SortTarget::Mod, 0), Err(Error::StreamSort));
    assert_eq!(stream(SortOrder::None, SortTarget::Value, 0), Ok(()));
    assert_eq!(stream(SortOrder::None, SortTarget::Key, 4), Err(Error::StreamRevisionFilter));
    assert_eq!(stream(SortOrder::Descend, SortTarget::Key, 4), Err(Error::StreamSort));
    let min_create = RangeRequest { min_create_revision: -1, ..range_of("a") };
    assert_eq!(range_stream(&min_create), Err(Error::StreamRevisionFilter));
    assert_eq!(
        range_stream(&RangeRequest { sort_order: 9, ..range_of("a") }),
        Err(Error::InvalidSortOption)
    );
}

#[test]
fn ignored_put_fields_must_be_empty() {
    let with_value = PutRequest { ignore_value: true, value: "v".into(), ..put_of("a") };
    assert_eq!(put(&with_value), Err(Error::ValueProvided));
    assert_eq!(
        put(&PutRequest { ignore_lease: true, lease: 7, ..put_of("a") }),
        Err(Error::LeaseProvided)
    );
    assert_eq!(
        put(&PutRequest { ignore_lease: true, lease: 7, ..with_value }),
        Err(Error::ValueProvided)
    );
    assert_eq!(put(&PutRequest { ignore_lease: true, ignore_value: true, ..put_of("a") }), Ok(()));
}

#[test]
fn op_limit_applies_per_list() {
    let reads = |count| vec![range_op(false); count];
    let compares = |count| vec![Compare { key: "a".into(), ..Compare::default() }; count];
    let full = TxnRequest { compare: compares(4), success: reads(4), failure: reads(4) };
    assert_eq!(txn(&full, 4), Ok(()));
    assert_eq!(
        txn(&TxnRequest { compare: compares(5), ..full.clone() }, 4),
        Err(Error::TooManyOps)
    );
    assert_eq!(txn(&TxnRequest { success: reads(5), ..full.clone() }, 4), Err(Error::TooManyOps));
    assert_eq!(txn(&TxnRequest { failure: reads(5), ..full }, 4), Err(Error::TooManyOps));
}

#[test]
fn op_limit_is_checked_first() {
    assert_eq!(txn(&then(vec![put_op(""); 5]), 4), Err(Error::TooManyOps));
}

#[test]
fn nested_txn_gets_the_remaining_op_limit() {
    let reads = |count| vec![range_op(false); count];
    let around = |inner: usize| TxnRequest {
        success: vec![nested(reads(inner), vec![]), range_op(false)],
        failure: reads(3),
        ..TxnRequest::default()
    };
    assert_eq!(txn(&around(5), 8), Ok(()));
    assert_eq!(txn(&around(6), 8), Err(Error::TooManyOps));
}

#[test]
fn nesting_limit_keeps_entries_decodable() {
    let deep = |levels: usize| {
        (0..levels)
            .fold(then(vec![put_op("a")]), |inner, _| then(vec![op(Request::RequestTxn(inner))]))
    };
    assert_eq!(txn(&deep(MAX_NESTED), 128), Ok(()));
    assert_eq!(txn(&deep(MAX_NESTED + 1), 128), Err(Error::TooManyOps));
    let entry = crate::pb::etcdserverpb::InternalRaftRequest {
        txn: Some(deep(MAX_NESTED)),
        ..Default::default()
    };
    let bytes = prost::Message::encode_to_vec(&entry);
    assert_eq!(
        <crate::pb::etcdserverpb::InternalRaftRequest as prost::Message>::decode(&bytes[..]),
        Ok(entry)
    );
}

#[test]
fn empty_op_is_rejected() {
    assert_eq!(txn(&then(vec![op(None)]), 128), Err(Error::KeyNotFound));
    assert_eq!(txn(&then(vec![nested(vec![], vec![op(None)])]), 128), Err(Error::KeyNotFound));
    // The first in order: compares, then both branches.
    let mixed =
        TxnRequest { success: vec![op(None)], failure: vec![put_op("")], ..TxnRequest::default() };
    assert_eq!(txn(&mixed, 128), Err(Error::KeyNotFound));
    assert_eq!(
        txn(&TxnRequest { compare: vec![Compare::default()], ..mixed }, 128),
        Err(Error::EmptyKey)
    );
}

#[test]
fn duplicate_writes_are_rejected() {
    let refused = Err(Error::DuplicateKey);
    for (list, expected) in [
        (vec![put_op("a"), put_op("b")], Ok(())),
        (vec![put_op("a"), put_op("a")], refused.clone()),
        (vec![put_op("b"), delete_op("a", "c")], refused.clone()),
        (vec![delete_op("a", "c"), put_op("b")], refused.clone()),
        (vec![delete_op("b", ""), put_op("b")], refused.clone()),
        (vec![delete_op("a", "c"), put_op("c")], Ok(())),
        (vec![delete_op("a", "c"), delete_op("b", "d"), delete_op("b", "")], Ok(())),
        (vec![range_op(false), put_op("a"), range_op(false)], Ok(())),
        // An inverted range deletes nothing.
        (vec![delete_op("c", "a"), put_op("b")], Ok(())),
        // Observed on etcd 3.7.3.
        (vec![delete_op("a", "\0"), put_op("b")], Ok(())),
        (vec![put_op("b"), delete_op("\0", "\0")], Ok(())),
        // Both nested branches conflict with the enclosing list, but not with each other.
        (vec![nested(vec![put_op("a")], vec![put_op("a")])], Ok(())),
        (vec![nested(vec![put_op("a")], vec![put_op("a")]), put_op("a")], refused.clone()),
        (
            vec![nested(vec![], vec![put_op("a")]), nested(vec![put_op("a")], vec![])],
            refused.clone(),
        ),
        (vec![nested(vec![delete_op("a", "c")], vec![put_op("b")])], Ok(())),
        (vec![nested(vec![delete_op("a", "c")], vec![]), put_op("b")], refused.clone()),
        (vec![nested(vec![put_op("b")], vec![]), delete_op("a", "c")], refused.clone()),
        // Order counts between two transactions.
        (
            vec![nested(vec![delete_op("b", "")], vec![]), nested(vec![put_op("b")], vec![])],
            refused,
        ),
        (vec![nested(vec![put_op("b")], vec![]), nested(vec![delete_op("b", "")], vec![])], Ok(())),
    ] {
        assert_eq!(txn(&then(list.clone()), 128), expected, "success: {list:?}");
        let otherwise = TxnRequest { failure: list.clone(), ..TxnRequest::default() };
        assert_eq!(txn(&otherwise, 128), expected, "failure: {list:?}");
    }
    let both_branches = TxnRequest {
        success: vec![put_op("a")],
        failure: vec![put_op("a")],
        ..TxnRequest::default()
    };
    assert_eq!(txn(&both_branches, 128), Ok(()));
}

#[test]
fn only_ranges_are_read_only() {
    let reads = |serializable| TxnRequest {
        success: vec![range_op(true)],
        failure: vec![range_op(serializable)],
        ..TxnRequest::default()
    };
    assert!(is_read_only(&reads(false)) && !is_serializable(&reads(false)));
    assert!(is_read_only(&reads(true)) && is_serializable(&reads(true)));
    assert!(is_read_only(&TxnRequest::default()) && is_serializable(&TxnRequest::default()));
    assert!(!is_read_only(&TxnRequest { failure: vec![put_op("a")], ..reads(true) }));
    assert!(!is_read_only(&then(vec![nested(vec![range_op(true)], vec![])])));
}

/// A naive implementation of the duplicate check, with lists instead of sets.
fn reference_model(list: &[RequestOp]) -> Option<(Vec<&[u8]>, Vec<&DeleteRangeRequest>)> {
    let contains = |deletes: &[&DeleteRangeRequest], key: &[u8]| {
        deletes.iter().any(|d| {
            if d.range_end.is_empty() {
                key == d.key
            } else {
                key >= &d.key[..] && key < &d.range_end[..]
            }
        })
    };
    let mut puts: Vec<&[u8]> = Vec::new();
    let mut deletes = Vec::new();
    for op in list {
        if let Some(Request::RequestDeleteRange(delete)) = &op.request {
            deletes.push(delete);
        }
    }
    for op in list {
        if let Some(Request::RequestTxn(nested)) = &op.request {
            let (then_puts, then_deletes) = reference_model(&nested.success)?;
            let (else_puts, else_deletes) = reference_model(&nested.failure)?;
            for key in &then_puts {
                if puts.contains(key) || contains(&deletes, key) {
                    return None;
                }
            }
            for key in &else_puts {
                if puts.contains(key) || contains(&deletes, key) {
                    return None;
                }
            }
            puts.extend(then_puts);
            puts.extend(else_puts);
            deletes.extend(then_deletes);
            deletes.extend(else_deletes);
        }
    }
    for op in list {
        if let Some(Request::RequestPut(put)) = &op.request {
            if puts.contains(&&put.key[..]) || contains(&deletes, &put.key) {
                return None;
            }
            puts.push(&put.key);
        }
    }
    Some((puts, deletes))
}

/// Generates transactions.
struct Rng(SimRandom);

impl Rng {
    fn below(&self, limit: u64) -> u64 {
        self.0.below(limit)
    }

    fn key(&mut self) -> String {
        let mut key = String::new();
        for _ in 0..=self.below(2) {
            key.push(char::from(b'a' + self.below(6) as u8));
        }
        key
    }

    fn list(&mut self, depth: u64) -> Vec<RequestOp> {
        (0..self.below(5)).map(|_| self.op(depth)).collect()
    }

    fn op(&mut self, depth: u64) -> RequestOp {
        match self.below(if depth == 0 { 6 } else { 9 }) {
            0..=2 => put_op(&self.key()),
            3 => delete_op(&self.key(), ""),
            4 => delete_op(&self.key(), &self.key()),
            5 => delete_op(&self.key(), "\0"),
            _ => nested(self.list(depth - 1), self.list(depth - 1)),
        }
    }
}

#[test]
fn duplicate_check_matches_the_reference_model() {
    let mut accepted = 0;
    for seed in 0..20_000 {
        let list = Rng(SimRandom::new(seed)).list(3);
        let plain = reference_model(&list).is_some();
        assert_eq!(Writes::of(&list).is_ok(), plain, "seed {seed}: {list:?}");
        accepted += u32::from(plain && list.len() > 1);
    }
    assert!(
        (2_000..18_000).contains(&accepted),
        "unbalanced generator: {accepted} of 20000 lists accepted"
    );
}
