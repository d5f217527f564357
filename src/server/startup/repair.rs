//! Repairs a member at startup: from its own files if that loses nothing, and otherwise from its peers.
//!
//! A member that finds corruption while it runs, and cannot rewrite the data from memory, exits and is repaired here.

use super::bootstrap::{Discovery, FindMembers, FirstStart, Origin};
use super::replace::{ReplacementIo, Replacer, peer_urls};
use crate::config::{Config, OnCorruption};
use crate::data_dir::DataDir;
use crate::error::Fault;
use crate::host::Host;
use crate::server::offline::repair_checkpoint;
use crate::server::progress;
use crate::server::repair_log::{RepairLog, Stage};
use crate::server::storage::damaged::DamagedFiles;
use crate::server::storage::{WAL_NUMBERS, wal_dir};
use crate::transport::TransportContext;
use crate::wal::{Identity, Wal};

/// A starting member's access to the other members.
#[derive(Clone, Copy)]
pub(crate) struct ClusterAccess<'a> {
    pub discovery: Discovery<'a>,
    /// Present if the `--discovery-*` flags replace `--initial-cluster`.
    pub find_members: Option<FindMembers<'a>>,
    /// `None` if the member has no transport, and so cannot be repaired from its peers.
    pub replacement: Option<&'a dyn ReplacementIo>,
    /// `None` if the member has no transport, and so cannot look for a [rival](super::guard).
    pub transport: Option<&'a TransportContext>,
}

impl<'a> From<Discovery<'a>> for ClusterAccess<'a> {
    fn from(discovery: Discovery<'a>) -> ClusterAccess<'a> {
        ClusterAccess { discovery, replacement: None, transport: None, find_members: None }
    }
}

/// The repair of a member whose data directory is locked.
pub(super) struct Repair<'a> {
    pub config: &'a Config,
    pub on_corruption: OnCorruption,
    pub host: &'a Host,
    pub dirs: &'a DataDir,
    pub log: &'a RepairLog,
    pub cluster: ClusterAccess<'a>,
}

impl Repair<'_> {
    /// Opens the member's files with `load`, and repairs them first if necessary.
    ///
    /// # Errors
    /// A fault of `load` that is not corruption, or corruption that cannot be repaired now.
    pub fn load<T>(&self, first: &FirstStart<'_>, load: impl Fn(&FirstStart<'_>) -> Result<T, Fault>) -> Result<T, Fault> {
        let fault = match self.unfinished_replacement() {
            Some(fault) => fault,
            None => match self.load_locally(first, &load) {
                Err(fault) if fault.is_corruption() => fault,
                loaded => return loaded,
            },
        };
        let Some(io) = self.replacement_io() else { return Err(fault) };
        let Repair { config, host, log, .. } = *self;
        let damaged = DamagedFiles::of(host, self.dirs);
        progress::report("repairing: asking the leader to replace this member");
        Replacer { config, host, log, damaged, discovery: self.cluster.discovery, io }.run(fault.cause())?;
        self.load_once(first, &load)
    }

    /// Closes the open incident after [`Repair::load`] has succeeded. `skipped` is the corruption that the recovery of the WAL
    /// passed over. Returns whether the device should be read now, because startup may have seen only the page cache.
    pub fn finish(&self, skipped: Option<&str>) -> bool {
        let mut record = self.log.record();
        if record.stage().is_some() {
            return false;
        }
        let is_unexplained = record.unrepaired().is_some();
        if let Some(cause) = skipped {
            record.on_detected(cause, self.host.clock.unix_time());
            record.on_repaired("skipped WAL entries that the checkpoint covers");
        }
        record.on_repaired("the files passed verification at the next start");
        is_unexplained
    }

    /// The means to replace this member, if it has peers and the flags allow it.
    fn replacement_io(&self) -> Option<&dyn ReplacementIo> {
        let is_allowed = self.on_corruption == OnCorruption::Repair && !self.config.force_new_cluster;
        self.cluster.replacement.filter(|_| is_allowed && !peer_urls(self.config, self.log).is_empty())
    }

    /// The corruption for which an earlier process left this member to be replaced, whatever the state of its files.
    fn unfinished_replacement(&self) -> Option<Fault> {
        self.replacement_io()?;
        let record = self.log.record();
        let cause = record.incidents.last().map_or("this member's data is corrupt", |incident| &incident.cause);
        (record.is_diverged || record.stage() == Some(Stage::Requested)).then(|| Fault::corrupt(cause))
    }

    /// Loads the files, after a repair of the checkpoint if one is needed and loses nothing.
    fn load_locally<T>(&self, first: &FirstStart<'_>, load: &impl Fn(&FirstStart<'_>) -> Result<T, Fault>) -> Result<T, Fault> {
        let fault = match self.load_once(first, load) {
            Err(fault) if fault.is_corruption() => fault,
            loaded => return loaded,
        };
        self.log.record().on_detected(fault.cause(), self.host.clock.unix_time());
        self.log.save_or_warn();
        if self.on_corruption == OnCorruption::Stop {
            return Err(fault);
        }
        progress::report("repairing: rebuilding the checkpoint from this member's files");
        let repaired = repair_checkpoint(self.host, &self.dirs.member, &self.dirs.wal, self.config.unsafe_no_fsync)?;
        let repair = repaired.ok_or(fault)?;
        let loaded = self.load_once(first, load)?;
        self.log.record().on_repaired(&repair);
        Ok(loaded)
    }

    fn load_once<T>(&self, first: &FirstStart<'_>, load: &impl Fn(&FirstStart<'_>) -> Result<T, Fault>) -> Result<T, Fault> {
        let record = self.log.record().clone();
        let stage = record.stage();
        let may_have_promised = stage != Some(Stage::SetAside) && (stage.is_some() || self.replacement_io().is_some());
        if may_have_promised && record.member_id != 0 && !self.has_wal()? {
            let dir = self.dirs.wal.display();
            return Err(Fault::corrupt(format!("{dir} holds no WAL, although this member has run (is --wal-dir right?)")));
        }
        if matches!(stage, None | Some(Stage::Requested)) {
            let loaded = load(first)?;
            first.joined_as().inspect(|identity| self.record_join(*identity));
            // The operator has overruled a replacement, if one was due.
            let mut record = self.log.record();
            record.replacement = None;
            record.is_diverged = false;
            return Ok(loaded);
        }
        let origin = Origin { identity: record.identity(), members: Vec::new(), may_have_voted: false };
        let loaded = load(&FirstStart::with_origin(self.config, origin))?;
        // Once the new id may have voted, a missing WAL must count as corruption.
        self.log.record().set_stage(Stage::CatchingUp);
        self.log.save()?;
        Ok(loaded)
    }

    /// Records a member that has just joined. It may vote and acknowledge entries long before its log names the members.
    fn record_join(&self, identity: Identity) {
        let urls = peer_urls(self.config, self.log);
        let mut record = self.log.record();
        record.cluster_id = identity.cluster_id;
        record.member_id = identity.member_id;
        record.peer_urls = urls;
        drop(record);
        self.log.save_or_warn();
    }

    fn has_wal(&self) -> Result<bool, Fault> {
        let exists = |number| Wal::exists(self.host, &wal_dir(&self.dirs.wal, number));
        WAL_NUMBERS.into_iter().try_fold(false, |found, number| Ok(found || exists(number)?))
    }
}
