//! Runs a command under ptrace(2), and kills it after one of its steps.
//!
//! A step is a change that others can see: a job of systemd, or a system call of the main thread that
//! has renamed, linked, truncated or removed a file, or created a directory.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use libc::{c_long, pid_t, ptrace_syscall_info};

use crate::machine::PATH;
use crate::systemd::Systemd;

const OUTPUT: &str = "/run/command-output";
/// The stop signal of a system call, with `PTRACE_O_TRACESYSGOOD`.
const SYSCALL_STOP: i32 = libc::SIGTRAP | 0x80;
/// Files in these directories are scratch space.
const SCRATCH_DIRS: [&str; 3] = ["/tmp/", "/var/tmp/", "/dev/"];

/// Each system call that changes a directory: its number, its name, and the index of its path.
const CHANGES: &[(c_long, &str, usize)] = &[
    (libc::SYS_renameat2, "rename to", 3),
    (libc::SYS_linkat, "link", 3),
    (libc::SYS_symlinkat, "link", 2),
    (libc::SYS_mkdirat, "create", 1),
    (libc::SYS_unlinkat, "remove", 1),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_renameat, "rename to", 3),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_rename, "rename to", 1),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_symlink, "link", 1),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_mkdir, "create", 0),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_unlink, "remove", 0),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_rmdir, "remove", 0),
];

/// Each system call that opens a file, with the index of its path. The flags follow that.
const OPENS: &[(c_long, usize)] = &[
    (libc::SYS_openat, 1),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_open, 0),
];

/// A command's exit code and output.
pub struct Outcome {
    /// `None` if it was killed.
    pub code: Option<i32>,
    /// Its standard output and error.
    pub text: String,
}

impl Outcome {
    pub fn is_success(&self) -> bool {
        self.code == Some(0)
    }
}

/// Runs `line` without a terminal. With `last_step`, it is killed after that many steps.
pub fn run(line: &str, last_step: Option<u64>, systemd: &Systemd) -> Outcome {
    let words = shlex::split(line).unwrap();
    let output = File::create(OUTPUT).unwrap();
    let mut command = Command::new(format!("{PATH}/{}", words[0]));
    command.args(&words[1..]).env_clear().env("PATH", PATH).env("HOME", "/root");
    command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output);
    let Some(last_step) = last_step else {
        let code = command.status().unwrap().code();
        return Outcome { code, text: fs::read_to_string(OUTPUT).unwrap() };
    };
    let ask_to_be_traced = || {
        request(libc::PTRACE_TRACEME, 0, 0);
        Ok(())
    };
    // SAFETY: the closure makes one system call, and allocates nothing.
    unsafe { command.pre_exec(ask_to_be_traced) };
    *systemd.last_job.lock().unwrap() = None;
    #[expect(clippy::zombie_processes, reason = "`follow` waits for it")]
    let child = command.spawn().unwrap();
    let ending = follow(child.id().cast_signed(), last_step, systemd);
    let text = fs::read_to_string(OUTPUT).unwrap();
    match ending {
        Ok(code) => Outcome { code: Some(code), text },
        Err(step) => Outcome { code: None, text: format!("{text}(killed after: {step})\n") },
    }
}

/// Returns the exit code of the traced process, or the step after which it was killed.
fn follow(pid: pid_t, last_step: u64, systemd: &Systemd) -> Result<i32, String> {
    wait(pid);
    request(libc::PTRACE_SETOPTIONS, pid, libc::PTRACE_O_TRACESYSGOOD as usize);
    let memory = File::open(format!("/proc/{pid}/mem")).unwrap();
    let mut steps = 0;
    let mut attempt = None;
    let mut signal = 0;
    loop {
        request(libc::PTRACE_SYSCALL, pid, signal);
        let status = wait(pid);
        if !libc::WIFSTOPPED(status) {
            assert!(libc::WIFEXITED(status), "signal {} has ended it", libc::WTERMSIG(status));
            return Ok(libc::WEXITSTATUS(status));
        }
        signal = libc::WSTOPSIG(status) as usize;
        if libc::WSTOPSIG(status) != SYSCALL_STOP {
            continue;
        }
        signal = 0;
        let step = match system_call(pid) {
            Stop::Entry(number, arguments) => {
                attempt = change(number, arguments, &memory);
                None
            }
            Stop::Exit { has_failed: true } => None,
            Stop::Exit { has_failed: false } => {
                attempt.take().or_else(|| systemd.last_job.lock().unwrap().take())
            }
        };
        let Some(step) = step else { continue };
        steps += 1;
        if steps == last_step {
            // SAFETY: kill(2) touches no memory, and the child has not been reaped.
            unsafe { libc::kill(pid, libc::SIGKILL) };
            wait(pid);
            return Err(step);
        }
    }
}

/// Describes the change that a system call is about to make, if any.
fn change(number: c_long, arguments: [u64; 6], memory: &File) -> Option<String> {
    let truncates = |&&(open, path): &&(c_long, usize)| {
        open == number && arguments[path + 1] & libc::O_TRUNC as u64 != 0
    };
    let (name, path) = match CHANGES.iter().find(|change| change.0 == number) {
        Some(&(_, name, path)) => (name, path),
        None => ("truncate", OPENS.iter().find(truncates)?.1),
    };
    let mut bytes = [0; 512];
    memory.read_at(&mut bytes, arguments[path]).ok()?;
    let path = std::ffi::CStr::from_bytes_until_nul(&bytes).ok()?.to_string_lossy();
    // Only the removal of a whole tree uses relative paths. Its last step names the tree.
    let is_scratch = !path.starts_with('/') || SCRATCH_DIRS.iter().any(|dir| path.starts_with(dir));
    // A staging directory counts only as a whole.
    (!is_scratch && !path.contains("/member.restoring/")).then(|| format!("{name} {path}"))
}

enum Stop {
    Entry(c_long, [u64; 6]),
    Exit { has_failed: bool },
}

fn system_call(pid: pid_t) -> Stop {
    // SAFETY: all fields are integers, for which zero is valid. The kernel writes at most the given
    // size, and `op` says which member of the union it has filled.
    unsafe {
        let mut info: ptrace_syscall_info = std::mem::zeroed();
        let size = size_of::<ptrace_syscall_info>();
        assert!(libc::ptrace(libc::PTRACE_GET_SYSCALL_INFO, pid, size, &raw mut info) > 0);
        match info.op {
            libc::PTRACE_SYSCALL_INFO_ENTRY => {
                Stop::Entry(info.u.entry.nr as c_long, info.u.entry.args)
            }
            _ => Stop::Exit { has_failed: info.u.exit.is_error != 0 },
        }
    }
}

/// Makes a request whose `data` is a number.
fn request(kind: libc::c_uint, pid: pid_t, data: usize) {
    // SAFETY: the callers' requests read and write no memory of this process.
    unsafe { libc::ptrace(kind, pid, 0_usize, data) };
}

fn wait(pid: pid_t) -> i32 {
    let mut status = 0;
    // SAFETY: `status` outlives the call.
    assert_eq!(unsafe { libc::waitpid(pid, &raw mut status, 0) }, pid);
    status
}
