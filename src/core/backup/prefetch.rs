//! Overlaps the round trips of many small requests to a bucket.

use std::sync::mpsc;
use std::thread;

use super::destination::Destination;
use super::s3::MAX_CONNECTIONS;

/// Gives `consume` the result of `fetch` for each of `items`, in their order. Each connection is at
/// most two results ahead.
pub fn prefetch<I: Sync, T: Send, R>(
    destination: &Destination,
    items: &[I],
    fetch: &(dyn Fn(&I) -> T + Sync),
    consume: impl FnOnce(&mut dyn Iterator<Item = T>) -> R,
) -> R {
    let workers = if destination.is_remote() { MAX_CONNECTIONS.min(items.len()) } else { 0 };
    thread::scope(|scope| {
        let mut receivers = Vec::new();
        for first in 0..workers {
            let (sender, receiver) = mpsc::sync_channel(1);
            let work = move || {
                _ = items[first..]
                    .iter()
                    .step_by(MAX_CONNECTIONS)
                    .try_for_each(|item| sender.send(fetch(item)))
            };
            // This thread fetches the items of one that cannot start.
            _ = thread::Builder::new().name("backup-fetch".into()).spawn_scoped(scope, work);
            receivers.push(receiver);
        }
        let received = |index: usize| receivers.get(index % MAX_CONNECTIONS)?.recv().ok();
        consume(
            &mut items
                .iter()
                .enumerate()
                .map(|(index, item)| received(index).unwrap_or_else(|| fetch(item))),
        )
    })
}
