//! Restores one volume, for `restore` and for `undo`.
//!
//! restic fills a staging directory, which then takes the volume's name in one rename. The kernel
//! refuses that rename unless the volume is missing or empty, so no file is ever replaced, and a
//! half-filled directory never has a volume's name. A volume that is a disk of its own gets its
//! entries one by one, and the [`Awaited`] record tells of an interruption.
//!
//! restic's exit code decides whether a restore is complete. After a failure, `salvage.rs` decides
//! whether the other files are.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, fchown};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::UNIX_EPOCH;

use bramble_core::error::{Fault, IoContext as _};
use bramble_core::escape::shell_word;
use bramble_core::go::format_bytes;
use bramble_core::host::free_bytes;
use bramble_core::pending_file::{parent, sync_dir};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::restic::{self, Entry, Finished, Restic};
use super::salvage::{DAMAGED, Salvage, staged_path};
use crate::board::machine::folder::{self, is_empty};
use crate::board::machine::mounts::Mounts;
use crate::board::model::k3s::storage;
use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::copies::parse_time;
use crate::board::model::volumes::copies::{Quality, SavedCopy};
use crate::board::model::volumes::repository::restore_command;
use crate::board::model::volumes::{
    BESIDE, NO_FILES, STAGING, Volume, Volumes, eviction_threshold, has_files, shares_file_system,
};
use crate::terminal::progress::with_progress;
use crate::terminal::{CommandError, Result, failure};

/// The bytes that stay free on the disk of the store or the system, beyond the kubelet's threshold.
const RESERVED_BYTES: u64 = 64 << 20;
/// The first version of restic that restores holes.
const MIN_RESTIC_FOR_HOLES: (u32, u32) = (0, 15);
/// The most missing files that an error names. restic's messages have all.
const MAX_NAMED_FILES: usize = 20;
/// A disk that refuses this many bytes after a failed restore is the cause of that.
const PROBE_BYTES: usize = 1 << 20;

/// Restores volumes from one repository.
pub struct Filler<'a> {
    pub restic: &'a Restic,
    pub volumes: &'a Volumes,
}

/// A volume with the copy that it is to get.
#[derive(Clone)]
pub struct Refill {
    pub volume: Volume,
    pub copy: SavedCopy,
    /// The last other copy that is complete, which an error offers.
    fallback: Option<SavedCopy>,
    /// The other board whose copies the owner has asked for.
    member: Option<String>,
    /// The relative paths of the volumes within it, which get their files from their own copies.
    nested: Vec<PathBuf>,
}

/// One copy on its way into a staging directory.
struct Attempt<'a> {
    restic: &'a Restic,
    copy: &'a SavedCopy,
    /// The path in the snapshot that is wanted.
    source: &'a Path,
    /// The paths below it that are not.
    unwanted: Vec<PathBuf>,
    staging: &'a Path,
    /// The bytes to leave free there.
    reserve: u64,
}

impl Refill {
    /// `fitting` are the copies of `volume`.
    pub fn new(
        volume: &Volume,
        copy: &SavedCopy,
        fitting: &[&SavedCopy],
        member: Option<String>,
    ) -> Refill {
        let earlier = fitting.iter().skip_while(|other| other.id != copy.id).skip(1);
        let mut others = earlier.chain(fitting).filter(|other| other.id != copy.id);
        let fallback = others
            .find(|other| other.is_complete() && !other.is_left_out())
            .map(|other| (*other).clone());
        Refill { volume: volume.clone(), copy: copy.clone(), fallback, member, nested: Vec::new() }
    }

    /// Leaves the directories of those `others` that are within its volume to their own, later fills.
    pub fn leave_to(&mut self, others: &[Volume]) {
        let within = others
            .iter()
            .filter_map(|other| Path::new(&other.name).strip_prefix(&self.volume.name).ok());
        self.nested =
            within.filter(|path| !path.as_os_str().is_empty()).map(Path::to_owned).collect();
    }

    /// The directory from which this board has saved the volume, if no link leads there any more.
    fn other_origin(&self, volumes: &Volumes) -> Option<&Path> {
        let Refill { volume, copy, .. } = self;
        let is_own = copy.board == volumes.node && copy.volume.name == volume.name;
        (is_own && storage::resolve(&copy.path) != volumes.path(&volume.name)).then_some(&copy.path)
    }

    /// The lines that a plan adds about the copy.
    pub fn remarks(&self, volumes: &Volumes) -> Vec<String> {
        let omission = |dir: &String| {
            let what = if dir.is_empty() { "The whole volume" } else { dir };
            format!("  {what} was left out of that copy.")
        };
        let origin = self
            .other_origin(volumes)
            .map(|dir| format!("  That copy was taken from {}.", dir.display()));
        self.copy.left_out.iter().map(omission).chain(origin).collect()
    }

    /// The error if the owner has left the whole volume out of the copy.
    pub fn omission(&self) -> Option<CommandError> {
        let cause =
            format!("{} was left out of its last copy, so its files are not back", self.volume);
        self.copy.is_left_out().then(|| self.offer_fallback(failure(cause)))
    }

    /// Adds the command for the last complete copy to an `error`, if there is such a copy.
    fn offer_fallback(&self, error: CommandError) -> CommandError {
        let Some(copy) = &self.fallback else { return error };
        error.remedy(format!(
            "For {}, which is complete, run `{} --at {}`",
            copy.describe(),
            restore_command(&[&self.volume.to_string()], self.member.as_deref()),
            copy.selector()
        ))
    }

    /// The error if the copy, which is in `target`, may be no state that the volume has had.
    fn defect(&self, target: &Path) -> Option<CommandError> {
        let why = match self.copy.quality {
            // Before 0.9.0, a directory that could not be read was saved as an empty one.
            Quality::Unchecked if is_empty(target) && self.fallback.is_some() => {
                "is empty, perhaps after a read error"
            }
            Quality::Complete | Quality::Unchecked => return None,
            Quality::InUse => "was taken while its files were changing",
            Quality::Incomplete => "is incomplete",
            Quality::Awaited => "was taken while it awaited its files",
        };
        let cause = format!("{} is back in {}, but that copy {why}", self.volume, target.display());
        Some(self.offer_fallback(failure(cause)).remedy("Check its application"))
    }
}

impl Filler<'_> {
    /// Fills a missing or empty volume. An error leaves it as it was, and awaiting its files. The
    /// errors in the result say how its files fall short of a state that it has had.
    pub fn fill(&self, refill: &Refill) -> Result<Vec<CommandError>> {
        let name = &refill.volume.name;
        self.volumes.check_is_mounted(name)?;
        self.check_has_not_survived(refill)?;
        Awaited::begin_volume(name, Some(&refill.copy.id))?;
        if self.volumes.has_files(name) {
            return Err(failure("it has got files meanwhile"));
        }
        let shortfalls = self.restore(refill, Path::new(""), &self.volumes.path(name))?;
        Awaited::end_volume(name)?;
        Ok(shortfalls)
    }

    /// Fails if the directory from which the copy was taken still has files, which may be newer.
    fn check_has_not_survived(&self, refill: &Refill) -> Result<()> {
        let Some(origin) = refill.other_origin(self.volumes) else { return Ok(()) };
        if !has_files(origin) {
            return Ok(());
        }
        let dir = self.volumes.dir.join(&refill.volume.name);
        let link = shell_word(&dir);
        Err(failure(format!("it was saved from {}, which still has files", origin.display())).remedy(format!(
            "To use those, run `sudo mkdir -p -m 700 {} && sudo rm -df {link} && sudo ln -sT {} {link}`. To take the copy instead, move them away",
            shell_word(parent(&dir)),
            shell_word(origin)
        )))
    }

    /// A free name for the copy beside its volume.
    pub fn place_beside(&self, refill: &Refill) -> PathBuf {
        let dir = self.volumes.path(&refill.volume.name);
        let first = format!("{}{BESIDE}{}", dir.display(), refill.copy.run.sequence);
        let mut place = PathBuf::from(&first);
        let mut count = 1;
        while place.symlink_metadata().is_ok() {
            count += 1;
            place = format!("{first}.{count}").into();
        }
        place
    }

    /// Restores the relative path `part` of the copy, to the same path below `target`.
    pub fn restore(
        &self,
        refill: &Refill,
        part: &Path,
        target: &Path,
    ) -> Result<Vec<CommandError>> {
        let Refill { volume, copy, .. } = refill;
        self.volumes.check_is_mounted(&volume.name)?;
        let source = &PathBuf::from_iter(copy.path.join(part).components());
        let is_listed = |entries: Vec<Entry>| entries.iter().any(|entry| entry.path == *source);
        if *source != copy.path
            && !is_listed(self.restic.list(&copy.id, &[parent(source).to_owned()])?)
        {
            return Err(failure(format!("its {} has no {}", copy.describe(), part.display()))
                .hint("give a path within the volume, or an earlier copy with --at"));
        }
        self.create_parent(volume, parent(target))?;
        let _lock = folder::lock(parent(target))?;
        let is_disk = Mounts::current()?.holding(target).is_some_and(|mount| mount.point == target);
        let is_in_place = is_disk || target.is_dir() && !is_empty(target);
        let root = if is_in_place { target } else { parent(target) }.join(STAGING);
        // Only an interrupted run has left one, and its restic may still write there.
        _ = fs::remove_dir_all(&root);
        folder::create_dir(&root, 0o700)?;
        let mut shared = self.volumes.excluded.iter().map(PathBuf::as_path).chain([Path::new("/")]);
        let threshold = eviction_threshold(&root);
        let is_shared = threshold > 0 || shared.any(|other| shares_file_system(other, &root));
        let attempt = Attempt {
            restic: self.restic,
            copy,
            source,
            unwanted: refill.nested.iter().map(|path| copy.path.join(path)).collect(),
            staging: &root.join(std::process::id().to_string()),
            reserve: if is_shared { threshold + RESERVED_BYTES } else { 0 },
        };
        let result = attempt.restore(volume).and_then(|missing| {
            let damage =
                || refill.offer_fallback(failure(format!("its {} is damaged", copy.describe())));
            let missing = missing.ok_or_else(damage)?;
            place(&staged_path(attempt.staging, &copy.path), target, is_in_place)
                .at("move the files to", target)?;
            sync_dir(if is_in_place { target } else { parent(target) })?;
            Ok(missing)
        });
        _ = fs::remove_dir_all(&root);
        let lack =
            lacking_files(volume, target, &result?).map(|error| refill.offer_fallback(error));
        Ok(lack.into_iter().chain(refill.defect(target)).collect())
    }

    fn create_parent(&self, volume: &Volume, dir: &Path) -> Result<()> {
        for private in private_parents(self.volumes, volume) {
            fs::create_dir_all(parent(&private)).at("create", &private)?;
            folder::create_dir(private, 0o700)?;
        }
        Ok(fs::create_dir_all(dir).at("create", dir)?)
    }
}

/// The directories above `volume` that need the mode 700, by which k3s's provisioner protects a
/// volume with the mode 777. One that holds the store or its backups must stay open to the service.
fn private_parents(volumes: &Volumes, volume: &Volume) -> Vec<PathBuf> {
    // The provisioner has not created the target of a link.
    let path = volumes.dir.join(&volume.name);
    let storage = Path::new(&volume.name).is_relative().then_some(&*volumes.dir);
    let own = Some(parent(&path)).filter(|dir| Some(*dir) != storage);
    let dirs = storage.into_iter().chain(if volume.is_provisioned { own } else { None });
    let is_shared = |dir: &Path| volumes.excluded.iter().any(|other| other.starts_with(dir));
    dirs.filter(|dir| !is_shared(dir)).map(Path::to_owned).collect()
}

/// Moves the `staged` directory to `target`, or else its entries. Neither replaces a file.
fn place(staged: &Path, target: &Path, is_in_place: bool) -> io::Result<()> {
    rustix::fs::syncfs(File::open(staged)?)?;
    if !is_in_place {
        // A running Pod would lose its directory for nothing.
        return if is_empty(staged) && is_empty(target) {
            Ok(())
        } else {
            fs::rename(staged, target)
        };
    }
    let saved = staged.metadata()?;
    for entry in fs::read_dir(staged)? {
        let name = entry?.file_name();
        if NO_FILES.iter().all(|special| name != *special) || !target.join(&name).exists() {
            renameat_with(
                CWD,
                staged.join(&name),
                CWD,
                target.join(&name),
                RenameFlags::NOREPLACE,
            )?;
        }
    }
    chown(target, Some(saved.uid()), Some(saved.gid()))?;
    fs::set_permissions(target, saved.permissions())
}

impl Attempt<'_> {
    /// Returns the relative paths of the damaged files, or `None` if nothing of the copy is intact.
    fn restore(&self, volume: &Volume) -> Result<Option<BTreeSet<PathBuf>>> {
        let copy = self.copy;
        if self.bytes().is_some_and(|bytes| bytes > self.spare_bytes()) {
            return Err(self.lack_of_space());
        }
        let dumped =
            if self.restic.version < MIN_RESTIC_FOR_HOLES { &copy.sparse_files[..] } else { &[] };
        let dumped = dumped.iter().map(|path| copy.path.join(path));
        let is_wanted = |path: &PathBuf| {
            path.starts_with(self.source) && !self.unwanted.iter().any(|dir| path.starts_with(dir))
        };
        let dumped = Vec::from_iter(dumped.filter(is_wanted));
        let salvage = Salvage { restic: self.restic, copy, staging: self.staging };
        let mut damaged = BTreeSet::new();
        let mut finished = self.restore_without(volume, dumped.iter())?;
        // restic gives the whole snapshot up for one blob that a repair has dropped.
        if finished.code != Some(0) && !salvage.has_reached_end() {
            damaged = salvage.files_with_lost_blobs(self.source)?;
            damaged.retain(is_wanted);
            if !damaged.is_empty() {
                finished = self.restore_without(volume, dumped.iter().chain(&damaged))?;
            }
        }
        let staged = staged_path(self.staging, &copy.path);
        if finished.code != Some(0) {
            let failed = salvage.failed_paths(&finished);
            if failed.contains(&copy.path) && (!staged.is_dir() || is_empty(&staged)) {
                return self.check_is_reachable().map(|()| None);
            }
            if failed.is_empty() || !salvage.has_reached_end() {
                return Err(finished.error("restore"));
            }
            for path in &failed {
                salvage.mark_unless_intact(path);
            }
            damaged.extend(failed);
        }
        for path in &dumped {
            if !damaged.contains(path) && !self.dump(path)? {
                salvage.mark_damaged(path);
                damaged.insert(path.clone());
            }
        }
        if !damaged.is_empty() {
            self.check_is_reachable()?;
        }
        if !staged.is_dir() {
            return Ok(None);
        }
        let relative = damaged.iter().filter_map(|path| path.strip_prefix(&copy.path).ok());
        Ok(Some(relative.map(Path::to_owned).collect()))
    }

    /// A disk that is unplugged makes every file look damaged.
    fn check_is_reachable(&self) -> Result<()> {
        if self.restic.is_reachable() {
            return Ok(());
        }
        Err(failure(format!("restic cannot read {}", self.restic.repository.label())))
    }

    /// Runs `restic restore` for all files but the `skipped` ones. Fails if the disk fills.
    fn restore_without<'p>(
        &self,
        volume: &Volume,
        skipped: impl Iterator<Item = &'p PathBuf>,
    ) -> Result<Finished> {
        let mut command = self.restic.command(&["restore", "--json", "--quiet", &self.copy.id]);
        // The lock keeps a prune away. A repository that cannot be locked must still be readable.
        let can_lock = !self.restic.repository.is_read_only()
            && self.restic.run_locking(&["cat", "config"])?.code == Some(0);
        command.args((!can_lock).then_some("--no-lock"));
        command
            .arg("--target")
            .arg(self.staging)
            .arg(format!("--include={}", restic::pattern(self.source)));
        let exclusion = |path: &PathBuf| format!("--include=!{}", restic::pattern(path));
        command.args(skipped.map(exclusion)).args(self.unwanted.iter().map(exclusion));
        command.args((self.restic.version >= MIN_RESTIC_FOR_HOLES).then_some("--sparse"));
        println_detail!("Restoring {volume}.");
        let finished = with_progress(|progress| {
            restic::execute(&mut command, &|pid| {
                if let Some(total) = self.bytes() {
                    progress("Restoring", written_bytes(pid), total);
                }
                self.spare_bytes() == 0
            })
        })?;
        let probe =
            || tempfile::tempfile_in(parent(self.staging))?.write_all(&vec![1; PROBE_BYTES]);
        if finished.was_stopped || finished.code != Some(0) && probe().is_err() {
            return Err(self.lack_of_space());
        }
        Ok(finished)
    }

    /// Restores the file at `path` with its holes. Returns whether restic could read all of it.
    fn dump(&self, path: &Path) -> Result<bool> {
        let Ok(entries) = self.restic.list(&self.copy.id, &[path.to_owned()]) else {
            return Ok(false);
        };
        // restic has trimmed some tags of release 0.10.0. Such a file was restored with the others.
        let Some(entry) = entries.iter().find(|entry| entry.path == path) else { return Ok(true) };
        let staged = staged_path(self.staging, path);
        let failed = |error| CommandError::from(Fault::io("write", &staged, &error));
        fs::create_dir_all(parent(&staged)).map_err(failed)?;
        let mut writer = Command::new("cp");
        writer.args(["--sparse=always", "/dev/stdin"]).arg(&staged).stdin(Stdio::piped());
        let mut writer = writer.spawn().map_err(failed)?;
        let mut command = self.restic.command(&["dump", "--no-lock", &self.copy.id]);
        command.arg(path).stdout(writer.stdin.take().expect("it is piped"));
        let finished = restic::execute(&mut command, &|_| self.spare_bytes() == 0);
        // The command owns the pipe's write end, and cp exits only once that is closed.
        drop(command);
        let is_written = writer.wait().map_err(failed)?.success();
        let finished = finished?;
        if finished.was_stopped || !is_written {
            return Err(self.lack_of_space());
        }
        let describe = || -> io::Result<()> {
            let file = File::open(&staged)?;
            fchown(&file, Some(entry.uid), Some(entry.gid))?;
            file.set_permissions(Permissions::from_mode(entry.mode & 0o777))?;
            file.set_modified(UNIX_EPOCH + parse_time(&entry.mtime).unwrap_or_default())
        };
        describe().map_err(failed)?;
        Ok(finished.code == Some(0))
    }

    /// The space that the wanted files take, if that is known.
    fn bytes(&self) -> Option<u64> {
        if self.source == self.copy.path { self.copy.bytes } else { None }
    }

    fn spare_bytes(&self) -> u64 {
        free_bytes(parent(self.staging)).unwrap_or(u64::MAX).saturating_sub(self.reserve)
    }

    fn lack_of_space(&self) -> CommandError {
        let size = self.bytes().map(|bytes| format!(", which take {},", format_bytes(bytes)));
        let dir = parent(parent(self.staging)).display();
        let reserve = match self.reserve {
            0 => String::new(),
            bytes => format!(", where the store and the kubelet need {} free", format_bytes(bytes)),
        };
        failure(format!("its files{} do not fit into {dir}{reserve}", size.unwrap_or_default()))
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
        "{volume} is back in {}, but restic could not restore {}. The intact part of such a file has the extension .{DAMAGED}",
        target.display(),
        names.join(", ")
    );
    (!names.is_empty()).then(|| failure(cause))
}

/// The bytes that a process has written. restic 0.14 reports no progress of a restore.
fn written_bytes(pid: u32) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok()).unwrap_or(0)
}

/// The line that lets a Pod start on an empty `volume`. A kubelet needs its directory.
pub fn line_for_empty(volumes: &Volumes, volume: &Volume) -> String {
    let path = shell_word(&volumes.dir.join(&volume.name));
    let close = |dir: PathBuf| format!("sudo install -d -m 700 {} && ", shell_word(&dir));
    let first = String::from_iter(private_parents(volumes, volume).into_iter().map(close));
    format!("{first}sudo mkdir -p -m 777 {path}")
}
