//! Finds out which files are intact after `restic restore` has failed.
//!
//! restic goes on after an error in one file. Since 0.18, it names that file in JSON. Earlier versions
//! have only lines of text, as has `restic check`. Only their paths and ids are read, and no wording.
//! If those do not explain the failure, nothing is restored.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use bramble_core::pending_file::parent;
use walkdir::os::unix::MetadataExt as _;
use walkdir::{DirEntry, WalkDir};

use super::restic::{self, Entry, Finished, ID_DIGITS, Restic};
use crate::board::model::volumes::copies::SavedCopy;
use crate::board::model::volumes::copies::parse_time;
use crate::terminal::Result;

/// The extension that a file gets if only a part of it is restored.
pub const DAMAGED: &str = "damaged";
/// The resolution of the coarsest file system's times, which is FAT's.
const TIME_RESOLUTION: Duration = Duration::from_secs(2);

/// A copy of which restic has restored a part to `staging`.
pub struct Salvage<'a> {
    pub restic: &'a Restic,
    pub copy: &'a SavedCopy,
    pub staging: &'a Path,
}

impl Salvage<'_> {
    /// Whether restic has tried every file. Its last step gives the volume's directory its saved time.
    pub fn has_reached_end(&self) -> bool {
        let dir = &self.copy.path;
        let compare = || {
            let staged = staged_path(self.staging, dir).metadata().ok()?.modified().ok()?;
            let entries = self.restic.list(&self.copy.id, &[parent(dir).to_owned()]).ok()?;
            let saved = parse_time(&entries.iter().find(|entry| entry.path == *dir)?.mtime)?;
            Some(
                staged.duration_since(UNIX_EPOCH).unwrap_or_default().abs_diff(saved)
                    < TIME_RESOLUTION,
            )
        };
        compare() == Some(true)
    }

    /// The files below `source` that need a blob which is not in the repository's index.
    pub fn files_with_lost_blobs(&self, source: &Path) -> Result<BTreeSet<PathBuf>> {
        let check = restic::execute(&mut self.restic.command(&["check", "--no-lock"]), &|_| false)?;
        let is_separator = |sign: char| !sign.is_ascii_hexdigit();
        let words = check.messages.iter().flat_map(|line| line.split(is_separator));
        let mut lost = BTreeSet::from_iter(words.filter(|word| word.len() == ID_DIGITS));
        if !lost.is_empty() {
            for line in self.restic.ids("blobs")? {
                lost.remove(line.rsplit(' ').next().unwrap_or_default());
            }
        }
        if lost.is_empty() {
            return Ok(BTreeSet::new());
        }
        let mut arguments =
            vec!["find", "--json", "--no-lock", "--blob", "--snapshot", &self.copy.id];
        arguments.extend(lost);
        let found: Vec<Entry> = restic::parse(&self.restic.run(&arguments)?)?;
        Ok(found
            .into_iter()
            .map(|entry| entry.path)
            .filter(|path| path.starts_with(source))
            .collect())
    }

    /// The paths of the copy that the errors of a `restore` name.
    pub fn failed_paths(&self, restore: &Finished) -> BTreeSet<PathBuf> {
        let mut paths = BTreeSet::from_iter(restore.failed_files.iter().cloned());
        if paths.is_empty() {
            paths.extend(restore.messages.iter().filter_map(|line| self.path_in(line)));
        }
        paths.retain(|path| path.starts_with(&self.copy.path));
        paths
    }

    /// The path in a `line` that ends with `PATH: CAUSE`. Both may have that separator too.
    fn path_in(&self, line: &str) -> Option<PathBuf> {
        let text = &line[line.find(self.copy.path.to_str()?)?..];
        let mut paths = text.rmatch_indices(": ").map(|(end, _)| Path::new(&text[..end]));
        let shortest = paths.clone().last()?;
        Some(paths.find(|path| staged_path(self.staging, path).exists()).unwrap_or(shortest).into())
    }

    /// Marks the file at `path`, unless it has its saved contents and lacks only some metadata.
    pub fn mark_unless_intact(&self, path: &Path) {
        let file = staged_path(self.staging, path);
        let compare = || {
            let mut command = self.restic.command(&["dump", "--no-lock", &self.copy.id]);
            let mut dump = command.arg(path).stderr(Stdio::null()).spawn()?;
            let saved = dump.stdout.take().expect("it is piped");
            let compared = Command::new("cmp").args(["-s", "-"]).arg(&file).stdin(saved).status();
            std::io::Result::Ok(dump.wait()?.success() && compared?.success())
        };
        if is_file(&file) && !compare().unwrap_or(false) {
            self.mark_damaged(path);
        }
    }

    /// Keeps an application from reading a file with gaps as if it were whole, under any of its names.
    pub fn mark_damaged(&self, path: &Path) {
        let file = staged_path(self.staging, path);
        let Ok(damaged) = file.symlink_metadata() else { return };
        let inode = damaged.ino();
        let is_link = |entry: &DirEntry| entry.metadata().is_ok_and(|other| other.ino() == inode);
        let searched = if damaged.nlink() > 1 { self.staging } else { &file };
        let entries = WalkDir::new(searched).follow_root_links(false).into_iter().flatten();
        for name in Vec::from_iter(entries.filter(is_link).map(DirEntry::into_path)) {
            let marked = name.with_added_extension(DAMAGED);
            if is_file(&name) && !marked.exists() {
                _ = fs::rename(&name, marked);
            }
        }
    }
}

/// The place of a snapshot's `path` in the `staging` directory.
pub fn staged_path(staging: &Path, path: &Path) -> PathBuf {
    staging.join(path.trim_prefix("/"))
}

fn is_file(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|entry| entry.is_file())
}
