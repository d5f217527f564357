//! Files in `tests/compat/fixtures`, which other binaries wrote.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The path of a fixture.
pub fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/fixtures").join(name)
}

/// The contents of `NAME.txt`: a dump of the data, as served by the binary that wrote the fixture.
pub fn expected(name: &str) -> String {
    std::fs::read_to_string(path(&format!("{name}.txt"))).unwrap()
}

/// The commit whose fixtures the ignored tests write, from `RELEASE`. Their names start with it.
pub fn release_to_write() -> String {
    std::env::var("RELEASE").expect("set RELEASE to the prefix of the fixtures' names")
}

/// Records the text for [`expected`].
pub fn set_expected(name: &str, text: &str) {
    std::fs::write(path(&format!("{name}.txt")), text).unwrap();
}

/// Archives a data directory as `NAME.tar.gz`.
pub fn pack(name: &str, data_dir: &Path) {
    pack_entry(name, data_dir, "member");
}

/// Archives one file or subdirectory of `dir` as `NAME.tar.gz`.
pub fn pack_entry(name: &str, dir: &Path, entry: &str) {
    tar(&["--sparse", "--numeric-owner", "-czf"], name, dir, &[entry]);
}

/// Extracts `NAME.tar.gz` into a directory, which it creates if necessary.
pub fn unpack(name: &str, dir: &Path) {
    std::fs::create_dir_all(dir).unwrap();
    tar(&["--no-same-owner", "-xmzf"], name, dir, &[]);
}

fn tar(flags: &[&str], name: &str, dir: &Path, entries: &[&str]) {
    let status = Command::new("tar")
        .args(flags)
        .arg(path(&format!("{name}.tar.gz")))
        .arg("-C")
        .arg(dir)
        .args(entries)
        .status();
    assert!(status.unwrap().success(), "tar failed on {name}");
}
