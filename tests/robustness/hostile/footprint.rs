//! Measures the server process's resource usage through `/proc`.

use std::fs;

use crate::support::Server;

/// Memory, descriptors and threads of a process.
#[derive(Clone, Copy, Debug)]
pub struct Footprint {
    /// Resident set size in bytes.
    pub resident: u64,
    /// Peak resident set size in bytes since [`Footprint::reset_peak`].
    pub peak: u64,
    /// Open sockets. Other descriptors are not counted, since they vary with the WAL segments.
    pub sockets: usize,
    /// Number of threads.
    pub threads: usize,
}

impl Footprint {
    /// Measures the current usage of `server`.
    pub fn of(server: &Server) -> Footprint {
        let status = fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).expect(name);
            line.trim_matches(|c: char| !c.is_ascii_digit()).parse::<u64>().unwrap()
        };
        Footprint {
            resident: field("VmRSS:") * 1024,
            peak: field("VmHWM:") * 1024,
            sockets: sockets(server.pid()),
            threads: field("Threads:") as usize,
        }
    }

    /// Resets [`Footprint::peak`] to the current resident set size.
    pub fn reset_peak(server: &Server) {
        fs::write(format!("/proc/{}/clear_refs", server.pid()), "5").unwrap();
    }
}

fn sockets(pid: u32) -> usize {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    // Skip descriptors that are closed during the scan.
    let files = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    files.filter(|file| file.to_string_lossy().starts_with("socket:")).count()
}

/// Formats a byte count in megabytes.
pub fn size(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}
