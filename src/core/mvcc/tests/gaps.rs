//! Reads and watches around the revisions that were skipped after a power cut.

use std::assert_matches;

use super::*;
use crate::mvcc::watch::{Delivery, NewWatch, WatchHub};

const SKIP: i64 = POWER_CUT_SKIP as i64;
/// The last revision of [`with_history`].
const LAST: i64 = 4;

/// A store with two puts and a deletion. A compaction after [`LAST`] leaves none of its rows.
fn with_history() -> (TempDir, Store) {
    let (dir, store) = fresh();
    write_put(&store, "a", "1");
    write_put(&store, "a", "2");
    write_delete(&store, "a", "");
    (dir, store)
}

fn power_cut(store: &Store) {
    store.batch().bump_revision(POWER_CUT_SKIP, 0);
}

fn reading(revision: i64) -> RequestOp {
    RequestOp { request: Some(Request::RequestRange(everything(revision))) }
}

/// Whether `revision` can be read. Every kind of read must agree.
fn is_readable(store: &Store, revision: i64) -> bool {
    let error = run_range(store, &everything(revision)).err();
    let txn = TxnRequest { success: vec![reading(revision)], ..TxnRequest::default() };
    assert_eq!(store.read_txn(&txn).unwrap().err(), error, "a transaction at {revision}");
    assert_eq!(store.hash_kv(revision).unwrap().err(), error, "a hash at {revision}");
    assert_matches!(error, None | Some(Error::Compacted), "at {revision}");
    error.is_none()
}

/// The revisions of the events from `start_revision` on, or the cancellation's `compact_revision`.
fn watched(store: &Arc<Store>, start_revision: i64) -> Result<Vec<i64>, i64> {
    let hub = WatchHub::for_limit(None, store.clone(), store.current());
    let mut stream = hub.open_stream();
    stream.create(&NewWatch { key: "a".into(), start_revision, ..NewWatch::default() });
    assert_matches!(stream.pop(), Some(Delivery::Created { .. }));
    while let Some(catch_up) = stream.catch_up() {
        stream.finish_catch_up(catch_up.read()).unwrap();
    }
    let mut revisions = Vec::new();
    loop {
        stream.request_progress(1);
        match stream.pop() {
            Some(Delivery::Events(batch)) => {
                revisions.extend(batch.events.iter().map(|event| event.revision.main));
            }
            Some(Delivery::Compacted { compact_revision, .. }) => {
                assert!(stream.pop().is_none(), "a canceled watch gets no progress notification");
                assert_eq!(hub.counters().watchers(), 0);
                return Err(compact_revision);
            }
            Some(Delivery::Progress { revision, .. }) => {
                assert_eq!(revision, store.current());
                return Ok(revisions);
            }
            Some(other) => panic!("{other:?}"),
            None => match stream.catch_up() {
                Some(catch_up) => stream.finish_catch_up(catch_up.read()).unwrap(),
                None => return Ok(revisions),
            },
        }
    }
}

/// Runs `check` on `store`, and again on a store that is loaded from its checkpoint, as after a
/// restart or a Raft snapshot. Returns the latter.
fn check_and_reload(store: Store, check: impl Fn(&Arc<Store>)) -> Store {
    let store = Arc::new(store);
    check(&store);
    checkpoint_fully(&store, &store.backend());
    let reloaded = Arc::new(open(&store.backend()));
    check(&reloaded);
    Arc::into_inner(reloaded).unwrap()
}

#[test]
fn only_revisions_inside_a_gap_are_refused() {
    let (_dir, mut store) = with_history();
    power_cut(&store);
    let end = LAST + SKIP;
    for later in [vec![], vec![end + 1]] {
        for _ in &later {
            write_put(&store, "a", "3");
        }
        store = check_and_reload(store, |store| {
            for revision in [0, 1, 2, LAST, end] {
                assert!(is_readable(store, revision), "{revision}");
            }
            for revision in [LAST + 1, LAST + 2, end - 1] {
                assert!(!is_readable(store, revision), "{revision}");
            }
            assert_eq!(watched(store, 3), Ok([&[3, LAST], &later[..]].concat()));
            for start in [LAST + 1, end, end + 1] {
                assert_eq!(watched(store, start), Ok(later.clone()), "{start}");
            }
            for start in [LAST + 2, end - 1] {
                assert_eq!(watched(store, start), Err(end), "{start}");
            }
        });
    }
}

#[test]
fn relaxed_store_refuses_a_watch_from_the_first_skipped_revision() {
    let (_dir, store) = with_history();
    store.set_relaxed(true);
    power_cut(&store);
    let store = Arc::new(store);
    assert_eq!(watched(&store, LAST), Ok(vec![LAST]));
    assert_eq!(watched(&store, LAST + 1), Err(LAST + SKIP));
    assert_eq!(watched(&store, LAST + SKIP), Ok(vec![]));
}

#[test]
fn revision_between_two_power_cuts_stays_readable() {
    let (_dir, mut store) = fresh();
    power_cut(&store);
    store = check_and_reload(store, |store| assert!(!is_readable(store, 2)));
    power_cut(&store);
    let between = 1 + SKIP;
    check_and_reload(store, |store| {
        assert!(is_readable(store, 1) && is_readable(store, between));
        assert!(!is_readable(store, between - 1) && !is_readable(store, between + 1));
        assert_eq!(watched(store, between + 1), Ok(vec![]));
        assert_eq!(watched(store, between + 2), Err(between + SKIP));
    });
}

/// The lost revision `LAST + 1000` lies one power cut's skip before the end of the gap.
#[test]
fn kill_after_a_power_cut_reveals_no_lost_revision() {
    let (_dir, store) = with_history();
    power_cut(&store);
    store.batch().bump_revision(1000, 0);
    check_and_reload(store, |store| {
        assert!(is_readable(store, LAST) && !is_readable(store, LAST + 1000));
    });
}

#[test]
fn short_run_without_rows_is_no_gap() {
    let (_dir, store) = with_history();
    for skipped in [1, 1000] {
        store.batch().bump_revision(skipped, 0);
        write_put(&store, "a", "3");
    }
    check_and_reload(store, |store| {
        assert!(is_readable(store, LAST + 1) && is_readable(store, LAST + 500));
        assert_eq!(watched(store, LAST + 500), Ok(vec![LAST + 1003]));
    });
}

#[test]
fn compaction_at_a_lost_revision_keeps_refusing_it() {
    let (_dir, mut store) = with_history();
    power_cut(&store);
    write_put(&store, "a", "3");
    let end = LAST + SKIP;
    store.batch().compact(LAST).unwrap();
    store = check_and_reload(store, |store| {
        assert!(is_readable(store, LAST) && !is_readable(store, LAST + 1));
        assert_eq!(watched(store, LAST + 1), Ok(vec![end + 1]));
    });
    for lost in [LAST + 1, LAST + 640_000] {
        store.batch().compact(lost).unwrap();
        store = check_and_reload(store, |store| {
            assert!(!is_readable(store, lost) && is_readable(store, end));
            // A client can always resume at the revision of the cancellation.
            for start in [1, lost, lost + 1] {
                assert_eq!(watched(store, start), Err(end), "{start}");
            }
            assert_eq!(watched(store, end), Ok(vec![end + 1]));
        });
    }
}

#[test]
fn restore_leaves_no_gap() {
    let (_dir, store) = with_history();
    let restored = 20 * SKIP;
    store.batch().bump_revision(0, restored);
    store.batch().compact(restored).unwrap();
    write_put(&store, "a", "3");
    check_and_reload(store, |store| {
        assert!(is_readable(store, restored) && !is_readable(store, LAST));
        assert_eq!(watched(store, restored), Ok(vec![restored + 1]));
        assert_eq!(store.retained_revisions(), 1);
    });
}

/// A member of release 0.9 applies the entry, so this one must too.
#[test]
fn write_that_reads_a_gap_is_refused_before_the_log_and_never_after() {
    let (_dir, store) = with_history();
    power_cut(&store);
    let nested = TxnRequest { success: vec![reading(LAST + 1)], ..TxnRequest::default() };
    let ops = [Request::RequestPut(put(b"a", b"3")), Request::RequestTxn(nested)];
    let success = ops.map(|op| RequestOp { request: Some(op) }).into();
    let txn = TxnRequest { success, ..TxnRequest::default() };
    assert_eq!(store.admit_txn(&txn), Err(Error::Compacted));
    store.batch().txn(&txn, &lease_exists).unwrap().unwrap();
    assert_eq!(store.current(), LAST + SKIP + 1);
}

/// The memory limit and automatic compaction count revisions.
#[test]
fn skipped_revisions_are_not_counted() {
    let (_dir, store) = with_history();
    store.batch().compact(2).unwrap();
    for _ in 0..2 {
        power_cut(&store);
        write_put(&store, "a", "3");
    }
    check_and_reload(store, |store| {
        assert_eq!(store.retained_revisions(), 4);
        let before = [0, 1, 2, 3, 4].map(|count| store.revision_before(count));
        assert_eq!(before, [LAST + 2 * SKIP + 2, LAST + 2 * SKIP + 1, LAST + SKIP, 3, 2]);
    });
}
