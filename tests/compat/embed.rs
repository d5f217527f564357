//! The crate `bramble`, as a program that embeds it uses it.

#[path = "../../src/embed/example.rs"]
mod example;

#[test]
fn embedding_example_reads_its_write() {
    let dir = tempfile::tempdir().unwrap();
    let found = example::put_and_get(dir.path().to_str().unwrap()).unwrap();
    assert_eq!((&found.value[..], found.version), (&b"hello"[..], 1));
    assert!(dir.path().join("member/snap/db").exists());
}
