//! Runs the server once under valgrind's callgrind, which counts instructions and traces system
//! calls.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::load::Shape;
use crate::support::Server;

/// The totals of one server process, from start to exit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Counts {
    /// User-space instructions.
    pub instructions: u64,
    /// System calls by name.
    pub calls: BTreeMap<String, u64>,
    /// Bytes that the WAL's thread wrote. Spares and folded segments are written by another.
    pub logged: u64,
    /// Bytes written to sockets.
    pub sent: u64,
}

/// Whether valgrind is installed.
pub fn has_valgrind() -> bool {
    Command::new("valgrind").arg("--version").output().is_ok_and(|output| output.status.success())
}

/// Starts `binary`, makes `requests` requests of the load and shuts the server down cleanly.
/// Callgrind writes its profile to `profile`.
pub fn run(binary: &Path, shape: &Shape, requests: u64, profile: &Path) -> Counts {
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("bramble");
    let trace = dir.path().join("trace");
    let script = format!(
        "#!/bin/sh\nexec valgrind --tool=callgrind --callgrind-out-file={} --trace-syscalls=yes --log-file={} {} \"$@\"\n",
        profile.display(),
        trace.display(),
        binary.display()
    );
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, PermissionsExt::from_mode(0o700)).unwrap();
    let mut server = shape
        .flags
        .iter()
        .fold(Server::builder().binary(program), |builder, flag| builder.flag(*flag))
        .start();
    shape.load.prepare(&server);
    shape.load.run(&server, requests);
    let files = files(server.pid());
    server.terminate();
    read(&fs::read_to_string(&trace).unwrap(), &files)
}

/// The files that a process has open, by file descriptor.
fn files(pid: u32) -> BTreeMap<String, PathBuf> {
    let open = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().map(|entry| entry.unwrap());
    let named = open.map(|entry| {
        (entry.file_name().into_string().unwrap(), fs::read_link(entry.path()).unwrap_or_default())
    });
    named.filter(|(_, path)| path.is_absolute()).collect()
}

/// The destination of a write.
#[derive(Clone, Copy, PartialEq)]
enum Destination {
    File,
    Socket,
    /// The server's log output, or another thread's waker.
    Elsewhere,
}

/// Parses valgrind's log. Each system call is a line `SYSCALL[pid,thread](number) sys_name (
/// arguments ) --> result`. If the call can block, its result follows on a separate line with the
/// same prefix and no name.
fn read(trace: &str, files: &BTreeMap<String, PathBuf>) -> Counts {
    let mut counts = Counts::default();
    // The destination of each thread's current system call.
    let mut writing: BTreeMap<&str, Destination> = BTreeMap::new();
    // Segments come and go, and their descriptors are reused, so the WAL's writes are identified by
    // their thread.
    let mut written: BTreeMap<&str, u64> = BTreeMap::new();
    let mut wal_thread = "";
    for line in trace.lines() {
        let Some((thread, rest)) =
            line.strip_prefix("SYSCALL[").and_then(|line| line.split_once("]("))
        else {
            continue;
        };
        if let Some((_, call)) = rest.split_once(") sys_") {
            let name = call.split([' ', '(', '[']).next().unwrap();
            let fd = call
                .split_once("( ")
                .map_or("", |(_, arguments)| arguments.split([',', ' ']).next().unwrap());
            writing.insert(thread, destination(name, files.get(fd)));
            if name == "pwrite64"
                && files
                    .get(fd)
                    .is_some_and(|file| file.extension().is_some_and(|kind| kind == "wal"))
            {
                wal_thread = thread;
            }
            // Outside valgrind, `clock_gettime` goes through the vDSO and is not a system call. The
            // read monitor sleeps ten times a second, whatever the load, so its share would only
            // measure the machine's speed.
            if !["clock_gettime", "clock_nanosleep"].contains(&name) {
                *counts.calls.entry(name.to_owned()).or_default() += 1;
            }
        }
        if let Some((_, result)) = rest.split_once("Success(0x") {
            let bytes = u64::from_str_radix(result.split(')').next().unwrap(), 16).unwrap();
            match writing.get(thread) {
                Some(Destination::File) => *written.entry(thread).or_default() += bytes,
                Some(Destination::Socket) => counts.sent += bytes,
                _ => {}
            }
        }
    }
    counts.logged = written.get(wal_thread).copied().unwrap_or(0);
    // Callgrind prints the total last.
    let (_, number) =
        trace.rsplit_once("Collected : ").expect("valgrind's log ends with the instruction count");
    counts.instructions = number.lines().next().unwrap().trim().parse().unwrap();
    counts
}

fn destination(call: &str, file: Option<&PathBuf>) -> Destination {
    match (call, file) {
        ("pwrite64" | "pwritev", _) => Destination::File,
        ("writev" | "sendto" | "sendmsg", None) => Destination::Socket,
        _ => Destination::Elsewhere,
    }
}
