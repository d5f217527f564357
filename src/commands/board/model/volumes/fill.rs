//! Restores one volume, for `restore` and for `undo`.
//!
//! restic fills a staging directory, which then takes the volume's name in one rename. The kernel
//! refuses that rename unless the volume is missing or empty, so no file is ever replaced, and a
//! half-filled directory never has a volume's name.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use bramble_core::error::Fault;
use bramble_core::escape::{shell_argument, shell_word};
use bramble_core::go::format_bytes;
use bramble_core::host::free_bytes;
use bramble_core::pending_file::{parent, sync_dir};
use serde::Deserialize;

use super::copies::{Quality, SavedCopy};
use super::restic::{self, Finished, Restic};
use super::{RESTORE, STAGING, Volume, Volumes};
use crate::board::machine::folder;
use crate::terminal::progress::with_progress;
use crate::terminal::{CommandError, Result, failure};

/// The bytes that stay free on the disk of the store or the system, for them and for k3s's start.
const RESERVED_BYTES: u64 = 64 << 20;
/// The first version of restic that restores holes.
const HAS_SPARSE: (u32, u32) = (0, 15);
/// The extension that a file gets if only a part of it is restored.
const DAMAGED: &str = "damaged";
/// The most missing files that an error names. restic's messages have all.
const MAX_NAMED_FILES: usize = 20;
/// These begin restic's errors that leave a file's contents intact.
const METADATA_ERRORS: [&str; 5] = ["lchown", "Lchown", "chmod", "Utimes", "xattr."];

/// Restores volumes from one repository.
pub struct Filler<'a> {
    pub restic: &'a Restic,
    pub volumes: &'a Volumes,
}

/// An entry of `restic find --json`.
#[derive(Deserialize)]
struct Found {
    path: PathBuf,
}

/// One copy on its way into a staging directory.
struct Attempt<'a> {
    restic: &'a Restic,
    copy: &'a SavedCopy,
    staging: &'a Path,
    /// The bytes to leave free there.
    reserve: u64,
}

impl Filler<'_> {
    /// Fills `volume` from the first of `copies` that restic can read. An error leaves the volume as
    /// it was. The errors in the result say how its files fall short of its last state.
    pub fn fill(&self, volume: &Volume, copies: &[&SavedCopy]) -> Result<Vec<CommandError>> {
        self.volumes.check_is_mounted(&volume.name)?;
        let target = self.volumes.path(&volume.name);
        let dir = parent(&target);
        self.create(dir)?;
        let _lock = folder::lock(dir)?;
        let root = dir.join(STAGING);
        // Only an interrupted run has left one, and its restic may still write there.
        _ = fs::remove_dir_all(&root);
        let result = self.fill_through(&root, &target, volume, copies);
        _ = fs::remove_dir_all(&root);
        result
    }

    /// The line that restores `copy` beside the files of `volume`.
    pub fn line_for_beside(&self, volume: &Volume, copy: &SavedCopy) -> String {
        let source = shell_argument(&restic::pattern(&copy.path));
        let target = shell_word(&self.volumes.dir.join(&volume.name).with_added_extension("saved"));
        let arguments = format!("restore {:.8} --include {source} --target {target}", copy.id);
        self.restic.repository.line(&arguments)
    }

    /// Creates `dir`. The storage directory is private, as k3s's provisioner leaves it.
    fn create(&self, dir: &Path) -> Result<()> {
        let storage = &self.volumes.dir;
        let is_new_storage = dir.starts_with(storage) && !storage.exists();
        fs::create_dir_all(dir).map_err(|error| Fault::io("create", dir, &error))?;
        if is_new_storage { folder::create_dir(storage, 0o700) } else { Ok(()) }
    }

    fn fill_through(
        &self,
        root: &Path,
        target: &Path,
        volume: &Volume,
        copies: &[&SavedCopy],
    ) -> Result<Vec<CommandError>> {
        folder::create_dir(root, 0o700)?;
        let device = |path: &Path| folder::existing_part(path).metadata().map(|dir| dir.dev()).ok();
        let mut shared = self.volumes.excluded.iter().map(PathBuf::as_path).chain([Path::new("/")]);
        let reserve =
            if shared.any(|other| device(other) == device(root)) { RESERVED_BYTES } else { 0 };
        let mut shortfalls = Vec::new();
        for (index, copy) in copies.iter().enumerate() {
            let staging = &root.join(format!("{}-{index}", std::process::id()));
            let attempt = Attempt { restic: self.restic, copy, staging, reserve };
            let Some(missing) = attempt.restore(volume)? else {
                shortfalls.push(failure(format!(
                    "{volume} lacks its {}, which is damaged",
                    copy.describe()
                )));
                _ = fs::remove_dir_all(staging);
                continue;
            };
            let staged = attempt.staged(&copy.path);
            // Before 0.9.0, a directory that could not be read was saved as an empty one.
            if is_empty(&staged) && copy.quality == Quality::Unchecked && index + 1 < copies.len() {
                continue;
            }
            let place = || -> io::Result<()> {
                rustix::fs::syncfs(File::open(&staged)?)?;
                // A running Pod would lose its directory for nothing.
                if is_empty(&staged) && is_empty(target) {
                    Ok(())
                } else {
                    fs::rename(&staged, target)
                }
            };
            place().map_err(|error| Fault::io("move the files to", target, &error))?;
            sync_dir(parent(target))?;
            if index > 0 {
                println_escaped!("{volume} has the files of an earlier one: {}.", copy.describe());
            }
            shortfalls.extend(lacking_files(volume, target, &missing));
            shortfalls.extend(defect(volume, target, &copies[index..]));
            return Ok(shortfalls);
        }
        Err(failure("every copy of it is damaged"))
    }
}

impl Attempt<'_> {
    /// Returns the relative paths of the damaged files, or `None` if nothing of the copy is intact.
    fn restore(&self, volume: &Volume) -> Result<Option<BTreeSet<PathBuf>>> {
        let copy = self.copy;
        if copy.bytes.is_some_and(|bytes| bytes > self.spare_bytes()) {
            return Err(self.lack_of_space());
        }
        let dumped = if self.restic.version < HAS_SPARSE { &copy.sparse_files[..] } else { &[] };
        let dumped = Vec::from_iter(dumped.iter().map(|path| copy.path.join(path)));
        let mut damaged = BTreeSet::new();
        let mut finished = self.restore_without(volume, dumped.iter())?;
        // restic gives the whole snapshot up for one blob that a repair has dropped.
        if finished.says("Unknown blob") {
            damaged = self.files_with_lost_blobs()?;
            finished = self.restore_without(volume, dumped.iter().chain(&damaged))?;
        }
        for path in &dumped {
            if !damaged.contains(path) && !self.dump(path)? {
                self.mark_damaged(path);
                damaged.insert(path.clone());
            }
        }
        let is_intact = finished.code == Some(0);
        // A disk that is unplugged makes every file look damaged.
        let has_errors = !is_intact || !damaged.is_empty();
        if has_errors && !self.restic.is_reachable() {
            return Err(failure(format!("restic cannot read {}", self.restic.repository.label())));
        }
        if !is_intact && !finished.says("Fatal: There were") {
            return Err(finished.error("restore"));
        }
        damaged.extend(finished.messages.iter().filter_map(|line| self.damaged_file(line)));
        let staged = self.staged(&copy.path);
        if !staged.is_dir() || damaged.contains(&copy.path) && is_empty(&staged) {
            return Ok(None);
        }
        let relative = damaged.iter().filter_map(|path| path.strip_prefix(&copy.path).ok());
        Ok(Some(relative.map(Path::to_owned).collect()))
    }

    /// Runs `restic restore` for all files but the `skipped` ones. Fails if the disk fills.
    fn restore_without<'p>(
        &self,
        volume: &Volume,
        skipped: impl Iterator<Item = &'p PathBuf>,
    ) -> Result<Finished> {
        let SavedCopy { id, path, bytes, .. } = self.copy;
        // Without a lock, a repository on a read-only disk works too.
        let mut command = self.restic.command(&["restore", "--no-lock", id]);
        command
            .arg("--target")
            .arg(self.staging)
            .arg(format!("--include={}", restic::pattern(path)));
        command.args(skipped.map(|path| format!("--include=!{}", restic::pattern(path))));
        command.args((self.restic.version >= HAS_SPARSE).then_some("--sparse"));
        println_detail!("Restoring {volume}.");
        let finished = with_progress(|progress| {
            restic::execute(&mut command, &|pid| {
                if let Some(total) = bytes {
                    progress("Restoring", written_bytes(pid), *total);
                }
                self.spare_bytes() == 0
            })
        })?;
        if finished.was_stopped || finished.says("no space left on device") {
            return Err(self.lack_of_space());
        }
        Ok(finished)
    }

    /// The files that need a blob which is not in the repository's index.
    fn files_with_lost_blobs(&self) -> Result<BTreeSet<PathBuf>> {
        let check = restic::execute(&mut self.restic.command(&["check", "--no-lock"]), &|_| false)?;
        let lines =
            check.messages.iter().filter_map(|line| line.strip_suffix(" not found in index"));
        let blobs = BTreeSet::from_iter(lines.filter_map(|line| line.rsplit(' ').next()));
        let mut arguments =
            vec!["find", "--json", "--no-lock", "--blob", "--snapshot", &self.copy.id];
        arguments.extend(blobs);
        let found: Vec<Found> = restic::parse(&self.restic.run(&arguments)?)?;
        Ok(found
            .into_iter()
            .map(|found| found.path)
            .filter(|path| path.starts_with(&self.copy.path))
            .collect())
    }

    /// Restores the file at `path` with its holes. Returns whether restic could read all of it.
    fn dump(&self, path: &Path) -> Result<bool> {
        let staged = self.staged(path);
        let failed = |error| CommandError::from(Fault::io("write", &staged, &error));
        fs::create_dir_all(parent(&staged)).map_err(failed)?;
        let mut writer = Command::new("cp");
        writer.args(["--sparse=always", "/dev/stdin"]).arg(&staged).stdin(Stdio::piped());
        let mut writer = writer.spawn().map_err(failed)?;
        let mut command = self.restic.command(&["dump", "--no-lock", &self.copy.id]);
        command.arg(path).stdout(writer.stdin.take().expect("it is piped"));
        let finished = restic::execute(&mut command, &|_| self.spare_bytes() == 0);
        // It holds the pipe open.
        drop(command);
        let is_written = writer.wait().map_err(failed)?.success();
        let finished = finished?;
        if finished.was_stopped || !is_written {
            return Err(self.lack_of_space());
        }
        let entries = self.restic.list(&self.copy.id, &[path.to_owned()]).unwrap_or_default();
        let Some(entry) = entries.iter().find(|entry| entry.path == path) else { return Ok(false) };
        let describe = || -> io::Result<()> {
            let file = File::open(&staged)?;
            fchown(&file, Some(entry.uid), Some(entry.gid))?;
            file.set_permissions(Permissions::from_mode(entry.mode & 0o777))?;
            file.set_modified(restic::to_system_time(
                entry.mtime.parse().map_err(io::Error::other)?,
            ))
        };
        describe().map_err(failed)?;
        Ok(finished.code == Some(0))
    }

    /// The path in one of restic's messages about a file, which is renamed if its contents are wrong.
    fn damaged_file(&self, message: &str) -> Option<PathBuf> {
        let text = message.strip_prefix("ignoring error for ")?;
        // A name may have the separator too.
        let mut splits =
            text.rmatch_indices(": ").map(|(at, _)| (Path::new(&text[..at]), &text[at + 2..]));
        let first = splits.clone().last()?;
        let (path, cause) = splits.find(|(path, _)| self.staged(path).exists()).unwrap_or(first);
        if !METADATA_ERRORS.iter().any(|start| cause.starts_with(start)) {
            self.mark_damaged(path);
        }
        path.starts_with(&self.copy.path).then(|| path.to_owned())
    }

    /// Keeps an application from reading a file with gaps as if it were whole.
    fn mark_damaged(&self, path: &Path) {
        let file = self.staged(path);
        let marked = file.with_added_extension(DAMAGED);
        if file.symlink_metadata().is_ok_and(|file| file.is_file()) && !marked.exists() {
            _ = fs::rename(&file, marked);
        }
    }

    /// The place of a `path` of the snapshot in the staging directory.
    fn staged(&self, path: &Path) -> PathBuf {
        self.staging.join(path.trim_prefix("/"))
    }

    fn spare_bytes(&self) -> u64 {
        free_bytes(parent(self.staging)).unwrap_or(u64::MAX).saturating_sub(self.reserve)
    }

    fn lack_of_space(&self) -> CommandError {
        let size = self.copy.bytes.map(|bytes| format!(", which take {},", format_bytes(bytes)));
        let dir = parent(parent(self.staging)).display();
        failure(format!("its files{} do not fit into {dir}", size.unwrap_or_default()))
            .hint("free some space, or mount a larger disk there")
    }
}

/// The error for the `missing` files of the volume at `target`, if there are any.
fn lacking_files(
    volume: &Volume,
    target: &Path,
    missing: &BTreeSet<PathBuf>,
) -> Option<CommandError> {
    let mut names = Vec::from_iter(
        missing
            .iter()
            .take(MAX_NAMED_FILES)
            .map(|path| Path::new(".").join(path).display().to_string()),
    );
    if missing.len() > names.len() {
        names.push(format!("{} more", missing.len() - names.len()));
    }
    let cause = format!(
        "{volume} is back in {}, but restic could not restore {}",
        target.display(),
        names.join(", ")
    );
    let remedy = format!("The intact part of such a file has the extension .{DAMAGED}");
    (!names.is_empty()).then(|| failure(cause).remedy(remedy))
}

/// The error if the first of `copies`, which is restored, may be no state that `volume` has had.
fn defect(volume: &Volume, target: &Path, copies: &[&SavedCopy]) -> Option<CommandError> {
    let cause = match copies[0].quality {
        Quality::Complete | Quality::Unchecked => return None,
        Quality::InUse => {
            format!("{volume} is back, but its files were changing while they were saved")
        }
        Quality::Incomplete => format!("{volume} is back, but its only copies are incomplete"),
    };
    let complete =
        copies.iter().find(|copy| copy.quality == Quality::Complete && copy.run.sequence > 0);
    Some(failure(cause).remedy(match complete {
        Some(copy) => format!(
            "Check its application. For {}, which is consistent, stop that, move {} away, and run `{RESTORE} {} --at {}`",
            copy.describe(),
            target.display(),
            shell_argument(&volume.to_string()),
            copy.run.sequence
        ),
        None => "Check its application".to_owned(),
    }))
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none())
}

/// The bytes that a process has written. restic 0.14 reports no progress of a restore.
fn written_bytes(pid: u32) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok()).unwrap_or(0)
}

/// The line that lets a Pod start on an empty `volume`. A kubelet needs its directory.
pub fn line_for_empty(volumes: &Volumes, volume: &Volume) -> String {
    let path = shell_word(&volumes.dir.join(&volume.name));
    let storage = shell_word(&volumes.dir);
    let is_first = !Path::new(&volume.name).is_absolute() && !volumes.dir.exists();
    let first =
        if is_first { format!("sudo mkdir -p -m 700 {storage} && ") } else { String::new() };
    format!("{first}sudo mkdir -p -m 777 {path}")
}
