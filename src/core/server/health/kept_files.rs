//! Finds the old stores and the backups that Bramble keeps on the store's disk.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::data_dir::DataDir;

/// The depth of the deepest file in an old store: `member/damaged/member/wal/1/SEGMENT`.
const STORE_DEPTH: usize = 6;

/// A file or directory that the member does not need in order to run.
#[derive(Clone, Debug)]
pub(crate) struct KeptFiles {
    pub path: PathBuf,
    pub bytes: u64,
    /// Otherwise it is an old store.
    pub is_backups: bool,
}

/// Lists those on the file system of `disk` that this process can read, largest first. Blocks on
/// the disk.
pub(crate) fn kept_files(dirs: &DataDir, backups: Option<&Path>, disk: &Path) -> Vec<KeptFiles> {
    let device = |path: &Path| fs::metadata(path).map(|file| file.dev()).ok();
    let moved = [&dirs.root, &dirs.member, &dirs.wal].into_iter().flat_map(|dir| moved_aside(dir));
    let stores = moved
        .chain([dirs.damaged().root, dirs.db.with_extension("etcd")])
        .map(|path| (path, false));
    let mut kept: Vec<KeptFiles> = stores
        .chain(backups.map(|dir| (dir.to_owned(), true)))
        .filter(|(path, _)| device(path) == device(disk))
        .map(|(path, is_backups)| {
            let bytes = fs::canonicalize(&path)
                .map_or(0, |path| bytes_under(&path, if is_backups { 1 } else { STORE_DEPTH }));
            KeptFiles { path, bytes, is_backups }
        })
        .filter(|kept| kept.bytes > 0)
        .collect();
    kept.sort_by_key(|kept| std::cmp::Reverse(kept.bytes));
    kept
}

/// The `DIR.old-N` beside `dir`.
fn moved_aside(dir: &Path) -> Vec<PathBuf> {
    let Ok(prefix) = fs::canonicalize(dir).map(|dir| dir.with_added_extension("old-")) else {
        return Vec::new();
    };
    let is_old = |path: &PathBuf| {
        path.as_os_str().as_encoded_bytes().starts_with(prefix.as_os_str().as_encoded_bytes())
    };
    prefix.parent().into_iter().flat_map(children).filter(is_old).collect()
}

fn bytes_under(path: &Path, depth: usize) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(file) if file.is_file() => file.len(),
        Ok(dir) if dir.is_dir() && depth > 0 => {
            children(path).map(|child| bytes_under(&child, depth - 1)).sum()
        }
        _ => 0,
    }
}

fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}
