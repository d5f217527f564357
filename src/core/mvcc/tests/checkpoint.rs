//! Writing checkpoints, and opening the store from one.

use super::*;

#[test]
fn row_written_during_checkpoint_stays_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(&dir);
    let store = open(&backend);
    write_put(&store, "a", "1");
    let checkpoint = store.checkpoint();
    write_put(&store, "a", "2");
    backend.write(|writer| checkpoint.write(writer)).unwrap();
    store.on_checkpoint_durable(&checkpoint);
    assert_eq!(stored_revisions(&backend), [Revision::first_of(2)]);
    for (revision, value) in [(2, "1"), (3, "2")] {
        let mut result = store.range(&everything(revision)).unwrap().unwrap();
        assert_eq!(drain(&mut result.rows)[0].value, value);
    }
}

#[test]
fn unacknowledged_checkpoint_resurrects_no_key() {
    let dir = tempfile::tempdir().unwrap();
    let file = backend(&dir);
    let store = open(&file);
    write_put(&store, "k", "v");
    file.write(|writer| store.checkpoint().write(writer)).unwrap();
    // The store never learns that the write succeeded. The next checkpoint must be correct whether
    // or not it did.
    write_delete(&store, "k", "");
    write_put(&store, "l", "v");
    store.batch().compact(4).unwrap();
    checkpoint_fully(&store, &file);
    drop(store);
    assert_eq!(open(&file).stats().keys, 1);
}

#[test]
fn compacted_revision_alone_needs_a_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let file = backend(&dir);
    let store = open(&file);
    write_put(&store, "k", "v");
    write_delete(&store, "k", "");
    write_put(&store, "k", "v");
    write_delete(&store, "k", "");
    write_put(&store, "l", "v");
    checkpoint_fully(&store, &file);
    assert!(store.checkpoint().is_empty());
    store.batch().compact(2).unwrap();
    while store.prune_step() {}
    let checkpoint = store.checkpoint();
    assert!(!checkpoint.is_empty(), "the compacted revision changed, although no row did");
    file.write(|writer| checkpoint.write(writer)).unwrap();
    drop((checkpoint, store));
    assert_eq!(open(&file).stats().compacted, 2);
}

#[test]
fn corrupt_checkpoint_is_rejected() {
    let valid = |main| {
        encode_row(&RowFields {
            key: b"k",
            create_revision: 1,
            mod_revision: main,
            version: 1,
            ..RowFields::default()
        })
    };
    let key = |main, sub| Revision { main, sub }.to_key().to_vec();
    let number = |n: i64| n.to_be_bytes().to_vec();
    type Rows = Vec<(Table, Vec<u8>, Bytes)>;
    let cases: [(&str, Rows); 9] = [
        ("short row key", vec![(Table::Row, b"short".to_vec(), valid(2))]),
        ("sub revision too large", vec![(Table::Row, key(2, 1 << 31), valid(2))]),
        ("negative main revision", vec![(Table::Row, key(-2, 0), valid(-2))]),
        ("row is not a KeyValue", vec![(Table::Row, key(2, 0), Bytes::from_static(b"\xff\xff"))]),
        ("mod_revision differs from the row key", vec![(Table::Row, key(3, 0), valid(2))]),
        (
            "row above the current revision",
            vec![
                (Table::Row, key(3, 0), valid(3)),
                (Table::Meta, b"revision".to_vec(), number(2).into()),
            ],
        ),
        (
            "current revision too large",
            vec![(Table::Meta, b"revision".to_vec(), number(i64::MAX).into())],
        ),
        (
            "current revision is not 8 bytes",
            vec![(Table::Meta, b"revision".to_vec(), Bytes::from_static(b"2"))],
        ),
        (
            "compacted revision above the current one",
            vec![
                (Table::Meta, b"revision".to_vec(), number(2).into()),
                (Table::Meta, b"compacted_revision".to_vec(), number(3).into()),
            ],
        ),
    ];
    for (what, rows) in cases {
        let dir = tempfile::tempdir().unwrap();
        let file = backend(&dir);
        file.write(|writer| {
            rows.iter().try_for_each(|(table, key, row)| writer.put(*table, key, row))
        })
        .unwrap();
        let fault = Store::open(file, &mut |_, _| {}, |_, _| {})
            .err()
            .unwrap_or_else(|| panic!("accepted: {what}"));
        assert!(fault.needs_new_store(), "{what}: {fault}");
    }
}
