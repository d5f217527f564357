//! Chooses the ext4 mount option that reduces flash wear on the running kernel.
//!
//! Every write changes the WAL's modification time, and ext4 commits that to its journal every five
//! seconds. The package's units, the commands' plans and the status all take the remedy from here.

use std::fmt;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::Mount;
use super::device_names::{name, number};

/// The file with the running kernel's release, as `uname -r` prints it.
const KERNEL_RELEASE: &str = "/proc/sys/kernel/osrelease";

/// The commit interval of [`MountOption::LongCommit`], in seconds.
const LONG_COMMIT_INTERVAL: u32 = 30;

/// The Linux versions in which a new timestamp increments the inode's `i_version`, which ext4
/// journals in spite of `lazytime`. Linux's commit 541d4c798a59 began that, and 834e98acb748 ended
/// it.
const LAZYTIME_IS_INEFFECTIVE: Range<[u32; 3]> = [6, 6, 0]..[7, 0, 12];

/// A mount option with which timestamps cause fewer journal commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MountOption {
    /// `lazytime` keeps timestamps in memory. A power cut can lose them, but nothing else.
    Lazytime,
    /// `commit=30` delays the commits of all programs, so it needs the owner's consent.
    LongCommit,
}

impl MountOption {
    /// The option that helps on the running kernel.
    pub fn for_this_kernel() -> MountOption {
        MountOption::for_kernel(&fs::read_to_string(KERNEL_RELEASE).unwrap_or_default())
    }

    /// The option that helps on the kernel whose `uname -r` is `release`. An unknown kernel gets
    /// the one that helps on all.
    pub(crate) fn for_kernel(release: &str) -> MountOption {
        match parse_release(release) {
            Some(version) if !LAZYTIME_IS_INEFFECTIVE.contains(&version) => MountOption::Lazytime,
            _ => MountOption::LongCommit,
        }
    }

    /// The package's unit that applies the option, without `.service`.
    pub fn unit(self) -> &'static str {
        match self {
            MountOption::Lazytime => "bramble-lazytime",
            MountOption::LongCommit => "bramble-commit",
        }
    }

    /// Describes the option's risk of data loss at a power cut, as a clause for plans and the
    /// status.
    pub fn cost(self) -> &'static str {
        match self {
            MountOption::Lazytime => "a power cut can lose recent file times",
            MountOption::LongCommit => {
                "a power cut can cost other programs about 25 s more of what they have not synced, such as a freshly unpacked image"
            }
        }
    }
}

/// The option as mount(8) takes it.
impl fmt::Display for MountOption {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MountOption::Lazytime => formatter.write_str("lazytime"),
            MountOption::LongCommit => write!(formatter, "commit={LONG_COMMIT_INTERVAL}"),
        }
    }
}

/// The current options of a mounted ext4 file system.
#[derive(Clone, Copy, Debug)]
pub struct Ext4Options {
    /// In seconds. `None` if timestamps alone cause no commits: there is no journal, or every write
    /// is journaled.
    commit_interval: Option<u32>,
    has_lazytime: bool,
}

impl Ext4Options {
    /// Reads the options of the file system that holds `path`. Returns `None` unless that is ext4,
    /// and `/sys` and `/proc` show it.
    pub fn of(path: &Path) -> Option<Ext4Options> {
        let device = fs::metadata(path).ok()?.dev();
        let options =
            fs::read_to_string(format!("/proc/fs/ext4/{}/options", name(device)?)).ok()?;
        Some(Ext4Options {
            commit_interval: commit_interval(&options),
            has_lazytime: has_lazytime(device),
        })
    }

    /// Whether `option` suits this file system, which may have it already. `commit=30` must not
    /// shorten a longer interval.
    pub fn suits(self, option: MountOption) -> bool {
        option == MountOption::Lazytime
            || self.commit_interval.is_some_and(|seconds| seconds <= LONG_COMMIT_INTERVAL)
    }

    /// Whether a remount with `option` would add anything.
    pub fn lacks(self, option: MountOption) -> bool {
        match option {
            MountOption::Lazytime => !self.has_lazytime,
            MountOption::LongCommit => {
                self.commit_interval.is_some_and(|seconds| seconds < LONG_COMMIT_INTERVAL)
            }
        }
    }
}

/// Parses the start of a release such as `6.12.47+rpt-rpi-2712`. A missing third number is 0.
fn parse_release(release: &str) -> Option<[u32; 3]> {
    let version = release.split(|c: char| !c.is_ascii_digit() && c != '.').next()?;
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next().flatten().unwrap_or(0)])
}

/// Finds [`Ext4Options::commit_interval`] in ext4's options, one per line. Without a journal there
/// is no `data=` option.
fn commit_interval(options: &str) -> Option<u32> {
    let value = |name: &str| options.lines().find_map(|line| line.strip_prefix(name));
    if matches!(value("data="), Some("ordered" | "writeback")) {
        value("commit=")?.parse().ok()
    } else {
        None
    }
}

/// Whether the file system on `device` is mounted with `lazytime`, which `statvfs(3)` does not
/// report.
pub(super) fn has_lazytime(device: u64) -> bool {
    let device = number(device);
    let mount = Mount::current().into_iter().flatten().find(|mount| mount.device == device);
    mount.is_some_and(|mount| mount.options.split(',').any(|option| option == "lazytime"))
}

#[cfg(test)]
mod tests {
    use super::MountOption::{Lazytime, LongCommit};
    use super::*;

    #[test]
    fn lazytime_is_chosen_only_where_it_is_known_to_work() {
        for release in [
            "5.15.84-v8+",
            "6.1.0-rpi7-rpi-v8",
            "6.5.13",
            "7.0.12+deb14-arm64",
            "7.1-rc2",
            "7.3.11\n",
            "10.0.0",
        ] {
            assert_eq!(MountOption::for_kernel(release), Lazytime, "{release}");
        }
        for release in [
            "6.6.0",
            "6.12.47+rpt-rpi-2712",
            "6.18.15-v8-16k+",
            "7.0.0-14-raspi",
            "7.0.11",
            "7.0-12",
            "",
            "7",
            "x.1",
        ] {
            assert_eq!(MountOption::for_kernel(release), LongCommit, "{release}");
        }
    }

    #[test]
    fn only_a_metadata_journal_has_a_commit_interval() {
        for (options, interval) in [
            ("rw\ncommit=5\ndata=ordered\n", Some(5)),
            ("commit=30\ndata=writeback\n", Some(30)),
            ("commit=5\ndata=journal\n", None),
            ("commit=5\n", None),
            ("", None),
        ] {
            assert_eq!(commit_interval(options), interval, "{options}");
        }
    }

    #[test]
    fn long_commit_never_shortens_an_interval() {
        for (commit_interval, suits, lacks) in [
            (Some(5), true, true),
            (Some(30), true, false),
            (Some(120), false, false),
            (None, false, false),
        ] {
            let ext4 = Ext4Options { commit_interval, has_lazytime: false };
            assert_eq!(
                (ext4.suits(LongCommit), ext4.lacks(LongCommit)),
                (suits, lacks),
                "{commit_interval:?}"
            );
        }
    }
}
