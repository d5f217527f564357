//! Loads of puts at a low and at a high rate. Unless stated, they write 1 KiB to one of a thousand keys.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::DefragmentRequest;

use crate::support::load::{Keys, LoadSpec, Workload};
use crate::support::measure::etcd_benchmark;
use crate::support::requests::{Revision, compact, delete, put};
use crate::support::{Server, oracle};

const KEYS: usize = 1000;
const VALUE_BYTES: usize = 1024;
const SLOW_PUTS_PER_SECOND: u32 = 20;

fn nth(n: usize) -> bramble::pb::etcdserverpb::PutRequest {
    // 617 is coprime to `KEYS`, so this visits all keys equally often, out of order.
    put(format!("key/{:05}", n * 617 % KEYS), vec![b'a' + (n % 26) as u8; VALUE_BYTES])
}

/// Enough WAL data that the server recycles segments afterwards and creates no new ones.
const WARM_UP_PUTS: usize = 32;
const WARM_UP_BYTES: usize = 1 << 20;

/// Writes until WAL segments are recycled, then deletes and compacts the data.
pub fn warm_up(server: &Server) {
    let client = server.client();
    for _ in 0..WARM_UP_PUTS {
        client.call(&put("warm-up", vec![b'x'; WARM_UP_BYTES]));
    }
    let deleted = client.call(&delete("warm-up"));
    client.call(&compact(deleted.revision()));
    client.call(&DefragmentRequest {});
}

/// Makes twenty sequential puts per second for `length`. Returns the number of puts.
pub fn slow_puts(server: &Server, length: Duration) -> u64 {
    let client = server.client();
    let started = Instant::now();
    let mut puts = 0;
    while started.elapsed() < length {
        client.call(&nth(puts as usize));
        puts += 1;
        let next = started + Duration::from_secs(1) / SLOW_PUTS_PER_SECOND * puts;
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    u64::from(puts)
}

/// Makes `puts` puts from a thousand clients of etcd's `benchmark` tool. Returns `puts`.
pub fn many_puts(server: &Server, puts: u64) -> u64 {
    let status = Command::new(oracle("benchmark"))
        .arg(format!("--endpoints=127.0.0.1:{}", server.ports().client))
        .args(["--conns=100", "--clients=1000", "put", "--sequential-keys", "--key-size=8"])
        .args([format!("--val-size={VALUE_BYTES}"), format!("--key-space-size={KEYS}"), format!("--total={puts}")])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .unwrap();
    assert!(status.success(), "etcd's benchmark tool failed: {status}");
    puts
}

/// Makes `puts` puts of 256 bytes to new keys, from one client of etcd's `benchmark` tool. Returns `puts`.
pub fn lone_puts(server: &Server, puts: u64) -> u64 {
    let spec = LoadSpec { connections: 1, clients: 1, total: puts, rate: None };
    etcd_benchmark::calls(server, &Workload::Put { keys: Keys::in_order(puts), value: 256 }, spec);
    puts
}
