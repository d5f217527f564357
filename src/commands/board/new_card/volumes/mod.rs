//! Brings the volumes' files back from restic's repository.
//!
//! restic fills a staging directory, which then takes the volume's name in one rename. The kernel
//! refuses that rename unless the volume is missing or empty, so no file is ever replaced, and a
//! half-filled directory never has a volume's name.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, UNIX_EPOCH};

use bramble_core::backup::format_time;
use bramble_core::error::Fault;
use bramble_core::escape::{shell_argument, shell_word};
use bramble_core::go::format_bytes;
use bramble_core::host::free_bytes;
use bramble_core::pending_file::{parent, sync_dir};
use bramble_core::plural::counted;

use crate::board::RETRY_DELAY;
use crate::board::machine::folder;
use crate::board::model::k3s::{Installation, K3sRecord, Role, carried_files};
use crate::board::model::prerequisites;
use crate::board::model::service::{Service, enable_timer};
use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::coverage::Saved;
use crate::board::model::volumes::restic::{self, Restic};
use crate::board::model::volumes::snapshots::{self, Completeness, Listed, SavedCopy};
use crate::board::model::volumes::{PASSWORD, RESTORE, STAGING, Volumes, claims, timer};
use crate::board::operation::Agreement;
use crate::terminal::progress::{with_elapsed, with_steps};
use crate::terminal::{CommandError, Plan, Result, failure};

/// The space that each file or directory may take beyond its size, in bytes.
const BLOCK_BYTES: u64 = 4096;
/// The bytes that stay free, for the store and for k3s's start.
const RESERVED_BYTES: u64 = 64 << 20;

/// A restore of the volumes that has been checked, but not started.
pub struct VolumeRestore {
    restic: Restic,
    volumes: Volumes,
    /// The record of the new card's step, if that remains.
    awaited: Option<Awaited>,
    copies: BTreeMap<String, (SavedCopy, VolumeAction)>,
    /// The claimed volumes that have neither files nor a complete copy.
    lost: BTreeSet<String>,
    has_k3s: bool,
    /// The consequences of a missing disk or link, as clauses.
    risks: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum VolumeAction {
    Fill,
    /// The volume has files, which are its own.
    Keep,
    /// The volume has files, but an application may have written them into an empty volume.
    KeepInDoubt,
}

impl VolumeRestore {
    /// Reads the repository and the volumes, and changes nothing. Fails at the wrong moment, on the
    /// wrong board, and if the files do not fit.
    pub fn plan(service: &Service) -> Result<VolumeRestore> {
        if !Path::new(PASSWORD).exists() {
            return Err(failure(format!(
                "this board has no {PASSWORD}, so it knows no backup of volumes"
            ))
            .remedy("On a new card, restore the store first, which brings that file back"));
        }
        if !restic::is_installed() {
            return Err(failure("cannot run restic").hint(format!("run `{}`", restic::INSTALL)));
        }
        let k3s = Installation::read()?;
        let volumes = Volumes::of(&k3s, service)?;
        volumes.check_are_mounted()?;
        let restic = Restic::of(service)?;
        let claims = claims::read(service).map_err(|why| {
            failure(format!("cannot read the store's volumes: {why}"))
                .hint("see `sudo bramble status`")
        })?;
        let mut lost = claims::directories(&claims, &volumes);
        let listed = restic.snapshots()?;
        let own = snapshots::own(&listed, &volumes);
        let mut awaited = Awaited::read();
        let copies =
            with_elapsed("Reading the repository", || volumes.copies(&restic, &own, lost.clone()))?;
        if copies.is_empty() && (awaited.is_none() || !own.is_empty() || !lost.is_empty()) {
            return Err(no_copy(&listed, &volumes, &restic));
        }
        lost.retain(|name| !copies.contains_key(name) && !volumes.has_files(name));
        let has_k3s = k3s.role != Role::Absent;
        if let (Some(awaited), false) = (&mut awaited, has_k3s) {
            // Their disk may have been mounted after the store's restore.
            awaited.survivors.extend(copies.keys().filter(|name| volumes.has_files(name)).cloned());
        }
        let action = |name: &str, copy: &SavedCopy| match &awaited {
            _ if !volumes.has_files(name)
                && (copy.size.entries > 0 || !volumes.dir.join(name).exists()) =>
            {
                VolumeAction::Fill
            }
            Some(awaited) if !awaited.is_settled(name, copy, &volumes) => VolumeAction::KeepInDoubt,
            _ => VolumeAction::Keep,
        };
        let copies = copies.into_iter().map(|(name, copy)| (action(&name, &copy), name, copy));
        let copies = copies.map(|(action, name, copy)| (name, (copy, action))).collect();
        let risks =
            K3sRecord::find(&carried_files(service)).iter().flat_map(missing_places).collect();
        let restore = VolumeRestore { restic, volumes, awaited, copies, lost, has_k3s, risks };
        restore.check_space().map(|()| restore)
    }

    /// Each volume's size and time, and what happens to it.
    pub fn describe(&self) -> Plan {
        let mut plan = Plan::new(format!(
            "Volumes of {}, in {}:",
            self.volumes.node,
            self.volumes.dir.display()
        ));
        for (name, (SavedCopy { snapshot, size, .. }, action)) in &self.copies {
            let time = format_time(
                UNIX_EPOCH + Duration::from_secs(snapshot.time.as_second().unsigned_abs()),
            );
            let caveat = if snapshot.completeness == Completeness::Unknown {
                ", by a release that recorded no read errors"
            } else {
                ""
            };
            let verb =
                if *action == VolumeAction::Fill { "Restoring" } else { "Keeping the files of" };
            plan.say(format!(
                "- {verb} {name}. Its copy has {}, and was taken {time}{caveat}.",
                format_bytes(size.bytes)
            ));
            if *action != VolumeAction::Fill && size.entries > 0 {
                plan.say(format!(
                    "  To get the saved files beside them: {}",
                    self.line_for_beside(name, &snapshot.dir, &snapshot.id)
                ));
            }
        }
        plan.lines.extend(self.lost.iter().map(|name| format!("- {name} has no complete copy.")));
        if self.copies.is_empty() {
            plan.say("- None was saved, and the store has none on this board.");
        }
        Plan { risks: self.risks.clone(), ..plan }
    }

    /// Fills the volumes, and with `resumes` turns their nightly backup on. Each volume that is left
    /// without its files makes the command fail.
    pub fn run(mut self, resumes: bool, agreement: Agreement<'_>) -> Result<()> {
        let staging = self.volumes.dir.join(STAGING);
        // Only an interrupted run has left one, and its restic may still write there.
        _ = fs::remove_dir_all(&staging);
        let mut filled = Vec::new();
        let mut is_done = true;
        for (name, (copy, _)) in self.copies.iter().filter(|(_, copy)| copy.1 == VolumeAction::Fill)
        {
            let result = self.fill(name, copy, &staging.join(std::process::id().to_string()));
            _ = fs::remove_dir_all(&staging);
            if let Err(error) = result {
                agreement.leave_undone(
                    error
                        .within(&format!("cannot restore the volume {name}:"))
                        .remedy(format!("Correct that, and run: {RESTORE}")),
                );
                is_done = false;
                continue;
            }
            filled.push(name);
            if let Some(awaited) = &mut self.awaited {
                awaited.filled.insert(name.clone());
                awaited.write()?;
            }
        }
        println_lossy!("Restored {}.", counted(filled.len(), "volume"));
        if self.has_k3s && !filled.is_empty() {
            println_lossy!(
                "Restart the pods that use them, because a running pod still sees its empty directory."
            );
        }
        let in_doubt = self.names(|action| action == VolumeAction::KeepInDoubt);
        let oldest = self.copies.values().map(|(copy, _)| copy.snapshot.time).min();
        if let (Some(oldest), Some(_)) = (oldest, &self.awaited) {
            let names = self.names(|action| action != VolumeAction::KeepInDoubt);
            Saved::record(names, oldest.as_second(), &self.volumes, self.restic.dir())?;
        }
        if is_done && in_doubt.is_empty() {
            folder::remove(Awaited::path())?;
        }
        if resumes && !timer::is_enabled() {
            enable_timer(timer::UNIT)?;
            println_lossy!("Their nightly backup is on again.");
        }
        self.report_undone(&in_doubt, agreement);
        Ok(())
    }

    fn names(&self, is_wanted: impl Fn(VolumeAction) -> bool) -> BTreeSet<String> {
        self.copies
            .iter()
            .filter(|(_, copy)| is_wanted(copy.1))
            .map(|(name, _)| name.clone())
            .collect()
    }

    fn report_undone(&self, in_doubt: &BTreeSet<String>, agreement: Agreement<'_>) {
        let list = |names: &BTreeSet<String>| Vec::from_iter(names.iter().cloned()).join(", ");
        if !in_doubt.is_empty() {
            let cause = format!(
                "k3s has run before the files were back, so those in {} may be new ones",
                list(in_doubt)
            );
            agreement.leave_undone(failure(cause).remedy(format!(
                "To get the saved ones, stop the application, move its volume's directory away, and run `{RESTORE}`. To keep the \
                 present ones, run `sudo rm {}`",
                Awaited::path().display()
            )));
        }
        if !self.lost.is_empty() {
            let cause = format!("there is no complete copy of {}", list(&self.lost));
            agreement.leave_undone(
                failure(cause).remedy(incomplete_advice(&self.volumes, &self.restic)),
            );
        }
    }

    fn check_space(&self) -> Result<()> {
        let sizes = self
            .copies
            .values()
            .filter(|copy| copy.1 == VolumeAction::Fill)
            .map(|copy| copy.0.size);
        let needed: u64 = sizes.map(|size| size.bytes + size.entries * BLOCK_BYTES).sum();
        let dir = folder::existing_part(&self.volumes.dir);
        // An interrupted run's files are removed first.
        let free = free_bytes(&dir)
            .unwrap_or(u64::MAX)
            .saturating_add(tree_bytes(&self.volumes.dir.join(STAGING)));
        if needed == 0 || needed + RESERVED_BYTES <= free {
            return Ok(());
        }
        let cause = format!(
            "the volumes need {}, and {} has {} free",
            format_bytes(needed + RESERVED_BYTES),
            dir.display(),
            format_bytes(free)
        );
        Err(failure(cause).remedy("Free some space, or mount a larger disk there"))
    }

    /// Restores the volume `name` below `staging`, and gives it its place.
    fn fill(
        &self,
        name: &str,
        SavedCopy { snapshot, size, .. }: &SavedCopy,
        staging: &Path,
    ) -> Result<()> {
        let dir = &self.volumes.dir;
        if !dir.exists() {
            fs::create_dir_all(parent(dir))
                .map_err(|error| Fault::io("create", parent(dir), &error))?;
            folder::create_dir(dir, 0o700)?;
        }
        folder::create_dir(parent(staging), 0o700)?;
        let saved = snapshot.dir.join(name);
        // Without a lock, a repository on a read-only disk works too.
        let mut command = self.restic.command(&[
            "restore",
            "--no-lock",
            &snapshot.id,
            "--include",
            &restic::pattern(&saved),
        ]);
        let mut child = restic::spawn(command.arg("--target").arg(staging).stdout(Stdio::null()))?;
        let status = with_steps(|progress| {
            loop {
                progress("Restoring", written_bytes(child.id()), size.bytes);
                match child.try_wait().transpose() {
                    Some(status) => return status,
                    None => sleep(RETRY_DELAY),
                }
            }
        });
        if !status.is_ok_and(|status| status.success()) {
            return Err(failure("`restic restore` has failed"));
        }
        let staged = staging.join(saved.strip_prefix("/").unwrap_or(&saved));
        let place = || -> io::Result<()> {
            rustix::fs::syncfs(File::open(&staged)?)?;
            fs::rename(&staged, dir.join(name))
        };
        place().map_err(|error| Fault::io("move the files to", &dir.join(name), &error))?;
        Ok(sync_dir(dir)?)
    }

    fn line_for_beside(&self, name: &str, saved_dir: &Path, id: &str) -> String {
        let source = shell_argument(&restic::pattern(&saved_dir.join(name)));
        let target = shell_word(&self.volumes.dir.join(format!("{name}.saved")));
        self.restic.line(&format!("restore {id:.8} --include {source} --target {target}"))
    }
}

/// The recorded disks and links of k3s's data that this card lacks, each as a risk.
pub fn missing_places(record: &K3sRecord) -> Vec<String> {
    let links = prerequisites::missing_links(record).map(|(link, _)| link);
    let places = prerequisites::unmounted(record).into_iter().chain(links);
    let risk = |place: &PathBuf| {
        format!(
            "{} was a disk or a link to one, so the files may go to this card instead",
            place.display()
        )
    };
    places.map(risk).collect()
}

fn no_copy(listed: &[Listed], volumes: &Volumes, restic: &Restic) -> CommandError {
    let error =
        failure(format!("the repository has no complete copy of the volumes of {}", volumes.node));
    let boards = Vec::from_iter(BTreeSet::from_iter(listed.iter().filter_map(Listed::board)));
    match &boards[..] {
        [] => error.remedy(incomplete_advice(volumes, restic)),
        _ => error.remedy(format!(
            "It has those of {}. Run this on the board whose volumes you want",
            boards.join(", ")
        )),
    }
}

fn incomplete_advice(volumes: &Volumes, restic: &Restic) -> String {
    format!(
        "To look for an incomplete one: {}",
        restic.line(&format!("snapshots --host {}", shell_argument(&volumes.node)))
    )
}

/// The bytes that a process has written. restic 0.14 reports no progress of a restore.
fn written_bytes(pid: u32) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok()).unwrap_or(0)
}

fn tree_bytes(dir: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(file) if file.is_dir() => tree_bytes(&entry.path()),
        file => file.map_or(0, |file| file.blocks() * 512),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}
