//! `/status`: a summary of this member, as HTML, plain text or JSON, depending on `Accept`.
//!
//! The HTML page is self-contained: it loads no scripts, fonts or images.

#[cfg(test)]
mod browser;
mod html;
mod json;
mod prefixes;
mod text;

use std::time::Duration;

use http::{HeaderMap, HeaderValue, Response, StatusCode, header};

use super::gateway::HeaderMetadata;
use super::{HttpEndpoints, PLAIN_TEXT, respond};
use crate::config::value::format_bytes;
use crate::host::DeviceWear;
use crate::metrics::{self, BackupStatus, HistogramValues, WriteStats};
use crate::net::tls::expiry_warnings;
use crate::rpc::service::{Body, Peer};
use crate::server::Handle;
pub use prefixes::MayRead;

/// Seconds in a year.
const YEAR: f64 = 365.0 * 86_400.0;

/// The data that the status page shows.
#[derive(Clone, Debug, Default)]
pub struct MemberStatus {
    /// This member's id.
    pub member: u64,
    /// The cluster's id.
    pub cluster: u64,
    /// The leader's id, or 0 if there is none.
    pub leader: u64,
    /// The Raft term.
    pub term: u64,
    /// All members.
    pub members: Vec<MemberRow>,
    /// The store's revision.
    pub revision: i64,
    /// Number of keys.
    pub keys: u64,
    /// Size of the checkpoint file.
    pub db_bytes: u64,
    /// Bytes of the checkpoint file that are in use.
    pub db_in_use_bytes: u64,
    /// The quota; 0 for none.
    pub quota_bytes: u64,
    /// Size of the WAL.
    pub wal_bytes: u64,
    /// Active alarms and other errors, with etcd's texts.
    pub errors: Vec<String>,
    /// Problems that do not make the member unhealthy, such as a certificate that expires soon.
    pub warnings: Vec<String>,
    /// This process's writes during the last 24 hours.
    pub written: WriteStats,
    /// All writes to the WAL's device since startup; `None` if the kernel does not report them.
    pub(crate) device: Option<DeviceWear>,
    /// WAL sync latency: each bucket's upper bound in seconds and its non-cumulative count.
    pub syncs: Vec<(String, u64)>,
    /// The health of scheduled backups; `None` if there are none.
    pub backups: Option<BackupStatus>,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default)]
pub struct MemberRow {
    pub id: u64,
    /// Empty until the member has started.
    pub name: String,
    /// The client URLs.
    pub urls: Vec<String>,
    pub is_learner: bool,
}

impl MemberStatus {
    /// Collects the status of a running server.
    pub fn of(server: &Handle) -> MemberStatus {
        let header = server.header(0);
        let stats = server.store_stats();
        let integrity = server.integrity();
        let backups = metrics::BACKUPS.status();
        let backup_warnings = backups.iter().flat_map(|backups| backups.warnings.clone());
        let status = MemberStatus {
            member: header.member_id,
            cluster: header.cluster_id,
            leader: server.leader().map_or(0, |leader| leader.0),
            term: header.raft_term,
            members: server
                .members()
                .into_iter()
                .map(|member| MemberRow {
                    id: member.id.0,
                    name: member.name,
                    urls: member.client_urls,
                    is_learner: member.learner,
                })
                .collect(),
            revision: stats.current,
            keys: stats.keys as u64,
            wal_bytes: server.wal_bytes(),
            warnings: integrity.warning.into_iter().chain(expiry_warnings()).chain(backup_warnings).collect(),
            written: server.written(),
            device: server.device_wear(),
            syncs: bucket_counts(&metrics::WAL_FSYNC.values()),
            backups,
            ..MemberStatus::default()
        };
        // A store error is ignored here, because it ends the process.
        let Ok(mut current) = server.status() else { return status };
        // Not in the Status RPC, whose clients treat any error as an unhealthy member.
        let backup_error = status.backups.as_ref().and_then(|backups| backups.error.as_ref());
        current.errors.extend(backup_error.map(|error| format!("scheduled backup failed: {error}")));
        current.errors.extend(integrity.errors);
        MemberStatus {
            db_bytes: current.db_bytes,
            db_in_use_bytes: current.db_in_use_bytes,
            quota_bytes: current.quota_bytes,
            errors: current.errors,
            ..status
        }
    }

    /// The member's name, or its id in hex if it has none.
    fn name(&self) -> String {
        let this = self.members.iter().find(|row| row.id == self.member).map(|row| row.name.clone());
        this.filter(|name| !name.is_empty()).unwrap_or_else(|| format!("{:x}", self.member))
    }

    /// Bytes written during the observed period.
    fn written_bytes(&self) -> u64 {
        self.written.bytes.iter().sum()
    }

    /// Bytes written per year at the observed rate.
    fn bytes_per_year(&self) -> u64 {
        per_year(self.written_bytes(), self.written.time)
    }

    /// Converts a count over the observed period to a rate per minute.
    fn per_minute(&self, writes: u64) -> f64 {
        writes as f64 * 60.0 / self.written.time.as_secs_f64().max(60.0)
    }

    /// The upper bound of the bucket that holds this percentile of sync latency. `None` if there
    /// was no sync.
    fn sync_percentile(&self, percent: u64) -> Option<&str> {
        let all: u64 = self.syncs.iter().map(|(_, count)| count).sum();
        let mut seen = 0;
        let found = self.syncs.iter().find(|(_, count)| {
            seen += count;
            seen > 0 && seen * 100 >= all * percent
        });
        found.map(|(bound, _)| bound.as_str())
    }

    /// The yearly estimate for this process's writes.
    fn own_yearly_estimate(&self) -> String {
        yearly_estimate(self.written_bytes(), self.written.time)
    }

    /// One line about the writes to the WAL's device.
    fn device_summary(&self) -> Option<String> {
        let DeviceWear { name, bytes, time, .. } = self.device.as_ref()?;
        let (written, estimate) = (format_bytes(*bytes), yearly_estimate(*bytes, *time));
        Some(format!("{written} written to {name} in {} by all programs and the file system; {estimate}", span(*time)))
    }

    /// A change to the machine that would reduce flash wear.
    fn advice(&self) -> Option<String> {
        let name = &self.device.as_ref().filter(|device| device.needs_lazytime)?.name;
        Some(format!("mount {name} with the lazytime option: ext4's journal writes up to 0.2 GB a day for the WAL's timestamps"))
    }

    /// One line about scheduled backups.
    fn backup_summary(&self) -> Option<String> {
        let BackupStatus { interval, revision, age, ref destination, shares_device, .. } = *self.backups.as_ref()?;
        let last =
            revision.map_or("none yet".to_owned(), |revision| format!("last good {} ago at revision {revision}", span(age)));
        let risk = if shares_device { ", which is on the store's own device and would be lost with it" } else { "" };
        Some(format!("{last}; every {} to {destination}{risk}", span(interval)))
    }
}

/// Converts cumulative buckets to individual counts, and trims empty buckets at both ends.
fn bucket_counts(summed: &HistogramValues) -> Vec<(String, u64)> {
    let mut before = 0;
    let own = summed.buckets.iter().map(|(bound, count)| (bound.clone(), count - std::mem::replace(&mut before, *count)));
    let mut own: Vec<(String, u64)> = own.skip_while(|(_, count)| *count == 0).collect();
    own.truncate(own.iter().rposition(|(_, count)| *count > 0).map_or(0, |last| last + 1));
    own
}

/// Formats a duration in its largest whole unit, such as `3 h`.
fn span(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..60 => format!("{seconds} s"),
        seconds @ 60..3600 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

/// Projects the `bytes` that were written in `time` to a year.
fn per_year(bytes: u64, time: Duration) -> u64 {
    (bytes as f64 / time.as_secs_f64().max(1.0) * YEAR) as u64
}

/// The projected writes per year. Startup writes more than steady state, so the first hour gives no
/// estimate.
fn yearly_estimate(bytes: u64, time: Duration) -> String {
    match time.as_secs() {
        0..3600 => "yearly estimate available after one hour".to_owned(),
        _ => format!("{} per year at this rate", format_bytes(per_year(bytes, time))),
    }
}

/// Formats a bucket bound, given in seconds, such as `4 ms`.
fn milliseconds(bound: &str) -> String {
    match bound.parse::<f64>() {
        Ok(seconds) if seconds.is_finite() && seconds < 1.0 => format!("{} ms", (seconds * 1000.0).round()),
        Ok(seconds) if seconds.is_finite() => format!("{seconds} s"),
        _ => "+Inf".to_owned(),
    }
}

/// The caller's read access on the listener that it reached. A metrics listener gives no access
/// to keys, whatever the credentials.
async fn read_permissions(endpoints: &HttpEndpoints, peer: &Peer, headers: &HeaderMap) -> MayRead {
    match HeaderMetadata::parse(headers) {
        Ok(metadata) if endpoints.serves_grpc || endpoints.gateway.is_some() => {
            // Only gRPC takes the certificate as an identity.
            let common_name = peer.common_name.clone().filter(|_| endpoints.serves_grpc);
            endpoints.server.read_permissions(metadata, common_name).await
        }
        _ => Box::new(|_, _| false),
    }
}

/// Serves the status in the format that `Accept` asks for.
pub async fn serve(endpoints: &HttpEndpoints, peer: &Peer, headers: &HeaderMap) -> Response<Body> {
    let wanted = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
    let server = endpoints.server.clone();
    let may_read = read_permissions(endpoints, peer, headers).await;
    // Collecting queries the file system and the kernel.
    let (content_type, body) = smol::unblock(move || {
        let mut status = server.member_status();
        prefixes::hide_unreadable(&mut status.written.writes, &may_read);
        if wanted.contains("text/html") {
            ("text/html; charset=utf-8", html::write(&status))
        } else if wanted.contains("application/json") {
            ("application/json", json::write(&status))
        } else {
            (PLAIN_TEXT, text::write(&status))
        }
    })
    .await;
    let mut response = respond(StatusCode::OK, Some(content_type), body);
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::VARY, HeaderValue::from_static("accept"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'; style-src 'unsafe-inline'"));
    response
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A status with data in every section.
    pub fn sample() -> MemberStatus {
        let row = |id: u64, name: &str| MemberRow {
            id,
            name: name.into(),
            urls: vec![format!("http://{name}:2379")],
            is_learner: id == 3,
        };
        MemberStatus {
            backups: Some(BackupStatus {
                interval: Duration::from_secs(43_200),
                revision: Some(1_200_311),
                age: Duration::from_secs(7_500),
                destination: "/mnt/<usb>".into(),
                ..BackupStatus::default()
            }),
            member: 1,
            cluster: 0xabc,
            leader: 2,
            term: 4,
            members: vec![row(1, "pi1"), row(2, "pi2"), row(3, "<pi3>")],
            revision: 123_456,
            keys: 789,
            db_bytes: 4_200_000,
            db_in_use_bytes: 2_100_000,
            quota_bytes: 2_147_483_648,
            wal_bytes: 8_400_000,
            errors: Vec::new(),
            warnings: Vec::new(),
            written: WriteStats {
                time: Duration::from_secs(7200),
                bytes: vec![30_000_000, 20_000_000],
                writes: vec![("/registry/leases/".into(), 7200), ("/registry/pods/".into(), 12), (String::new(), 1)],
            },
            device: Some(DeviceWear {
                name: "mmcblk0p2".into(),
                bytes: 110_000_000,
                time: Duration::from_secs(7200),
                needs_lazytime: true,
            }),
            syncs: vec![("0.002".into(), 50), ("0.004".into(), 49), ("0.008".into(), 0), ("+Inf".into(), 1)],
        }
    }

    #[test]
    fn rates_use_the_observed_period() {
        let status = sample();
        assert_eq!((status.written_bytes(), status.bytes_per_year()), (50_000_000, 219_000_000_000));
        assert_eq!(status.per_minute(7200), 60.0);
        assert_eq!([50, 99, 100].map(|percent| status.sync_percentile(percent).unwrap()), ["0.002", "0.004", "+Inf"]);
        let empty = MemberStatus::default();
        assert_eq!((empty.bytes_per_year(), empty.sync_percentile(99)), (0, None));
    }

    #[test]
    fn buckets_are_not_cumulative() {
        let bucket = |bound: &str, count| (bound.to_owned(), count);
        let summed = HistogramValues {
            buckets: vec![bucket("1", 0), bucket("2", 3), bucket("4", 3), bucket("8", 4), bucket("+Inf", 4)],
            sum: 0.0,
        };
        assert_eq!(bucket_counts(&summed), [bucket("2", 3), bucket("4", 0), bucket("8", 1)]);
        assert!(bucket_counts(&HistogramValues { buckets: vec![bucket("+Inf", 0)], sum: 0.0 }).is_empty());
    }

    #[test]
    fn durations_are_formatted() {
        assert_eq!([5, 90, 90_000].map(|seconds| span(Duration::from_secs(seconds))), ["5 s", "1 min", "25 h"]);
        assert_eq!(["0.001", "0.512", "1.024", "+Inf"].map(milliseconds), ["1 ms", "512 ms", "1.024 s", "+Inf"]);
    }

    #[test]
    fn warnings_leave_the_member_healthy() {
        let status = MemberStatus { warnings: vec!["the certificate <a> expires".into()], ..sample() };
        assert!(text::write(&status).contains("health    healthy\nwarning   the certificate <a> expires\n"));
        assert!(json::write(&status).contains(r#""errors":[],"warnings":["the certificate"#));
        let page = html::write(&status);
        assert!(page.contains("every 12 h to /mnt/&lt;usb&gt;"), "{page}");
        assert!(page.contains(">healthy<") && page.contains("the certificate &lt;a&gt; expires"), "{page}");
    }

    #[test]
    fn json_has_the_expected_keys() {
        let json = json::write(&sample());
        for part in [
            r#""name":"pi1""#,
            r#""leader":"2""#,
            r#""writtenBytesAYear":219000000000"#,
            r#""device":{"name":"mmcblk0p2","writtenSeconds":7200,"writtenBytes":110000000},"advice":["mount mmcblk0p2 "#,
            r#"{"prefix":"/registry/pods/","writes":12}"#,
        ] {
            assert!(json.contains(part), "{part} is not in {json}");
        }
    }
}
