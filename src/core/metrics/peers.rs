//! Per-peer metrics, under etcd's names and labels.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use super::kinds::{Counter, Gauge, Histogram, Scale};
use super::text::Text;

/// Maximum number of peers whose metrics are exported, more than any cluster has. It bounds the
/// memory that connections with made-up member ids can occupy.
const MAX_PEERS: usize = 64;

/// The metrics of one peer.
#[derive(Debug)]
pub struct PeerCounts {
    /// Bytes sent to the peer, excluding TLS overhead.
    pub sent_bytes: Counter,
    /// Bytes received from the peer, excluding TLS overhead.
    pub received_bytes: Counter,
    /// Messages that could not be sent to the peer.
    pub sent_failures: Counter,
    /// Connections from the peer that broke or carried malformed data.
    pub received_failures: Counter,
    /// Round-trip time of a small message.
    pub round_trip: Histogram,
    /// 1 while the peer is connected.
    pub active: Gauge,
    /// How often the connection to the peer was lost.
    pub disconnected: Counter,
    /// Snapshots sent to the peer.
    pub copies_sent: SnapshotCounts,
    /// Snapshots received from the peer.
    pub copies_received: SnapshotCounts,
}

/// Snapshot transfers in one direction.
#[derive(Debug)]
pub struct SnapshotCounts {
    /// Transfers started.
    pub begun: Counter,
    /// Transfers that failed.
    pub failures: Counter,
    /// Durations of the transfers that succeeded.
    pub took: Histogram,
}

impl Default for PeerCounts {
    fn default() -> PeerCounts {
        PeerCounts::new()
    }
}

impl PeerCounts {
    /// Creates zeroed metrics.
    pub fn new() -> PeerCounts {
        PeerCounts {
            sent_bytes: Counter::new(),
            received_bytes: Counter::new(),
            sent_failures: Counter::new(),
            received_failures: Counter::new(),
            round_trip: Histogram::new(Scale::seconds(100, 16)),
            active: Gauge::new(),
            disconnected: Counter::new(),
            copies_sent: SnapshotCounts::new(),
            copies_received: SnapshotCounts::new(),
        }
    }
}

impl SnapshotCounts {
    /// The number of transfers in progress.
    fn inflight(&self) -> u64 {
        self.begun.get().saturating_sub(self.failures.get() + self.took.values().count())
    }

    fn new() -> SnapshotCounts {
        SnapshotCounts {
            begun: Counter::new(),
            failures: Counter::new(),
            took: Histogram::new(Scale::seconds(100_000, 10)),
        }
    }
}

/// The local and the remote member id, in hexadecimal as in the labels.
type Ids = (String, String);

static PEERS: Mutex<BTreeMap<Ids, Arc<PeerCounts>>> = Mutex::new(BTreeMap::new());

fn peers() -> MutexGuard<'static, BTreeMap<Ids, Arc<PeerCounts>>> {
    PEERS.lock().expect("a panic aborts the process")
}

/// Returns the metrics that member `local` keeps for peer `remote`, creating them on first use.
pub fn peer(local: u64, remote: u64) -> Arc<PeerCounts> {
    let mut peers = peers();
    let ids = (format!("{local:x}"), format!("{remote:x}"));
    match peers.get(&ids) {
        Some(counts) => counts.clone(),
        None if peers.len() >= MAX_PEERS => Arc::new(PeerCounts::new()),
        None => peers.entry(ids).or_insert_with(|| Arc::new(PeerCounts::new())).clone(),
    }
}

/// Writes the metric families of all peers.
pub fn families(text: &mut Text) {
    let all: Vec<(Ids, Arc<PeerCounts>)> =
        peers().iter().map(|(ids, counts)| (ids.clone(), counts.clone())).collect();
    let pairs: Vec<_> = all
        .iter()
        .map(|((local, remote), _)| [("Local", &**local), ("Remote", &**remote)])
        .collect();
    let tos: Vec<_> = all.iter().map(|((_, remote), _)| [("To", &**remote)]).collect();
    let froms: Vec<_> = all.iter().map(|((_, remote), _)| [("From", &**remote)]).collect();
    let counts = || all.iter().map(|(_, counts)| &**counts);
    let pairs = |of: fn(&PeerCounts) -> u64| {
        pairs.iter().map(|labels| &labels[..]).zip(counts().map(of).map(|n| n as f64))
    };
    let to = |of: fn(&PeerCounts) -> u64| {
        tos.iter().map(|labels| &labels[..]).zip(counts().map(of).map(|n| n as f64))
    };
    let from = |of: fn(&PeerCounts) -> u64| {
        froms.iter().map(|labels| &labels[..]).zip(counts().map(of).map(|n| n as f64))
    };
    text.values(
        "etcd_network_active_peers",
        "1 while the peer is connected.",
        pairs(|peer| peer.active.get()),
    );
    let lost = pairs(|peer| peer.disconnected.get());
    text.counters("etcd_network_disconnected_peers_total", "Disconnections from the peer.", lost);
    text.counters(
        "etcd_network_peer_sent_bytes_total",
        "Bytes sent to the peer.",
        to(|peer| peer.sent_bytes.get()),
    );
    let received = from(|peer| peer.received_bytes.get());
    text.counters(
        "etcd_network_peer_received_bytes_total",
        "Bytes received from the peer.",
        received,
    );
    let failed = to(|peer| peer.sent_failures.get());
    text.counters(
        "etcd_network_peer_sent_failures_total",
        "Messages that could not be sent to the peer.",
        failed,
    );
    let failed = from(|peer| peer.received_failures.get());
    text.counters(
        "etcd_network_peer_received_failures_total",
        "Connections from the peer that failed.",
        failed,
    );
    let round_trips =
        tos.iter().map(|labels| &labels[..]).zip(counts().map(|peer| &peer.round_trip));
    text.histograms(
        "etcd_network_peer_round_trip_time_seconds",
        "Round-trip time to the peer.",
        round_trips,
    );

    let sent = to(|peer| peer.copies_sent.took.values().count());
    text.counters("etcd_network_snapshot_send_success", "Snapshots sent to the peer.", sent);
    let failed = to(|peer| peer.copies_sent.failures.get());
    text.counters(
        "etcd_network_snapshot_send_failures",
        "Snapshots that could not be sent to the peer.",
        failed,
    );
    let inflight = to(|peer| peer.copies_sent.inflight());
    text.values(
        "etcd_network_snapshot_send_inflights_total",
        "Snapshots being sent to the peer.",
        inflight,
    );
    let took =
        tos.iter().map(|labels| &labels[..]).zip(counts().map(|peer| &peer.copies_sent.took));
    text.histograms(
        "etcd_network_snapshot_send_total_duration_seconds",
        "Time taken to send a snapshot.",
        took,
    );
    let received = from(|peer| peer.copies_received.took.values().count());
    text.counters(
        "etcd_network_snapshot_receive_success",
        "Snapshots received from the peer.",
        received,
    );
    let failed = from(|peer| peer.copies_received.failures.get());
    text.counters(
        "etcd_network_snapshot_receive_failures",
        "Snapshots that could not be received from the peer.",
        failed,
    );
    let inflight = from(|peer| peer.copies_received.inflight());
    text.values(
        "etcd_network_snapshot_receive_inflights_total",
        "Snapshots being received from the peer.",
        inflight,
    );
    let took =
        froms.iter().map(|labels| &labels[..]).zip(counts().map(|peer| &peer.copies_received.took));
    text.histograms(
        "etcd_network_snapshot_receive_total_duration_seconds",
        "Time taken to receive a snapshot.",
        took,
    );
}
