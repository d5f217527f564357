//! Corrupts the files of a data directory, as a failing card does.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The checkpoint file of a data directory.
pub fn db_path(data_dir: &Path) -> PathBuf {
    data_dir.join("member/snap/db")
}

/// The plain and folded WAL segments below `wal_root`, without those that a repair has set aside.
pub fn segments(wal_root: &Path) -> Vec<PathBuf> {
    let entries = ["", "1", "2"]
        .into_iter()
        .flat_map(|dir| fs::read_dir(wal_root.join(dir)).into_iter().flatten());
    entries
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|kind| kind == "wal" || kind == "fold"))
        .collect()
}

/// Overwrites a whole file, and keeps its length.
pub fn ruin(path: &Path) {
    fs::write(path, vec![0xa5; fs::metadata(path).unwrap().len() as usize]).unwrap();
}

/// Overwrites every WAL segment below `wal_root`.
pub fn ruin_wal(wal_root: &Path) {
    segments(wal_root).iter().for_each(|segment| ruin(segment));
}

/// Changes the first byte of every copy of `text` in a file, in place and durably. Returns the
/// number of copies.
pub fn corrupt_text(path: &Path, text: &str) -> usize {
    let bytes = fs::read(path).unwrap();
    let places: Vec<usize> =
        (0..bytes.len()).filter(|at| bytes[*at..].starts_with(text.as_bytes())).collect();
    let file = fs::File::options().write(true).open(path).unwrap();
    places.iter().for_each(|at| file.write_all_at(&[bytes[*at] ^ 1], *at as u64).unwrap());
    file.sync_all().unwrap();
    places.len()
}

/// The contents of the checkpoint and of the WAL segments, to show that nothing has changed them.
pub fn store_files(data_dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = segments(&data_dir.join("member/wal")).into_iter().chain([db_path(data_dir)]);
    files.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// Makes it look as if the machine had rebooted since the member was killed.
pub fn change_boot_id(data_dir: &Path) {
    let path = data_dir.join("member/boot");
    let mut bytes = fs::read(&path).unwrap();
    bytes[12] ^= 1;
    let crc = crc32c::crc32c(&bytes[..28]);
    bytes[28..].copy_from_slice(&crc.to_le_bytes());
    fs::write(path, bytes).unwrap();
}
