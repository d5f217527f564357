//! Measurement code that the benchmarks share with the tests.

pub mod background;
pub mod cluster;
pub mod costs;
pub mod etcd_benchmark;
pub mod slow_volume;
pub mod usage;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::support::server::Builder;
use crate::support::{Server, oracle, under_test};

/// Measured values by name.
pub type Figures = BTreeMap<String, f64>;

/// One of the two servers that are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Side {
    /// The binary under test.
    Bramble,
    /// The etcd in `tests/oracle`.
    Etcd,
}

impl Side {
    /// Both servers, Bramble first.
    pub const ALL: [Side; 2] = [Side::Bramble, Side::Etcd];

    /// The path of the server's binary.
    pub fn binary(self) -> PathBuf {
        match self {
            Side::Bramble => under_test(),
            Side::Etcd => oracle("etcd"),
        }
    }

    /// Starts a fresh server with [`start_idle`].
    pub fn start(self) -> Server {
        start_idle(self.binary())
    }

    /// Yields `(round, side)` for both servers in each round, alternating which one goes first.
    pub fn interleaved(rounds: usize) -> impl Iterator<Item = (usize, Side)> {
        let order = |round: usize| {
            if round.is_multiple_of(2) {
                [Side::Etcd, Side::Bramble]
            } else {
                [Side::Bramble, Side::Etcd]
            }
        };
        (0..rounds).flat_map(move |round| order(round).map(|side| (round, side)))
    }
}

/// The configuration that users run: the package's for the binary under test, and the default for
/// any other.
pub fn as_installed(binary: PathBuf) -> Builder {
    if binary == under_test() {
        Server::builder().installed()
    } else {
        Server::builder().binary(binary)
    }
}

/// Starts a fresh server [`as_installed`], with a quota that fits a million keys, and gives it time
/// to become idle.
pub fn start_idle(binary: PathBuf) -> Server {
    let server = as_installed(binary).flag("--quota-backend-bytes=8589934592").start();
    std::thread::sleep(Duration::from_millis(500));
    server
}

/// One value for Bramble and one for etcd.
pub struct Pair<T> {
    pub ours: T,
    pub etcd: T,
}

impl<T> Pair<T> {
    /// Calls `f` for Bramble, and then for etcd.
    pub fn from_fn(f: impl Fn(Side) -> T) -> Pair<T> {
        Pair { ours: f(Side::Bramble), etcd: f(Side::Etcd) }
    }

    /// Applies `f` to both values.
    pub fn map<U>(&self, f: impl Fn(&T) -> U) -> Pair<U> {
        Pair { ours: f(&self.ours), etcd: f(&self.etcd) }
    }
}

/// Reads an environment variable. An empty one, as `make` passes it, counts as unset.
pub fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// Parses an environment variable. Panics if it is set to something other than a number.
pub fn env_number<T: FromStr>(name: &str) -> Option<T> {
    env_var(name).map(|text| {
        text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}"))
    })
}

/// Whether `LOADS`, a comma-separated list of name prefixes, selects this load. If unset, it
/// selects all.
pub fn wanted(name: &str) -> bool {
    env_var("LOADS").is_none_or(|list| list.split(',').any(|prefix| name.starts_with(prefix)))
}

/// The median, or the upper of the two middle values. Panics if `values` is empty.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// A duration in fractional milliseconds.
pub fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
