//! Tests of etcd's watch guarantees, one module per topic, and their shared helpers.

mod delivery;
mod lifecycle;
mod limits;
mod progress;
mod randomized;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use super::queue::Queue;
use super::testing::{Change, FakeHistory, Rng};
use super::watchers::WatchedKeys;
use super::{Delivery, Limits, NewWatch, Refusal, WatchHub, WatchOptions, WatchStream, Watcher};
use crate::mvcc::{Event, EventKind};

fn new_hub() -> (Arc<FakeHistory>, Arc<WatchHub>) {
    let history = FakeHistory::new();
    let hub = WatchHub::for_limit(None, history.clone(), 1);
    (history, hub)
}

fn watch(key: &str, start_revision: i64) -> NewWatch {
    NewWatch { key: key.as_bytes().to_vec().into(), start_revision, ..NewWatch::default() }
}

fn put(key: &str) -> Change<'_> {
    (key, Some(b"value"))
}

fn del(key: &str) -> Change<'_> {
    (key, None)
}

/// A one-line summary of a delivery.
fn summarize(delivery: &Delivery) -> String {
    match delivery {
        Delivery::Created { watch_id, revision } => format!("{watch_id} created rev={revision}"),
        Delivery::Refused { revision, refusal } => format!("refused {refusal:?} rev={revision}"),
        Delivery::Canceled { watch_id, revision } => format!("{watch_id} canceled rev={revision}"),
        Delivery::Compacted { watch_id, compact_revision } => {
            format!("{watch_id} compacted at {compact_revision}")
        }
        Delivery::Progress { watch_id: Some(id), revision } => {
            format!("{id} progress rev={revision}")
        }
        Delivery::Progress { watch_id: None, revision } => format!("all progress rev={revision}"),
        Delivery::Events(batch) => {
            let events: Vec<String> =
                batch.events.iter().map(|event| summarize_event(event)).collect();
            format!("{} {} rev={}", batch.watch_id, events.join(" "), batch.revision)
        }
    }
}

fn summarize_event(event: &Event) -> String {
    let sign = if event.kind == EventKind::Put { '+' } else { '-' };
    format!("{sign}{}@{}", String::from_utf8_lossy(&event.key), event.revision.main)
}

/// Drains the queue without reading history.
fn queued(stream: &mut WatchStream) -> Vec<String> {
    std::iter::from_fn(|| stream.pop()).map(|delivery| summarize(&delivery)).collect()
}

/// Drains the queue and reads history until all watchers are synced.
fn drain(stream: &mut WatchStream) -> Vec<String> {
    let mut responses = queued(stream);
    while let Some(catch_up) = stream.catch_up() {
        stream.finish_catch_up(catch_up.read()).unwrap();
        responses.extend(queued(stream));
    }
    responses
}

const SMALL: Limits = Limits {
    queue: 3000,
    per_watch: 300,
    page: 2000,
    response: 1500,
    control_responses: 8,
    ..super::LIMITS
};
