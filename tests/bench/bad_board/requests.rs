//! An open-loop load on kube-apiserver: each request starts on schedule, without waiting for
//! earlier ones.
//!
//! The requests are a create, a get, an update and a consistent list of ConfigMaps in turn: eight
//! in an event's first 320 ms, and then one every 250 ms. A pause of writes that begins later can
//! thus be up to 0.5 s longer than the slowest request. The gets and updates go through 100 old
//! objects of 4 KiB. At most 64 requests are pending.
//!
//! A request is not repeated. Its time includes a new TLS connection, and it is given up after
//! 60 s. The requests continue until the affected member has had its clients back for 3 s. The
//! *outage* is the longest time from any request until that one, or a later one of its kind, has
//! succeeded.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::support::cluster::members::until_slowly;
use crate::support::kubernetes::api::Api;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const INTERVAL: Duration = Duration::from_millis(250);
/// Most pauses begin with the event, so the first requests follow each other closely.
const FIRST_INTERVALS: [Duration; 8] = [Duration::from_millis(40); 8];
/// Bounds the threads and sockets. When so many requests wait, the oldest has already missed every
/// target.
const MAX_PENDING: usize = 64;
/// The kinds of request, which take turns.
const KINDS: usize = 4;
const LARGE_OBJECT_BYTES: usize = 600_000;
const OLD_OBJECTS: usize = 100;
/// Each old object takes pages of its own in the store.
const OLD_OBJECT_BYTES: usize = 4096;

/// The outcome of one round's requests.
#[derive(Default)]
pub struct Requests {
    pub sent: usize,
    /// The longest time to a response or an error.
    pub slowest: Duration,
    /// The time from the start of the round to that of the slowest request.
    pub slowest_at: Duration,
    /// The longest time from any request to the success of that one or of a later one of its kind.
    pub outage: Duration,
    /// The error of each failed request.
    pub errors: Vec<String>,
}

/// Creates the objects that the load reads and updates.
pub fn create_old_objects(api: &Api) {
    until_slowly("the default namespace", || api.get("/api/v1/namespaces/default").ok());
    for number in 0..OLD_OBJECTS {
        let metadata =
            json!({"name": format!("old-{number}"), "labels": {"number": number.to_string()}});
        api.create(
            CONFIG_MAPS,
            &json!({"metadata": metadata, "data": {"text": "x".repeat(OLD_OBJECT_BYTES)}}),
        )
        .unwrap();
    }
}

/// Creates `count` large Secrets at once, and returns the errors.
pub fn burst(api: &Api, count: u64) -> Vec<String> {
    let secret = json!({"metadata": {"generateName": "large-"}, "stringData": {"text": "x".repeat(LARGE_OBJECT_BYTES)}});
    thread::scope(|scope| {
        let threads: Vec<_> = (0..count)
            .map(|_| scope.spawn(|| api.create("/api/v1/namespaces/default/secrets", &secret)))
            .collect();
        let errors = threads.into_iter().filter_map(|thread| thread.join().unwrap().err());
        errors
            .map(|response| format!("in a burst: {}", response.lines().last().unwrap_or_default()))
            .collect()
    })
}

/// Sends requests while `event` runs, and waits for their responses.
pub fn during(api: &Api, event: impl FnOnce()) -> Requests {
    thread::scope(|scope| {
        let (running, ended) = mpsc::channel();
        let load = scope.spawn(move || send_until(api, &ended));
        event();
        drop(running);
        load.join().unwrap()
    })
}

fn send_until(api: &Api, ended: &Receiver<()>) -> Requests {
    let started = Instant::now();
    thread::scope(|scope| {
        let mut threads: Vec<ScopedJoinHandle<_>> = Vec::new();
        while ended.recv_timeout(*FIRST_INTERVALS.get(threads.len()).unwrap_or(&INTERVAL))
            == Err(RecvTimeoutError::Timeout)
        {
            if threads.iter().filter(|thread| !thread.is_finished()).count() < MAX_PENDING {
                let number = threads.len();
                let sent = Instant::now();
                threads.push(scope.spawn(move || (sent, send(api, number).err(), sent.elapsed())));
            }
        }
        let mut requests = Requests { sent: threads.len(), ..Requests::default() };
        let outcomes: Vec<_> = threads.into_iter().map(|thread| thread.join().unwrap()).collect();
        let mut next_success = [Instant::now(); KINDS];
        for (number, (sent, error, took)) in outcomes.iter().enumerate().rev() {
            let success = &mut next_success[number % KINDS];
            if error.is_none() {
                *success = (*sent + *took).min(*success);
            }
            requests.outage = requests.outage.max(*success - *sent);
        }
        for (sent, error, took) in outcomes {
            if took > requests.slowest {
                requests.slowest = took;
                requests.slowest_at = sent - started;
            }
            if let Some(response) = error {
                requests.errors.push(format!(
                    "at {:.1?}: {}",
                    sent - started,
                    response.lines().last().unwrap_or_default()
                ));
            }
        }
        requests
    })
}

/// Sends a create, a get, an update or a consistent list, in turn.
fn send(api: &Api, number: usize) -> Result<Value, String> {
    let old = number / KINDS % OLD_OBJECTS;
    let unique = UNIX_EPOCH.elapsed().unwrap().as_nanos().to_string();
    match number % KINDS {
        0 => api.create(CONFIG_MAPS, &json!({"metadata": {"name": format!("new-{unique}")}})),
        1 => api.get(&format!("{CONFIG_MAPS}/old-{}", (old + OLD_OBJECTS / 2) % OLD_OBJECTS)),
        2 => api.patch(&format!("{CONFIG_MAPS}/old-{old}"), &json!({"data": {"time": unique}})),
        _ => api.get(&format!("{CONFIG_MAPS}?labelSelector=number%3D{old}")),
    }
}
