//! Measures a start with a cold page cache, from a disk that reads as slowly as an SD card, with less memory than the store needs.

use super::Missed;
use super::footprint::{evict, time_to_serve};
use super::report::Report;
use crate::support::Server;
use crate::support::cgroup::{self, Cgroup};
use crate::support::load::{Keys, Workload, fill};
use crate::support::measure::median;
use crate::support::volume::{Volume, on_disk};

const VALUES: u64 = 88_000;
const VALUE_BYTES: usize = 2048;
const READS_PER_SECOND: u32 = 1_500;
const BYTES_PER_SECOND: u64 = 20_000_000;
const MEMORY_MIB: [u64; 2] = [96, 2048];
const ROUNDS: usize = 3;
/// The target for the startup time, as a multiple of the time to read the checkpoint sequentially.
const MAX_SLOWDOWN: f64 = 1.2;

/// Runs the `cold-start` benchmark.
pub fn run() -> Missed {
    let needs = "this benchmark needs root, loop devices and cgroups";
    let volume = Volume::mount(1 << 30).expect(needs);
    let io = Cgroup::create(cgroup::IO).expect(needs);
    let memory = Cgroup::create(cgroup::MEMORY).expect(needs);
    // The server joins the cgroups just after it has started, which may be too late for it to detect the limit.
    let mut server = Server::builder().installed().data_dir(volume.path().join("data")).flag("--memory-limit=64MiB").start();
    fill(server.addr(), &Workload::Put { keys: Keys::in_order(VALUES), value: VALUE_BYTES }, VALUES);
    server.terminate();
    io.limit_reads(&volume.device(), READS_PER_SECOND, BYTES_PER_SECOND);

    let mut report = Report::new("cold-start", "ext4 on a loop device whose reads a cgroup limits");
    let checkpoint = on_disk(&server.data_dir().join("member/snap")) as f64;
    let sequential = checkpoint / BYTES_PER_SECOND as f64;
    report.own_row("checkpoint, MB", checkpoint / 1e6, None);
    report.own_row("sequential time, s", sequential, None);
    for mebibytes in MEMORY_MIB {
        let rounds = [(); ROUNDS].map(|()| {
            evict(server.data_dir());
            let (reads_before, bytes_before) = volume.read();
            let took = time_to_serve(&mut server, VALUES as i64, |server| {
                io.add(server.pid());
                memory.confine(server.pid(), mebibytes << 20);
            });
            let (reads, bytes) = volume.read();
            server.terminate();
            [took.as_secs_f64(), (bytes - bytes_before) as f64 / 1e6, (reads - reads_before) as f64]
        });
        let figure = |index: usize| median(rounds.iter().map(|figures| figures[index]).collect());
        report.own_row(&format!("start with {mebibytes} MiB, s"), figure(0), Some(MAX_SLOWDOWN * sequential));
        report.own_row("  read, MB", figure(1), None);
        report.own_row("  read requests", figure(2), None);
    }
    report.note(&format!(
        "Medians of {ROUNDS} rounds. The disk allows {READS_PER_SECOND} reads and {BYTES_PER_SECOND} bytes a second."
    ));
    report.finish()
}
