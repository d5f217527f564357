//! Measures servers and commands. No figure includes the benchmark's own CPU time or memory.
//!
//! A server's CPU time counts until it is idle again, so that it includes deferred work. Its memory
//! is the peak of its anonymous memory, and that of a command is its peak RSS.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tempfile::TempDir;

use super::{CPU, PEAK};
use crate::backup::with_peak_memory;
use crate::support::Server;
use crate::support::measure::Figures;
use crate::support::measure::usage::{Usage, number};

/// A command that runs longer than this is considered hung.
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A server is idle if it uses less than `IDLE_CPU` within `IDLE_WINDOW`.
const IDLE_WINDOW: Duration = Duration::from_millis(50);
const IDLE_CPU: Duration = Duration::from_millis(2);
/// The length of the end of an output, which is searched for its last key.
pub const TAIL_BYTES: usize = 1024;

/// Runs `work`, and returns the figures of `server` for it.
pub fn serve(server: &Server, work: impl FnOnce()) -> Figures {
    let before = cpu_when_idle(server);
    let (after, peak) = with_peak_memory(server, || {
        work();
        cpu_when_idle(server)
    });
    figures(after - before, peak)
}

/// Like [`run`], and adds the CPU time of `server` to the command's.
pub fn run_against(server: &Server, command: &Command) -> Finished {
    let before = cpu_when_idle(server);
    let mut finished = run(command);
    finished.cpu += cpu_when_idle(server) - before;
    finished
}

/// Waits until `server` is idle, and returns its CPU time since its start.
pub fn cpu_when_idle(server: &Server) -> Duration {
    let started = Instant::now();
    loop {
        let before = Usage::of(server.pid()).cpu;
        thread::sleep(IDLE_WINDOW);
        let after = Usage::of(server.pid()).cpu;
        if after - before < IDLE_CPU {
            return after;
        }
        assert!(started.elapsed() < TIMEOUT, "the server does not become idle");
    }
}

fn figures(cpu: Duration, peak: u64) -> Figures {
    Figures::from([(CPU.to_owned(), cpu.as_secs_f64()), (PEAK.to_owned(), peak as f64 / 1e6)])
}

/// The figures of commands that have run one after the other.
pub fn total(steps: &[Finished]) -> Figures {
    let peak = steps.iter().map(|step| step.peak).max().unwrap_or(0);
    figures(steps.iter().map(|step| step.cpu).sum(), peak)
}

/// A command whose first arguments are the space-separated `words`.
pub fn command(program: impl AsRef<OsStr>, words: &str) -> Command {
    let mut command = Command::new(program);
    command.args(words.split_whitespace());
    command
}

/// A command that has ended, with its output and the costs of all its processes.
pub struct Finished {
    cpu: Duration,
    peak: u64,
    /// The bytes that its system calls have read. Mapped files do not count.
    pub read: u64,
    /// The bytes that they have written, except to stdout and stderr.
    pub written: u64,
    dir: TempDir,
}

impl Finished {
    pub fn figures(&self) -> Figures {
        figures(self.cpu, self.peak)
    }

    pub fn stdout_path(&self) -> PathBuf {
        self.dir.path().join("stdout")
    }

    pub fn stdout(&self) -> String {
        fs::read_to_string(self.stdout_path()).unwrap()
    }

    /// Asserts that stdout has at least `bytes`, and that `end` is near its end.
    #[track_caller]
    pub fn assert_printed(&self, bytes: usize, end: &str) {
        let printed = file_size(&self.stdout_path());
        assert!(printed >= bytes, "only {printed} of {bytes} bytes were printed");
        let tail = tail(&self.stdout_path());
        assert!(tail.contains(end), "{end:?} is not in: {tail}");
    }
}

/// Runs a command that must succeed. Its output goes to a file.
#[track_caller]
pub fn run(command: &Command) -> Finished {
    run_until(command, |_| false)
}

/// Like [`run`], but kills the command once `is_done`, which gets the end of its output.
#[track_caller]
pub fn run_until(command: &Command, is_done: impl Fn(&str) -> bool) -> Finished {
    let dir = TempDir::new().unwrap();
    let [stdout, stderr, peak] = ["stdout", "stderr", "peak"].map(|name| dir.path().join(name));
    // A process's peak RSS includes that of its parent before the exec. GNU time is a small parent.
    let mut time = Command::new("time");
    time.args(["--quiet", "--format=%M", "--output"]).arg(&peak);
    time.arg(command.get_program()).args(command.get_args());
    time.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    time.env("TMPDIR", dir.path()).stdin(Stdio::null());
    time.stdout(File::create(&stdout).unwrap()).stderr(File::create(&stderr).unwrap());
    let mut time = time.spawn().expect("GNU time is installed");
    let started = Instant::now();
    let mut was_done = false;
    while !has_exited(&time) {
        was_done = was_done || is_done(&tail(&stdout));
        if was_done || started.elapsed() > TIMEOUT {
            kill_children(&time);
        }
        thread::sleep(POLL_INTERVAL);
    }
    // Until it is reaped, the process has the counters of the children that it has waited for.
    let io = fs::read_to_string(format!("/proc/{}/io", time.id())).unwrap();
    let before = reaped_cpu();
    let status = time.wait().unwrap();
    let cpu = reaped_cpu() - before;
    assert!(was_done || status.success(), "{command:?}: {status}: {}", tail(&stderr));
    let printed = file_size(&stdout) + file_size(&stderr);
    Finished {
        cpu,
        peak: number(&fs::read_to_string(peak).unwrap(), "") * 1024,
        read: number(&io, "rchar:"),
        written: number(&io, "wchar:").saturating_sub(printed as u64),
        dir,
    }
}

/// Does not reap the process.
fn has_exited(child: &Child) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    waitid(WaitId::Pid(Pid::from_child(child)), options).unwrap().is_some()
}

fn kill_children(parent: &Child) {
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", parent.id())).unwrap();
    for child in children.split_whitespace() {
        // The child may have just exited.
        _ = kill_process(Pid::from_raw(child.parse().unwrap()).unwrap(), Signal::KILL);
    }
}

/// The CPU time of all processes that the benchmark has reaped. GNU time prints only hundredths.
fn reaped_cpu() -> Duration {
    // SAFETY: `rusage` consists of integers, so zeros are valid, and the call only writes to it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        assert_eq!(libc::getrusage(libc::RUSAGE_CHILDREN, &raw mut usage), 0);
        usage
    };
    let duration =
        |time: libc::timeval| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000);
    duration(usage.ru_utime) + duration(usage.ru_stime)
}

pub fn file_size(path: &Path) -> usize {
    fs::metadata(path).unwrap().len() as usize
}

fn tail(path: &Path) -> String {
    let start = file_size(path).saturating_sub(TAIL_BYTES);
    let mut bytes = [0; TAIL_BYTES];
    let length = File::open(path).unwrap().read_at(&mut bytes, start as u64).unwrap();
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}
