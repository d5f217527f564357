//! Snapshots read while the store is written, compacted and checkpointed.

use super::*;

/// Applies one random operation to the store.
fn random_step(store: &Store, backend: &Backend, rng: &mut Rng, taken: &mut Option<Checkpoint>) {
    let key = format!("k{}", rng.below(4));
    match rng.below(8) {
        0..3 => write_put(store, &key, "value"),
        3 => write_delete(store, &key, ""),
        4 => {
            let state = store.stats();
            let to = state.compacted.max(1) + rng.below(4) as i64;
            // An invalid compaction is rejected, which is fine here.
            let _ = store.batch().compact(to.min(state.current));
        }
        5 => drop(store.prune_step()),
        _ => match taken.take() {
            None => *taken = Some(store.checkpoint()),
            Some(checkpoint) => {
                backend.write(|writer| checkpoint.write(writer)).unwrap();
                store.on_checkpoint_durable(&checkpoint);
            }
        },
    }
}

/// The contents of the store at every readable revision up to `up_to`.
fn contents(store: &Store, up_to: i64) -> Vec<Vec<KeyValue>> {
    let from = store.stats().compacted.max(1);
    (from..=up_to)
        .map(|revision| drain(&mut store.range(&everything(revision)).unwrap().unwrap().rows))
        .collect()
}

#[test]
fn snapshot_is_isolated_from_later_changes() {
    for seed in 0..300 {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let dir = tempfile::tempdir().unwrap();
        let backend = backend(&dir);
        let store = Arc::new(open(&backend));
        let mut checkpoint = None;
        (0..rng.below(80)).for_each(|_| random_step(&store, &backend, &mut rng, &mut checkpoint));

        let mut snapshot = store.snapshot();
        let expected = contents(&store, snapshot.revision());
        let mut rows = Vec::new();
        while snapshot.page(1, |revision, row| rows.push((revision, row.to_vec()))).unwrap() {
            (0..rng.below(6))
                .for_each(|_| random_step(&store, &backend, &mut rng, &mut checkpoint));
        }

        let mut indexed = Vec::new();
        let visited = snapshot.visit_entries(snapshot.revision(), |entries| {
            indexed.extend(entries.iter().map(|entry| (entry.revision(), entry.row_bytes())));
            Ok(())
        });
        visited.unwrap();
        assert_eq!(indexed, Vec::from_iter(rows.iter().map(|(at, row)| (*at, row.len()))));

        let restored = Arc::new(Backend::open(&dir.path().join("restored"), OPTIONS).unwrap());
        let fill = |writer: &mut crate::backend::Writer<'_>| {
            rows.iter().try_for_each(|(revision, row)| {
                writer.append(Table::Row, &revision.to_key(), row)
            })?;
            snapshot
                .meta_entries()
                .into_iter()
                .try_for_each(|(name, number)| writer.put(Table::Meta, name, &number.to_be_bytes()))
        };
        restored.write(fill).unwrap();
        assert_eq!(contents(&open(&restored), snapshot.revision()), expected);

        // Pruning resumes once the snapshot is dropped.
        drop(snapshot);
        checkpoint.into_iter().for_each(|checkpoint| {
            backend.write(|writer| checkpoint.write(writer)).unwrap();
            store.on_checkpoint_durable(&checkpoint);
        });
        checkpoint_fully(&store, &backend);
        assert!(store.is_compaction_finished(i64::MAX));
    }
}

#[test]
fn single_page_snapshot_excludes_later_writes() {
    let (_dir, store) = fresh();
    let store = Arc::new(store);
    for key in ["a", "b", "c"] {
        write_put(&store, key, "value");
    }
    let mut snapshot = store.snapshot();
    write_put(&store, "d", "value");
    let mut revisions = Vec::new();
    while snapshot.page(usize::MAX, |revision, _| revisions.push(revision.main)).unwrap() {}
    assert_eq!(revisions, [2, 3, 4]);
}
