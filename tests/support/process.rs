//! Memory and I/O counters of a process, read from `/proc`, and the eviction of its pages.

use std::collections::BTreeMap;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io, ptr};

use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::Server;
use super::wait::until_within;

/// Memory of a process, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// RSS. It includes the mapped pages of the checkpoint, which the kernel can reclaim.
    pub resident: u64,
    /// The anonymous part of the RSS.
    pub anonymous: u64,
    /// Peak RSS.
    pub peak: u64,
}

impl Memory {
    /// Reads the memory of a running server.
    pub fn of(server: &Server) -> Memory {
        Memory::of_process(server.pid())
    }

    /// Reads the memory of a running process.
    pub fn of_process(pid: u32) -> Memory {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let field = |name: &str| number_after(&status, name) * 1024;
        Memory { resident: field("VmRSS:"), anonymous: field("RssAnon:"), peak: field("VmHWM:") }
    }
}

/// Bytes that the threads of a process have written to the block layer, summed by thread name.
/// Writes through the page cache count as whole pages. File system metadata is not included.
#[allow(dead_code, reason = "used only by the benchmarks")]
pub fn written_by_thread(pid: u32) -> BTreeMap<String, u64> {
    let mut written = BTreeMap::new();
    for entry in fs::read_dir(format!("/proc/{pid}/task")).unwrap() {
        let task = entry.unwrap().path();
        // A pool thread may have exited since the directory was read.
        let (Ok(name), Ok(io)) =
            (fs::read_to_string(task.join("comm")), fs::read_to_string(task.join("io")))
        else {
            continue;
        };
        *written.entry(name.trim().to_owned()).or_default() += number_after(&io, "\nwrite_bytes:");
    }
    written
}

/// Evicts the clean pages of a file that a server has mapped, as memory pressure does. Needs root
/// and Linux 5.10.
pub fn evict_mapped(server: &Server, file: &Path) {
    let process =
        pidfd_open(Pid::from_raw(server.pid() as i32).unwrap(), PidfdFlags::empty()).unwrap();
    let maps = fs::read_to_string(format!("/proc/{}/maps", server.pid())).unwrap();
    for line in maps.lines().filter(|line| line.ends_with(file.to_str().unwrap())) {
        let mut bounds = line.split(['-', ' ']).map(|hex| usize::from_str_radix(hex, 16).unwrap());
        let start = bounds.next().unwrap();
        let range = libc::iovec {
            iov_base: ptr::without_provenance_mut(start),
            iov_len: bounds.next().unwrap() - start,
        };
        // SAFETY: the kernel only reads `range`, whose addresses are those of the other process.
        let result = unsafe {
            libc::syscall(
                libc::SYS_process_madvise,
                process.as_raw_fd(),
                &raw const range,
                1usize,
                libc::MADV_PAGEOUT,
                0,
            )
        };
        assert!(result >= 0, "cannot evict {}: {}", file.display(), io::Error::last_os_error());
    }
    // This evicts only the pages that no process has mapped.
    rustix::fs::fadvise(fs::File::open(file).unwrap(), 0, None, rustix::fs::Advice::DontNeed)
        .unwrap();
}

fn number_after(text: &str, name: &str) -> u64 {
    let rest = text.split_once(name).expect(name).1;
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

/// Runs a command that must succeed, and returns its peak RSS in bytes.
pub fn peak_rss(command: &mut Command, timeout: Duration) -> u64 {
    let mut child = command.spawn().unwrap();
    let mut peak_kib = 0;
    until_within("the command's end", timeout, Duration::from_millis(2), || {
        // A process that has exited lacks this field.
        let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
        let Some((_, rest)) = status.split_once("VmHWM:") else { return Some(()) };
        peak_kib = rest.split_whitespace().next().unwrap().parse().unwrap();
        None
    });
    assert!(child.wait().unwrap().success(), "{command:?}");
    peak_kib * 1024
}
