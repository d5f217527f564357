//! Range reads: sorting, limits and the resources that a result holds.

use super::*;

/// As in etcd: with a sort target, no order and a filter, all matching rows are sorted before the
/// limit applies.
#[test]
fn limit_applies_after_filter_and_sort() {
    let (_dir, store) = fresh();
    for key in ["c", "b", "a"] {
        write_put(&store, key, "");
    }
    let request = RangeRequest {
        limit: 1,
        sort_target: crate::pb::etcdserverpb::range_request::SortTarget::Mod as i32,
        min_mod_revision: 1,
        ..everything(0)
    };
    let mut result = store.range(&request).unwrap().unwrap();
    assert_eq!((result.count, result.more), (3, true));
    assert_eq!(drain(&mut result.rows)[0].key, "c");
}

#[test]
fn sort_by_value_respects_response_budget() {
    let (_dir, mut store) = fresh();
    ["a", "b", "c"].iter().for_each(|key| write_put(&store, key, &"v".repeat(1000)));
    let sorted = RangeRequest { sort_target: SortTarget::Value as i32, ..everything(0) };
    store.set_response_budget(2500);
    assert_eq!(run_range(&store, &sorted).err(), Some(Error::AnswerTooLarge));
    store.set_response_budget(3500);
    assert_eq!(run_range(&store, &sorted).unwrap().count, 3);
}

/// A slow client can keep in-memory rows alive after the keys are overwritten.
#[test]
fn in_memory_rows_count_as_retained_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(&dir);
    let store = open(&backend);
    (0..10).for_each(|n| write_put(&store, &format!("k{n}"), &"v".repeat(1000)));
    let listed = || store.range(&everything(0)).unwrap().unwrap().rows.retained_bytes();
    assert!((10_000..20_000).contains(&listed()), "{}", listed());
    checkpoint_fully(&store, &backend);
    assert!((100..1000).contains(&listed()), "they are in the checkpoint: {}", listed());
}

/// Otherwise defragmentation would wait for a long response, and block all other readers meanwhile.
#[test]
fn long_scan_releases_its_reader() {
    let dir = tempfile::tempdir().unwrap();
    let backend = backend(&dir);
    let store = open(&backend);
    (0..1000).for_each(|n| write_put(&store, &format!("{n:04}"), "value"));
    checkpoint_fully(&store, &backend);
    write_put(&store, "recent", "value");
    let mut rows = store.range(&everything(0)).unwrap().unwrap().rows;
    let mut lengths = Vec::new();
    rows.lengths(|length| lengths.push(length)).unwrap();
    assert_eq!((lengths.len(), rows.is_reading()), (1001, false));
    assert_eq!(drain(&mut rows).len(), 1001);
}
