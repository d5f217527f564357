//! Compaction, alone and concurrent with reads, checkpoints and other compactions.

use super::*;

#[test]
fn second_compaction_restarts_pruning() {
    let (dir, store) = fresh();
    drop(store);
    let backend = backend(&dir);
    let store = open(&backend);
    for value in ["first", "second", "third"] {
        write_many(&store, 0..2500, value);
    }
    store.batch().compact(3).unwrap();
    assert!(store.prune_step(), "one step is not enough");
    store.batch().compact(4).unwrap();
    checkpoint_fully(&store, &backend);
    let kept = stored_revisions(&backend);
    assert_eq!(kept.len(), 2500);
    assert!(kept.iter().all(|revision| revision.main == 4), "{kept:?}");
}

/// Otherwise these rows would use up each checkpoint's delete quota, and the backlog would grow
/// with every round.
#[test]
fn rows_compacted_in_memory_are_never_written() {
    let (dir, store) = fresh();
    drop(store);
    let backend = backend(&dir);
    let store = open(&backend);
    for round in 0..4 {
        for n in 0..10_000 {
            write_put(&store, "a", &format!("{round}/{n}"));
        }
        let current = store.current();
        store.batch().compact(current).unwrap();
        while store.prune_step() {}
        let checkpoint = store.checkpoint();
        backend.write(|writer| checkpoint.write(writer)).unwrap();
        store.on_checkpoint_durable(&checkpoint);
        assert_eq!(stored_revisions(&backend), [Revision::first_of(store.current())]);
        assert!(store.is_compaction_finished(i64::MAX) && !store.has_compaction_backlog());
    }
}

#[test]
fn pinned_row_survives_compaction() {
    let (dir, store) = fresh();
    drop(store);
    let backend = backend(&dir);
    let store = open(&backend);
    write_put(&store, "k", "old");
    checkpoint_fully(&store, &backend);
    let mut rows = store
        .range(&RangeRequest { key: b"k".to_vec().into(), ..RangeRequest::default() })
        .unwrap()
        .unwrap()
        .rows;
    rows.release_reader();
    write_put(&store, "k", "new");
    store.batch().compact(3).unwrap();
    while store.prune_step() {}
    let checkpoint = store.checkpoint();
    assert!(checkpoint.leaves_garbage(), "the row is pinned");
    backend.write(|writer| checkpoint.write(writer)).unwrap();
    store.on_checkpoint_durable(&checkpoint);
    assert!(!store.is_compaction_finished(3));
    assert_eq!(drain(&mut rows)[0].value, b"old"[..]);
    drop(rows);
    checkpoint_fully(&store, &backend);
    assert!(store.is_compaction_finished(3));
}

#[test]
fn crash_during_compaction_resurrects_no_key() {
    let dir = tempfile::tempdir().unwrap();
    let mut file = backend(&dir);
    let mut store = open(&file);
    for n in 0..25_000 {
        write_put(&store, "hot", &n.to_string());
    }
    write_delete(&store, "hot", "");
    write_put(&store, "other", "");
    checkpoint_fully(&store, &file);
    let compacted = store.current();
    store.batch().compact(compacted).unwrap();
    while store.prune_step() {}
    let mut checkpoints = 0;
    loop {
        let checkpoint = store.checkpoint();
        file.write(|writer| checkpoint.write(writer)).unwrap();
        checkpoints += 1;
        let done = !checkpoint.leaves_garbage();
        // Simulate a crash.
        drop(store);
        drop(file);
        file = backend(&dir);
        store = open(&file);
        assert_eq!(store.stats().keys, 1);
        assert_eq!(run_range(&store, &everything(0)).unwrap().count, 1);
        if done {
            break;
        }
    }
    assert!(checkpoints > 2, "deletes are spread over several checkpoints");
    assert_eq!(stored_revisions(&file).len(), 1);
}

/// The first checkpoint stores more compacted puts than the second may delete.
#[test]
fn release_during_a_checkpoint_resurrects_no_key() {
    let dir = tempfile::tempdir().unwrap();
    let file = backend(&dir);
    let store = open(&file);
    (0..5000).for_each(|_| write_put(&store, "hot", ""));
    let first = store.checkpoint();
    write_delete(&store, "hot", "");
    write_put(&store, "other", "");
    let compacted = store.current();
    store.batch().compact(compacted).unwrap();
    while store.prune_step() {}
    store.release_compacted();
    file.write(|writer| first.write(writer)).unwrap();
    store.on_checkpoint_durable(&first);
    let second = store.checkpoint();
    assert!(second.leaves_garbage());
    file.write(|writer| second.write(writer)).unwrap();
    drop(store);
    assert_eq!(open(&file).stats().keys, 1);
}

#[test]
fn revision_survives_compaction_of_all_keys() {
    let dir = tempfile::tempdir().unwrap();
    let file = backend(&dir);
    let store = open(&file);
    write_put(&store, "k", "v");
    write_delete(&store, "k", "");
    write_put(&store, "k", "v");
    write_delete(&store, "k", "");
    store.batch().compact(4).unwrap();
    while store.prune_step() {}
    write_put(&store, "a", "");
    write_delete(&store, "a", "");
    store.batch().compact(7).unwrap();
    checkpoint_fully(&store, &file);
    drop(store);
    let store = open(&file);
    assert_eq!((store.stats().current, store.stats().compacted, store.stats().keys), (7, 7, 0));
    assert_eq!(
        page_revisions(&store, 7),
        (vec![7], 8),
        "a watch at the compacted revision still sees the deletion"
    );
}
