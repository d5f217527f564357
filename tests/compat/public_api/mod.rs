//! The crate's public API.
//!
//! `api.txt` lists the items with their signatures, hidden ones included. `make check-api` fails on
//! any difference, and `make check-api BLESS=1` accepts only additions.
//!
//! Never remove or change an item: give a moved or renamed one a hidden alias, and add a function
//! or a type instead of a field or a variant. A new setting goes into `ExtraConfig`, not `Config`.

use bramble::config::Config;

#[path = "../../../src/embed/example.rs"]
mod example;

#[test]
fn embedding_example_reads_its_write() {
    let dir = tempfile::tempdir().unwrap();
    let found = example::put_and_get(dir.path().to_str().unwrap()).unwrap();
    assert_eq!((&found.value[..], found.version), (&b"hello"[..], 1));
    assert!(dir.path().join("member/snap/db").exists());
}

/// Programs construct `Config`, which a private field would prevent.
const _: fn(Config) -> Config = |base| Config { name: "pi1".into(), ..base };
