//! Transactions: compares, validation and the response budget.

use super::*;

#[test]
fn only_stored_rows_that_the_chosen_branch_returns_are_prefetched() {
    use crate::mvcc::prefetch::Prefetch;
    use crate::mvcc::txn::{Path, Step};

    let (_dir, store) = fresh();
    write_put(&store, "a", "stored");
    write_put(&store, "b", "stored");
    checkpoint_fully(&store, &store.backend());
    write_put(&store, "c", "recent");
    let with_prev_kv = PutRequest { prev_kv: true, ..put(b"b", b"") };
    for (request, is_heard, expected) in [
        (Request::RequestRange(everything(0)), true, &[2, 3][..]),
        (Request::RequestRange(everything(0)), false, &[]),
        (Request::RequestRange(RangeRequest { limit: 1, ..everything(0) }), true, &[2]),
        (Request::RequestPut(put(b"b", b"")), true, &[]),
        (Request::RequestPut(with_prev_kv.clone()), true, &[3]),
        (Request::RequestPut(PutRequest { ignore_value: true, ..put(b"b", b"") }), false, &[3]),
    ] {
        let mut prefetch = Prefetch { state: &store.state(), is_heard, rows: Vec::new() };
        prefetch.add_path(&Path { succeeded: true, steps: vec![Step::Op(&request)] });
        assert_eq!(
            Vec::from_iter(prefetch.rows.iter().map(|row| row.main)),
            expected,
            "{request:?}"
        );
    }
    let written = store.bounded_batch().put(&with_prev_kv, &lease_exists).unwrap().unwrap();
    assert_eq!(written.response.unwrap().prev_kv.unwrap().value, "stored");
}

#[test]
fn first_invalid_operation_decides_the_error() {
    let (_dir, store) = fresh();
    write_put(&store, "k", "v");
    let range = Request::RequestRange(everything(99));
    let bad_put =
        Request::RequestPut(PutRequest { lease: 1234, ignore_value: true, ..put(b"missing", b"") });
    let lost = Request::RequestPut(PutRequest { ignore_value: true, ..put(b"k", b"") });
    let delete = Request::RequestDeleteRange(DeleteRangeRequest {
        key: b"a".to_vec().into(),
        range_end: b"\0".to_vec().into(),
        prev_kv: false,
    });
    let error_of = |ops: &[&Request]| {
        let success = ops.iter().map(|op| RequestOp { request: Some((*op).clone()) }).collect();
        let request = TxnRequest { success, ..TxnRequest::default() };
        store.batch().txn(&request, &lease_exists).unwrap().map(|_| ()).unwrap_err()
    };
    assert_eq!(error_of(&[&range, &bad_put]), Error::FutureRevision);
    assert_eq!(error_of(&[&bad_put, &range]), Error::LeaseNotFound);
    assert_eq!(error_of(&[&delete, &lost]), Error::KeyNotFound);
    store.batch().compact(2).unwrap();
    assert_eq!(
        error_of(&[&delete, &Request::RequestRange(everything(1)), &bad_put]),
        Error::Compacted
    );
    assert_eq!(store.current(), 2, "no write was applied");
}

/// etcd allows this too: its overlap check ignores unbounded ranges.
#[test]
fn put_and_delete_of_one_key_is_allowed() {
    let (_dir, store) = fresh();
    write_put(&store, "b", "0");
    let request = TxnRequest {
        success: vec![
            RequestOp { request: Some(Request::RequestPut(put(b"b", b"1"))) },
            RequestOp {
                request: Some(Request::RequestDeleteRange(DeleteRangeRequest {
                    key: b"a".to_vec().into(),
                    range_end: b"\0".to_vec().into(),
                    prev_kv: true,
                })),
            },
        ]
        .into_iter()
        .collect(),
        ..TxnRequest::default()
    };
    let mut batch = store.batch();
    let written = batch.txn(&request, &lease_exists).unwrap().unwrap();
    let events: Vec<_> = written.changes.iter().map(|change| batch.event(change)).collect();
    drop(batch);
    for event in &events {
        assert_eq!(
            event.prev.revision,
            Some(Revision::first_of(2)),
            "prev_kv is the row before the transaction"
        );
    }
    assert_eq!(run_range(&store, &everything(0)).unwrap().count, 0);
    assert_eq!(run_range(&store, &everything(2)).unwrap().count, 1);
}

/// Every range reads the whole store. The write is still applied, because it is committed.
#[test]
fn oversized_response_fails_but_write_is_applied() {
    let (_dir, store) = fresh();
    let value = "v".repeat(2 << 20);
    write_put(&store, "a", &value);
    let range = || RequestOp { request: Some(Request::RequestRange(everything(0))) };
    let ranges = |times: usize| std::iter::repeat_with(range).take(times);
    let write = RequestOp { request: Some(Request::RequestPut(put(b"b", b"1"))) };
    let request =
        TxnRequest { success: ranges(100).chain([write]).collect(), ..TxnRequest::default() };
    let written = store.batch().txn(&request, &lease_exists).unwrap().unwrap();
    assert_eq!((written.response.unwrap_err(), written.changes.len()), (Error::AnswerTooLarge, 1));
    assert_eq!(run_range(&store, &everything(0)).unwrap().count, 2);
    let reads = |times| {
        store
            .read_txn(&TxnRequest { success: ranges(times).collect(), ..TxnRequest::default() })
            .unwrap()
    };
    assert_eq!(reads(100).err(), Some(Error::AnswerTooLarge));
    assert_eq!(reads(10).unwrap().responses.len(), 10);
}

/// Covers both writing and read-only transactions.
#[test]
fn value_compares_agree_in_memory_and_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(&dir);
    let store = open(&backend);
    for (key, value) in [("a", "1"), ("b", "2"), ("c", "2")] {
        write_put(&store, key, value);
    }
    let compare = |result: CompareResult, key: &str, range_end: &str, value: &str| Compare {
        result: result as i32,
        target: CompareTarget::Value as i32,
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        target_union: Some(TargetUnion::Value(value.to_owned().into())),
    };
    let holds = |compares: &[Compare]| {
        let count = |key: &'static str| {
            let range =
                RangeRequest { key: key.into(), count_only: true, ..RangeRequest::default() };
            vec![RequestOp { request: Some(Request::RequestRange(range)) }]
        };
        let request =
            TxnRequest { compare: compares.to_vec(), success: count("a"), failure: count("none") };
        let read = store.read_txn(&request).unwrap().unwrap().response;
        let written =
            store.batch().txn(&request, &lease_exists).unwrap().unwrap().response.unwrap();
        let Some(Response::ResponseRange(counted)) = &read.responses[0].response else {
            unreachable!("the request was a range")
        };
        assert_eq!((read.succeeded, counted.count == 1), (written.succeeded, written.succeeded));
        read.succeeded
    };
    let equal = CompareResult::Equal;
    let more = CompareResult::Greater;
    let less = CompareResult::Less;
    for in_memory in [true, false] {
        if !in_memory {
            checkpoint_fully(&store, &backend);
        }
        let cases = [
            (vec![compare(equal, "a", "", "1")], true),
            (vec![compare(equal, "a", "", "2")], false),
            (vec![compare(equal, "b", "d", "2")], true),
            (vec![compare(equal, "a", "d", "2")], false),
            (vec![compare(more, "a", "d", "0"), compare(equal, "a", "", "1")], true),
            (vec![compare(more, "a", "d", "0"), compare(less, "c", "", "2")], false),
            (vec![compare(more, "a", "d", "0"), compare(equal, "none", "", "")], false),
        ];
        for (compares, expected) in cases {
            assert_eq!(holds(&compares), expected, "in memory: {in_memory}: {compares:?}");
        }
    }
}

#[test]
fn range_is_allowed_at_but_not_below_compacted_revision() {
    let (_dir, store) = fresh();
    for _ in 2..=4 {
        write_put(&store, "a", "");
    }
    store.batch().compact(3).unwrap();
    let read = |revision| {
        let success =
            vec![RequestOp { request: Some(Request::RequestRange(everything(revision))) }];
        store.read_txn(&TxnRequest { success, ..TxnRequest::default() }).unwrap().map(drop)
    };
    assert_eq!(
        [2, 3, 4, 5].map(read),
        [Err(Error::Compacted), Ok(()), Ok(()), Err(Error::FutureRevision)]
    );
}
