//! Helpers for the flash wear benchmarks.

use std::time::Duration;

use bramble::pb::etcdserverpb::DefragmentRequest;

use crate::support::Server;
use crate::support::measure::env_number;
use crate::support::requests::{Revision, compact, delete, put};

/// The interval of an idle Bramble's checkpoints.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(3600);

/// The flag that gives each sync its own flash page.
pub const PAGED: &str = "--wal-page-size=16384";

/// Extrapolates a counter of an idle store to a day. `serving` was counted over `took`. `shutdown`
/// was counted during a clean shutdown, which writes the checkpoint that is due once an hour.
pub fn per_day(serving: u64, shutdown: u64, took: Duration) -> f64 {
    86_400.0
        * (serving as f64 / took.as_secs_f64()
            + shutdown as f64 / took.max(CHECKPOINT_INTERVAL).as_secs_f64())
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

/// The duration of each load, from `MINUTES` (default 10).
pub fn minutes() -> Duration {
    Duration::from_secs_f64(60.0 * env_number("MINUTES").unwrap_or(10.0))
}
