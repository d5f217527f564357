//! Compares the rates of authenticated puts and ranges with those of a server without auth.
//!
//! The caller is an ordinary user with a prefix permission and a simple token. Each round measures
//! fresh servers with and without auth back to back, and the target applies to the median ratio.

use bramble::pb::authpb::permission::Type::Readwrite;

use super::Missed;
use super::report::Report;
use crate::support::load::{Keys, LoadSpec, Session, Workload, fill_for};
use crate::support::measure::usage::Usage;
use crate::support::measure::{Pair, Side, env_number, median, wanted};
use crate::support::requests::{add_user_with_prefix, enable_auth};

/// The smallest acceptable share of the unauthenticated rate, in percent.
const TARGET: f64 = 90.0;
const ETCD_ROUNDS: usize = 3;

/// One measurement.
struct Run {
    per_second: f64,
    /// The server's CPU time per request, in microseconds.
    cpu_us: f64,
}

/// The measurements of one round.
struct Round {
    plain: Run,
    authenticated: Run,
}

/// Runs the `auth` benchmark.
pub fn run() -> Missed {
    let mut report = Report::new("auth", "shared by both servers");
    let put = Workload::Put { keys: Keys::in_order(100_000), value: 256 };
    let range = Workload::Range { keys: Keys::at_random(10_000), value: 256, serializable: false };
    for (name, workload) in [("put", put), ("range", range)].into_iter().filter(|(name, _)| wanted(name)) {
        // Bramble's runs are shorter and carry the target, so it gets more and larger ones.
        let rounds = Pair {
            ours: measure(Side::Bramble, &workload, 7, 200_000),
            etcd: measure(Side::Etcd, &workload, ETCD_ROUNDS, 20_000),
        };
        let of = |figure: fn(&Round) -> f64| rounds.map(|rounds| median(rounds.iter().map(figure).collect()));
        report.at_least(&format!("{name}, 1000 clients, without auth (/s)"), of(|round| round.plain.per_second), None);
        report.at_least("  authenticated (/s)", of(|round| round.authenticated.per_second), None);
        let share = of(|round| 100.0 * round.authenticated.per_second / round.plain.per_second);
        report.at_least(&format!("  authenticated share of the {name} rate (%)"), share, Some(TARGET));
        report.row("  server CPU per request, without auth (µs)", of(|round| round.plain.cpu_us), None);
        report.row("  server CPU per request, authenticated (µs)", of(|round| round.authenticated.cpu_us), None);
    }
    report.note(&format!("Medians of {} rounds; without ROUNDS, Bramble has more.", env_number("ROUNDS").unwrap_or(ETCD_ROUNDS)));
    report.finish()
}

fn measure(side: Side, workload: &Workload, rounds: usize, total: u64) -> Vec<Round> {
    let spec = LoadSpec { connections: 100, clients: 1000, total: env_number("TOTAL").unwrap_or(total), rate: None };
    let run = |with_auth| measure_once(side, workload, spec, with_auth);
    let round = |number: usize| match number.is_multiple_of(2) {
        true => Round { plain: run(false), authenticated: run(true) },
        false => Round { authenticated: run(true), plain: run(false) },
    };
    (0..env_number("ROUNDS").unwrap_or(rounds)).map(round).collect()
}

fn measure_once(side: Side, workload: &Workload, spec: LoadSpec, with_auth: bool) -> Run {
    let server = side.start();
    fill_for(server.addr(), workload);
    let mut session = Session::open(server.addr(), workload, spec).expect("the server accepts connections");
    if with_auth {
        let root = enable_auth(&server.client());
        // The generator's keys are zero-padded numbers.
        add_user_with_prefix(&root, "user", Readwrite, "0");
        session.set_token(root.login("user", "user").token().expect("the user has logged in"));
    }
    let cpu_before = Usage::of(server.pid()).cpu;
    let outcome = session.run().expect("run the load");
    assert!(outcome.failed.is_empty(), "{workload:?}: {:?}", outcome.failed);
    let cpu = Usage::of(server.pid()).cpu - cpu_before;
    let total = spec.total as f64;
    Run { per_second: total / outcome.took.as_secs_f64(), cpu_us: cpu.as_secs_f64() * 1e6 / total }
}
