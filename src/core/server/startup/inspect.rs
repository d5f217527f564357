//! Reads and verifies the checkpoint and the WAL, and classifies their condition. It changes no
//! stored data.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use super::context::Startup;
use super::own_log::OwnLog;
use super::plan::Files;
use super::recovery::{boot_marker, is_sole_voter};
use crate::backend::{self, Backend};
use crate::config::OnCorruption;
use crate::data_dir::{DataDir, Marker};
use crate::error::{Fault, FaultKind, Remedy};
use crate::host::Host;
use crate::raft::Index;
use crate::server::offline::reached_index;
use crate::server::progress;
use crate::server::repair_log::Stage;
use crate::server::state::LoadedState;
use crate::server::storage::checkpoint::Stored;
use crate::server::storage::{self, WAL_NUMBERS, wal_dir};
use crate::wal::{Checkpointed, Recovery, Unopened, Wal};

/// The result of [`Startup::inspect`].
pub(super) struct Inspection<'a> {
    pub files: Files,
    /// Present unless the files are empty or intact.
    pub defect: Option<Fault>,
    /// Present if the files can be loaded.
    pub loaded: Option<Loaded<'a>>,
}

/// A verified checkpoint, and the WAL that continues it.
pub(super) struct Loaded<'a> {
    pub stored: Stored,
    pub state: LoadedState,
    /// `None` at the first start.
    pub wal: Option<Unopened<'a>>,
    /// The checkpoint was deleted or zeroed, and the WAL reaches back to the first entry.
    pub was_erased: bool,
}

impl<'a> Startup<'a> {
    /// # Errors
    /// A fault that says nothing about the data, such as a missing permission.
    pub fn inspect(&self) -> Result<Inspection<'a>, Fault> {
        let has_wal = storage::has_wal(self.host, &self.dirs.wal)?;
        let loaded = match self.load(has_wal) {
            Err(defect) if defect.is_corruption() => return self.classify(defect, has_wal),
            loaded => loaded?,
        };
        let Some(wal) = &loaded.wal else {
            return Ok(Inspection { files: Files::Empty, defect: None, loaded: Some(loaded) });
        };
        let defect = self.lost_promises(&loaded.stored, wal.recovery())?;
        Ok(Inspection {
            files: if defect.is_some() { Files::LostTail } else { Files::Intact },
            defect,
            loaded: Some(loaded),
        })
    }

    fn load(&self, has_wal: bool) -> Result<Loaded<'a>, Fault> {
        let has_lost_wal = !has_wal && self.has_held_data();
        let is_blank = Backend::is_blank(&self.dirs.db)?;
        // Opening a blank file would replace it.
        if has_lost_wal && is_blank {
            return Err(missing_wal(&self.dirs.wal));
        }
        progress::report("reading the checkpoint");
        let was_erased = is_blank && Backend::has_had_commit(&self.dirs.db);
        let backend = Arc::new(open_backend(self.host, self.dirs, self.db_options)?);
        let mut stored = Stored::read(&backend)?;
        let leases = std::mem::take(&mut stored.leases);
        let state =
            LoadedState::load(backend, leases, stored.tables.clone(), self.lease_config.clone())?
                .check_leases()?;
        if has_lost_wal {
            return Err(missing_wal(&self.dirs.wal));
        }
        progress::report("replaying the WAL");
        let wal = (has_wal || stored.identity.is_some())
            .then(|| self.read_wal(&stored, is_blank))
            .transpose()?;
        Ok(Loaded { stored, state, wal, was_erased })
    }

    /// A replacement starts empty on purpose.
    fn has_held_data(&self) -> bool {
        storage::has_had_wal(self.dirs) && self.repairs.record().stage() != Some(Stage::SetAside)
    }

    fn read_wal(&self, stored: &Stored, was_blank: bool) -> Result<Unopened<'a>, Fault> {
        let dir = wal_dir(&self.dirs.wal, stored.log);
        let snap = self.dirs.snap.display();
        if stored.identity.is_none() && self.dirs.has(Marker::Discarded) {
            return Err(Fault::corrupt(
                "this member has deleted its checkpoint to make room for a smaller one from a peer",
            ));
        }
        // A member that has crashed while installing its first snapshot has two WALs as well, but
        // has never had a checkpoint.
        let has_lost_checkpoint = stored.identity.is_none()
            && (was_blank
                || Backend::has_had_commit(&self.dirs.db)
                || self.repairs.record().unrepaired().is_some());
        if !Wal::exists(self.host, &dir)? || has_lost_checkpoint && OwnLog::follows_snapshot(self)?
        {
            let orphaned = format!(
                "{} holds a WAL that continues a checkpoint, but {snap} holds none: put the checkpoint back",
                dir.display()
            );
            return Err(if stored.identity.is_some() {
                missing_wal(&dir)
            } else {
                Fault::corrupt(orphaned)
            });
        }
        let checkpoint = Checkpointed {
            identity: stored.identity,
            kept: stored.kept.index,
            applied: stored.applied,
        };
        let may_repair = self.config.on_corruption == OnCorruption::Repair;
        let wal = Unopened::read(
            self.host,
            &dir,
            checkpoint,
            self.wal_layout,
            Some(&boot_marker(self)),
            may_repair,
        )?;
        let last = wal.recovery().log.last;
        if last.index < stored.applied.index {
            return Err(Fault::corrupt(format!(
                "the WAL in {} ends at {last}, but the checkpoint in {snap} covers entries up to {}: the WAL is older than the \
                 checkpoint",
                dir.display(),
                stored.applied
            )));
        }
        Ok(wal)
    }

    /// The defect of a WAL that has provably lost synced frames, if other members may rely on them.
    /// With a forgotten acknowledgement, this member could elect a leader that lacks a committed
    /// entry (Raft paper §5.4.1).
    fn lost_promises(&self, stored: &Stored, recovery: &Recovery) -> Result<Option<Fault>, Fault> {
        let log = &recovery.log;
        let is_alone = || match log.last.index {
            Index(0) => Ok(!self.config.join_existing && self.config.initial_cluster.len() == 1),
            _ => is_sole_voter(stored, &log.entries, log.hard_state.commit, log.identity),
        };
        if !recovery.has_lost_synced_frames || is_alone()? {
            return Ok(None);
        }
        Ok(Some(Fault::corrupt(format!(
            "the WAL in {} has lost synced writes after {}: this member may have forgotten a vote or an acknowledged entry",
            wal_dir(&self.dirs.wal, stored.log).display(),
            log.last
        ))))
    }

    /// Tells from the WAL what files that cannot be loaded still hold.
    fn classify(&self, defect: Fault, has_wal: bool) -> Result<Inspection<'a>, Fault> {
        let record = self.repairs.record().clone();
        let if_absent = if record.has_separate_wal || self.dirs.is_wal_separate() {
            Files::WrongDisk
        } else {
            Files::BadWal
        };
        let files = match OwnLog::read(self)? {
            None if has_wal => Files::BadWal,
            None => if_absent,
            Some(log) if record.member_id != 0 && log.identity != record.identity() => {
                Files::WrongDisk
            }
            Some(log) if log.last().index < reached_index(&self.dirs.db)?.0 => if_absent,
            Some(_) => Files::BadCheckpoint,
        };
        let defect = if files == Files::WrongDisk {
            defect.with_kind(FaultKind::MissingDisk).with_remedy(Remedy::MountDisk)
        } else {
            defect
        };
        Ok(Inspection { files, defect: Some(defect), loaded: None })
    }
}

fn missing_wal(dir: &Path) -> Fault {
    Fault::corrupt(format!(
        "{} holds no WAL, although this member has had data. Put the WAL back (is --wal-dir right?)",
        dir.display()
    ))
}

/// Opens the checkpoint. That creates a directory entry, which can fail on a full disk. A spare WAL
/// segment is then deleted, because only a running server can free more space.
fn open_backend(host: &Host, dirs: &DataDir, options: backend::Options) -> Result<Backend, Fault> {
    let opened = Backend::open(&dirs.db, options);
    let is_full = |stat: rustix::fs::StatVfs| {
        stat.f_blocks > 0 && stat.f_bavail == 0 || stat.f_files > 0 && stat.f_favail == 0
    };
    let device = |dir: &Path| fs::metadata(dir).map(|meta| meta.dev()).ok();
    let same_device = device(&dirs.snap) == device(&dirs.wal);
    if opened.is_ok() || !same_device || !rustix::fs::statvfs(&dirs.snap).is_ok_and(is_full) {
        return opened;
    }
    for number in WAL_NUMBERS {
        if Wal::remove_spare(host, &wal_dir(&dirs.wal, number))? {
            log::warn!("the disk is full: deleted a spare WAL segment in order to start");
            return Backend::open(&dirs.db, options);
        }
    }
    opened
}
