//! Measures a volume's files, and tells whether they have changed. It reads only their metadata.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, lremovexattr, utimensat,
};
use walkdir::WalkDir;
use walkdir::os::unix::MetadataExt as _;

use super::BESIDE;

/// A directory that has one of these files is left out.
pub const MARKERS: [&str; 2] = [".nobackup", "CACHEDIR.TAG"];
/// The unit of `st_blocks`, in bytes.
const BLOCK_BYTES: u64 = 512;
/// A file counts as sparse if its holes have at least this many bytes.
const MIN_HOLE_BYTES: u64 = 8 << 20;
/// The most sparse files that are recorded. Each takes a tag, and may take a process to restore.
const MAX_SPARSE_FILES: usize = 100;

/// A volume's files at one time.
#[derive(Clone, Debug, Default)]
pub struct Tree {
    /// A hash of each entry. They differ between two scans if a file was written, created, removed
    /// or renamed meanwhile.
    pub stamps: HashSet<u64>,
    /// The space that the files take. Holes and further hard links take none.
    pub bytes: u64,
    /// The relative paths of the files with the largest holes.
    pub sparse_files: Vec<String>,
    /// The relative paths of the directories that have one of the [`MARKERS`].
    pub left_out: Vec<String>,
    /// The files that differ from an earlier scan.
    changed: Vec<PathBuf>,
}

impl Tree {
    /// A volume that is left out as a whole.
    pub fn left_out() -> Tree {
        Tree { left_out: vec![String::new()], ..Tree::default() }
    }

    /// Leaves out the `excluded` directories, and what cannot be read. restic reports that. Without an
    /// `earlier` scan, it waits for the writes that are under way.
    pub fn scan(dir: &Path, excluded: &[PathBuf], earlier: Option<&Tree>) -> Tree {
        let mut tree = Tree::default();
        let mut linked = HashSet::new();
        let mut sparse = Vec::new();
        let mut entries = WalkDir::new(dir).into_iter().filter_entry(|entry| {
            let is_restored_copy = entry.file_name().to_string_lossy().contains(BESIDE);
            !is_restored_copy && !excluded.iter().any(|dir| dir == entry.path())
        });
        while let Some(entry) = entries.next() {
            let Ok(entry) = entry else { continue };
            let Ok(file) = entry.metadata() else { continue };
            let relative = entry.path().trim_prefix(dir);
            let has = |marker: &&str| entry.path().join(marker).symlink_metadata().is_ok();
            if file.is_dir() && MARKERS.iter().any(has) {
                tree.left_out.push(relative.to_string_lossy().into_owned());
                entries.skip_current_dir();
                continue;
            }
            let mut hasher = DefaultHasher::new();
            (entry.path(), file.dev(), file.ino(), file.len()).hash(&mut hasher);
            (file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec()).hash(&mut hasher);
            let stamp = hasher.finish();
            tree.stamps.insert(stamp);
            if file.is_file() && earlier.is_none() {
                wait_for_writes(entry.path());
            }
            if file.is_file() && earlier.is_some_and(|earlier| !earlier.stamps.contains(&stamp)) {
                tree.changed.push(entry.path().to_owned());
            }

            let has_one_name = file.is_dir() || file.nlink() == 1;
            let bytes = file.blocks() * BLOCK_BYTES;
            if has_one_name || linked.insert((file.dev(), file.ino())) {
                tree.bytes += bytes;
            }
            let hole_bytes = file.len().saturating_sub(bytes);
            if has_one_name && file.is_file() && hole_bytes >= MIN_HOLE_BYTES {
                sparse.extend(relative.to_str().map(|path| (Reverse(hole_bytes), path.to_owned())));
            }
        }
        sparse.sort_unstable();
        tree.sparse_files = sparse.into_iter().take(MAX_SPARSE_FILES).map(|file| file.1).collect();
        tree
    }

    /// Makes restic read the changed files again. Setting the access time, as a read does, renews
    /// the ctime that restic compares.
    pub fn invalidate_changed(&self) {
        let times = Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_NOW },
            last_modification: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        };
        for file in &self.changed {
            // The file may have been removed.
            _ = utimensat(CWD, file, &times, AtFlags::SYMLINK_NOFOLLOW);
        }
    }
}

/// A `write` sets the file's times when it begins, and holds the inode's lock until it ends.
/// `removexattr` takes that lock, and then refuses a name in an unknown namespace without any I/O.
fn wait_for_writes(file: &Path) {
    _ = lremovexattr(file, "bramble.none");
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
        fs::create_dir(path("cache")).unwrap();
        fs::write(path("cache/.nobackup"), "").unwrap();
        let scan = || Tree::scan(dir.path(), &[path("store")], None);
        let before = scan();
        assert!(before.bytes < 2 << 20, "{before:?}");
        assert_eq!(before.sparse_files, ["image"]);
        fs::write(path("store/wal"), "excluded").unwrap();
        fs::write(path("cache/thumbnail"), "left out").unwrap();
        assert_eq!(before.left_out, ["cache"]);
        assert_eq!(scan().stamps, before.stamps);
        fs::rename(path("link"), path("other")).unwrap();
        assert_ne!(scan().stamps, before.stamps);
    }

    #[test]
    fn scan_outlasts_a_write_that_has_begun() {
        const BYTES: usize = 128 << 20;
        let dir = tempfile::tempdir().unwrap();
        let mut file = File::create(dir.path().join("table")).unwrap();
        let length = || fs::metadata(dir.path().join("table")).unwrap().len();
        let writer = std::thread::spawn(move || std::io::Write::write(&mut file, &vec![0; BYTES]));
        while length() == 0 && !writer.is_finished() {
            std::thread::yield_now();
        }
        Tree::scan(dir.path(), &[], None);
        assert_eq!(length(), writer.join().unwrap().unwrap() as u64);
    }
}
