//! The boot marker: a small file that tells a clean shutdown or a killed process from a power cut.
//!
//! A process records the machine's boot id before it writes to the WAL, and a clean shutdown after
//! its last write. A marker with another boot id therefore means that the machine went down while
//! the WAL was in use.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::data_dir::DataDir;
use crate::error::{Fault, IoContext as _, is_no_space};
use crate::host::{Disk, crc32c};

use super::segment::u32_at;

/// The last byte is the format version.
const MAGIC: [u8; 8] = *b"BRMBLBT1";
const CRC_AT: usize = 28;
const LEN: usize = CRC_AT + 4;

/// How the last process that used the WAL ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LastExit {
    /// It interrupted no disk write: it shut down, or was killed while the machine kept running.
    /// Also the verdict if there is no marker, as after a restore or an older release.
    Harmless,
    /// The machine went down while it ran.
    PowerCut,
    /// The machine went down while it ran, and it did not trust the disk to honour syncs.
    UntrustedPowerCut,
    /// It found that the end of the WAL may be lost, and did not finish its recovery.
    Recovering,
}

/// The process state that a boot marker records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The process has shut down cleanly.
    Stopped = 1,
    /// The process may be writing to the WAL.
    Running = 2,
    /// The end of the WAL may be lost, and the WAL does not record the consequences yet.
    Recovering = 3,
    /// Stored in place of `Running` if the disk is not trusted to honour syncs.
    RunningUntrusted = 4,
}

/// A member's boot marker.
pub(crate) struct BootMarker {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    no_fsync: bool,
    /// Whether the disk is trusted to honour syncs.
    trusts_syncs: bool,
    /// The last phase that this process recorded.
    recorded: Option<Phase>,
}

impl LastExit {
    /// Reads the marker in `dir`, for a reader that does not know the server's flags. A corrupt
    /// marker counts as the worst kind of power cut, because a power cut can destroy it.
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Result<LastExit, Fault> {
        LastExit::read_or(disk, dir, LastExit::UntrustedPowerCut)
    }

    fn read_or(disk: &dyn Disk, dir: &Path, if_corrupt: LastExit) -> Result<LastExit, Fault> {
        let path = DataDir::of_member(dir).boot_marker();
        let file = match disk.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(LastExit::Harmless),
            opened => opened.at("open", &path)?,
        };
        if file.len().is_ok_and(|len| len == 0) {
            return Ok(LastExit::Harmless);
        }
        let mut bytes = [0; LEN];
        if file.read_at(&mut bytes, 0).is_err()
            || u32_at(&bytes, CRC_AT) != crc32c::crc32c(&bytes[..CRC_AT])
        {
            return Ok(if_corrupt);
        }
        let is_running = |id| {
            [Phase::Running, Phase::RunningUntrusted]
                .into_iter()
                .any(|phase| bytes == encode(phase, id))
        };
        let same_boot = disk.boot_id().is_some_and(is_running);
        Ok(match bytes {
            _ if same_boot || bytes == encode(Phase::Stopped, 0) => LastExit::Harmless,
            _ if bytes == encode(Phase::Recovering, 0) => LastExit::Recovering,
            _ if u32_at(&bytes, MAGIC.len()) == Phase::RunningUntrusted as u32 => {
                LastExit::UntrustedPowerCut
            }
            _ => LastExit::PowerCut,
        })
    }
}

impl BootMarker {
    /// The marker in `dir`, which need not exist yet.
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: &Path, no_fsync: bool) -> BootMarker {
        BootMarker { disk, dir: dir.to_path_buf(), no_fsync, trusts_syncs: true, recorded: None }
    }

    /// Without that trust, a power cut makes the end of the WAL suspect in every format.
    pub(crate) fn trusting_syncs(self, trusts_syncs: bool) -> BootMarker {
        BootMarker { trusts_syncs, ..self }
    }

    /// Reads what the previous process recorded.
    pub(super) fn last_exit(&self) -> Result<LastExit, Fault> {
        let if_corrupt =
            if self.trusts_syncs { LastExit::PowerCut } else { LastExit::UntrustedPowerCut };
        LastExit::read_or(&*self.disk, &self.dir, if_corrupt)
    }

    /// Durably records `phase`. A full disk is not an error, because only a running member can free
    /// space.
    pub(super) fn record(&mut self, phase: Phase) -> Result<(), Fault> {
        if self.recorded == Some(phase) {
            return Ok(());
        }
        let path = DataDir::of_member(&self.dir).boot_marker();
        match self.write(&path, phase) {
            Ok(()) => self.recorded = Some(phase),
            Err(error) if is_no_space(&error) => {
                log::warn!(path:% = path.display(); "cannot write the boot marker: the disk is full");
                if phase != Phase::Stopped {
                    // Best effort: a one-byte marker is corrupt, and so does not claim a clean
                    // shutdown.
                    let _ = self
                        .disk
                        .open(&path)
                        .and_then(|file| file.set_len(file.len()?.min(1)).and(file.sync_data()));
                }
            }
            Err(error) => return Err(Fault::io("write", &path, &error)),
        }
        Ok(())
    }

    /// Records [`Phase::Running`] if the disk was too full for that at startup. Until this
    /// succeeds, the marker cannot tell a power cut from a kill.
    pub(super) fn retry_running(&mut self) -> Result<(), Fault> {
        if self.recorded == Some(Phase::Running) {
            return Ok(());
        }
        let path = DataDir::of_member(&self.dir).boot_marker();
        match self.write(&path, Phase::Running) {
            Ok(()) => self.recorded = Some(Phase::Running),
            Err(error) if is_no_space(&error) => {}
            Err(error) => return Err(Fault::io("write", &path, &error)),
        }
        Ok(())
    }

    fn write(&self, path: &Path, phase: Phase) -> io::Result<()> {
        let file = match self.disk.open(path) {
            // The directory may have been emptied, and must stay so. No marker means the same as
            // this phase.
            Err(error) if error.kind() == io::ErrorKind::NotFound && phase == Phase::Stopped => {
                return Ok(());
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.disk.create_dir(&self.dir)?;
                self.disk.create(path)?
            }
            opened => opened?,
        };
        let boot_id = if phase == Phase::Running { self.disk.boot_id().unwrap_or(0) } else { 0 };
        let phase = if phase == Phase::Running && !self.trusts_syncs {
            Phase::RunningUntrusted
        } else {
            phase
        };
        file.write_at(&encode(phase, boot_id), 0)?;
        if self.no_fsync {
            return Ok(());
        }
        file.sync_data()?;
        // The process that created the file may have been killed before it synced the name.
        if self.recorded.is_none() { self.disk.sync_dir(&self.dir) } else { Ok(()) }
    }
}

fn encode(phase: Phase, boot_id: u128) -> [u8; LEN] {
    let mut bytes = [0; LEN];
    bytes[..8].copy_from_slice(&MAGIC);
    bytes[8..12].copy_from_slice(&(phase as u32).to_le_bytes());
    bytes[12..CRC_AT].copy_from_slice(&boot_id.to_le_bytes());
    let crc = crc32c::crc32c(&bytes[..CRC_AT]);
    bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
    bytes
}
