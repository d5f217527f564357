//! `/metrics`, in Prometheus's text format. Like etcd, it does not offer OpenMetrics.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};

use super::findings::{self, Verdict};
use super::{HttpEndpoints, ServerView, probes, respond};
use crate::config::{Config, ETCD_VERSION};
use crate::metrics::text::{CONTENT_TYPE, Label, Text};
use crate::metrics::{self, Counter, Gauge, process};
use crate::pb::etcdserverpb::AlarmType;
use crate::server::{Figures, Handle, Health};

static SCRAPES: Counter = Counter::new();
static SCRAPES_IN_FLIGHT: Gauge = Gauge::new();

/// An etcd feature gate: its name, its stage and whether it is enabled.
pub type Feature = (&'static str, &'static str, bool);

/// The etcd feature gates that apply to Bramble.
pub fn features(config: &Config) -> Vec<Feature> {
    vec![
        ("CompactHashCheck", "ALPHA", !config.compact_hash_check_time.is_zero()),
        ("InitialCorruptCheck", "ALPHA", config.initial_corrupt_check),
        // Always on: a restart never extends a lease.
        ("LeaseCheckpoint", "ALPHA", true),
        ("LeaseCheckpointPersist", "ALPHA", true),
    ]
}

/// Serves a scrape. Any HTTP method is accepted, as in etcd.
pub async fn serve(endpoints: &HttpEndpoints, headers: &HeaderMap) -> Response<Bytes> {
    let _in_flight = SCRAPES_IN_FLIGHT.hold();
    let gzip = accepts_gzip(headers);
    let server = endpoints.server.clone();
    let features = endpoints.features.clone();
    // Collecting queries the kernel and the backend, and compression is slow on a Pi.
    let body = smol::unblock(move || {
        let text = write(&server, &features).into_bytes();
        if gzip { compress(&text) } else { text }
    })
    .await;
    let mut response = respond(StatusCode::OK, Some(CONTENT_TYPE), body);
    if gzip {
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    SCRAPES.inc();
    response
}

fn write(server: &Arc<dyn ServerView>, features: &[Feature]) -> String {
    let mut text = Text::new();
    server.state_metrics(&mut text);
    let enabled: Vec<_> = features
        .iter()
        .map(|(name, stage, on)| ([("name", *name), ("stage", *stage)], f64::from(*on)))
        .collect();
    let enabled = enabled.iter().map(|(labels, on): &([Label<'_>; 2], f64)| (&labels[..], *on));
    text.values("etcd_server_feature_enabled", "1 if a feature is on, else 0.", enabled);
    metrics::families(&mut text);
    probes::families(&mut text);
    crate::api::metrics::families(&mut text);
    process::families(&mut text);
    certificates(&mut text);
    text.gauge(
        "promhttp_metric_handler_requests_in_flight",
        "Scrapes in progress.",
        &SCRAPES_IN_FLIGHT,
    );
    // A scrape cannot fail, but dashboards query the error codes too.
    let scrapes = [
        ([("code", "200")], SCRAPES.get() as f64),
        ([("code", "500")], 0.0),
        ([("code", "503")], 0.0),
    ];
    let scrapes = scrapes.iter().map(|(labels, count)| (&labels[..], *count));
    text.counters(
        "promhttp_metric_handler_requests_total",
        "Scrapes served, by HTTP status.",
        scrapes,
    );
    text.finish()
}

fn certificates(text: &mut Text) {
    let expiries = crate::net::tls::expiries();
    // Anyone may scrape, so the label omits the directory. Copies of a certificate then coincide.
    let mut times: BTreeMap<[Label<'_>; 3], f64> = BTreeMap::new();
    for expiry in &expiries {
        let file = expiry.file.rsplit('/').next().unwrap_or_default();
        let labels = [("file", file), ("serial", &*expiry.serial), ("subject", &*expiry.subject)];
        times.insert(labels, expiry.not_after as f64);
    }
    let samples = times.iter().map(|(labels, time)| (&labels[..], *time));
    text.values(
        "bramble_certificate_expiry_timestamp_seconds",
        "When a certificate or CA expires, in Unix time.",
        samples,
    );
}

fn compress(text: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(16 * 1024), Compression::fast());
    encoder.write_all(text).and_then(|()| encoder.finish()).expect("writing to a Vec cannot fail")
}

/// Whether `Accept-Encoding` allows gzip (RFC 9110 §12.5.3).
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let values =
        headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|coding| {
        let mut parts = coding.split(';').map(str::trim);
        let is_gzip = parts.next().is_some_and(|name| name.eq_ignore_ascii_case("gzip"));
        let refused = |weight: &str| {
            weight.split_once('=').is_some_and(|(q, weight)| {
                q.eq_ignore_ascii_case("q") && weight.parse() == Ok(0.0_f32)
            })
        };
        is_gzip && !parts.any(refused)
    })
}

/// Writes the metrics that are computed from the server's current state.
pub fn state_metrics(server: &Handle, text: &mut Text) {
    let this = server.header(0).member_id;
    identity(server, this, text);
    raft(server, this, text);
    let health = server.health();
    store(server, &health.figures, text);
    watches(server, text);
    alarms(server, text);
    let help = "How long the current WAL write or sync has been pending; 0 if there is none.";
    text.value("bramble_wal_sync_pending_seconds", help, server.sync_pending_for().as_secs_f64());
    integrity(&health, text);
    health_checks(&health, text);
    text.value(
        "etcd_debugging_auth_revision",
        "The revision of the users and roles.",
        server.auth_revision() as f64,
    );
}

fn hex(id: u64) -> String {
    format!("{id:x}")
}

fn identity(server: &Handle, this: u64, text: &mut Text) {
    let labels = [("server_version", ETCD_VERSION)];
    text.values(
        "etcd_server_version",
        "Always 1; the label is the etcd API version.",
        [(&labels[..], 1.0)],
    );
    if let Some(version) = server.cluster_version() {
        let minor = version.rsplit_once('.').map_or(&*version, |(minor, _patch)| minor);
        let labels = [("cluster_version", minor)];
        text.values(
            "etcd_cluster_version",
            "Always 1; the label is the cluster version.",
            [(&labels[..], 1.0)],
        );
    }
    let id = hex(this);
    text.values(
        "etcd_server_id",
        "Always 1; the label is this member's id.",
        [(&[("server_id", &*id)][..], 1.0)],
    );
    let peers: Vec<String> = server.members().iter().map(|member| hex(member.id.0)).collect();
    let labels: Vec<[Label<'_>; 2]> =
        peers.iter().map(|peer| [("Local", &*id), ("Remote", &**peer)]).collect();
    let known = labels.iter().map(|labels| (&labels[..], 1.0));
    text.values("etcd_network_known_peers", "1 for each known member, including this one.", known);
}

fn raft(server: &Handle, this: u64, text: &mut Text) {
    let leader = server.leader().map(|leader| leader.0);
    let flag = |text: &mut Text, name, help, on: bool| text.value(name, help, f64::from(on));
    flag(text, "etcd_server_has_leader", "1 if there is a leader, else 0.", leader.is_some());
    flag(
        text,
        "etcd_server_is_leader",
        "1 if this member is the leader, else 0.",
        leader == Some(this),
    );
    flag(
        text,
        "etcd_server_is_learner",
        "1 if this member is a learner, else 0.",
        server.is_learner(),
    );
}

/// Writes the Raft indexes and store sizes.
fn store(server: &Handle, figures: &Figures, text: &mut Text) {
    let (committed, applied) = server.raft_indexes();
    text.value(
        "etcd_server_proposals_committed_total",
        "The last index committed.",
        committed.0 as f64,
    );
    text.value("etcd_server_proposals_applied_total", "The last index applied.", applied.0 as f64);
    // -1 as in etcd, so that alerts that divide by the quota do not fire.
    let quota = if figures.quota_bytes == 0 { -1.0 } else { figures.quota_bytes as f64 };
    text.value(
        "etcd_server_quota_backend_bytes",
        "Storage quota in bytes; -1 if unlimited.",
        quota,
    );
    let help = "Database size in bytes, including changes that await a checkpoint.";
    text.value("etcd_mvcc_db_total_size_in_bytes", help, figures.db_bytes as f64);
    let help = "Database bytes in use.";
    text.value("etcd_mvcc_db_total_size_in_use_in_bytes", help, figures.db_in_use_bytes as f64);
    let stats = figures.store;
    text.value("etcd_debugging_mvcc_keys_total", "Number of keys.", stats.keys as f64);
    text.value(
        "etcd_debugging_mvcc_current_revision",
        "The store's revision.",
        stats.current as f64,
    );
    let help = "The revision of the last compaction; -1 before the first.";
    text.value("etcd_debugging_mvcc_compact_revision", help, stats.compacted as f64);
}

fn watches(server: &Handle, text: &mut Text) {
    let counters = server.watch_counters();
    text.value(
        "etcd_debugging_mvcc_watch_stream_total",
        "Open watch streams.",
        counters.streams() as f64,
    );
    text.value(
        "etcd_debugging_mvcc_watcher_total",
        "Number of watchers.",
        counters.watchers() as f64,
    );
    let help = "Watchers that lag behind the store.";
    text.value("etcd_debugging_mvcc_slow_watcher_total", help, counters.slow_watchers() as f64);
    text.value(
        "etcd_debugging_mvcc_pending_events_total",
        "Events that wait to be sent.",
        counters.pending_events() as f64,
    );
    let sent = [(&[][..], counters.events() as f64)];
    text.counters("etcd_debugging_mvcc_events_total", "Events sent by this member.", sent);
}

fn health_checks(health: &Health, text: &mut Text) {
    let findings = findings::check(health);
    text.value(
        "bramble_health_status",
        "0 if healthy, 1 if degraded, 2 if failing.",
        f64::from(Verdict::of(&findings) as u8),
    );
    let mut counts: BTreeMap<[Label<'_>; 2], f64> = BTreeMap::new();
    for finding in &findings {
        *counts
            .entry([("id", finding.id.name()), ("severity", finding.severity.name())])
            .or_default() += 1.0;
    }
    let samples = counts.iter().map(|(labels, count)| (&labels[..], *count));
    text.values("bramble_health_findings", "The findings that `bramble status` shows.", samples);
    text.value(
        "bramble_failure_tolerance",
        "How many more voters may fail.",
        health.failure_tolerance() as f64,
    );
    let help = "Starts after a power cut or system crash, also before the last one.";
    text.counters(
        "bramble_power_cuts_total",
        help,
        [(&[][..], health.history.power_cut_count as f64)],
    );
}

fn integrity(health: &Health, text: &mut Text) {
    let integrity = &health.integrity;
    let help = "Times that this member has found corrupt data, also before it last started.";
    text.counters("bramble_corruptions_total", help, [(&[][..], integrity.incidents as f64)]);
    let help = "When this member last found corrupt data, in Unix time; 0 if never.";
    text.value(
        "bramble_corruption_last_found_timestamp_seconds",
        help,
        integrity.last_found as f64,
    );
    let help = "1 if this member has corrupt data that is not repaired yet, or the members' data differs, else 0.";
    text.value("bramble_corruption_unrepaired", help, f64::from(!integrity.errors.is_empty()));
}

fn alarms(server: &Handle, text: &mut Text) {
    let alarms: Vec<(String, &str)> = server
        .alarms()
        .iter()
        .map(|alarm| {
            (
                hex(alarm.member_id),
                AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name()),
            )
        })
        .collect();
    let labels: Vec<[Label<'_>; 2]> =
        alarms.iter().map(|(id, kind)| [("alarm_type", *kind), ("server_id", &**id)]).collect();
    text.values(
        "etcd_debugging_server_alarms",
        "1 for each alarm that is active.",
        labels.iter().map(|labels| (&labels[..], 1.0)),
    );
}
