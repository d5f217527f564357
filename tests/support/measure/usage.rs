//! CPU time, disk writes and peak memory of a process.

use std::time::Duration;

/// The resources that a process has used since it started.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// CPU time of all threads, including those that have exited.
    pub cpu: Duration,
    /// Bytes written to storage (`write_bytes`), excluding file system metadata.
    pub written: u64,
    /// Peak RSS in bytes since the last [`reset_peak`].
    pub peak: u64,
}

impl Usage {
    /// Reads the counters of a running process.
    pub fn of(pid: u32) -> Usage {
        let read = |name: &str| std::fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap();
        Usage {
            cpu: cpu_time(pid),
            written: number(&read("io"), "write_bytes:"),
            peak: number(&read("status"), "VmHWM:") * 1024,
        }
    }
}

/// Reads the process's CPU clock, because `/proc` counts only ticks of 10 ms.
fn cpu_time(pid: u32) -> Duration {
    let mut clock = 0;
    // SAFETY: `timespec` consists of integers, so zeros are valid. Each call writes only to the
    // variable that it is given.
    let time = unsafe {
        let mut time: libc::timespec = std::mem::zeroed();
        assert_eq!(libc::clock_getcpuclockid(pid as libc::pid_t, &raw mut clock), 0);
        assert_eq!(libc::clock_gettime(clock, &raw mut time), 0);
        time
    };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Resets the peak RSS of a process to its current RSS.
pub fn reset_peak(pid: u32) {
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
}

/// The number on the first line of `text` that starts with `name`.
pub fn number(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)).expect(name);
    line.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap()
}
