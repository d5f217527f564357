//! Measures a start with a cold page cache, from a simulated SD card, with less memory than the
//! store needs.

use super::Missed;
use super::footprint::time_to_serve;
use super::report::Report;
use super::sd_card::Card;
use super::wear::NOATIME;
use crate::support::Server;
use crate::support::cgroup::Cgroup;
use crate::support::load::{Keys, Workload, fill};
use crate::support::measure::median;
use crate::support::measure::slow_volume::CARD_READ_BYTES_PER_SECOND;
use crate::support::volume::on_disk;

const VALUES: u64 = 88_000;
const VALUE_BYTES: usize = 2048;
const MEMORY_MIB: [u64; 2] = [96, 2048];
const ROUNDS: usize = 3;
/// The target for the startup time, as a multiple of the time to read the checkpoint sequentially.
const MAX_SLOWDOWN: f64 = 1.2;

/// Runs the `cold-start` benchmark.
pub fn run() -> Missed {
    let card = Card::mount(NOATIME);
    let memory = Cgroup::create("cold-start").expect("this benchmark needs cgroups");
    // The server joins the cgroup just after it has started, which may be too late for it to detect
    // the limit.
    let mut server = Server::builder()
        .installed()
        .data_dir(card.data_dir())
        .flag("--memory-limit=64MiB")
        .start();
    fill(
        server.addr(),
        &Workload::Put { keys: Keys::in_order(VALUES), value: VALUE_BYTES },
        VALUES,
    );
    server.terminate();

    let mut report = Report::new("cold-start", "a simulated SD card");
    let checkpoint = on_disk(&server.data_dir().join("member/snap")) as f64;
    let sequential = checkpoint / CARD_READ_BYTES_PER_SECOND;
    report.own_row("checkpoint, MB", checkpoint / 1e6, None);
    report.own_row("sequential time, s", sequential, None);
    for mebibytes in MEMORY_MIB {
        let rounds = [(); ROUNDS].map(|()| {
            card.empty_caches();
            let before = card.volume().read_bytes();
            let confine = |server: &Server| memory.confine(server.pid(), mebibytes << 20);
            let took = card.at_its_speed(|| time_to_serve(&mut server, VALUES as i64, confine));
            let read = card.volume().read_bytes() - before;
            server.terminate();
            [took.as_secs_f64(), read as f64 / 1e6]
        });
        let figure = |index: usize| median(rounds.iter().map(|figures| figures[index]).collect());
        report.own_row(
            &format!("start with {mebibytes} MiB, s"),
            figure(0),
            Some(MAX_SLOWDOWN * sequential),
        );
        report.own_row("  read, MB", figure(1), None);
    }
    report.note(&format!("Medians of {ROUNDS} rounds."));
    report.finish()
}
