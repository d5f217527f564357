//! Checks the selection of the guards that have changed since a commit.

use std::fs;
use std::path::Path;

use tidy::changes::{Changes, is_same_code, test_sources};
use tidy::{guards, root};

const GUARD: &str = "guard a frame is synced\nfile src/core/wal/sync.rs\n- sync();\n+\nlib wal::tests::append::syncs\n";

/// Whether [`GUARD`] is selected if `file` has changed, and the commit had the definition `old`.
fn is_selected(file: &str, old: &str) -> bool {
    let path = Path::new("wal.guards");
    let changes = Changes { files: vec![file.into()], old_guards: guards::parse(path, old) };
    changes.affect(&guards::parse(path, GUARD)[0])
}

#[test]
fn a_changed_source_or_test_selects_a_guard() {
    for file in
        ["src/core/wal/sync.rs", "src/core/wal/tests/append.rs", "src/core/wal/tests/mod.rs"]
    {
        assert!(is_selected(file, GUARD), "{file}");
    }
    for file in
        ["src/core/wal/record.rs", "src/core/mvcc/tests/mod.rs", "tests/mutation/guards/wal.guards"]
    {
        assert!(!is_selected(file, GUARD), "{file}");
    }
}

#[test]
fn a_changed_definition_selects_a_guard() {
    assert!(is_selected("README.md", ""));
    for (new, old) in [
        ("sync.rs", "mod.rs"),
        ("- sync", "- flush"),
        ("+\n", "+ skip();\n"),
        ("::syncs", "::flushes"),
    ] {
        assert!(is_selected("README.md", &GUARD.replace(new, old)), "{old}");
    }
    assert!(!is_selected("README.md", &GUARD.replace("a frame", "each frame")));
}

#[test]
#[ignore = "needs rustfmt: make check"]
fn formatting_and_comments_are_no_change() {
    let old = "fn f() { match x { 1 => return g(a, \"b c\"), _ => {} } }";
    let new = "/// Why.\nfn f() {\n    match x {\n        1 => return g(\n a,\n \"b c\",\n ),\n _ => {}\n}\n}";
    assert!(is_same_code(old, new));
    assert!(!is_same_code(old, &new.replace("b c", "b  c")));
    assert!(!is_same_code(old, &new.replace("return ", "")));
}

fn contains(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| contains(&entry.unwrap().path(), text)),
        Err(_) => fs::read_to_string(path).is_ok_and(|file| file.contains(text)),
    }
}

#[test]
fn each_test_is_defined_in_its_sources() {
    for test in guards::all().iter().flat_map(|guard| &guard.tests) {
        let signature = format!("fn {}(", test.name.rsplit("::").next().unwrap());
        let sources = test_sources(test);
        assert!(
            sources.iter().any(|source| contains(&root().join(source), &signature)),
            "{} is not in {sources:?}",
            test.name
        );
    }
}
