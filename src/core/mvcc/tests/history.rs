//! History pages: size limits, transaction boundaries, compaction and `prev_kv`.

use std::cell::Cell;

use super::*;

fn all_keys(_: &[u8]) -> bool {
    true
}

fn no_keys(_: &[u8]) -> bool {
    false
}

#[test]
fn page_limits_scanned_rows() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(&dir);
    let store = open(&backend);
    let op = |n: usize| RequestOp {
        request: Some(Request::RequestPut(put(format!("{n}").as_bytes(), b""))),
    };
    let request = TxnRequest { success: (0..5000).map(op).collect(), ..TxnRequest::default() };
    for _ in 2..=4 {
        store.batch().txn(&request, &lease_exists).unwrap().unwrap();
    }
    for in_memory in [true, false] {
        if !in_memory {
            checkpoint_fully(&store, &backend);
        }
        let page = store.page(2, usize::MAX, &no_keys).unwrap();
        assert_eq!(
            (page.next, page.current, page.events.len()),
            (4, 4, 0),
            "10,000 rows, and not into the third transaction"
        );
        let page = store.page(4, usize::MAX, &all_keys).unwrap();
        assert_eq!((page.next, page.events.len()), (5, 5000));
    }
}

/// The rows may come from a slow SD card.
#[test]
fn page_limits_scanned_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(&dir);
    let store = open(&backend);
    for _ in 2..=7 {
        write_put(&store, "a", &"v".repeat(1 << 20));
    }
    checkpoint_fully(&store, &backend);
    assert_eq!(store.page(2, usize::MAX, &no_keys).unwrap().next, 6);
}

#[test]
fn page_ends_with_the_row_that_reaches_max_bytes() {
    let (_dir, store) = fresh();
    for _ in 2..=9 {
        write_put(&store, "a", "one hundred bytes or so");
    }
    let all = store.page(2, usize::MAX, &all_keys).unwrap();
    assert_eq!((all.next, all.events.len()), (10, 8));
    let count = |max_bytes| store.page(2, max_bytes, &all_keys).unwrap().events.len();
    let row = (1..1000).find(|max_bytes| count(*max_bytes) > 1).expect("a row is short") - 1;
    assert_eq!(
        [0, 1, row, row + 1, 3 * row, 3 * row + 1, 7 * row + 1].map(count),
        [1, 1, 1, 2, 3, 4, 8]
    );
}

#[test]
fn page_overtaken_by_compaction_fails() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(&dir);
    let store = open(&backend);
    for _ in 2..=6 {
        write_put(&store, "a", "");
    }
    checkpoint_fully(&store, &backend);
    let compacted = Cell::new(false);
    let compacting = |_: &[u8]| {
        if !compacted.replace(true) {
            store.batch().compact(5).unwrap();
        }
        true
    };
    match store.page(3, usize::MAX, &compacting) {
        Err(HistoryError::Compacted(5)) => {}
        other => panic!("{other:?}"),
    }
}

#[test]
fn no_prev_kv_at_the_compacted_revision() {
    let (_dir, store) = fresh();
    for _ in 2..=4 {
        write_put(&store, "a", "");
    }
    // The index is not pruned yet, so it still has the earlier revision.
    store.batch().compact(3).unwrap();
    let page = store.page(3, usize::MAX, &all_keys).unwrap();
    let before: Vec<_> =
        page.events.iter().map(|event| event.prev.revision.map(|prev| prev.main)).collect();
    assert_eq!(before, [None, Some(3)]);
}

/// Covers both published events and events read from history.
#[test]
fn recreated_key_has_no_prev_kv() {
    let (_dir, store) = fresh();
    write_put(&store, "b", "0");
    let delete =
        DeleteRangeRequest { key: b"a".to_vec().into(), range_end: vec![0].into(), prev_kv: false };
    let ops = [Request::RequestDeleteRange(delete), Request::RequestPut(put(b"b", b"1"))];
    let request = TxnRequest {
        success: ops.map(|op| RequestOp { request: Some(op) }).into_iter().collect(),
        ..TxnRequest::default()
    };
    let mut batch = store.batch();
    let written = batch.txn(&request, &lease_exists).unwrap().unwrap();
    let published: Vec<_> = written.changes.iter().map(|change| batch.event(change)).collect();
    drop(batch);
    let read = store.page(3, usize::MAX, &all_keys).unwrap().events;
    for events in [published, read] {
        let before: Vec<_> = events.iter().map(|event| event.prev.revision).collect();
        assert_eq!(before, [Some(Revision::first_of(2)), None]);
    }
}

#[test]
fn future_start_revision_is_preserved() {
    let (_dir, store) = fresh();
    write_put(&store, "k", "v");
    assert_eq!(page_revisions(&store, 0), (vec![2], 3));
    assert_eq!(page_revisions(&store, -1), (vec![2], 3));
    assert_eq!(page_revisions(&store, 9), (vec![], 9));
}

/// The values are of sizes that are stored whole and in parts.
#[test]
fn prev_rows_are_found_across_a_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(&dir);
    let store = open(&backend);
    let values: Vec<String> =
        (0..40).map(|n| "v".repeat([2048, 2100, 10, 9000, 1100][n % 5] + n)).collect();
    for (n, value) in values.iter().enumerate() {
        write_put(&store, &format!("{n}"), value);
        if n == 19 {
            checkpoint_fully(&store, &backend);
        }
    }
    let from = store.current() + 1;
    (0..values.len()).for_each(|n| write_put(&store, &format!("{n}"), ""));
    let events = store.page(from, usize::MAX, &all_keys).unwrap().events;
    let mut found = Vec::new();
    let mut collect = |row: Option<Bytes>| {
        found.push(KeyValue::decode(row.unwrap()).unwrap().value);
        if found.len() == 10 {
            // The later rows leave memory, and the open reader cannot see them.
            checkpoint_fully(&store, &backend);
        }
        found.len() < 35
    };
    store.each_prev_row(&events, &mut collect).unwrap();
    assert_eq!(found, values[..35]);
    let mut rows = store.range(&everything(from - 1)).unwrap().unwrap().rows;
    let mut lengths = Vec::new();
    rows.lengths(|length| lengths.push(length)).unwrap();
    assert_eq!(lengths, drain(&mut rows).iter().map(KeyValue::encoded_len).collect::<Vec<_>>());
}

/// A stream's catch-up must not cost a pass over the history.
#[test]
fn page_of_quiet_keys_skips_the_other_rows() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(&dir);
    let store = open(&backend);
    write_put(&store, "quiet/1", "");
    for _ in 3..=12 {
        write_put(&store, "busy", &"v".repeat(1 << 20));
    }
    write_put(&store, "quiet/2", "");
    let overlapping = [KeyRange::Between(b"quiet/", b"quiet0"), KeyRange::One(b"quiet/2")];
    for in_memory in [true, false] {
        if !in_memory {
            checkpoint_fully(&store, &backend);
        }
        let page = store.page(2, usize::MAX, &Ranges(&overlapping)).unwrap();
        let revisions: Vec<_> = page.events.iter().map(|event| event.revision.main).collect();
        assert_eq!((revisions, page.next), (vec![2, 13], 14));
        let first = store.page(2, 0, &Ranges(&overlapping)).unwrap();
        assert_eq!((first.events.len(), first.next), (1, 3));
    }
}

/// A scan would end its first page among the busy rows, before any event.
#[test]
fn page_of_a_few_large_rows_skips_the_other_rows() {
    let (_dir, store) = fresh();
    let large = "v".repeat(1 << 20);
    for key in ["busy"; 10].into_iter().chain(["quiet"; 5]) {
        write_put(&store, key, &large);
    }
    let page = store.page(2, 1, &Ranges(&[KeyRange::One(b"quiet")])).unwrap();
    assert_eq!((page.events.len(), page.next), (1, 13));
}

/// The search of the index gives up, and the deletion's tombstones are not encoded in memory.
#[test]
fn pages_of_many_changed_keys_are_complete() {
    let (_dir, store) = fresh();
    let op = |n: usize| RequestOp {
        request: Some(Request::RequestPut(put(format!("{n:04}").as_bytes(), b""))),
    };
    let request = TxnRequest { success: (0..3000).map(op).collect(), ..TxnRequest::default() };
    store.batch().txn(&request, &lease_exists).unwrap().unwrap();
    let delete =
        DeleteRangeRequest { key: b"0".to_vec().into(), range_end: vec![0].into(), prev_kv: false };
    let op = RequestOp { request: Some(Request::RequestDeleteRange(delete)) };
    let request = TxnRequest { success: vec![op], ..TxnRequest::default() };
    store.batch().txn(&request, &lease_exists).unwrap().unwrap();
    for (range, keys) in [(KeyRange::From(b"0"), 3000), (KeyRange::Between(b"0100", b"0200"), 100)]
    {
        for (from, kind) in [(2, EventKind::Put), (3, EventKind::Delete)] {
            let page = store.page(from, 0, &Ranges(std::slice::from_ref(&range))).unwrap();
            assert_eq!((page.events.len(), page.next), (keys, from + 1));
            assert!(page.events.iter().all(|event| event.kind == kind));
            assert!(page.events.is_sorted_by(|a, b| a.key < b.key));
        }
    }
}
