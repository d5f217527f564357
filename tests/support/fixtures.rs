//! Files in `tests/compat/fixtures`, which other binaries wrote.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The path of a fixture.
pub fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/fixtures").join(name)
}

/// The contents of `NAME.txt`: a dump of the data, as served by the binary that wrote the fixture.
pub fn expected(name: &str) -> String {
    std::fs::read_to_string(path(&format!("{name}.txt"))).unwrap()
}

/// Records the text for [`expected`].
pub fn set_expected(name: &str, text: &str) {
    std::fs::write(path(&format!("{name}.txt")), text).unwrap();
}

/// Archives a data directory as `NAME.tar.gz`.
pub fn pack(name: &str, data_dir: &Path) {
    tar(&["--sparse", "--numeric-owner", "-czf"], name, data_dir);
}

/// Extracts `NAME.tar.gz` into a data directory.
pub fn unpack(name: &str, data_dir: &Path) {
    std::fs::create_dir_all(data_dir).unwrap();
    tar(&["--no-same-owner", "-xmzf"], name, data_dir);
}

fn tar(flags: &[&str], name: &str, dir: &Path) {
    let status = Command::new("tar").args(flags).arg(path(&format!("{name}.tar.gz"))).arg("-C").arg(dir).arg("member").status();
    assert!(status.unwrap().success(), "tar failed on {name}");
}
