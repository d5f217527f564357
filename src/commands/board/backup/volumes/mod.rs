//! The job of `bramble-volumes.service`: has restic back the local volumes up.
//!
//! - A volume's last complete copy does not expire while the volume is claimed but missing, or
//!   awaits its files on a new card.
//! - A run waits for up to six hours for another board's lock. If it cannot prune because of a
//!   lock, it leaves that to the next night.
//! - A run leaves out the repository, the store and Bramble's backups if those are in the storage
//!   directory. On a disk of the store or its backups, it stops restic when only 128 MiB and twice
//!   the store's size are free, and removes what restic has written.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Stdio;
use std::thread::{self, sleep};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bramble_core::backup::Placement;
use bramble_core::error::Fault;
use bramble_core::go::format_bytes;
use bramble_core::host::free_bytes;
use ring::rand::{SecureRandom as _, SystemRandom};
use rustix::process::{Pid, Signal, kill_process};

use crate::board::machine::paths::VOLUMES_STATE;
use crate::board::machine::{access, folder};
use crate::board::model::backups::change::back_up;
use crate::board::model::backups::{carried, installed_destination};
use crate::board::model::k3s::Installation;
use crate::board::model::service::Service;
use crate::board::model::service::encryption::CHOICES;
use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::coverage::Saved;
use crate::board::model::volumes::restic::{self, Restic};
use crate::board::model::volumes::snapshots::{self, COMPLETE, Completeness, INCOMPLETE, Snapshot};
use crate::board::model::volumes::{PASSWORD, Volumes, claims};
use crate::board::report;
use crate::terminal::{CommandError, Result, failure};

/// The bytes that restic leaves free on a disk of the store or its backups, beyond twice the store.
const RESERVED_BYTES: u64 = 128 << 20;
/// How often that space is checked while restic writes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// restic's exit code if it has saved a snapshot without some files.
const SOME_UNREAD: i32 = 3;
/// Before 0.18, only this text of `ENOENT` tells a file that has vanished from one that is unreadable.
const VANISHED: &str = ": no such file or directory";
const UNREAD_SUMMARY: &str = "Warning: at least one source file could not be read";

/// One night's run.
struct Job {
    restic: Restic,
    volumes: Volumes,
    /// The bytes to leave free on the repository's disk, if the store needs that disk too.
    reserve: Option<u64>,
}

/// The end of `restic backup`.
enum Ending {
    Complete,
    ReadErrors,
    DiskFull,
}

/// Creates the repository and its password if they are missing, saves the volumes, and removes the
/// expired copies.
pub fn back_up_volumes() -> Result<()> {
    access::check_is_root("only root can read the volumes")?;
    let service = Service::inspect()?;
    let volumes = Volumes::of(&Installation::read()?, &service)?;
    volumes.check_are_mounted()?;
    let restic = Restic::of(&service)?;
    if !restic::is_installed() {
        return Err(failure("cannot run restic").hint(format!("run `{}`", restic::INSTALL)));
    }
    if !restic.password.exists() {
        check_can_carry_password(&service)?;
        create_password(&restic)?;
        println_lossy!(
            "Created {PASSWORD}. Keep a copy away from this board, because nothing else opens the repository."
        );
        carried::refresh_or_warn(&service.config.dirs(), None);
        service.config.backups.iter().try_for_each(|_| back_up(&service))?;
    }
    let listed = restic.snapshots().or_else(|_| {
        create(&restic, &format!("{PASSWORD} does not open it")).map(|()| Vec::new())
    })?;
    let earlier = snapshots::own(&listed, &volumes);
    let result =
        Job { reserve: reserve(&restic, &service), restic, volumes }.run(&earlier, &service);
    report::publish();
    result
}

/// Fails if the backups may leave a new password out, so that only the card would have it.
fn check_can_carry_password(service: &Service) -> Result<()> {
    match installed_destination(service) {
        Some(place) if service.key_policy().is_undecided(&place) => Err(failure(format!(
            "cannot create {PASSWORD}, because backups would have to carry it to {place} unencrypted"
        ))
        .remedy(CHOICES)),
        _ => Ok(()),
    }
}

impl Job {
    fn run(&self, earlier: &[Snapshot], service: &Service) -> Result<()> {
        let Job { restic, volumes, .. } = self;
        let present = volumes.list().map_err(|error| Fault::io("list", &volumes.dir, &error))?;
        if present.is_empty() {
            println_escaped!("{} has no volumes to back up.", volumes.dir.display());
            return Ok(());
        }
        // A volume that awaits its files, or is missing although it is claimed, keeps its last copy.
        let claims = claims::read(service);
        let claimed = claims::directories(claims.as_deref().unwrap_or_default(), volumes);
        let missing = &claimed - &present;
        let awaited = Awaited::read();
        let mut held = BTreeMap::new();
        if awaited.is_some() || !missing.is_empty() {
            held = volumes.copies(restic, earlier, claimed)?;
            let is_awaited = |name: &str, copy: &_| {
                awaited.as_ref().is_some_and(|record| !record.is_settled(name, copy, volumes))
            };
            held.retain(|name, copy| missing.contains(name) || is_awaited(name, copy));
        }
        let ending = restic.despite_locks(&|| self.save(held.keys()));
        let mut all = snapshots::own(&restic.snapshots()?, volumes);
        let mut kept = BTreeSet::from_iter(held.values().map(|copy| copy.snapshot.id.clone()));
        let is_new = |snapshot: &&mut Snapshot| earlier.iter().all(|old| old.id != snapshot.id);
        if let (Ok(Ending::Complete), Some(new)) = (&ending, all.iter_mut().find(is_new)) {
            restic.despite_locks(&|| {
                restic.run(&["tag", "--add", COMPLETE, "--remove", INCOMPLETE, &new.id])
            })?;
            new.completeness = Completeness::Complete;
            // The tag has changed its id, and a wrong clock may make it seem old.
            kept.insert(new.id.clone());
            let saved = present.into_iter().filter(|name| !held.contains_key(name)).collect();
            Saved::record(saved, new.time.as_second(), volumes, restic.dir())?;
        } else if matches!(ending, Ok(Ending::Complete)) {
            return Err(failure("restic has succeeded, but lists no new snapshot"));
        }
        // Without the claims, any snapshot may have the last copy of one.
        let expired = if claims.is_ok() {
            snapshots::expired(&all, &kept.iter().map(String::as_str).collect())
        } else {
            Vec::new()
        };
        let has_leftovers = matches!(ending, Ok(Ending::DiskFull) | Err(_));
        let pruned =
            if has_leftovers || !expired.is_empty() { self.prune(&expired) } else { Ok(()) };
        let saved = ending.and_then(|ending| self.judge(&ending));
        CommandError::all([saved.err(), pruned.err()].into_iter().flatten().collect())
    }

    /// Takes a snapshot, which says that the volumes with these names still await their files.
    fn save<'a>(&self, awaited: impl Iterator<Item = &'a String>) -> Result<Ending> {
        if self.spare_bytes() == Some(0) {
            return Ok(Ending::DiskFull);
        }
        let Volumes { dir, node, excluded, .. } = &self.volumes;
        let identity = || dir.metadata().ok().map(|dir| (dir.dev(), dir.ino()));
        let before = identity();
        let mut command = self.restic.command(&["backup", "--host", node, "--tag", INCOMPLETE]);
        command.args(awaited.map(|name| format!("--tag={}", snapshots::awaits_tag(name))));
        let within = excluded.iter().filter(|path| path.starts_with(dir) && *path != dir);
        command.args(within.map(|path| format!("--exclude={}", restic::pattern(path))));
        let mut child = restic::spawn(command.arg(dir).stderr(Stdio::piped()))?;
        let errors = BufReader::new(child.stderr.take().expect("it is piped"));
        let reader = thread::spawn(move || {
            let mut have_vanished = true;
            for line in errors.split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line);
                eprintln_lossy!("{}", bramble_core::escape::text(&line));
                have_vanished &=
                    line.ends_with(VANISHED) || ["", UNREAD_SUMMARY].contains(&line.trim());
            }
            have_vanished
        });
        let mut is_full = false;
        let status = loop {
            match child
                .try_wait()
                .map_err(|error| failure(format!("cannot wait for restic: {error}")))?
            {
                Some(status) => break status,
                None if !is_full && self.spare_bytes() == Some(0) => {
                    // restic then removes its lock. It may have just ended.
                    _ = kill_process(Pid::from_child(&child), Signal::INT);
                    is_full = true;
                }
                None => sleep(POLL_INTERVAL),
            }
        };
        let have_vanished = reader.join().expect("a panic aborts the process");
        match status.code() {
            // All files vanish with a disk that is unplugged.
            Some(0 | SOME_UNREAD) if identity() != before => Ok(Ending::ReadErrors),
            Some(SOME_UNREAD) if !have_vanished => Ok(Ending::ReadErrors),
            Some(0 | SOME_UNREAD) => Ok(Ending::Complete),
            _ if is_full => Ok(Ending::DiskFull),
            _ => Err(failure("`restic backup` has failed")),
        }
    }

    fn judge(&self, ending: &Ending) -> Result<()> {
        let error = match ending {
            Ending::Complete => return Ok(()),
            Ending::ReadErrors => failure("restic could not read the files above")
                .remedy("Look for errors of their disk in `sudo dmesg`"),
            Ending::DiskFull => {
                let reserve = format_bytes(self.reserve.unwrap_or_default());
                failure(format!("the volumes do not fit the repository's disk, whose last {reserve} are reserved for the store and its backups"))
                    .remedy("Free some space, or use a larger disk")
            }
        };
        Err(error.outcome("The last complete copy is kept"))
    }

    /// Removes the `expired` snapshots, and the data that no snapshot uses. It leaves that for
    /// another night while another board uses the repository.
    fn prune(&self, expired: &[&str]) -> Result<()> {
        // restic writes the data that it repacks before it removes any.
        let limit = self.spare_bytes().map(|bytes| format!("--max-repack-size={}", bytes / 2));
        let mut arguments =
            if expired.is_empty() { vec!["prune"] } else { vec!["forget", "--prune"] };
        arguments.extend(limit.as_deref().iter().chain(expired));
        if self.restic.run(&arguments).is_err() {
            if self.restic.is_locked()? {
                println_lossy!(
                    "Another process uses the repository, so old copies expire on another night."
                );
                return Ok(());
            }
            self.restic.run(&arguments)?;
        }
        self.restic.remove_partial_packs()
    }

    /// The free bytes beyond the reserve, if there is one.
    fn spare_bytes(&self) -> Option<u64> {
        let reserve = self.reserve?;
        Some(free_bytes(self.restic.dir()?).ok()?.saturating_sub(reserve))
    }
}

fn reserve(restic: &Restic, service: &Service) -> Option<u64> {
    let repository = Placement::of(restic.dir()?)?;
    let backups = service.variable("ETCD_BACKUP_DIR").map(Path::new);
    let mut places =
        backups.into_iter().chain([&*service.config.data_dir]).filter_map(Placement::of);
    let store_bytes =
        service.local_status().map_or(0, |status| status.db_size_in_use.unsigned_abs());
    places
        .any(|place| place.shares_file_system(&repository))
        .then_some(RESERVED_BYTES + 2 * store_bytes)
}

/// A password becomes the board's only once it has created the repository. Until then, it is kept
/// aside for the next attempt.
fn create_password(restic: &Restic) -> Result<()> {
    let mut restic = restic.clone();
    restic.password = Path::new(VOLUMES_STATE).join("new-password");
    if !restic.password.exists() {
        let mut secret = [0; 24];
        SystemRandom::new().fill(&mut secret).map_err(|_| failure("cannot generate a password"))?;
        folder::write_private(&restic.password, &(BASE64_STANDARD.encode(secret) + "\n"))?;
    }
    if restic.snapshots().is_err() {
        create(&restic, &format!("put its password in {PASSWORD}"))?;
    }
    // Another line end within the file would make it another password.
    let password =
        fs::read(&restic.password).map_err(|error| Fault::io("read", &restic.password, &error))?;
    folder::write_with_mode(Path::new(PASSWORD), &password, 0o600)?;
    folder::remove(&restic.password)
}

/// restic refuses to overwrite a repository. `if_existing` ends the remedy for that case.
fn create(restic: &Restic, if_existing: &str) -> Result<()> {
    let remedy = format!("If the repository exists, {if_existing}");
    restic.run(&["init"]).map(drop).map_err(|error| error.remedy(remedy))
}
