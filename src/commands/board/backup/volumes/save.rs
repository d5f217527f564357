//! Takes one volume's copy.
//!
//! A copy is a state that the volume has had if the files' metadata is the same before and after
//! restic's pass. Otherwise a second pass reads what has changed, and then a third while the writers
//! are frozen. Only the metadata decides, so a writer that escapes the freeze causes no wrong verdict.
//!
//! A long write changes them only when it begins, so the first scan waits for its end.
//!
//! A write through a mapping changes a file's times only if its page is clean. So:
//!
//! - A pass scans, and then syncs. Every later write shows in the second scan, or in the next run.
//! - restic takes a file that looks unchanged from the parent snapshot, so that must have its last
//!   contents. The parent is a consistent copy, or a pass whose changed files have got a new ctime.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bramble_core::go::format_bytes;
use serde_json::Value;
use walkdir::WalkDir;

use super::Job;
use super::plan::Save;
use super::writers::{MAX_FREEZE, Writers};
use crate::board::machine::mounts::Mounts;
use crate::board::model::volumes::copies::{Quality, Run, SavedCopy};
use crate::board::model::volumes::tree::{MARKERS, Tree};
use crate::board::model::volumes::{BESIDE, STAGING};
use crate::board::steps::volumes::restic::{self, Finished};
use crate::terminal::{CommandError, Result, failure};

/// restic's exit code if it has saved a snapshot without some files.
const SOME_UNREAD: i32 = 3;
/// The most directories that a copy records as left out. Each takes a tag.
const MAX_LEFT_OUT: usize = 20;

/// The result of saving one volume, unless that has failed.
pub enum Outcome {
    /// The id of the new snapshot, and the quality that it deserves.
    Taken(String, Quality),
    /// Nothing is to be marked: the volume has been deleted, or awaits its files.
    Unmarked,
    NoSpace,
}

/// One volume on its way into the repository.
struct Saver<'a> {
    job: &'a Job,
    save: &'a Save,
    run: Run,
    dir: PathBuf,
    excluded: Vec<PathBuf>,
    /// Whether the repository's server keeps its data in this volume, which is then left out.
    holds_repository: bool,
}

/// One `restic backup` that has taken a snapshot.
struct Pass {
    id: String,
    bytes: u64,
    has_changed: bool,
    has_read_errors: bool,
    duration: Duration,
}

impl Job {
    pub(super) fn save(&self, save: &Save, run: Run) -> Result<Outcome> {
        let volume = &save.volume;
        self.volumes.check_is_mounted(&volume.name)?;
        let dir = self.volumes.path(&volume.name);
        if let Some(point) = Mounts::absent()?.iter().find(|point| point.starts_with(&dir)) {
            return Err(
                failure(format!("its disk {} is missing", point.display())).hint("mount it")
            );
        }
        let mut excluded = self.volumes.excluded.clone();
        excluded.retain(|path| path.starts_with(&dir));
        excluded.push(dir.join(STAGING));
        let is_key =
            |entry: walkdir::DirEntry| self.keys.iter().any(|key| entry.path().ends_with(key));
        let holds_repository =
            !self.keys.is_empty() && WalkDir::new(&dir).into_iter().flatten().any(is_key);
        let saver = Saver { job: self, save, run, dir, excluded, holds_repository };
        let last = saver.take_passes();
        // A name that is not UTF-8 has lost its bytes, and must not pass for a deleted directory.
        let is_deleted = saver.dir.try_exists().is_ok_and(|exists| !exists);
        if is_deleted && !volume.name.contains(char::REPLACEMENT_CHARACTER) {
            self.volumes.check_is_mounted(&volume.name)?;
            println_escaped!("{volume} has been deleted meanwhile.");
            return Ok(Outcome::Unmarked);
        }
        let Some(last) = last? else { return Ok(Outcome::NoSpace) };
        if last.has_read_errors {
            return Err(failure("restic could not read the files above")
                .outcome("The others are saved, and the last complete copy is kept")
                .remedy("Look for errors of their disk in `sudo dmesg`"));
        }
        let (outcome, remark) = if save.is_awaited {
            (Outcome::Unmarked, ", which do not replace the files that it awaits")
        } else if last.has_changed {
            let remark = ", taken while in use. Its last consistent copy is kept too";
            (Outcome::Taken(last.id, Quality::InUse), remark)
        } else {
            let remark = if holds_repository { ", because it holds the repository" } else { "" };
            (Outcome::Taken(last.id, Quality::Complete), remark)
        };
        println_escaped!("{volume}: {}{remark}.", format_bytes(last.bytes));
        Ok(outcome)
    }

    pub(super) fn lack_of_space(&self) -> CommandError {
        let reserve = format_bytes(self.reserve);
        failure(format!("it does not fit the repository's disk, whose last {reserve} are reserved"))
            .outcome("The last complete copy is kept")
            .remedy(format!(
                "Free some space, use a larger disk, or leave a directory out by creating {} in it",
                MARKERS[0]
            ))
    }
}

impl Saver<'_> {
    /// Returns the last pass, or `None` if the repository's disk is full.
    fn take_passes(&self) -> Result<Option<Pass>> {
        let is_repeated = |pass: &Pass| {
            pass.has_changed && !pass.has_read_errors && !self.save.is_awaited && self.dir.exists()
        };
        let second = match self.pass(self.save.parent.as_deref(), &Writers::default())? {
            Some(first) if is_repeated(&first) => {
                self.pass(Some(&first.id), &Writers::default())?
            }
            last => return Ok(last),
        };
        match second {
            // The third pass takes about as long as the second, and helps only if it ends frozen.
            Some(second) if is_repeated(&second) && second.duration < MAX_FREEZE => {
                let writers = Writers::of(&self.dir);
                if writers.is_empty() {
                    Ok(Some(second))
                } else {
                    self.pass(Some(&second.id), &writers)
                }
            }
            last => Ok(last),
        }
    }

    fn pass(&self, parent: Option<&str>, writers: &Writers) -> Result<Option<Pass>> {
        if self.job.is_full() {
            return Ok(None);
        }
        let mut before = Tree::default();
        let mut after = Tree::default();
        let mut duration = Duration::ZERO;
        let finished = self.job.restic.despite_locks(&mut || {
            // This shortens the sync that counts, for which the writers may be frozen.
            self.sync();
            writers.while_frozen(&self.job.last_thaw, || {
                let start = Instant::now();
                before = self.scan(None);
                self.sync();
                let finished = self.back_up(parent, &before);
                after = self.scan(Some(&before));
                duration = start.elapsed();
                finished
            })?
        })?;
        after.invalidate_changed();
        let summaries = finished.output.lines().rev().filter_map(|line| restic::parse(line).ok());
        let id = summaries.map(|mut line: Value| line["snapshot_id"].take()).find(Value::is_string);
        let (Some(Value::String(id)), Some(code @ (0 | SOME_UNREAD))) = (id, finished.code) else {
            let is_full = finished.was_stopped || self.job.is_full();
            return if is_full { Ok(None) } else { Err(finished.error("backup")) };
        };
        let has_changed = after.stamps != before.stamps;
        // Before 0.18, restic also fails for a file that vanishes.
        let failed = &finished.failed_files;
        let have_vanished =
            || has_changed && !failed.is_empty() && !failed.iter().any(|file| is_unreadable(file));
        let has_read_errors = code == SOME_UNREAD && !have_vanished();
        Ok(Some(Pass { id, bytes: before.bytes, has_changed, has_read_errors, duration }))
    }

    fn sync(&self) {
        let mounts = Mounts::current().map_or(Vec::new(), |mounts| mounts.0);
        let within =
            mounts.iter().map(|mount| &mount.point).filter(|point| point.starts_with(&self.dir));
        for dir in within.chain([&self.dir]) {
            _ = File::open(dir).map(rustix::fs::syncfs);
        }
    }

    fn scan(&self, earlier: Option<&Tree>) -> Tree {
        if self.holds_repository {
            Tree::left_out()
        } else {
            Tree::scan(&self.dir, &self.excluded, earlier)
        }
    }

    fn back_up(&self, parent: Option<&str>, tree: &Tree) -> Result<Finished> {
        let mut left_out = tree.left_out.clone();
        if left_out.len() > MAX_LEFT_OUT {
            let rest = left_out.drain(MAX_LEFT_OUT - 1..).count();
            left_out.push(format!("a further set of {rest} directories"));
        }
        let copy = SavedCopy {
            board: self.job.volumes.full_name().to_owned(),
            volume: self.save.volume.clone(),
            quality: if self.save.is_awaited { Quality::Awaited } else { Quality::Incomplete },
            is_assumed: self.save.is_assumed,
            deleted: self.save.deleted.clone(),
            run: self.run,
            bytes: Some(tree.bytes),
            sparse_files: tree.sparse_files.clone(),
            left_out,
            ..SavedCopy::default()
        };
        let mut command = self.job.restic.command(&["backup", "--json", "--quiet"]);
        command.args(copy.labels());
        command.arg(parent.map_or("--force".to_owned(), |id| format!("--parent={id}")));
        // restic's `--exclude-if-present` would also obey a marker above the volume.
        let contents = |dir: &String| {
            restic::pattern(&PathBuf::from_iter(self.dir.join(dir).components())) + "/*"
        };
        let mut patterns = Vec::from_iter(tree.left_out.iter().map(contents));
        patterns.extend(MARKERS.map(|marker| format!("!{marker}")));
        patterns.extend(self.excluded.iter().map(|path| restic::pattern(path)));
        // An agent saves nested volumes as one, so their restored copies are within it.
        patterns.push(format!("{}/**/*{BESIDE}*", restic::pattern(&self.dir)));
        command.args(patterns.iter().map(|pattern| format!("--exclude={pattern}")));
        restic::execute(command.arg(&self.dir), &|_| self.job.is_full())
    }
}

/// Whether `path` still exists, and cannot be read.
fn is_unreadable(path: &Path) -> bool {
    let read = path.symlink_metadata().and_then(|entry| {
        if entry.is_file() {
            io::copy(&mut File::open(path)?, &mut io::sink())?;
        } else if entry.is_dir() {
            path.read_dir()?.try_for_each(|entry| entry.map(drop))?;
        }
        Ok(())
    });
    read.is_err_and(|error| error.kind() != ErrorKind::NotFound)
}
