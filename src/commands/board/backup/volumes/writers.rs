//! Finds the processes that can write to a volume, and freezes their cgroups for a short time.
//!
//! A writer is a container that has the volume mounted for writing, or another process that has one
//! of its files open for writing. A cgroup is never frozen if it holds this job, the store or a part
//! of Kubernetes, or if it is frozen already. Finding them touches none of their files.
//!
//! Each line of [`VOLUMES_FROZEN`] has a value and the file to which it must be written in order to
//! thaw one cgroup. It is written first, so the unit's `ExecStopPost` can thaw them after a kill.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use bramble_core::host::Mount;

use crate::board::machine::folder;
use crate::board::machine::mounts::Mounts;
use crate::board::machine::paths::VOLUMES_FROZEN;
use crate::terminal::Result;

/// A liveness probe with the default settings fails after 20 s at the earliest. The plans promise
/// 15 s, and this job may be slow to get the processor.
pub const MAX_FREEZE: Duration = Duration::from_secs(13);
/// The least time between two freezes. Such a probe runs every 10 s, so one succeeds in between.
const MIN_THAW: Duration = Duration::from_secs(12);
/// How long the kernel may take to stop the processes. One in a system call stops after that.
const MAX_FREEZING: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The beginnings of the names of the processes that are never frozen.
const SPARED: [&str; 6] = ["k3s", "bramble", "containerd", "kubelet", "kube-", "systemd"];

/// The interface of one version of cgroups (cgroups(7)).
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Freezer {
    control: &'static str,
    frozen: &'static str,
    thawed: &'static str,
    /// The file, and its line, that tell that every process has stopped.
    done: (&'static str, &'static str),
}

const V1: Freezer = Freezer {
    control: "freezer.state",
    frozen: "FROZEN",
    thawed: "THAWED",
    done: ("freezer.state", "FROZEN"),
};
const V2: Freezer = Freezer {
    control: "cgroup.freeze",
    frozen: "1",
    thawed: "0",
    done: ("cgroup.events", "frozen 1"),
};

/// A cgroup's directory, with its interface.
type Cgroup = (PathBuf, &'static Freezer);

/// The cgroups of one volume's writers.
#[derive(Default)]
pub struct Writers(BTreeSet<Cgroup>);

/// One process, as `/proc` shows it.
struct Process {
    /// At most one for each version, the second version first.
    cgroups: Vec<Cgroup>,
    is_spared: bool,
    is_writer: bool,
}

impl Writers {
    /// The writers of the volume in `dir`.
    pub fn of(dir: &Path) -> Writers {
        let Ok(mounts) = Mounts::current() else { return Writers::default() };
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let is_process = |entry: &fs::DirEntry| {
            entry.file_name().to_str().is_some_and(|name| name.parse::<u32>().is_ok())
        };
        let processes = entries
            .filter(is_process)
            .filter_map(|entry| Process::read(&entry.path(), dir, &mounts));
        let mut cgroups = choose(&Vec::from_iter(processes));
        cgroups.retain(|(dir, freezer)| has_line(&dir.join(freezer.control), freezer.thawed));
        Writers(cgroups)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Runs `work`. The writers are frozen until it ends, but for at most [`MAX_FREEZE`]. A Pod
    /// may have several volumes, so this first waits for [`MIN_THAW`] after the `last_thaw`.
    pub fn while_frozen<T>(
        &self,
        last_thaw: &Cell<Option<Instant>>,
        work: impl FnOnce() -> T,
    ) -> Result<T> {
        if self.is_empty() {
            return Ok(work());
        }
        if let Some(last) = last_thaw.get() {
            sleep(MIN_THAW.saturating_sub(last.elapsed()));
        }
        let line = |(dir, freezer): &Cgroup| {
            format!("{} {}\n", freezer.thawed, dir.join(freezer.control).display())
        };
        folder::write_private(VOLUMES_FROZEN, &String::from_iter(self.0.iter().map(line)))?;
        let (working, ended) = mpsc::channel::<()>();
        let start = Instant::now();
        for (dir, freezer) in &self.0 {
            // The cgroup may have been removed.
            _ = fs::write(dir.join(freezer.control), freezer.frozen);
        }
        // This thread touches no disk, so a stalled one cannot delay it.
        let timer = thread::spawn(move || {
            _ = ended.recv_timeout(MAX_FREEZE.saturating_sub(start.elapsed()));
            thaw();
            start.elapsed()
        });
        let is_done = |(dir, freezer): &Cgroup| has_line(&dir.join(freezer.done.0), freezer.done.1);
        while !self.0.iter().all(is_done) && start.elapsed() < MAX_FREEZING {
            sleep(POLL_INTERVAL);
        }
        let result = work();
        drop(working);
        let time = timer.join().expect("a panic aborts the process");
        last_thaw.set(Some(start + time));
        println_lossy!("Paused the writers of a volume for {:.1} s.", time.as_secs_f64());
        Ok(result)
    }
}

/// Thaws every cgroup that a run has frozen.
pub fn thaw() {
    let lines = folder::read(VOLUMES_FROZEN).unwrap_or_default();
    for (value, file) in lines.lines().filter_map(|line| line.split_once(' ')) {
        _ = fs::write(file, value);
    }
    _ = fs::remove_file(VOLUMES_FROZEN);
}

fn has_line(file: &Path, wanted: &str) -> bool {
    fs::read_to_string(file).is_ok_and(|text| text.lines().any(|line| line == wanted))
}

/// For each writer, the first of its cgroups that holds no spared process, also not below it.
fn choose(processes: &[Process]) -> BTreeSet<Cgroup> {
    let spared =
        processes.iter().filter(|process| process.is_spared).flat_map(|process| &process.cgroups);
    let is_free = |(dir, _): &&Cgroup| !spared.clone().any(|(other, _)| other.starts_with(dir));
    let writers = processes.iter().filter(|process| process.is_writer);
    writers.filter_map(|writer| writer.cgroups.iter().find(is_free)).cloned().collect()
}

impl Process {
    /// `None` if it has ended. `mounts` are this process's.
    fn read(proc_dir: &Path, volume: &Path, mounts: &Mounts) -> Option<Process> {
        let memberships = fs::read_to_string(proc_dir.join("cgroup")).ok()?;
        let name = fs::read_to_string(proc_dir.join("comm")).ok()?;
        let is_special =
            [1, std::process::id()].iter().any(|pid| proc_dir.ends_with(pid.to_string()));
        let is_writer = if memberships.contains("kubepods") {
            has_mounted(proc_dir, volume, mounts)
        } else {
            has_opened(proc_dir, volume)
        };
        Some(Process {
            cgroups: memberships.lines().rev().filter_map(|line| cgroup(line, mounts)).collect(),
            is_spared: is_special || SPARED.iter().any(|start| name.starts_with(start)),
            is_writer,
        })
    }
}

/// The cgroup in a `line` of `/proc/PID/cgroup`, if its hierarchy has a freezer.
fn cgroup(line: &str, mounts: &Mounts) -> Option<Cgroup> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let has_freezer = |list: &str| list.split(',').any(|name| name == "freezer");
    let is_hierarchy = |mount: &&Mount| match &*mount.kind {
        "cgroup2" => controllers.is_empty(),
        "cgroup" => has_freezer(controllers) && has_freezer(&mount.options),
        _ => false,
    };
    let mount = mounts.0.iter().rfind(is_hierarchy)?;
    let below =
        Path::new(path).strip_prefix(&mount.root).ok().filter(|path| !path.starts_with(".."))?;
    Some((mount.point.join(below), if controllers.is_empty() { &V2 } else { &V1 }))
}

/// Whether a container has `volume`, or a part of it, mounted for writing.
fn has_mounted(proc_dir: &Path, volume: &Path, mounts: &Mounts) -> bool {
    let above = mounts.0.iter().filter(|mount| volume.starts_with(&mount.point));
    let Some(own) = above.max_by_key(|mount| mount.point.components().count()) else {
        return false;
    };
    let root = own.root.join(volume.trim_prefix(&own.point));
    // A container that mounts the host's root also sees the kubelet's mounts for all other Pods.
    let is_kubelets = |mount: &Mount| {
        let point = mount.point.to_string_lossy();
        point.contains("/volumes/kubernetes.io~") || point.contains("/volume-subpaths/")
    };
    Mount::read(proc_dir.join("mountinfo")).into_iter().flatten().any(|mount| {
        mount.device == own.device
            && mount.root.starts_with(&root)
            && !mount.is_read_only
            && !is_kubelets(&mount)
    })
}

/// Whether a process has a file of `volume` open for writing. The mode of its link tells that.
fn has_opened(proc_dir: &Path, volume: &Path) -> bool {
    fs::read_dir(proc_dir.join("fd")).into_iter().flatten().flatten().any(|link| {
        fs::read_link(link.path()).is_ok_and(|file| file.starts_with(volume))
            && link.metadata().is_ok_and(|link| link.permissions().mode() & 0o200 != 0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_that_holds_a_spared_process_is_not_frozen() {
        let process = |dirs: &[&str], is_spared| Process {
            cgroups: dirs
                .iter()
                .zip([&V2, &V1])
                .map(|(dir, freezer)| (dir.into(), freezer))
                .collect(),
            is_spared,
            is_writer: true,
        };
        let chosen = choose(&[
            process(&["/2/system/k3s", "/1"], true),
            process(&["/2/system/k3s", "/1"], false),
            process(&["/2/system", "/1/pod-b"], false),
            process(&["/2/pod-a", "/1/pod-a"], false),
        ]);
        assert_eq!(chosen, [("/1/pod-b".into(), &V1), ("/2/pod-a".into(), &V2)].into());
    }
}
