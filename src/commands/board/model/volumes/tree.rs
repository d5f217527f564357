//! Measures a volume's files, and tells whether they have changed. It reads only their metadata.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};

use walkdir::WalkDir;
use walkdir::os::unix::MetadataExt as _;

/// The unit of `st_blocks`, in bytes.
const BLOCK_BYTES: u64 = 512;
/// A file counts as sparse if its holes have at least this many bytes.
const MIN_HOLE_BYTES: u64 = 8 << 20;
/// The most sparse files that are recorded. Each takes a tag, and may take a process to restore.
const MAX_SPARSE_FILES: usize = 100;

/// A volume's files at one time.
#[derive(Clone, Debug, Default)]
pub struct Tree {
    /// It differs between two scans if a file was written, created, removed or renamed meanwhile.
    pub fingerprint: u64,
    /// The space that the files take. Holes and further hard links take none.
    pub bytes: u64,
    /// The relative paths of the files with the largest holes.
    pub sparse_files: Vec<String>,
}

impl Tree {
    /// Leaves out the `excluded` directories, and what cannot be read. restic reports that.
    pub fn scan(dir: &Path, excluded: &[PathBuf]) -> Tree {
        let mut tree = Tree::default();
        let mut linked = HashSet::new();
        let mut sparse = Vec::new();
        let entries = WalkDir::new(dir).into_iter();
        for entry in entries.filter_entry(|entry| !excluded.iter().any(|dir| dir == entry.path())) {
            let Ok(entry) = entry else { continue };
            let Ok(file) = entry.metadata() else { continue };
            let mut hasher = DefaultHasher::new();
            (entry.path(), file.dev(), file.ino(), file.len()).hash(&mut hasher);
            (file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec()).hash(&mut hasher);
            // A sum does not depend on the order of a directory's entries.
            tree.fingerprint = tree.fingerprint.wrapping_add(hasher.finish());

            let has_one_name = file.is_dir() || file.nlink() == 1;
            let bytes = file.blocks() * BLOCK_BYTES;
            if has_one_name || linked.insert((file.dev(), file.ino())) {
                tree.bytes += bytes;
            }
            let hole_bytes = file.len().saturating_sub(bytes);
            if has_one_name && file.is_file() && hole_bytes >= MIN_HOLE_BYTES {
                let path = entry.path().strip_prefix(dir).ok().and_then(Path::to_str);
                sparse.extend(path.map(|path| (Reverse(hole_bytes), path.to_owned())));
            }
        }
        sparse.sort_unstable();
        tree.sparse_files = sparse.into_iter().take(MAX_SPARSE_FILES).map(|file| file.1).collect();
        tree
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::*;

    #[test]
    fn holes_and_hard_links_take_no_space_and_a_change_is_seen() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        fs::write(path("film"), Vec::from_iter((0..1 << 20).map(|at: u32| at as u8))).unwrap();
        fs::hard_link(path("film"), path("link")).unwrap();
        File::create(path("image")).unwrap().set_len(1 << 30).unwrap();
        fs::create_dir(path("store")).unwrap();
        let scan = || Tree::scan(dir.path(), &[path("store")]);
        let before = scan();
        assert!(before.bytes < 2 << 20, "{before:?}");
        assert_eq!(before.sparse_files, ["image"]);
        fs::write(path("store/wal"), "excluded").unwrap();
        assert_eq!(scan().fingerprint, before.fingerprint);
        fs::rename(path("link"), path("other")).unwrap();
        assert_ne!(scan().fingerprint, before.fingerprint);
    }
}
