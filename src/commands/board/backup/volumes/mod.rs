//! The job of `bramble-volumes.service`: has restic back the local volumes up.
//!
//! ```text
//! setup.rs     the part of `backup DIR` that turns the job on
//! password.rs  creates the repository and its password, and has a backup carry that
//! plan.rs      decides what one run saves, without I/O
//! save.rs      takes one volume's copy
//! writers.rs   finds and freezes the processes that write to a volume
//! damage.rs    reads a part of the repository back, and repairs it
//! ```
//!
//! - A run saves each volume, marks the whole copies, checks a part of the repository, and removes
//!   the expired copies. One volume's error stops no other.
//! - It waits for up to six hours for another board's lock. If it cannot prune because of a lock, it
//!   leaves that to the next night.
//! - It leaves out the repository, the store and Bramble's backups if those are in a volume.
//! - It stops restic before that fills a local disk, removes what restic has written and the volume's
//!   oldest copies, and tries again.

mod damage;
mod password;
mod plan;
mod save;
pub mod setup;
mod writers;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use bramble_core::backup::Placement;
use bramble_core::error::IoContext as _;
use bramble_core::host::{Disk as _, OsDisk, free_bytes, system_time};
use bramble_core::plural::counted;
use bramble_core::status::Status;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::board::machine::paths::{VOLUMES_JOB, VOLUMES_RUNNING, VOLUMES_STATE};
use crate::board::machine::{access, folder};
use crate::board::model::board::Board;
use crate::board::model::k3s::Role;
use crate::board::model::remote::probe;
use crate::board::model::service::Service;
use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::copies::{
    COMPLETE, Catalog, IN_USE, INCOMPLETE, Quality, Run, SavedCopy,
};
use crate::board::model::volumes::program as restic_program;
use crate::board::model::volumes::repository::Repository;
use crate::board::model::volumes::saved::{self, Overtaken, Saved};
use crate::board::model::volumes::{
    Volume, VolumeSet, Volumes, claims, disk_bytes, eviction_threshold, retention, selection,
};
use crate::board::report;
use crate::board::steps::volumes::catalog;
use crate::board::steps::volumes::catalog::trees_tag;
use crate::board::steps::volumes::restic::{ID_DIGITS, Restic};
use crate::terminal::{CommandError, Result, failure};
use plan::{JobRecord, NightFacts, NightPlan, Save};
use save::Outcome;

/// The bytes that restic leaves free on a disk of the store or its backups, beyond twice the store.
const RESERVED_BYTES: u64 = 128 << 20;
/// Any other disk keeps that much free too, unless it is more than this part of the disk.
const MAX_RESERVED_PERCENT: u64 = 5;
/// The most snapshots that one command marks. Each gets a tag that names the trees of all.
const MAX_MARKED_TOGETHER: usize = 32;

/// One run.
struct Job {
    restic: Restic,
    volumes: Volumes,
    /// The bytes to leave free on the disk of a local repository.
    reserve: u64,
    /// The relative paths of a remote repository's keys, by which its server's volume is recognised.
    keys: Vec<PathBuf>,
    last_thaw: Cell<Option<Instant>>,
}

/// A new snapshot, with the quality that it deserves.
struct Taken<'a> {
    volume: &'a Volume,
    id: String,
    quality: Quality,
}

/// Creates the repository and its password if they are missing, and runs the job.
pub fn back_up_volumes() -> Result<()> {
    access::check_is_root("only root can read the volumes")?;
    folder::create_dir(VOLUMES_STATE, 0o755)?;
    let _lock = folder::lock(Path::new(VOLUMES_STATE))?;
    writers::thaw();
    let board = Board::inspect();
    let service = board.service()?;
    let k3s = board.k3s()?;
    let mut volumes = Volumes::of(&board)?;
    volumes.check_is_mounted("")?;
    let claims = claims::read(&board).inspect_err(|why| {
        println_escaped!("Cannot read the store's volumes, so the last run's names apply: {why}.");
    });
    let readable =
        claims::check_are_readable(claims.as_deref().unwrap_or_default()).map_err(|why| {
            failure(format!("{why}, so a volume outside {} may be unsaved", volumes.dir.display()))
        });
    let claimed = claims.ok().map(|claims| volumes.claimed(&claims));
    let is_idle = list(&volumes, claimed.as_ref().unwrap_or(&VolumeSet::new()))?.is_empty();
    if is_idle && (k3s.role == Role::Absent || !restic_program::is_installed()) {
        println_escaped!("{} has no volumes to back up.", volumes.dir.display());
        return readable;
    }
    let restic = Restic::new(Repository::of(service)?)?;
    volumes.excluded.extend(restic.repository.own_dirs());
    let catalog = password::open(&restic, service, &|| {
        catalog::read(&restic, &volumes, claimed.as_ref().unwrap_or(&VolumeSet::new()))
    })?;
    restic.repository.remember()?;
    if let Some(overtaken) = Overtaken::find(&catalog.copies, &volumes, &restic.repository) {
        overtaken.record(&volumes)?;
    }
    let carried = password::carry(service, &volumes);
    let keys = if restic.repository.dir().is_some() { Vec::new() } else { restic.ids("keys")? };
    let job = Job {
        reserve: reserve(&restic.repository, service),
        keys: keys.iter().map(|id| Path::new("keys").join(id)).collect(),
        last_thaw: Cell::default(),
        restic,
        volumes,
    };
    let digest = carried.clone().unwrap_or_default();
    let facts = job.gather(catalog, claimed, readable.is_ok(), service);
    let result = facts.and_then(|facts| job.run(&facts, digest));
    report::publish();
    CommandError::all(result.err().into_iter().chain(carried.err()).chain(readable.err()).collect())
}

fn list(volumes: &Volumes, claimed: &VolumeSet) -> Result<VolumeSet> {
    Ok(volumes.present(claimed).at("list", &volumes.dir)?)
}

impl Job {
    /// `claimed` is `None` if the store does not respond. Unless all its volumes `are_readable`,
    /// those of the last run still count.
    fn gather(
        &self,
        catalog: Catalog,
        claimed: Option<VolumeSet>,
        are_readable: bool,
        service: &Service,
    ) -> Result<NightFacts> {
        let knows_claims = claimed.is_some() && are_readable;
        let mut claimed = claimed.unwrap_or_default();
        if !knows_claims {
            claimed = selection::last_claimed(&catalog.copies, &self.volumes)
                .into_iter()
                .chain(claimed)
                .collect();
        }
        let page = probe::status_pages(&[service.local_target()], &service.tls).pop().flatten();
        // The job's record keeps this text between releases.
        let power_cuts = page.map(|Status { history, .. }| {
            let last = history.last_power_cut.map_or("null".to_owned(), |time| time.to_string());
            format!("{} {last}", history.power_cuts)
        });
        let record =
            folder::read(VOLUMES_JOB).ok().and_then(|text| serde_json::from_str(&text).ok());
        let now = Timestamp::try_from(system_time()).unwrap_or_default();
        Ok(NightFacts {
            present: list(&self.volumes, &claimed)?,
            claimed,
            knows_claims,
            awaited: Awaited::read(),
            copies: catalog.copies,
            known_sequence: Saved::read(&self.volumes).and_then(|saved| saved.sequence),
            today: TimeZone::system().to_datetime(now).date(),
            last: record.unwrap_or_default(),
            repository: self.restic.repository.identity(),
            boot: OsDisk.boot_id().map(|id| format!("{id:x}")),
            power_cuts,
        })
    }

    /// `carried` is the digest of the repository's settings, if a backup has those.
    fn run(&self, facts: &NightFacts, carried: Option<String>) -> Result<()> {
        let NightPlan { mut run, saves, mut record } = plan::decide(facts, &self.volumes);
        let write = |record: &JobRecord| {
            folder::write_private(VOLUMES_JOB, &bramble_core::json::to_string(record))
        };
        write(&record)?;
        let _running = saved::begin_run(&self.volumes, run.sequence)?;
        let mut errors = Vec::new();
        // After a repair, `restic check` fails anyway, so it cannot tell of a pack that goes missing.
        if let Some(dir) = self.restic.repository.dir()
            && (record.damage.is_some() || record.repaired_in.is_some())
        {
            match damage::repair(&self.restic, dir, record.damage.as_ref()) {
                Ok(()) if record.damage.is_some() => record.repaired_in = Some(run.night),
                Ok(()) => {}
                Err(error) => errors.push(error.within("cannot repair the repository:")),
            }
        }
        run.repaired_in = record.repaired_in;
        // restic refuses to prune while a snapshot lacks a blob.
        let can_prune = record.damage.is_none() && record.repaired_in.is_none();
        let mut taken = Vec::new();
        for save in &saves {
            match self.save_making_room(save, run, can_prune) {
                Ok(copy) => taken.extend(copy),
                Err(error) => {
                    errors.push(error.within(&format!("cannot save {}:", save.volume)));
                    if !self.restic.is_reachable() {
                        return CommandError::all(errors);
                    }
                }
            }
        }
        let has_leftovers = !errors.is_empty();
        // A volume that is new on this card must not come to await its own copy.
        let names = taken.iter().map(|copy| copy.volume.name.clone());
        Awaited::update(|record| record.filled.extend(names))?;
        errors.extend(self.mark(&taken).err());
        match damage::check(&self.restic, run.night, record.damage.as_ref(), record.repaired_in) {
            Ok(health) => record.update(health),
            Err(error) => errors.push(error),
        }
        write(&record)?;
        if record.damage.is_some() {
            errors.push(failure("the repository is damaged").remedy("See `sudo bramble status`"));
        }
        let result = self.confirm(facts, &record, run, &taken, carried);
        errors.extend(
            result
                .and_then(|copies| self.expire(facts, &record, run, &copies, has_leftovers))
                .err(),
        );
        CommandError::all(errors)
    }

    /// While the volume does not fit, the older half of its expendable copies expires.
    fn save_making_room<'a>(
        &self,
        save: &'a Save,
        run: Run,
        can_prune: bool,
    ) -> Result<Option<Taken<'a>>> {
        let mut expendable = &save.expendable[..];
        let mut attempt = save.clone();
        loop {
            match self.save(&attempt, run)? {
                Outcome::Taken(id, quality) => {
                    return Ok(Some(Taken { volume: &save.volume, id, quality }));
                }
                Outcome::Unmarked => return Ok(None),
                Outcome::NoSpace if can_prune => {}
                Outcome::NoSpace => return Err(self.lack_of_space()),
            }
            let (oldest, rest) = expendable.split_at(expendable.len().div_ceil(2));
            // This also frees the space that the attempt has taken, which the next volume may need.
            let is_removed = self.remove(&oldest.iter().map(String::as_str).collect(), true)?;
            if oldest.is_empty() || !is_removed {
                return Err(self.lack_of_space());
            }
            println_escaped!("{} does not fit, so its oldest copies have expired.", save.volume);
            attempt.parent.take_if(|parent| oldest.contains(parent));
            expendable = rest;
        }
    }

    /// Gives the snapshots that were `taken` the tags of their qualities.
    fn mark(&self, taken: &[Taken<'_>]) -> Result<()> {
        for (tag, wanted) in [(COMPLETE, Quality::Complete), (IN_USE, Quality::InUse)] {
            let ids = Vec::from_iter(
                taken.iter().filter(|copy| copy.quality == wanted).map(|copy| &*copy.id),
            );
            for ids in ids.chunks(MAX_MARKED_TOGETHER) {
                let trees = trees_tag(&self.restic, ids)?;
                let arguments =
                    [&["tag", "--add", tag, "--add", &trees, "--remove", INCOMPLETE], ids].concat();
                self.restic.run_locking(&arguments)?.into_output("tag")?;
            }
        }
        Ok(())
    }

    /// Records and returns the copies that the repository now lists. Fails unless a restore would
    /// take those that were `taken`.
    fn confirm(
        &self,
        facts: &NightFacts,
        record: &JobRecord,
        run: Run,
        taken: &[Taken<'_>],
        carried: Option<String>,
    ) -> Result<Vec<SavedCopy>> {
        let Job { restic, volumes, .. } = self;
        let copies = catalog::read(restic, volumes, &facts.claimed)?.copies;
        // A restore may have filled a volume during this run.
        let mut known = facts.known();
        known.extend(list(volumes, &facts.claimed)?);
        Saved::record(
            &copies,
            &known,
            volumes,
            &restic.repository,
            record.damage.is_some(),
            carried,
        )?;
        folder::remove(VOLUMES_RUNNING)?;
        // `restic tag` succeeds even if it cannot write a snapshot.
        for Taken { volume, quality, .. } in taken {
            let newest = selection::newest(&selection::fitting(&copies, volume, volumes));
            if newest.is_none_or(|copy| copy.run != run || copy.quality != *quality) {
                return Err(failure(format!(
                    "restic has saved {volume}, but does not list that copy as whole"
                )));
            }
        }
        println_lossy!("Saved {}.", counted(taken.len(), "volume"));
        Ok(copies)
    }

    fn expire(
        &self,
        facts: &NightFacts,
        record: &JobRecord,
        run: Run,
        copies: &[SavedCopy],
        has_leftovers: bool,
    ) -> Result<()> {
        let awaited = Awaited::read();
        let is_awaited = |name: &str| Awaited::includes(awaited.as_ref(), name);
        let expired =
            retention::expired(copies, run.night, &facts.known(), &self.volumes, &is_awaited);
        // After damage, an old copy may be the only intact one.
        if record.damage.is_some() || expired.is_empty() && !has_leftovers {
            return Ok(());
        }
        self.remove(&expired, record.repaired_in.is_none()).map(drop)
    }

    /// Removes the `expired` snapshots and, if it `prunes`, the data that no snapshot uses. Returns
    /// `false` if it leaves that for another night, because another board uses the repository.
    fn remove(&self, expired: &BTreeSet<&str>, prunes: bool) -> Result<bool> {
        let forget = Vec::from_iter(["forget"].into_iter().chain(expired.iter().copied()));
        if !expired.is_empty() && !self.run_unless_locked(&forget)? {
            return Ok(false);
        }
        if !prunes {
            return Ok(true);
        }
        // restic writes the data that it repacks before it removes any.
        let spare = self.free_bytes().map(|bytes| bytes.saturating_sub(self.reserve));
        let limit = spare.map(|bytes| format!("--max-repack-size={}", bytes / 2));
        let partial = self.restic.repository.access(|| self.partial_packs());
        if !self
            .run_unless_locked(&Vec::from_iter(["prune"].into_iter().chain(limit.as_deref())))?
        {
            return Ok(false);
        }
        // restic has had the only lock since they were listed, so their writers have ended.
        self.restic.repository.access(|| partial.iter().try_for_each(folder::remove))?;
        Ok(true)
    }

    /// Runs a command that needs the only lock. Returns `false` if another process has one.
    fn run_unless_locked(&self, arguments: &[&str]) -> Result<bool> {
        if self.restic.run(arguments).is_ok() {
            return Ok(true);
        }
        if self.restic.is_locked()? {
            println_lossy!(
                "Another process uses the repository, so old copies expire on another night."
            );
            return Ok(false);
        }
        // The lock may have been a stale one, or may have just ended.
        self.restic.run(arguments).map(|_| true)
    }

    /// The half-written packs, which `prune` overlooks.
    fn partial_packs(&self) -> Vec<PathBuf> {
        let Some(dir) = self.restic.repository.dir() else { return Vec::new() };
        let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
        let is_partial = |file: &fs::DirEntry| {
            let name = file.file_name();
            name.to_str().and_then(|name| name.find("-tmp-")) == Some(ID_DIGITS)
        };
        let files = entries(dir.join("data")).flat_map(|shard| entries(shard.path()));
        files.filter(is_partial).map(|file| file.path()).collect()
    }

    /// The free bytes on the disk of a local repository.
    fn free_bytes(&self) -> Option<u64> {
        free_bytes(&folder::existing_part(self.restic.repository.dir()?)).ok()
    }

    fn is_full(&self) -> bool {
        self.free_bytes().is_some_and(|bytes| bytes <= self.reserve)
    }
}

/// The bytes that the job leaves free on the disk of a local `repository`.
fn reserve(repository: &Repository, service: &Service) -> u64 {
    let Some(dir) = repository.dir() else { return 0 };
    let own = repository.access(|| Placement::of(dir));
    let backups = service.variable("ETCD_BACKUP_DIR").map(Path::new);
    let mut places =
        backups.into_iter().chain([&*service.config.data_dir]).filter_map(Placement::of);
    let bytes = if own.is_some_and(|own| places.any(|place| place.shares_file_system(&own))) {
        let status = service.local_status();
        RESERVED_BYTES + 2 * status.map_or(0, |status| status.db_size_in_use.unsigned_abs())
    } else {
        RESERVED_BYTES.min(disk_bytes(dir) / 100 * MAX_RESERVED_PERCENT)
    };
    bytes + eviction_threshold(dir)
}
