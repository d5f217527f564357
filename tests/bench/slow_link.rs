//! Measures puts over a link with a long round trip, where each wait for an HTTP/2 window costs one
//! more.

use std::time::{Duration, Instant};

use super::Missed;
use super::report::Report;
use crate::support::Client;
use crate::support::cluster::net::{Id, LinkConditions, Proxy};
use crate::support::load::filler;
use crate::support::measure::{Pair, Side, median, milliseconds};
use crate::support::random::Random;
use crate::support::requests::put;
use crate::support::server::{Target, free_port};

const ROUND_TRIP: Duration = Duration::from_millis(40);
const ROUNDS: usize = 9;
const VALUE_KB: [usize; 3] = [2, 30, 500];
const SERVER: Id = 0;
const CLIENT: Id = 1;

/// Runs the `slow-link` benchmark.
pub fn run() -> Missed {
    let mut report = Report::new("slow-link", "shared by both servers");
    for kilobytes in VALUE_KB {
        let times = Pair::from_fn(|side| put_times(side, kilobytes * 1000));
        let later = times.map(|[_, later]| *later);
        let limit = later.etcd + milliseconds(ROUND_TRIP) / 2.0;
        report.row(&format!("put of {kilobytes} kB, ms"), later, Some(limit));
        report.row("  the first on a connection, ms", times.map(|[first, _]| *first), None);
    }
    report.note(&format!(
        "Medians of {ROUNDS} rounds, each on a new connection, with a round trip of {ROUND_TRIP:?}."
    ));
    report.finish()
}

/// The milliseconds that the first and the third put on an established connection take.
fn put_times(side: Side, value_bytes: usize) -> [f64; 2] {
    let server = side.start();
    let proxy = Proxy::new(Random::from_seed(0));
    let port = free_port();
    proxy.add_route(SERVER, port, server.ports().client);
    proxy.register(CLIENT, std::process::id);
    let link = LinkConditions { delay: ROUND_TRIP / 2, ..LinkConditions::HEALTHY };
    proxy.set(CLIENT, SERVER, link);
    proxy.set(SERVER, CLIENT, link);

    let request = put("large", filler(value_bytes));
    let round = |_| {
        let client =
            Client::connect(&Target { addr: ([127, 0, 0, 1], port).into(), tls: None }).unwrap();
        client.call(&put("small", ""));
        [(); 3].map(|()| {
            let started = Instant::now();
            client.call(&request);
            milliseconds(started.elapsed())
        })
    };
    let rounds: Vec<[f64; 3]> = (0..ROUNDS).map(round).collect();
    [0, 2].map(|nth| median(rounds.iter().map(|times| times[nth]).collect()))
}
