//! Gives the file system of the service's WAL the mount option that reduces flash wear on this
//! kernel.
//!
//! Each option has its own unit, so that the owner consents to each separately. A unit does nothing
//! where its option is useless.

use std::path::{Path, PathBuf};
use std::process::Command;

use bramble_core::data_dir::DataDir;
use bramble_core::host::{Ext4Options, MountOption};

use super::unit::systemctl;
use super::{Service, Unit};
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::DEFAULT_DATA_DIR;
use crate::board::machine::program;
use crate::terminal::{Result, failure};

/// Where `systemctl mask` links a unit to `/dev/null`, without and with `--runtime`.
const MASK_DIRS: [&str; 2] = ["/etc/systemd/system", "/run/systemd/system"];

/// The option that would help a WAL in the existing directory `dir`, unless the owner has declined
/// it.
pub fn helpful_option(dir: &Path) -> Option<MountOption> {
    let option = MountOption::for_this_kernel();
    (Ext4Options::of(dir)?.suits(option) && !is_declined(option)).then_some(option)
}

/// Whether the owner has masked the option's unit. A mask of `bramble-lazytime` means that no
/// command may remount.
pub fn is_declined(option: MountOption) -> bool {
    is_masked(option) || is_masked(MountOption::Lazytime)
}

fn is_masked(option: MountOption) -> bool {
    let link = |dir| Path::new(dir).join(format!("{}.service", option.unit()));
    MASK_DIRS
        .into_iter()
        .any(|dir| link(dir).read_link().is_ok_and(|target| target == Path::new("/dev/null")))
}

/// The sentence of a plan after which a disk has `commit=30`.
pub fn long_commit_notice() -> String {
    let option = MountOption::LongCommit;
    format!("With the mount option {option}, {}.", option.cost())
}

impl Service {
    /// Gives the store's present disk `lazytime`, if the owner has chosen that. systemd logs a
    /// failure. The unit of `commit=30` needs no such step, because it runs after each start of the
    /// service.
    pub fn renew_lazytime(&self) {
        let option = MountOption::Lazytime;
        let unit = option.unit();
        // The unit stays active until the next boot, even if nothing wants it any more.
        if self.wants(option) || systemctl(&format!("is-enabled {unit}")).is_ok() {
            _ = systemctl(&format!("try-restart {unit}"));
        }
    }

    /// Whether the service's next start would give `commit=30` to a WAL in `dir`.
    pub fn would_lengthen_commits(&self, dir: &Path) -> bool {
        let option = MountOption::LongCommit;
        self.wants(option)
            && !is_masked(option)
            && MountOption::for_this_kernel() == option
            && Ext4Options::of(dir).is_some_and(|ext4| ext4.lacks(option))
    }

    /// Whether starting the service also starts the option's unit.
    fn wants(&self, option: MountOption) -> bool {
        let mut units = self.found.property("Wants").split(' ');
        units.any(|unit| unit.strip_suffix(".service") == Some(option.unit()))
    }

    /// Waits until the running service has the `commit=30` of its tuning. Fails if the remount
    /// does.
    pub fn await_long_commit(&self) -> Result<()> {
        let option = MountOption::LongCommit;
        if !self.tuning.long_commit || is_masked(option) {
            return Ok(());
        }
        let unit = option.unit();
        systemctl(&format!("start {unit}")).map(drop).map_err(|_| {
            failure(format!("the store's disk lacks the mount option {option}, because {unit}.service has failed")).remedy(
                format!("Remove the cause that `sudo systemctl status {unit}` shows, and run `sudo systemctl start {unit}`"),
            )
        })
    }
}

/// The work of the option's unit. Success means that the file system has the option, or has no use
/// for it. Returns the line for the unit's log, unless the option was already there.
pub fn apply(option: MountOption) -> Result<Option<String>> {
    if MountOption::for_this_kernel() != option {
        return Ok(Some(format!(
            "{option} is not the option that helps on this kernel: nothing to do"
        )));
    }
    let dir = wal_dir(option)?;
    let Some(ext4) = Ext4Options::of(&dir) else {
        return Ok(Some(format!("{} is not on ext4: nothing to do", dir.display())));
    };
    if !ext4.lacks(option) {
        return Ok(None);
    }
    let mounts = Mounts::current()?;
    let point = mounts.holding(&dir).map_or(Path::new("/"), |mount| &mount.point);
    remount(point, option)?;
    if Ext4Options::of(&dir).is_none_or(|ext4| ext4.lacks(option)) {
        return Err(failure(format!("{} still lacks {option} after a remount", point.display()))
            .hint("see `sudo dmesg`"));
    }
    Ok(Some(format!("Remounted {} with {option}", point.display())))
}

/// The resolved directory of the WAL, or the data directory before the first start.
fn wal_dir(option: MountOption) -> Result<PathBuf> {
    let unit = Unit::query()?;
    // A guess could delay the commits on a disk that the owner has not meant.
    if option == MountOption::LongCommit
        && (unit.has_flags() || unit.variable("ETCD_CONFIG_FILE")?.is_some())
    {
        return Err(failure("cannot find the WAL, because bramble.service has flags in ExecStart or a configuration file")
            .hint(format!("add {option} to its disk's options in /etc/fstab")));
    }
    let data_dir =
        PathBuf::from(unit.variable("ETCD_DATA_DIR")?.unwrap_or(DEFAULT_DATA_DIR.into()));
    let inner = DataDir::at(&data_dir).wal;
    let dir = unit
        .variable("ETCD_WAL_DIR")?
        .map_or(if inner.exists() { inner } else { data_dir }, PathBuf::from);
    dir.canonicalize().map_err(|error| {
        failure(format!("cannot find {}: {error}", dir.display()))
            .hint("start bramble.service first")
    })
}

/// Keeps the other options as they are now, and not as `/etc/fstab` has them, so a file system that
/// errors have made read-only stays so.
fn remount(point: &Path, option: MountOption) -> Result<()> {
    let mut mount = Command::new("mount");
    mount.args(["--options-source=mtab", "--options-source-force", "-o"]);
    let failed = format!("cannot remount {} with {option}:", point.display());
    program::output(mount.arg(format!("remount,{option}")).arg(point))
        .map(drop)
        .map_err(|error| error.within(&failed))
}
