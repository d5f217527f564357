//! The loads whose per-request costs have limits.

use crate::support::Server;
use crate::support::load::{Keys, LoadSpec, Puts, Session, Watchers, Watches, Workload, fill_for};

/// A named load and its number of requests.
pub struct Shape {
    /// The load's name in the table of limits.
    pub name: &'static str,
    /// Describes the unit that costs are divided by.
    pub description: &'static str,
    pub load: Load,
    /// The server's flags.
    pub flags: &'static [&'static str],
    /// Number of requests in the shorter run. Thread scheduling differs between runs, so it is kept
    /// small to add little noise to the difference.
    warm_up: u64,
    /// Number of additional requests in the longer run.
    requests: u64,
    /// Units per request: 1, or the number of rows or events if those are counted.
    units_per_request: u64,
}

/// The traffic of a load.
pub enum Load {
    /// Requests on one connection, with the given number in flight.
    Calls(Workload, usize),
    /// Sequential 32-byte puts to a watched key.
    Events(Watches),
}

/// Returns all loads.
pub fn all() -> Vec<Shape> {
    let new = Keys::in_order(u64::MAX);
    let stored = Keys::in_order(500);
    let put = Workload::Put { keys: new, value: 256 };
    let range = |serializable| Workload::Range { keys: stored, value: 256, serializable };
    let keep_alive = Workload::KeepAlive { leases: 100, once: false };
    let watches = Watches {
        connections: 1,
        streams: 10,
        watches: 10,
        keys: Keys { size: 32, ..Keys::in_order(1) },
    };
    let one = |name, description, workload: &Workload| Shape {
        name,
        description,
        load: Load::Calls(workload.clone(), 1),
        flags: &[],
        warm_up: 200,
        requests: 2000,
        units_per_request: 1,
    };
    let many = |name, description, workload: &Workload| Shape {
        name,
        description,
        load: Load::Calls(workload.clone(), 100),
        flags: &[],
        warm_up: 400,
        requests: 4000,
        units_per_request: 1,
    };
    let rows = Workload::Rows { keys: stored, value: 256, rows: 500 };
    vec![
        // After 1000 puts the WAL has all its files, and folds each segment that it fills.
        Shape {
            warm_up: 1000,
            ..one("put-1", "a put of 256 bytes to a new key, one client", &put)
        },
        Shape {
            flags: &["--wal-page-size=0"],
            ..one("put-1-packed", "put-1 with --wal-page-size=0", &put)
        },
        many("put-100", "a put of 256 bytes to a new key, 100 in flight", &put),
        many(
            "txn-100",
            "a transaction with one such put, 100 in flight",
            &Workload::TxnPut { keys: new, value: 256 },
        ),
        one("range-1", "a linearizable range of one key of 256 bytes, one client", &range(false)),
        many(
            "range-100",
            "a linearizable range of one key of 256 bytes, 100 in flight",
            &range(false),
        ),
        many(
            "serializable-100",
            "a serializable range of one key of 256 bytes, 100 in flight",
            &range(true),
        ),
        Shape {
            warm_up: 20,
            requests: 200,
            units_per_request: 500,
            ..one("row", "a row of 256 bytes in a range of 500", &rows)
        },
        one("keepalive-1", "a keepalive, one client", &keep_alive),
        many("keepalive-100", "a keepalive, 100 streams", &keep_alive),
        Shape {
            name: "event",
            description: "an event of a 32-byte put, sent to 10 watchers on each of 10 streams (including the put)",
            load: Load::Events(watches),
            flags: &[],
            warm_up: 40,
            requests: 400,
            units_per_request: watches.all(),
        },
    ]
}

impl Shape {
    /// The request counts of the short and the long run.
    pub fn runs(&self) -> [u64; 2] {
        [self.warm_up, self.warm_up + self.requests]
    }

    /// The number of additional units in the longer run.
    pub fn extra_units(&self) -> f64 {
        (self.requests * self.units_per_request) as f64
    }
}

impl Load {
    /// Stores the data that the load needs.
    pub fn prepare(&self, server: &Server) {
        if let Load::Calls(workload, _) = self {
            fill_for(server.addr(), workload);
        }
    }

    /// Makes `requests` requests, all of which must succeed.
    pub fn run(&self, server: &Server, requests: u64) {
        match self {
            Load::Calls(workload, clients) => {
                let spec =
                    LoadSpec { connections: 1, clients: *clients, total: requests, rate: None };
                let outcome = Session::open(server.addr(), workload, spec)
                    .and_then(Session::run)
                    .expect("run the load");
                assert!(outcome.failed.is_empty(), "{workload:?}: {:?}", outcome.failed);
            }
            Load::Events(watches) => {
                let puts =
                    Puts { connections: 1, clients: 1, total: requests, rate: None, value: 32 };
                let (mut watchers, _) =
                    Watchers::create(server.addr(), *watches).expect("create the watches");
                let delivered = watchers.deliver(server.addr(), &puts).expect("deliver the events");
                assert_eq!(delivered.events, watches.all() * requests);
            }
        }
    }
}
