//! Process-wide metrics of gRPC calls.
//!
//! Every method is exported from the start, at zero, so that rates have no gaps.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::methods::Rpc;
use crate::grpc::Code;
use crate::metrics::text::{Label, Text};
use crate::metrics::{ByOutcome, Counter, Histogram, Scale};

const METHODS: usize = Rpc::ALL.len();
const CODES: usize = Code::ALL.len();

struct MethodMetrics {
    started: Counter,
    received: Counter,
    sent: Counter,
    handled: [Counter; CODES],
    took: Histogram,
}

impl MethodMetrics {
    const fn new() -> MethodMetrics {
        MethodMetrics {
            started: Counter::new(),
            received: Counter::new(),
            sent: Counter::new(),
            handled: [const { Counter::new() }; CODES],
            took: Histogram::new(Scale::default_seconds()),
        }
    }
}

static BY_METHOD: [MethodMetrics; METHODS] = [const { MethodMetrics::new() }; METHODS];
static RECEIVED_BYTES: Counter = Counter::new();
static SENT_BYTES: Counter = Counter::new();
/// Whether [`MethodMetrics::took`] is recorded (`--metrics=extensive`).
static TIMED: AtomicBool = AtomicBool::new(false);
/// Request durations, indexed like [`REQUEST_TYPES`].
static REQUESTS: ByOutcome<{ REQUEST_TYPES.len() }> = ByOutcome::new(Scale::seconds(1000, 14));
static RANGES: ByOutcome<1> = ByOutcome::new(Scale::seconds(100, 20));
static VERSIONS: [Versions; 2] = [const { Versions::new() }; 2];

/// The `type` label of `etcd_server_client_requests_total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallType {
    Unary,
    Stream,
}

/// Starts recording the duration of every call, for `--metrics=extensive`.
pub fn enable_method_timing() {
    TIMED.store(true, Ordering::Relaxed);
}

/// Counts a started call.
pub fn started(method: Rpc) {
    BY_METHOD[method as usize].started.inc();
}

/// Counts a request message.
pub fn received(method: Rpc, bytes: usize) {
    BY_METHOD[method as usize].received.inc();
    RECEIVED_BYTES.add(bytes as u64);
}

/// Counts a response message.
pub fn sent(method: Rpc, bytes: u64) {
    BY_METHOD[method as usize].sent.inc();
    SENT_BYTES.add(bytes);
}

/// Counts a finished call and records its duration.
pub fn handled(method: Rpc, code: Code, took: Duration) {
    let calls = &BY_METHOD[method as usize];
    calls.handled[code as usize].inc();
    if TIMED.load(Ordering::Relaxed) {
        calls.took.observe(took);
    }
    let success = code == Code::Ok;
    if let Some(number) = request_type(method) {
        REQUESTS.of(number, success).observe(took);
    }
    if matches!(method, Rpc::Range | Rpc::RangeStream) {
        RANGES.of(0, success).observe(took);
    }
}

/// Records the duration of a transaction. [`handled`] cannot, because etcd gives read-only
/// transactions their own type.
pub fn observe_txn(read_only: bool, success: bool, took: Duration) {
    REQUESTS.of(if read_only { READONLY_TXN } else { TXN }, success).observe(took);
}

/// Counts a request by the API version in its metadata.
pub fn count_client_version(call_type: CallType, version: &str) {
    VERSIONS[call_type as usize].count(version);
}

/// The values of the `type` label of `etcd_server_request_duration_seconds`.
const REQUEST_TYPES: [&str; 9] = [
    "Range",
    "Put",
    "DeleteRange",
    "Compaction",
    "LeaseGrant",
    "LeaseRevoke",
    "Alarm",
    "Txn",
    "ReadonlyTxn",
];
const TXN: usize = 7;
const READONLY_TXN: usize = 8;

fn request_type(method: Rpc) -> Option<usize> {
    match method {
        Rpc::Range => Some(0),
        Rpc::Put => Some(1),
        Rpc::DeleteRange => Some(2),
        Rpc::Compact => Some(3),
        Rpc::LeaseGrant => Some(4),
        Rpc::LeaseRevoke => Some(5),
        Rpc::Alarm => Some(6),
        _ => None,
    }
}

/// Most distinct client versions. Clients choose these strings, so their number and length are
/// bounded.
const MAX_VERSIONS: usize = 16;
const MAX_VERSION_BYTES: usize = 32;
/// The label for versions beyond those bounds.
const OTHER: &str = "other";

/// Request counts by client API version.
struct Versions {
    seen: [OnceLock<(Box<str>, Counter)>; MAX_VERSIONS],
    others: Counter,
}

impl Versions {
    const fn new() -> Versions {
        Versions { seen: [const { OnceLock::new() }; MAX_VERSIONS], others: Counter::new() }
    }

    /// Blocks only while another thread adds a new version.
    fn count(&self, version: &str) {
        if version.len() <= MAX_VERSION_BYTES {
            for slot in &self.seen {
                let (name, counter) = slot.get_or_init(|| (version.into(), Counter::new()));
                if **name == *version {
                    return counter.inc();
                }
            }
        }
        self.others.inc();
    }

    fn all(&self) -> impl Iterator<Item = (&str, u64)> {
        let seen = self
            .seen
            .iter()
            .map_while(OnceLock::get)
            .map(|(name, counter)| (&**name, counter.get()));
        seen.chain([(OTHER, self.others.get())]).filter(|(_, count)| *count > 0)
    }
}

/// Writes this module's metric families.
pub fn families(text: &mut Text) {
    by_method(text);
    requests(text);
    text.counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Bytes received from gRPC clients.",
        &RECEIVED_BYTES,
    );
    text.counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "Bytes sent to gRPC clients.",
        &SENT_BYTES,
    );
}

fn by_method(text: &mut Text) {
    let labels = Rpc::ALL.map(|method| {
        let (service, name) = method.path();
        [("grpc_method", name), ("grpc_service", service), ("grpc_type", method.mode().grpc_type())]
    });
    let each = |counter: fn(&MethodMetrics) -> &Counter| {
        labels
            .iter()
            .zip(&BY_METHOD)
            .map(move |(labels, calls)| (&labels[..], counter(calls).get() as f64))
    };
    text.counters(
        "grpc_server_started_total",
        "RPCs started, by method.",
        each(|calls| &calls.started),
    );
    text.counters(
        "grpc_server_msg_received_total",
        "Messages received, by method.",
        each(|calls| &calls.received),
    );
    text.counters(
        "grpc_server_msg_sent_total",
        "Messages sent, by method.",
        each(|calls| &calls.sent),
    );
    let handled: Vec<([Label<'_>; 4], f64)> = labels
        .iter()
        .zip(&BY_METHOD)
        .flat_map(|([method, service, kind], calls)| {
            let count = |code: Code| calls.handled[code as usize].get() as f64;
            Code::ALL
                .map(|code| ([("grpc_code", code.name()), *method, *service, *kind], count(code)))
        })
        .collect();
    let handled = handled.iter().map(|(labels, count)| (&labels[..], *count));
    text.counters(
        "grpc_server_handled_total",
        "RPCs completed, by method and status code.",
        handled,
    );
    if TIMED.load(Ordering::Relaxed) {
        let took = labels.iter().zip(&BY_METHOD).map(|(labels, calls)| (&labels[..], &calls.took));
        text.histograms("grpc_server_handling_seconds", "RPC duration, by method.", took);
    }
}

fn requests(text: &mut Text) {
    let used: Vec<_> = REQUESTS
        .used()
        .map(|(number, success, histogram)| {
            ([("success", success), ("type", REQUEST_TYPES[number])], histogram)
        })
        .collect();
    text.histograms(
        "etcd_server_request_duration_seconds",
        "Request duration, by type.",
        used.iter().map(|(labels, histogram): &([Label<'_>; 2], _)| (&labels[..], *histogram)),
    );
    let used: Vec<_> =
        RANGES.used().map(|(_, success, histogram)| ([("success", success)], histogram)).collect();
    text.histograms(
        "etcd_server_range_duration_seconds",
        "Duration of range requests.",
        used.iter().map(|(labels, histogram): &([Label<'_>; 1], _)| (&labels[..], *histogram)),
    );
    let mut clients: Vec<([Label<'_>; 2], f64)> = Vec::new();
    for (versions, call_type) in VERSIONS.iter().zip(["unary", "stream"]) {
        clients.extend(versions.all().map(|(version, count)| {
            ([("client_api_version", version), ("type", call_type)], count as f64)
        }));
    }
    let clients = clients.iter().map(|(labels, count)| (&labels[..], *count));
    text.counters("etcd_server_client_requests_total", "Requests, by client API version.", clients);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_labels_are_bounded() {
        let versions = Versions::new();
        let long = "x".repeat(MAX_VERSION_BYTES + 1);
        versions.count(&long);
        for n in 0..MAX_VERSIONS + 5 {
            versions.count(&format!("3.{n}"));
            versions.count("3.0");
        }
        let all: Vec<(&str, u64)> = versions.all().collect();
        assert_eq!(all.len(), MAX_VERSIONS + 1);
        assert_eq!(all[0], ("3.0", 1 + MAX_VERSIONS as u64 + 5));
        assert_eq!(all[MAX_VERSIONS], (OTHER, 6));
    }

    #[test]
    fn request_types_have_distinct_indexes() {
        let mut numbers: Vec<usize> =
            Rpc::ALL.into_iter().filter_map(request_type).chain([TXN, READONLY_TXN]).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, (0..REQUEST_TYPES.len()).collect::<Vec<_>>());
    }

    #[test]
    fn every_method_is_exported_before_its_first_call() {
        let mut text = Text::new();
        families(&mut text);
        let text = text.finish();
        for method in Rpc::ALL {
            let (service, name) = method.path();
            let line = format!(
                "grpc_server_handled_total{{grpc_code=\"Aborted\",grpc_method=\"{name}\",grpc_service=\"{service}\""
            );
            assert!(text.contains(&line), "{line}");
        }
        assert!(text.contains(
            "grpc_server_started_total{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} "
        ));
        assert!(text.contains("{grpc_method=\"RangeStream\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"server_stream\"} "));
    }
}
