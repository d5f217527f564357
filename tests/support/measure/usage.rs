//! CPU time, disk writes and peak memory of a process, read from `/proc`.

use std::time::Duration;

/// The resources that a process has used since it started.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// CPU time of all threads, including those that have exited. The resolution is one clock tick
    /// (10 ms).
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
        let stat = read("stat");
        // The command name in parentheses may contain any character. proc(5) numbers utime and
        // stime 14 and 15.
        let after_name = &stat[stat.rfind(')').unwrap() + 2..];
        let ticks: u64 =
            after_name.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum();
        let cpu = Duration::from_secs(ticks) / rustix::param::clock_ticks_per_second() as u32;
        Usage {
            cpu,
            written: number(&read("io"), "write_bytes:"),
            peak: number(&read("status"), "VmHWM:") * 1024,
        }
    }
}

/// Resets the peak RSS of a process to its current RSS.
pub fn reset_peak(pid: u32) {
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
}

fn number(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)).expect(name);
    line.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap()
}
