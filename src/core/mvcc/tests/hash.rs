//! HashKV: agreement with etcd, and hashing during compaction.

use std::sync::Barrier;
use std::thread;

use super::*;
use crate::host::sim::SimRandom;
use crate::mvcc::deferred_hash::MAX_REMOVED_ROWS;
use crate::mvcc::hash_cache::Checksum;

/// The expected hashes come from etcd 3.7.3 given the same requests, and restarted before hashing
/// at the compacted revision.
#[test]
fn hashes_match_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let file = backend(&dir);
    let store = open(&file);
    let hash = |revision| store.hash_kv(revision).unwrap().map(|hash| hash.hash);
    let compact = |revision| {
        store.batch().compact(revision).unwrap();
        let before = hash(0);
        checkpoint_fully(&store, &file);
        assert_eq!(hash(0), before, "deleting compacted rows must not change the hash");
    };
    write_put(&store, "a", "1");
    write_put(&store, "a", "2");
    write_put(&store, "b", "x");
    write_delete(&store, "a", "");
    write_put(&store, "a", "3");
    store.batch().put(&PutRequest { lease: 7, ..put(b"l", b"v") }, &|_| true).unwrap().unwrap();
    let ops = [
        Request::RequestPut(put(b"c", b"1")),
        Request::RequestPut(put(b"d", b"2")),
        Request::RequestDeleteRange(DeleteRangeRequest {
            key: b"b".to_vec().into(),
            ..DeleteRangeRequest::default()
        }),
    ];
    let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
    store
        .batch()
        .txn(&TxnRequest { success, ..TxnRequest::default() }, &lease_exists)
        .unwrap()
        .unwrap();
    let of = |revisions: std::ops::RangeInclusive<i64>| {
        revisions.map(|revision| hash(revision).unwrap()).collect::<Vec<_>>()
    };
    let all = [2587454935, 535221974, 1523780942, 3909293975, 3004811756, 597029551, 904886545];
    assert_eq!(of(2..=8), all);
    assert_eq!(
        (hash(0), hash(1), hash(-1), hash(9)),
        (Ok(904886545), Ok(1084519789), Ok(1084519789), Err(Error::FutureRevision))
    );
    compact(4);
    assert_eq!(hash(3), Err(Error::Compacted));
    assert_eq!(of(4..=8), [1670052297, 3373979763, 628040050, 1465877972, 3261697190]);
    compact(5);
    assert_eq!((hash(5), hash(6), hash(0)), (Ok(3966414695), Ok(634889788), Ok(1772930781)));
    compact(8);
    assert_eq!(hash(8), Ok(2107628030));
    write_delete(&store, "a", "z");
    assert_eq!(hash(9), Ok(4112658132));
    compact(9);
    assert_eq!(hash(9), Ok(1084519789), "nothing is left");
}

/// The expected hashes come from etcd 3.7.3, for a history that ends with no keys.
#[test]
fn hashes_of_deleted_keys_match_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let file = backend(&dir);
    let store = open(&file);
    let hash = |revision| store.hash_kv(revision).unwrap().unwrap().hash;
    write_put(&store, "a", "1");
    write_put(&store, "b", "2");
    write_delete(&store, "a", "");
    write_delete(&store, "b", "");
    assert_eq!([2, 3, 4, 5].map(hash), [2587454935, 1827592406, 1562576432, 3647447639]);
    store.batch().compact(3).unwrap();
    checkpoint_fully(&store, &file);
    assert_eq!([3, 4, 5].map(hash), [1827592406, 776148148, 3647447639]);
    store.batch().compact(4).unwrap();
    checkpoint_fully(&store, &file);
    assert_eq!([4, 5].map(hash), [728145079, 1762963974]);
}

#[test]
fn hash_agrees_in_memory_and_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(&dir);
    let store = open(&backend);
    for value in ["first", "second"] {
        write_many(&store, 0..2500, value);
    }
    let hashes = || [0, 2, 3].map(|revision| store.hash_kv(revision).unwrap().unwrap().hash);
    let in_memory = hashes();
    assert_eq!((in_memory[0] == in_memory[2], in_memory[0] == in_memory[1]), (true, false));
    checkpoint_fully(&store, &backend);
    assert_eq!(hashes(), in_memory);
    write_many(&store, 0..1, "third");
    assert_eq!(hashes()[1..], in_memory[1..], "rows both in memory and on disk");
}

/// A checkpointed store with four revisions of 3,000 keys, compacted at the second of them.
fn compacted_store(dir: &TempDir) -> (Arc<Backend>, Store) {
    let backend = backend(dir);
    let store = open(&backend);
    for value in ["first", "second", "third", "fourth"] {
        write_many(&store, 0..3000, value);
    }
    store.batch().compact(3).unwrap();
    checkpoint_fully(&store, &backend);
    (backend, store)
}

/// Runs `hashing` on another thread while this one compacts to `to` and deletes the rows.
fn while_compacting<T: Send>(
    store: &Store,
    backend: &Backend,
    to: i64,
    hashing: impl FnOnce() -> T + Send,
) -> T {
    let barrier = Barrier::new(2);
    thread::scope(|scope| {
        let hashing = scope.spawn(|| {
            barrier.wait();
            hashing()
        });
        barrier.wait();
        store.batch().compact(to).unwrap();
        checkpoint_fully(store, backend);
        hashing.join().unwrap()
    })
}

/// A hash computed during a compaction equals the hash from before or after it, never a mixture.
#[test]
fn hash_in_progress_pins_its_rows() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(&dir);
    let store = open(&backend);
    // A lot to hash and little to compact, so that the compaction finishes first.
    write_many(&store, 0..100, &"v".repeat(80_000));
    for round in 0..16 {
        write_many(&store, 100..101, "old");
        write_many(&store, 100..101, "new");
        checkpoint_fully(&store, &backend);
        let hash = || store.hash_kv(0).unwrap().unwrap();
        let before = hash();
        let hashed = while_compacting(&store, &backend, store.current(), || [hash(), hash()]);
        let after = hash();
        assert_ne!(before.hash, after.hash);
        for hash in hashed {
            assert!(
                hash == before || hash == after,
                "round {round}: {hash:?} is neither {before:?} nor {after:?}"
            );
        }
    }
}

#[test]
fn hash_overtaken_by_compaction_fails() {
    for round in 0..8 {
        let dir = tempfile::tempdir().unwrap();
        let (backend, store) = compacted_store(&dir);
        let (at, all_deleted) = if round % 2 == 0 { (4, false) } else { (6, true) };
        if all_deleted {
            write_delete(&store, "a", "z");
            checkpoint_fully(&store, &backend);
        }
        let hash = || store.hash_kv(at).unwrap();
        let before = hash();
        let hashed = while_compacting(&store, &backend, if all_deleted { 6 } else { 5 }, hash);
        let after = if all_deleted { hash() } else { Err(Error::Compacted) };
        assert!(
            [before.clone(), after, Err(Error::Compacted)].contains(&hashed),
            "round {round}: {hashed:?} and not {before:?}"
        );
    }
}

/// The hash that a compaction at `revision` keeps. If no key exists then, it has no compacted row,
/// unlike an ordinary hash.
fn compaction_hash(store: &Store, revision: i64) -> HashKv {
    let hash = store.hash_kv(revision).unwrap().unwrap();
    if !store.state().is_empty_at(revision) {
        return hash;
    }
    let mut checksum = Checksum::of_bucket_name();
    store
        .scan_rows(
            hash.compact_revision + 1..=revision,
            |_| true,
            |_, at, row| checksum.add_row(at, row),
        )
        .unwrap()
        .unwrap();
    HashKv { hash: checksum.crc, ..hash }
}

#[test]
fn cached_hash_survives_compaction_at_its_revision() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(&dir);
    let store = open(&backend);
    let mut expected = Vec::new();
    for round in 0..12 {
        write_put(&store, "a", "old");
        write_put(&store, "a", "new");
        if round % 3 == 0 {
            write_delete(&store, "a", "");
        }
        expected.push(compaction_hash(&store, store.current()));
        store.batch().compact(store.current()).unwrap();
        // Some compactions follow each other before the index is pruned.
        if round % 4 == 3 {
            checkpoint_fully(&store, &backend);
        }
    }
    let cached = |hash: &HashKv| store.hash_kv_cached(hash.revision).unwrap();
    assert_eq!(cached(&expected[1]), Err(Error::Compacted), "only ten hashes are kept");
    for hash in &expected[2..] {
        assert_eq!(cached(hash), Ok(HashKv { current: store.current(), ..*hash }));
    }
    let uncached = store.hash_kv(store.current()).unwrap().unwrap();
    assert_eq!(
        uncached.compact_revision,
        store.current(),
        "members compare the rows that they hold"
    );
}

#[test]
fn deferred_hashes_equal_those_from_before_each_compaction() {
    for seed in 0..30 {
        let random = SimRandom::new(seed);
        let dir = tempfile::tempdir().unwrap();
        let backend = backend(&dir);
        let store = open(&backend);
        let mut expected: Vec<HashKv> = Vec::new();
        for step in 0..400 {
            let key = format!("key{:05}", random.below(40));
            let compacted = store.stats().compacted.max(0);
            match random.below(100) {
                0 => write_delete(&store, "a", "z"),
                1..3 => {
                    for hash in expected.iter().rev().take(10) {
                        let cached = store.hash_kv_cached(hash.revision).unwrap();
                        assert_eq!(
                            cached,
                            Ok(HashKv { current: store.current(), ..*hash }),
                            "seed {seed}, step {step}"
                        );
                    }
                }
                3..20 if compacted < store.current() => {
                    let revision =
                        compacted + 1 + random.below(store.current().abs_diff(compacted)) as i64;
                    expected.push(compaction_hash(&store, revision));
                    store.batch().compact(revision).unwrap();
                }
                20..28 => checkpoint_fully(&store, &backend),
                28..36 => {
                    while store.prune_step() {}
                    store.release_compacted();
                }
                36..40 => write_many(&store, 0..random.below(40) as usize, "many"),
                40..55 => write_delete(&store, &key, ""),
                _ => write_put(&store, &key, &step.to_string()),
            }
        }
    }
}

#[test]
fn compaction_scans_the_store_only_after_many_changes() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(&dir);
    let store = open(&backend);
    let mut expected = Vec::new();
    for (changed, deferred) in
        [(3 * MAX_REMOVED_ROWS, 1), (1, 2), (MAX_REMOVED_ROWS, 3), (2 * MAX_REMOVED_ROWS, 1)]
    {
        write_many(&store, 0..changed, "value");
        expected.push(store.hash_kv(0).unwrap().unwrap());
        store.batch().compact(store.current()).unwrap();
        checkpoint_fully(&store, &backend);
        assert_eq!(
            store.hash_cache.lock().unwrap().deferred.len(),
            deferred,
            "after {changed} changes"
        );
    }
    for hash in expected {
        assert_eq!(
            store.hash_kv_cached(hash.revision).unwrap(),
            Ok(HashKv { current: store.current(), ..hash })
        );
    }
}
