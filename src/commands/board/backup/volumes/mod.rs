//! The job of `bramble-volumes.service`: has restic back the local volumes up.
//!
//! ```text
//! setup.rs     the part of `backup DIR` that turns the job on
//! password.rs  creates the repository and its password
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
//! - It leaves out the repository, the store and Bramble's backups if those are in a volume. On a
//!   disk of the store or its backups, it stops restic when only 128 MiB and twice the store's size
//!   are free, and removes what restic has written.

mod damage;
mod password;
mod plan;
mod save;
pub mod setup;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::backup::Placement;
use bramble_core::error::Fault;
use bramble_core::host::{Disk as _, OsDisk, free_bytes, system_time};
use bramble_core::plural::counted;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value;

use crate::board::machine::paths::{VOLUMES_JOB, VOLUMES_STATE};
use crate::board::machine::{access, folder};
use crate::board::model::k3s::{Installation, Role};
use crate::board::model::remote::probe;
use crate::board::model::service::Service;
use crate::board::model::volumes::awaited::Awaited;
use crate::board::model::volumes::copies::{COMPLETE, Catalog, IN_USE, INCOMPLETE, Quality, Run};
use crate::board::model::volumes::coverage::Saved;
use crate::board::model::volumes::repository::Repository;
use crate::board::model::volumes::restic::{self, Restic};
use crate::board::model::volumes::{VolumeSet, Volumes, claims, retention};
use crate::board::report;
use crate::terminal::{CommandError, Result, failure};
use plan::{JobRecord, NightFacts, NightPlan};

/// The bytes that restic leaves free on a disk of the store or its backups, beyond twice the store.
const RESERVED_BYTES: u64 = 128 << 20;
/// The length of a pack's name, which is a SHA-256 hash in hexadecimal.
const ID_DIGITS: usize = 64;

/// One run.
struct Job {
    restic: Restic,
    volumes: Volumes,
    /// The bytes to leave free on the repository's disk, if the store needs that disk too.
    reserve: Option<u64>,
}

/// Creates the repository and its password if they are missing, and runs the job.
pub fn back_up_volumes() -> Result<()> {
    access::check_is_root("only root can read the volumes")?;
    folder::create_dir(VOLUMES_STATE, 0o755)?;
    let _lock = folder::lock(Path::new(VOLUMES_STATE))?;
    writers::thaw();
    let service = Service::inspect()?;
    let k3s = Installation::read()?;
    let mut volumes = Volumes::of(&k3s, &service)?;
    volumes.check_is_mounted("")?;
    let claims = claims::read(&service).inspect_err(|why| {
        println_escaped!("Cannot read the store's volumes, so the last run's names apply: {why}.");
    });
    let readable =
        claims::check_are_readable(claims.as_deref().unwrap_or_default()).map_err(|why| {
            failure(format!("{why}, so a volume outside {} may be unsaved", volumes.dir.display()))
        });
    let claimed = claims.ok().map(|claims| volumes.claimed(&claims));
    let is_idle = list(&volumes, claimed.as_ref().unwrap_or(&VolumeSet::new()))?.is_empty();
    if is_idle && (k3s.role == Role::Absent || !restic::is_installed()) {
        println_escaped!("{} has no volumes to back up.", volumes.dir.display());
        return readable;
    }
    let restic = Restic::new(Repository::of(&service)?)?;
    volumes.excluded.extend(restic.repository.dir().map(Path::to_owned));
    let catalog = password::open(&restic, &service, &|| {
        Catalog::read(&restic, &volumes, claimed.as_ref().unwrap_or(&VolumeSet::new()))
    })?;
    let job = Job { reserve: reserve(&restic.repository, &service), restic, volumes };
    let facts = job.gather(catalog, claimed, readable.is_ok(), &service);
    let result = facts.and_then(|facts| job.run(&facts));
    report::publish();
    CommandError::all(result.err().into_iter().chain(readable.err()).collect())
}

fn list(volumes: &Volumes, claimed: &VolumeSet) -> Result<VolumeSet> {
    Ok(volumes.present(claimed).map_err(|error| Fault::io("list", &volumes.dir, &error))?)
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
            claimed = plan::last_claimed(&catalog.copies).into_iter().chain(claimed).collect();
        }
        let page = probe::status_pages(&[service.local_target()], &service.tls).pop().flatten();
        let page: Option<Value> = page.and_then(|page| serde_json::from_slice(&page).ok());
        let history = page.as_ref().map(|page| &page["history"]);
        let record =
            folder::read(VOLUMES_JOB).ok().and_then(|text| serde_json::from_str(&text).ok());
        let now = Timestamp::try_from(system_time()).unwrap_or_default();
        Ok(NightFacts {
            present: list(&self.volumes, &claimed)?,
            claimed,
            knows_claims,
            awaited: Awaited::read(),
            copies: catalog.copies,
            today: TimeZone::system().to_datetime(now).date(),
            last: record.unwrap_or_default(),
            repository: self.restic.repository.identity(),
            boot: OsDisk.boot_id().map(|id| format!("{id:x}")),
            power_cuts: history.map(|all| format!("{} {}", all["powerCuts"], all["lastPowerCut"])),
        })
    }

    fn run(&self, facts: &NightFacts) -> Result<()> {
        let NightPlan { mut run, saves, mut record } = plan::decide(facts);
        let write = |record: &JobRecord| {
            folder::write_private(VOLUMES_JOB, &bramble_core::json::to_string(record))
        };
        write(&record)?;
        let mut errors = Vec::new();
        if let Some(damage) = &record.damage {
            match damage::repair(&self.restic, damage) {
                Ok(()) => record.repaired_in = Some(run.night),
                Err(error) => errors.push(error.within("cannot repair the repository:")),
            }
        }
        run.repaired_in = record.repaired_in;
        let mut taken = Vec::new();
        for save in &saves {
            match self.save(save, run) {
                Ok(copy) => {
                    taken.extend(copy.map(|(id, quality)| (&*save.volume.name, id, quality)))
                }
                Err(error) => {
                    errors.push(error.within(&format!("cannot save {}:", save.volume)));
                    if !self.restic.is_reachable() {
                        return CommandError::all(errors);
                    }
                    // The next volume needs the space that this one has taken in vain.
                    if self.spare_bytes() == Some(0) && record.damage.is_none() {
                        errors.extend(
                            self.remove(&BTreeSet::new(), record.repaired_in.is_none()).err(),
                        );
                    }
                }
            }
        }
        let has_leftovers = !errors.is_empty();
        // A volume that is new on this card must not come to await its own copy.
        Awaited::update(|record| record.filled.extend(taken.iter().map(|copy| copy.0.to_owned())))?;
        errors.extend(self.mark(&taken).err());
        match damage::check(&self.restic, run.night, record.damage.as_ref(), record.repaired_in) {
            Ok(health) => record.update(health),
            Err(error) => errors.push(error),
        }
        write(&record)?;
        if record.damage.is_some() {
            errors.push(
                failure("the repository is damaged")
                    .remedy("Check its disk. The next run saves the files again"),
            );
        }
        errors.extend(self.finish(facts, &record, run, &taken, has_leftovers).err());
        CommandError::all(errors)
    }

    /// Gives the snapshots that were `taken` the tags of their qualities.
    fn mark(&self, taken: &[(&str, String, Quality)]) -> Result<()> {
        for (tag, wanted) in [(COMPLETE, Quality::Complete), (IN_USE, Quality::InUse)] {
            let mut arguments = vec!["tag", "--add", tag, "--remove", INCOMPLETE];
            let ids =
                Vec::from_iter(taken.iter().filter(|copy| copy.2 == wanted).map(|copy| &*copy.1));
            if !ids.is_empty() {
                arguments.extend(ids);
                self.restic.despite_locks(&|| self.restic.run(&arguments))?;
            }
        }
        Ok(())
    }

    /// Records what the repository now lists, and removes the expired copies.
    fn finish(
        &self,
        facts: &NightFacts,
        record: &JobRecord,
        run: Run,
        taken: &[(&str, String, Quality)],
        has_leftovers: bool,
    ) -> Result<()> {
        let copies = Catalog::read(&self.restic, &self.volumes, &facts.claimed)?.copies;
        let mut newest = BTreeMap::new();
        for copy in copies.iter().rev().filter(|copy| copy.is_whole()) {
            newest.insert(&*copy.volume.name, copy);
        }
        // A restore may have filled a volume during this run.
        let awaited = Awaited::read();
        let has_own_files = |name: &str| awaited.as_ref().is_none_or(|all| all.has_own_files(name));
        let has_returned = |name: &str| facts.is_awaited(name) && self.volumes.has_files(name);
        newest.retain(|name, _| (facts.has(name) || has_returned(name)) && has_own_files(name));
        Saved::record(&newest, record.damage.is_some(), &self.volumes, &self.restic.repository)?;
        // `restic tag` succeeds even if it cannot write a snapshot.
        let is_listed = |name| newest.get(name).is_some_and(|copy| copy.run == run);
        if let Some((name, ..)) = taken.iter().find(|copy| !is_listed(copy.0)) {
            return Err(failure(format!(
                "restic has saved {name}, but does not list that copy as whole"
            )));
        }
        println_lossy!("Saved {}.", counted(taken.len(), "volume"));
        // An old copy may be the only intact one.
        if record.damage.is_some() {
            return Ok(());
        }
        let expired =
            retention::expired(&copies, run.night, &|name| facts.has(name) || !facts.knows_claims);
        if expired.is_empty() && !has_leftovers {
            return Ok(());
        }
        // restic refuses to prune while a snapshot lacks a blob.
        self.remove(&expired, record.repaired_in.is_none())
    }

    /// Removes the `expired` snapshots and, if it `prunes`, the data that no snapshot uses. It leaves
    /// that for another night while another board uses the repository.
    fn remove(&self, expired: &BTreeSet<&str>, prunes: bool) -> Result<()> {
        // restic writes the data that it repacks before it removes any.
        let limit = self.spare_bytes().map(|bytes| format!("--max-repack-size={}", bytes / 2));
        let mut arguments = match (expired.is_empty(), prunes) {
            (true, false) => return Ok(()),
            (true, true) => vec!["prune"],
            (false, false) => vec!["forget"],
            (false, true) => vec!["forget", "--prune"],
        };
        arguments.extend(limit.as_deref().iter().chain(expired));
        let partial = self.restic.repository.access(|| self.partial_packs());
        if self.restic.run(&arguments).is_err() {
            if self.restic.is_locked()? {
                println_lossy!(
                    "Another process uses the repository, so old copies expire on another night."
                );
                return Ok(());
            }
            self.restic.run(&arguments)?;
        }
        // restic has had the only lock since they were listed, so their writers have ended.
        self.restic.repository.access(|| partial.iter().try_for_each(folder::remove))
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

    /// The free bytes beyond the reserve, if there is one.
    fn spare_bytes(&self) -> Option<u64> {
        let reserve = self.reserve?;
        Some(
            free_bytes(&folder::existing_part(self.restic.repository.dir()?))
                .ok()?
                .saturating_sub(reserve),
        )
    }
}

fn reserve(repository: &Repository, service: &Service) -> Option<u64> {
    let own = repository.access(|| Placement::of(repository.dir()?))?;
    let backups = service.variable("ETCD_BACKUP_DIR").map(Path::new);
    let mut places =
        backups.into_iter().chain([&*service.config.data_dir]).filter_map(Placement::of);
    let store_bytes =
        service.local_status().map_or(0, |status| status.db_size_in_use.unsigned_abs());
    places.any(|place| place.shares_file_system(&own)).then_some(RESERVED_BYTES + 2 * store_bytes)
}
