//! `/status`: a summary of this member, as HTML, plain text or JSON, depending on `Accept`.
//!
//! A caller who may not read every key gets the [`public`] form.
//!
//! The HTML page is self-contained: it loads no scripts, fonts or images.

mod answers;
#[cfg(test)]
mod browser;
mod html;
mod json;
mod prefixes;
mod public;
mod text;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};

use super::{HttpEndpoints, PLAIN_TEXT, findings, respond};
use crate::finding::Finding;
use crate::go::format_bytes;
use crate::host::{DeviceWear, MIN_VALID_UNIX_TIME};
use crate::metrics::{self, BackupStatus, HistogramValues, WriteStats};
use crate::net::tls::expiry_warnings;
use crate::plural::counted;
use crate::server::{Contact, Handle, Health, MemberHealth};
use crate::time_text::span;
pub(crate) use prefixes::{MayRead, reads_all};

/// Seconds in a year.
const YEAR: f64 = 365.0 * 86_400.0;

/// The data that the status page shows.
#[derive(Clone, Debug, Default)]
pub struct MemberStatus {
    /// The cluster's id.
    pub cluster: u64,
    /// The Raft term.
    pub term: u64,
    pub(crate) health: Health,
    /// The certificates that expire soon, for the JSON field `warnings`.
    pub expiry_warnings: Vec<String>,
    /// All writes to the WAL's device since startup; `None` if the kernel does not report them.
    pub(crate) device: Option<DeviceWear>,
    /// WAL sync latency: each bucket's upper bound in seconds and its non-cumulative count.
    pub syncs: Vec<(String, u64)>,
    /// The findings of the [`public`] form, whose `health` no longer has their inputs.
    public_findings: Option<Vec<Finding>>,
}

impl MemberStatus {
    /// Collects the status of a running server.
    pub fn of(server: &Handle) -> MemberStatus {
        let header = server.header(0);
        MemberStatus {
            cluster: header.cluster_id,
            term: header.raft_term,
            health: server.health(),
            expiry_warnings: expiry_warnings(),
            device: server.device_wear(),
            syncs: bucket_counts(&metrics::WAL_FSYNC.values()),
            public_findings: None,
        }
    }

    /// The findings that the caller sees, the most severe first.
    fn findings(&self) -> Vec<Finding> {
        self.public_findings.clone().unwrap_or_else(|| findings::check(&self.health))
    }

    /// Merges the key prefixes that the caller may not see into "other keys". Only a reader of all
    /// keys sees other names, and the backups' public keys, with which a backup can be forged.
    fn hide_unreadable(&mut self, may_read: &MayRead) {
        prefixes::hide_unreadable(&mut self.health.figures.written.writes, may_read);
        if let Some(usage) = &mut self.health.usage {
            prefixes::hide_unreadable(&mut usage.prefixes, may_read);
            usage
                .largest_directory
                .take_if(|(directory, _)| !prefixes::is_readable(directory, may_read));
        }
        if let Some(filling) = &mut self.health.figures.filling {
            filling.writer.take_if(|writer| !prefixes::is_readable(writer, may_read));
        }
        if !reads_all(may_read) {
            if let Some(recipients) = &mut self.health.setup.recipients {
                recipients.clear();
            }
            self.make_public();
        }
    }

    /// The member's name, or its id in hex if it has none.
    fn name(&self) -> String {
        let own = self.health.members.iter().find(|member| member.id == self.health.own);
        own.map_or_else(|| format!("{:x}", self.health.own), MemberHealth::label)
    }

    fn role(&self, member: &MemberHealth) -> &'static str {
        match member.id {
            _ if member.contact.waiting.is_some() => "waiting",
            _ if !member.contact.is_reachable() => "down",
            id if Some(id) == self.health.leader => "leader",
            _ if member.is_learner => "learner",
            _ => "follower",
        }
    }

    /// A member's last contact and lag, in a few words.
    fn contact_summary(&self, member: &MemberHealth) -> String {
        let Contact { silence, has_answered, lag_entries, .. } = member.contact;
        if let Some(report) = member.contact.waiting {
            return format!("waiting ({})", report.state.name());
        }
        let seen = match (member.contact.is_reachable(), has_answered) {
            _ if member.id == self.health.own => "this member".to_owned(),
            (true, true) => format!("seen {} ago", span(silence)),
            (true, false) => "connecting".to_owned(),
            (false, true) => return format!("unreachable for {}", span(silence)),
            (false, false) => return "unreachable".to_owned(),
        };
        lag_entries
            .filter(|entries| *entries > 0)
            .map_or(seen.clone(), |entries| format!("{seen}, {} behind", counted(entries, "write")))
    }

    /// How many voters work, and how many more may fail. `None` for a single member.
    fn quorum_summary(&self) -> Option<String> {
        let voters = self.health.voters().count();
        let tolerance = match self.health.failure_tolerance() {
            0 => "none may fail".to_owned(),
            count => format!("{count} may fail"),
        };
        (voters > 1).then(|| {
            format!("{} of {voters} voters working; {tolerance}", self.health.working_voters())
        })
    }

    /// The age of a Unix time, as a phrase.
    fn ago(&self, time: u64) -> String {
        match self.health.now.checked_sub(time) {
            Some(seconds) if time >= MIN_VALID_UNIX_TIME.as_secs() => {
                format!("{} ago", span(Duration::from_secs(seconds)))
            }
            // The clock was not set then, or is not set now.
            _ => "at an unknown time".to_owned(),
        }
    }

    /// One line that counts the saved volumes, and names or counts the others by their reasons.
    fn volume_summary(&self) -> Option<(&'static str, String)> {
        let report = self.health.figures.volumes()?;
        let mut summary =
            format!("{} of {} saved", report.saved, report.saved + report.unsaved.len());
        summary.extend(report.saved_at.map(|time| format!(", {}", self.ago(time))));
        let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for volume in &report.unsaved {
            groups.entry((volume.reason, volume.explanation())).or_default().push(&volume.name);
        }
        for ((_, explanation), names) in groups {
            let names =
                if names.contains(&"") { counted(names.len(), "volume") } else { names.join(", ") };
            summary += &format!("; not {names} ({explanation})");
        }
        if !report.left_out.is_empty() {
            summary += &format!("; without {}", report.left_out.join(", "));
        }
        Some(("volumes", summary))
    }

    /// The last power cut, corruption and scrub, each with its name.
    fn history(&self) -> [(&'static str, String); 3] {
        let Health { history, integrity, .. } = &self.health;
        let ago = |time| self.ago(time);
        let power_cut = history
            .last_power_cut
            .map(|last| format!("last {}; {} in all", ago(last.time), history.power_cut_count));
        let repair = integrity.last_repair.as_deref().unwrap_or("not repaired yet");
        let corruption = (integrity.incidents > 0).then(|| {
            format!(
                "corruption found {} ({repair}); {} in all",
                ago(integrity.last_found),
                integrity.incidents
            )
        });
        [
            ("power cut", power_cut.unwrap_or_else(|| "none recorded".into())),
            ("integrity", corruption.unwrap_or_else(|| "no corruption found".into())),
            (
                "self-test",
                history.last_scrub.map_or_else(
                    || "not run yet".into(),
                    |time| format!("last passed {}", ago(time)),
                ),
            ),
        ]
    }

    fn written(&self) -> &WriteStats {
        &self.health.figures.written
    }

    /// Bytes written during the observed period.
    fn written_bytes(&self) -> u64 {
        self.written().bytes.iter().sum()
    }

    /// Bytes written per year at the observed rate.
    fn bytes_per_year(&self) -> u64 {
        per_year(self.written_bytes(), self.written().time)
    }

    /// Converts a count over the observed period to a rate per minute.
    fn per_minute(&self, writes: u64) -> f64 {
        writes as f64 * 60.0 / self.written().time.as_secs_f64().max(60.0)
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
        yearly_estimate(self.written_bytes(), self.written().time)
    }

    /// One line about the writes to the WAL's device.
    fn device_summary(&self) -> Option<String> {
        let DeviceWear { name, bytes, time, .. } = self.device.as_ref()?;
        let written = format_bytes(*bytes);
        let estimate = yearly_estimate(*bytes, *time);
        Some(format!(
            "{written} written to {name} in {} by all programs and the file system; {estimate}",
            span(*time)
        ))
    }

    /// The span whose changes the backups lack. Kubernetes renews its Leases anyway, so they and
    /// its Events do not count.
    fn unsaved_work(&self) -> Option<Duration> {
        let backups = self.health.backups.as_ref()?;
        let time = backups
            .log
            .as_ref()
            .zip(backups.deferred)
            .map_or(backups.unsaved_for, |(log, _)| log.lag);
        let is_saved = self.health.figures.is_work_saved && self.health.blocked_for.is_none();
        (backups.unsaved_revisions > 0 && !is_saved).then(|| time.max(Duration::from_secs(1)))
    }

    /// One line about the changes that the backups lack, if there are any or the log is on.
    fn unsaved_summary(&self) -> Option<(&'static str, String)> {
        let backups = self
            .health
            .backups
            .as_ref()
            .filter(|backups| backups.log.is_some() || backups.unsaved_revisions > 0)?;
        let loss = match self.unsaved_work() {
            _ if backups.volatile.is_some() => "everything after a reboot".to_owned(),
            _ if backups.is_unconfirmed
                || backups.revision.is_none() && !backups.is_store_empty =>
            {
                "an unknown amount".to_owned()
            }
            None => "nothing".to_owned(),
            Some(time) => format!("the changes of the last {}", span(time)),
        };
        let log = backups
            .log
            .as_ref()
            .map_or("off".to_owned(), |log| format!("sent every {}", span(log.interval)));
        Some(("unsaved", format!("a restore would lose {loss}; the backup log is {log}")))
    }

    /// One line about scheduled backups.
    fn backup_summary(&self) -> Option<String> {
        let backups = self.health.backups.as_ref()?;
        let BackupStatus { interval, revision, age, shares_device, is_age_unknown, .. } = *backups;
        let last = match revision {
            None if backups.is_loss_unknown() => "last good one unknown".to_owned(),
            None => "none yet".to_owned(),
            Some(revision) if is_age_unknown => {
                format!("last good at revision {revision}, dated after this board's clock")
            }
            Some(revision) => format!("last good {} ago at revision {revision}", span(age)),
        };
        let risk = if shares_device {
            ", which is on the store's own device and would be lost with it"
        } else {
            ""
        };
        let encryption =
            if self.health.setup.recipients.is_some() { "encrypted" } else { "not encrypted" };
        let destination = destination(backups);
        Some(format!("{last}; {encryption}; every {} to {destination}{risk}", span(interval)))
    }
}

/// The destination of the backups for a sentence. The [`public`] form does not name it.
fn destination(backups: &BackupStatus) -> &str {
    if backups.destination.is_empty() { "the backup destination" } else { &backups.destination }
}

/// Converts cumulative buckets to individual counts, and trims empty buckets at both ends.
fn bucket_counts(summed: &HistogramValues) -> Vec<(String, u64)> {
    let mut before = 0;
    let own = summed
        .buckets
        .iter()
        .map(|(bound, count)| (bound.clone(), count - std::mem::replace(&mut before, *count)));
    let mut own: Vec<(String, u64)> = own.skip_while(|(_, count)| *count == 0).collect();
    own.truncate(own.iter().rposition(|(_, count)| *count > 0).map_or(0, |last| last + 1));
    own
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
        Ok(seconds) if seconds.is_finite() && seconds < 1.0 => {
            format!("{} ms", (seconds * 1000.0).round())
        }
        Ok(seconds) if seconds.is_finite() => format!("{seconds} s"),
        _ => "+Inf".to_owned(),
    }
}

/// Whether a request seems to be a browser's.
pub fn wants_html(headers: &HeaderMap) -> bool {
    accepts(headers, "text/html")
}

fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    headers
        .get(header::ACCEPT)
        .and_then(|value| value.to_str().ok())
        .is_some_and(|wanted| wanted.contains(media_type))
}

/// Serves the status in the format that `Accept` asks for.
pub async fn serve(
    endpoints: &HttpEndpoints,
    may_read: MayRead,
    headers: &HeaderMap,
) -> Response<Bytes> {
    let is_html = wants_html(headers);
    let is_json = accepts(headers, "application/json");
    let server = endpoints.server.clone();
    // Collecting queries the file system and the kernel.
    let (content_type, body) = smol::unblock(move || {
        let mut status = server.member_status();
        status.hide_unreadable(&may_read);
        if is_html {
            ("text/html; charset=utf-8", html::write(&status))
        } else if is_json {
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
    headers.insert(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("default-src 'none'; style-src 'unsafe-inline'"),
    );
    response
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::mvcc::Stats;
    use crate::server::{Figures, PowerCut};

    /// A member that has just answered.
    pub(crate) fn member(id: u64, name: &str) -> MemberHealth {
        let contact = Contact {
            has_answered: true,
            version: Some("0.3.0".into()),
            lag_entries: Some(0),
            ..Contact::default()
        };
        MemberHealth {
            id,
            name: name.into(),
            client_urls: vec![format!("http://{name}:2379")],
            is_learner: false,
            contact,
        }
    }

    /// A healthy status with data in every section.
    pub fn sample() -> MemberStatus {
        let figures = Figures {
            store: Stats { current: 123_456, keys: 789, ..Stats::default() },
            db_bytes: 4_200_000,
            db_in_use_bytes: 2_100_000,
            quota_bytes: 2_147_483_648,
            wal_bytes: 8_400_000,
            has_api_server: true,
            written: WriteStats {
                time: Duration::from_hours(2),
                bytes: vec![30_000_000, 20_000_000],
                writes: vec![
                    ("/registry/leases/".into(), 7200),
                    ("/registry/pods/".into(), 12),
                    (String::new(), 1),
                ],
            },
            ..Figures::default()
        };
        let backups = BackupStatus {
            interval: Duration::from_hours(12),
            revision: Some(1_200_311),
            saved_revision: 1_200_311,
            age: Duration::from_mins(125),
            destination: "/mnt/<usb>".into(),
            ..BackupStatus::default()
        };
        let mut health = Health {
            own: 1,
            leader: Some(2),
            members: vec![
                member(1, "pi1"),
                member(2, "pi2"),
                MemberHealth { is_learner: true, ..member(3, "<pi3>") },
            ],
            figures,
            backups: Some(backups),
            now: 1_800_000_000,
            ..Health::default()
        };
        health.history.add_power_cut(PowerCut {
            time: health.now - 12 * 86_400,
            skipped_revisions: 0,
            has_lost_writes: false,
        });
        health.history.last_scrub = Some(health.now - 5 * 3600);
        MemberStatus {
            cluster: 0xabc,
            term: 4,
            health,
            expiry_warnings: Vec::new(),
            device: Some(DeviceWear {
                name: "mmcblk0p2".into(),
                bytes: 110_000_000,
                time: Duration::from_hours(2),
            }),
            syncs: vec![
                ("0.002".into(), 50),
                ("0.004".into(), 49),
                ("0.008".into(), 0),
                ("+Inf".into(), 1),
            ],
            public_findings: None,
        }
    }

    #[test]
    fn rates_use_the_observed_period() {
        let status = sample();
        assert_eq!(
            (status.written_bytes(), status.bytes_per_year()),
            (50_000_000, 219_000_000_000)
        );
        assert_eq!(status.per_minute(7200), 60.0);
        assert_eq!(
            [50, 99, 100].map(|percent| status.sync_percentile(percent).unwrap()),
            ["0.002", "0.004", "+Inf"]
        );
        let empty = MemberStatus::default();
        assert_eq!((empty.bytes_per_year(), empty.sync_percentile(99)), (0, None));
    }

    #[test]
    fn buckets_are_not_cumulative() {
        let bucket = |bound: &str, count| (bound.to_owned(), count);
        let summed = HistogramValues {
            buckets: vec![
                bucket("1", 0),
                bucket("2", 3),
                bucket("4", 3),
                bucket("8", 4),
                bucket("+Inf", 4),
            ],
            sum: 0.0,
        };
        assert_eq!(bucket_counts(&summed), [bucket("2", 3), bucket("4", 0), bucket("8", 1)]);
        assert!(
            bucket_counts(&HistogramValues { buckets: vec![bucket("+Inf", 0)], sum: 0.0 })
                .is_empty()
        );
    }

    #[test]
    fn durations_are_formatted() {
        assert_eq!(
            [5, 90, 90_000].map(|seconds| span(Duration::from_secs(seconds))),
            ["5 s", "1 min", "25 h"]
        );
        assert_eq!(
            ["0.001", "0.512", "1.024", "+Inf"].map(milliseconds),
            ["1 ms", "512 ms", "1.024 s", "+Inf"]
        );
    }

    #[test]
    fn findings_and_names_stay_text_in_every_format() {
        let mut status = sample();
        status.health.members[2].name = "<pi3>\x1b".into();
        status.health.members[2].contact.silence = Duration::from_secs(200);
        let text = text::write(&status);
        assert!(
            text.contains("health    degraded\nwarning   Member <pi3>") && !text.contains('\x1b'),
            "{text}"
        );
        assert!(text.contains("\n          run: bramble member remove 3\n"), "{text}");
        assert!(text.contains("\n          down     <pi3>"), "{text}");
        let json = json::write(&status);
        assert!(
            json.contains(
                r#""health":"degraded","findings":[{"id":"member-down","severity":"warning""#
            ),
            "{json}"
        );
        let page = html::write(&status);
        assert!(
            page.contains("every 12 h to /mnt/&lt;usb&gt;") && !page.contains("<pi3>"),
            "{page}"
        );
        assert!(
            page.contains(">degraded<") && page.contains("<code>bramble member remove 3</code>"),
            "{page}"
        );
        assert!(
            page.find("Member &lt;pi3&gt;") < page.find("<h2>Members")
                && page.find("<h2>Members") < page.find("<h2>Store")
        );
    }

    #[test]
    fn report_about_k3s_decides_the_health_and_stays_text() {
        let mut status = sample();
        for (id, health) in [("k3s-advice", "healthy"), ("k3s-datastore", "degraded")] {
            let report = format!(
                r#"{{"state":"s","summary":"uses <x>","findings":[{{"id":"{id}","message":"m","command":"c"}}]}}"#
            );
            status.health.figures.k3s = Some(serde_json::from_str(&report).unwrap());
            let json = json::write(&status);
            assert!(
                json.contains(&format!(r#""health":"{health}","findings":[{{"id":"{id}""#))
                    && json.contains(r#""k3s":"s""#)
            );
            assert!(text::write(&status).contains("\nk3s       uses <x>\n"));
            assert!(html::write(&status).contains("k3s uses &lt;x&gt;"));
        }
    }

    #[test]
    fn every_format_shows_encryption_and_only_a_reader_gets_the_keys() {
        let mut status = sample();
        status.health.setup.recipients = Some(vec!["age1a".into()]);
        for (may_read, keys) in [(true, r#"["age1a"]"#), (false, "[]")] {
            status.hide_unreadable(&(Box::new(move |_: &[u8], _: &[u8]| may_read) as MayRead));
            assert!(
                json::write(&status)
                    .contains(&format!(r#""isEncrypted":true,"recipients":{keys}"#))
            );
            assert!(
                text::write(&status).contains("; encrypted;")
                    && html::write(&status).contains("; encrypted;")
            );
        }
    }

    #[test]
    fn times_from_a_wrong_clock_are_unknown() {
        for (now, last_scrub) in [(1_700_000_000, 1_800_000_000), (1_800_000_000, 100)] {
            let mut status = sample();
            status.health.now = now;
            status.health.history.last_scrub = Some(last_scrub);
            assert_eq!(status.history()[2].1, "last passed at an unknown time");
        }
    }

    #[test]
    fn json_has_the_expected_keys() {
        let json = json::write(&sample());
        for part in [
            r#""name":"pi1""#,
            r#""leader":"2""#,
            r#""writtenBytesAYear":219000000000"#,
            r#""device":{"name":"mmcblk0p2","writtenSeconds":7200,"writtenBytes":110000000}"#,
            r#"{"prefix":"/registry/pods/","writes":12}"#,
        ] {
            assert!(json.contains(part), "{part} is not in {json}");
        }
    }
}
