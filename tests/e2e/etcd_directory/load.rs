//! Clients that write until their server stops, and the check of what it acknowledged.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use bramble::pb::etcdserverpb::RangeRequest;

use crate::support::Client;
use crate::support::requests::*;
use crate::support::wait::until;

/// The prefix of the keys that the load writes.
pub const PREFIX: &str = "load/";
/// The key that a user who is limited to [`PREFIX`] tries to write.
pub const FORBIDDEN: &str = "forbidden";

/// The key, value and revision of each acknowledged put.
pub struct Acknowledged(Vec<(String, String, i64)>);

/// Sets a flag when it is dropped, so that a panic stops the writers too.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Writes through each of `writers` concurrently, and calls `stop` while they do. With
/// `is_restricted`, every writer also sends puts that are denied.
pub fn write_until_stopped(
    writers: Vec<Client>,
    is_restricted: bool,
    stop: impl FnOnce(),
) -> Acknowledged {
    let acknowledged = Mutex::new(Vec::new());
    let is_stopped = AtomicBool::new(false);
    let write = |writer: usize, client: Client| {
        for n in (0..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
            let key = format!("{PREFIX}{writer}/{}", n % 5);
            let value = n.to_string();
            if let Ok(response) = client.try_call(&put(&key, &value)) {
                acknowledged.lock().unwrap().push((key, value, response.revision()));
            }
            if is_restricted {
                assert!(client.try_call(&put(FORBIDDEN, "")).is_err());
            }
        }
    };
    std::thread::scope(|scope| {
        let _stop_writers = SetOnDrop(&is_stopped);
        for (writer, client) in writers.into_iter().enumerate() {
            scope.spawn(move || write(writer, client));
        }
        until("the load to make progress", || {
            (acknowledged.lock().unwrap().len() >= 100).then_some(())
        });
        stop();
    });
    Acknowledged(acknowledged.into_inner().unwrap())
}

impl Acknowledged {
    /// The highest acknowledged revision.
    pub fn revision(&self) -> i64 {
        self.0.iter().map(|(_, _, revision)| *revision).max().unwrap()
    }

    /// Asserts that each put is in the history at the revision in its response.
    #[track_caller]
    pub fn assert_present(&self, client: &Client) {
        for (name, value, revision) in &self.0 {
            let kv = client.call(&RangeRequest { revision: *revision, ..key(name) }).kvs.pop();
            assert_eq!(
                kv.map(|kv| (kv.mod_revision, kv.value)),
                Some((*revision, bytes(value))),
                "{name}"
            );
        }
    }
}
