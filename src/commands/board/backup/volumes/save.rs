//! Takes one volume's copy.
//!
//! A copy is a state that the volume has had if the files' metadata is the same before and after
//! restic's pass. Otherwise a second pass reads what has changed, and then a third while the writers
//! are frozen. Only the metadata decides, so a writer that escapes the freeze causes no wrong verdict.

use std::fs::File;
use std::path::Path;

use bramble_core::go::format_bytes;

use super::Job;
use super::plan::Save;
use super::writers::Writers;
use crate::board::model::volumes::copies::{self, Quality, Run};
use crate::board::model::volumes::tree::Tree;
use crate::board::model::volumes::{STAGING, Volume, restic};
use crate::terminal::{CommandError, Result, failure};

/// The passes during which the writers run.
const PLAIN_PASSES: usize = 2;
/// restic's exit code if it has saved a snapshot without some files.
const SOME_UNREAD: i32 = 3;
/// Before 0.18, only this text of `ENOENT` tells a file that has vanished from one that is unreadable.
const VANISHED: &str = ": no such file or directory";
const UNREAD_SUMMARY: &str = "Warning: at least one source file could not be read";

/// One `restic backup` that has taken a snapshot.
struct Pass {
    id: String,
    bytes: u64,
    has_changed: bool,
    has_read_errors: bool,
}

impl Job {
    /// Returns the id of the new snapshot and the quality that it deserves, or `None` if it must stay
    /// incomplete although nothing has failed.
    pub(super) fn save(&self, save: &Save, run: Run) -> Result<Option<(String, Quality)>> {
        let volume = &save.volume;
        self.volumes.check_is_mounted(&volume.name)?;
        let dir = &self.volumes.path(&volume.name);
        let last = self.take_passes(save, dir, run);
        // A name that is not UTF-8 has lost its bytes, and must not pass for a deleted directory.
        if !dir.exists() && !volume.name.contains(char::REPLACEMENT_CHARACTER) {
            self.volumes.check_is_mounted(&volume.name)?;
            println_escaped!("{volume} has been deleted meanwhile.");
            return Ok(None);
        }
        let last = last?;
        if last.has_read_errors {
            return Err(failure("restic could not read the files above")
                .outcome("The last complete copy is kept")
                .remedy("Look for errors of their disk in `sudo dmesg`"));
        }
        let (quality, remark) = match (save.is_awaited, last.has_changed) {
            (true, _) => (None, ", which do not replace the files that it awaits"),
            (false, true) => {
                (Some(Quality::InUse), ", taken while in use. Its last consistent copy is kept too")
            }
            (false, false) => (Some(Quality::Complete), ""),
        };
        println_escaped!("{volume}: {}{remark}.", format_bytes(last.bytes));
        Ok(quality.map(|quality| (last.id, quality)))
    }

    fn take_passes(&self, save: &Save, dir: &Path, run: Run) -> Result<Pass> {
        let take = |parent: Option<&str>, writers: &Writers| {
            self.restic.despite_locks(&|| {
                // A write through a mapping changes a file's times only if its page is clean.
                _ = File::open(dir).map(rustix::fs::syncfs);
                writers.while_frozen(|| self.pass(&save.volume, dir, run, parent))?
            })?
        };
        let mut last = take(save.parent.as_deref(), &Writers::default())?;
        for number in 1..=PLAIN_PASSES {
            if !last.has_changed || last.has_read_errors || save.is_awaited || !dir.exists() {
                break;
            }
            let writers =
                if number == PLAIN_PASSES { Writers::of(dir) } else { Writers::default() };
            if number == PLAIN_PASSES && writers.is_empty() {
                break;
            }
            last = take(Some(&last.id), &writers)?;
        }
        Ok(last)
    }

    /// Only the outer error can be due to another process's lock.
    fn pass(
        &self,
        volume: &Volume,
        dir: &Path,
        run: Run,
        parent: Option<&str>,
    ) -> Result<Result<Pass>> {
        if self.spare_bytes() == Some(0) {
            return Ok(Err(self.lack_of_space()));
        }
        let mut excluded = self.volumes.excluded.clone();
        excluded.retain(|path| path.starts_with(dir));
        excluded.push(dir.join(STAGING));
        let before = Tree::scan(dir, &excluded);
        let mut command = self.restic.command(&["backup"]);
        command.args(copies::labels(&self.volumes, volume, run, &before));
        command.arg(parent.map_or("--force".to_owned(), |id| format!("--parent={id}")));
        command.args(excluded.iter().map(|path| format!("--exclude={}", restic::pattern(path))));
        let finished = restic::execute(command.arg(dir), &|_| self.spare_bytes() == Some(0))?;
        let mut lines = finished.output.lines();
        let id = lines.find_map(|line| line.strip_circumfix("snapshot ", " saved"));
        let (Some(id), Some(code @ (0 | SOME_UNREAD))) = (id, finished.code) else {
            return if finished.was_stopped {
                Ok(Err(self.lack_of_space()))
            } else {
                Err(finished.error("backup"))
            };
        };
        let has_changed = Tree::scan(dir, &excluded).fingerprint != before.fingerprint;
        let have_vanished =
            finished.messages.iter().all(|line| line.ends_with(VANISHED) || line == UNREAD_SUMMARY);
        Ok(Ok(Pass {
            id: id.to_owned(),
            bytes: before.bytes,
            has_changed,
            has_read_errors: code == SOME_UNREAD && !(has_changed && have_vanished),
        }))
    }

    fn lack_of_space(&self) -> CommandError {
        let reserve = format_bytes(self.reserve.unwrap_or_default());
        failure(format!("it does not fit the repository's disk, whose last {reserve} are reserved for the store and its backups"))
            .outcome("The last complete copy is kept")
            .remedy("Free some space, or use a larger disk")
    }
}
