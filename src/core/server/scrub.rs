//! The scrub: reads the WAL and the checkpoint from the device, to find corruption while the member
//! still has a good copy in memory, and before a second member has some too.

use std::thread;
use std::time::{Duration, Instant};

use super::message::{Damage, Part};
use super::shared::Shared;
use crate::error::Fault;
use crate::metrics;
use crate::raft::Index;
use crate::wal;

/// Highest read rate in bytes per second: a quarter of what a slow SD card delivers.
const MAX_BYTES_PER_SEC: f64 = 4e6;
/// The scrub rests at least this many times as long as it has worked, so that it also yields on a
/// slower or busy disk.
const REST_FACTOR: u32 = 9;
/// Longest rest, which bounds the delay of a shutdown.
const MAX_REST: Duration = Duration::from_secs(1);

/// Verifies the WAL after `kept` and the checkpoint. `pace` receives the size of each read, and
/// returns false to stop early. Returns the first corruption.
///
/// # Errors
/// A fault that says nothing about the data, such as a lack of file descriptors.
pub(super) fn scrub(
    shared: &Shared,
    kept: Index,
    pace: &mut dyn FnMut(usize) -> bool,
) -> Result<Option<Damage>, Fault> {
    let mut counted = |bytes: usize| {
        metrics::SCRUB_BYTES.add(bytes as u64);
        pace(bytes)
    };
    let found = |part, result: Result<(), Fault>| match result {
        Err(fault) if fault.is_corruption() => Ok(Some(Damage { part, fault })),
        other => other.map(|()| None),
    };
    // The WAL comes first: its repair writes a checkpoint, and so keeps what only memory still
    // holds.
    match found(
        Part::Wal,
        wal::scrub(&*shared.host.disk, &shared.storage.current_wal_dir(), kept, &mut counted),
    )? {
        None => found(Part::Checkpoint, shared.state.store.backend().scrub(&mut counted)),
        damage => Ok(damage),
    }
}

/// A `pace` for [`scrub`] that sleeps after each read, and stops the scrub when the event loop
/// exits.
pub(super) fn throttle(shared: &Shared) -> impl FnMut(usize) -> bool {
    let mut resumed = Instant::now();
    move |bytes| {
        let for_rate = Duration::from_secs_f64(bytes as f64 / MAX_BYTES_PER_SEC);
        if !shared.inbox.is_closed() {
            thread::sleep(for_rate.max(resumed.elapsed() * REST_FACTOR).min(MAX_REST));
        }
        resumed = Instant::now();
        !shared.inbox.is_closed()
    }
}
