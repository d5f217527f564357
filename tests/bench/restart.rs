//! Measures the restart time and the heap of a store with a million keys of Kubernetes' length.

use std::time::Duration;

use bramble::pb::etcdserverpb::PutRequest;

use super::Missed;
use super::footprint::start_time;
use super::samples::{Generator, Sample, Samples, rounds};
use super::store::{Store, interleaved};
use crate::support::Server;
use crate::support::load::filler;
use crate::support::measure::{Figures, Side, env_number};
use crate::support::process::Memory;
use crate::support::requests::{IntoOp, then};

/// The benchmark's name, and the name of its only load.
pub const NAME: &str = "restart";

const KEYS: usize = 1_000_000;
const VALUE_BYTES: usize = 256;
/// The default `--max-txn-ops`.
const PUTS_PER_TXN: usize = 128;
/// The share of the keys that is written last, with one put each.
///
/// At startup etcd replays the entries after its last snapshot, which it takes every 10,000 entries.
/// Without these puts, it would replay every transaction.
const SINGLE_PUTS_PERCENT: usize = 2;
/// Time for a server to finish its background work and release the memory that it needed for it.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// A server with all keys.
struct Filled {
    server: Server,
    keys: usize,
    writes: i64,
    /// Anonymous memory of the empty server, in bytes.
    empty_heap: u64,
    /// Heap per key of the process that received the writes, in bytes.
    written_heap: f64,
}

/// Runs the `restart` benchmark.
pub fn run() -> Missed {
    let keys = env_number("TOTAL").unwrap_or(KEYS);
    let mut samples = Samples::create(NAME);
    let [mut bramble, mut etcd] = Side::ALL.map(|side| Filled::create(side, keys));
    for (round, server) in interleaved(&[Store::Bramble, Store::Etcd], rounds()) {
        let filled = if server == Store::Etcd { &mut etcd } else { &mut bramble };
        samples.add(Sample { load: NAME.to_owned(), by: Generator::Light, server, round, figures: filled.measure() });
    }
    samples.save(NAME);
    Missed::new()
}

impl Filled {
    /// Writes the keys and kills the server.
    fn create(side: Side, keys: usize) -> Filled {
        let server = side.start();
        let empty_heap = Memory::of(&server).anonymous;
        let writes = fill(&server, keys);
        let mut filled = Filled { server, keys, writes, empty_heap, written_heap: 0.0 };
        filled.written_heap = filled.heap_per_key();
        filled.server.kill();
        filled
    }

    /// Starts the server with a cold and then with a warm page cache, and kills it.
    fn measure(&mut self) -> Figures {
        let cold = start_time(&mut self.server, self.writes, true);
        self.server.kill();
        let warm = start_time(&mut self.server, self.writes, false);
        let figures = Figures::from([
            ("cold_s".to_owned(), cold.as_secs_f64()),
            ("warm_s".to_owned(), warm.as_secs_f64()),
            ("heap_per_key".to_owned(), self.heap_per_key()),
            ("written_heap_per_key".to_owned(), self.written_heap),
        ]);
        self.server.kill();
        figures
    }

    /// The anonymous memory beyond that of an empty server, in bytes per key.
    fn heap_per_key(&self) -> f64 {
        std::thread::sleep(SETTLE_TIME);
        Memory::of(&self.server).anonymous.saturating_sub(self.empty_heap) as f64 / self.keys as f64
    }
}

/// Stores the keys, alternating between a hundred namespaces. Returns the number of writes.
fn fill(server: &Server, keys: usize) -> i64 {
    let value = filler(VALUE_BYTES);
    let put = |n: usize| PutRequest {
        key: format!("/registry/pods/team-{:03}/web-7d4b9c8f6d-{n:07}", n % 100).into(),
        value: value.clone(),
        ..Default::default()
    };
    let batched = keys - keys * SINGLE_PUTS_PERCENT / 100;
    let txn = |first: usize| then((first..batched.min(first + PUTS_PER_TXN)).map(|n| put(n).op()).collect());
    let txns: Vec<_> = (0..batched).step_by(PUTS_PER_TXN).map(txn).collect();
    let puts: Vec<_> = (batched..keys).map(put).collect();
    let client = server.client();
    assert_eq!(client.call_all(&txns, 16).into_iter().find_map(Result::err), None);
    assert_eq!(client.call_all(&puts, 200).into_iter().find_map(Result::err), None);
    (txns.len() + puts.len()) as i64
}
