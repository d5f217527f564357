//! `/status`: how this member is, at a glance. In: what is known at this moment. Out: a page for browsers, text for terminals, JSON for
//! whoever asks for it. The page needs nothing but itself: no script, no font, no picture from elsewhere.

#[cfg(test)]
mod browser;
mod page;
mod text;

use std::time::Duration;

use http::{HeaderMap, HeaderValue, Response, StatusCode, header};

use super::{PLAIN_TEXT, Served, respond};
use crate::config::value::show_bytes;
use crate::json::Json;
use crate::metrics::{self, BackupStatus, Summed, Written};
use crate::rpc::http::Body;
use crate::server::Handle;

/// A year has so many seconds, as far as flash is concerned.
const YEAR: f64 = 365.0 * 86_400.0;

/// How a member is.
#[derive(Clone, Debug, Default)]
pub struct Glance {
    /// Its id.
    pub member: u64,
    /// The cluster's id.
    pub cluster: u64,
    /// The leader's id; 0: there is none.
    pub leader: u64,
    /// The Raft term.
    pub term: u64,
    /// All members.
    pub members: Vec<Row>,
    /// The store's revision.
    pub revision: i64,
    /// Keys that exist.
    pub keys: u64,
    /// Bytes of the checkpoint.
    pub db_bytes: u64,
    /// Of those, bytes that hold something.
    pub db_in_use_bytes: u64,
    /// The quota; 0 for none.
    pub quota_bytes: u64,
    /// Bytes of the log.
    pub wal_bytes: u64,
    /// What is wrong, in etcd's words.
    pub errors: Vec<String>,
    /// What was written in the last day.
    pub written: Written,
    /// How long syncs of the log took: upper bounds in seconds, and how many there were not above the one before.
    pub syncs: Vec<(String, u64)>,
    /// The health of scheduled backups; `None` if there are none.
    pub backups: Option<BackupStatus>,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Row {
    /// Its id.
    pub id: u64,
    /// Its name; empty until it has started.
    pub name: String,
    /// Where clients reach it.
    pub urls: Vec<String>,
    /// Whether it has no vote.
    pub is_learner: bool,
}

impl Glance {
    /// Of a running server.
    pub fn of(server: &Handle) -> Glance {
        let header = server.header(0);
        let stats = server.store_stats();
        let glance = Glance {
            member: header.member_id,
            cluster: header.cluster_id,
            leader: server.leader().map_or(0, |leader| leader.0),
            term: header.raft_term,
            members: server
                .members()
                .into_iter()
                .map(|member| Row { id: member.id.0, name: member.name, urls: member.client_urls, is_learner: member.learner })
                .collect(),
            revision: stats.current,
            keys: stats.keys as u64,
            wal_bytes: server.wal_bytes(),
            written: server.written(),
            syncs: between(&metrics::WAL_FSYNC.summed()),
            backups: metrics::BACKUPS.status(),
            ..Glance::default()
        };
        // A store that is broken ends the process before anyone reads this.
        let Ok(mut status) = server.status() else { return glance };
        // Only here, and not in the Status RPC: its clients take any error for an unhealthy member.
        let backup_error = glance.backups.as_ref().and_then(|backups| backups.error.as_ref());
        status.errors.extend(backup_error.map(|error| format!("scheduled backup failed: {error}")));
        Glance {
            db_bytes: status.db_bytes,
            db_in_use_bytes: status.db_in_use_bytes,
            quota_bytes: status.quota_bytes,
            errors: status.errors,
            ..glance
        }
    }

    /// The name that people know it by.
    fn name(&self) -> String {
        let this = self.members.iter().find(|row| row.id == self.member).map(|row| row.name.clone());
        this.filter(|name| !name.is_empty()).unwrap_or_else(|| format!("{:x}", self.member))
    }

    /// Bytes written in the time that is known.
    fn written_bytes(&self) -> u64 {
        self.written.bytes.iter().sum()
    }

    /// At this pace, bytes in a year.
    fn written_a_year(&self) -> u64 {
        (self.written_bytes() as f64 / self.written.time.as_secs_f64().max(1.0) * YEAR) as u64
    }

    /// Writes in a minute, of so many.
    fn a_minute(&self, writes: u64) -> f64 {
        writes as f64 * 60.0 / self.written.time.as_secs_f64().max(60.0)
    }

    /// The bound that so many percent of the syncs did not exceed. None: there was no sync.
    fn sync_within(&self, percent: u64) -> Option<&str> {
        let all: u64 = self.syncs.iter().map(|(_, count)| count).sum();
        let mut seen = 0;
        let found = self.syncs.iter().find(|(_, count)| {
            seen += count;
            seen > 0 && seen * 100 >= all * percent
        });
        found.map(|(bound, _)| bound.as_str())
    }

    /// One line about scheduled backups.
    fn backup_summary(&self) -> Option<String> {
        let BackupStatus { interval, revision, age, .. } = *self.backups.as_ref()?;
        let last =
            revision.map_or("none yet".to_owned(), |revision| format!("last good {} ago at revision {revision}", span(age)));
        Some(format!("{last}; every {}", span(interval)))
    }

    fn json(&self) -> Json {
        let number = |value: u64| Json::from(value);
        let member = |row: &Row| {
            Json::Map(vec![
                ("id", Json::Text(format!("{:x}", row.id))),
                ("name", Json::Text(row.name.clone())),
                ("clientURLs", Json::texts(&row.urls)),
                ("isLeader", Json::Bool(row.id == self.leader)),
                ("isLearner", Json::Bool(row.is_learner)),
            ])
        };
        let writes =
            |(prefix, count): &(String, u64)| Json::Map(vec![("prefix", Json::Text(prefix.clone())), ("writes", number(*count))]);
        let syncs =
            |(bound, count): &(String, u64)| Json::Map(vec![("seconds", Json::Text(bound.clone())), ("count", number(*count))]);
        let backups = |status: &BackupStatus| {
            Json::Map(vec![
                ("intervalSeconds", number(status.interval.as_secs())),
                ("ageSeconds", number(status.age.as_secs())),
                ("revision", status.revision.map_or(Json::Null, Json::from)),
                ("failures", number(status.failures)),
                ("error", status.error.clone().map_or(Json::Null, Json::Text)),
            ])
        };
        Json::Map(vec![
            ("name", Json::Text(self.name())),
            ("member", Json::Text(format!("{:x}", self.member))),
            ("cluster", Json::Text(format!("{:x}", self.cluster))),
            ("leader", Json::Text(format!("{:x}", self.leader))),
            ("term", number(self.term)),
            ("members", Json::List(self.members.iter().map(member).collect())),
            ("errors", Json::texts(&self.errors)),
            ("revision", self.revision.into()),
            ("keys", number(self.keys)),
            ("dbBytes", number(self.db_bytes)),
            ("dbInUseBytes", number(self.db_in_use_bytes)),
            ("quotaBytes", number(self.quota_bytes)),
            ("walBytes", number(self.wal_bytes)),
            ("writtenSeconds", number(self.written.time.as_secs())),
            ("writtenBytes", number(self.written_bytes())),
            ("writtenBytesAYear", number(self.written_a_year())),
            ("writesByPrefix", Json::List(self.written.writes.iter().map(writes).collect())),
            ("syncs", Json::List(self.syncs.iter().map(syncs).collect())),
            ("backups", self.backups.as_ref().map_or(Json::Null, backups)),
        ])
    }
}

/// How many values each bucket has of its own, without the empty ones at both ends.
fn between(summed: &Summed) -> Vec<(String, u64)> {
    let mut before = 0;
    let own = summed.buckets.iter().map(|(bound, count)| (bound.clone(), count - std::mem::replace(&mut before, *count)));
    let mut own: Vec<(String, u64)> = own.skip_while(|(_, count)| *count == 0).collect();
    own.truncate(own.iter().rposition(|(_, count)| *count > 0).map_or(0, |last| last + 1));
    own
}

/// A span for people: `3 h`.
fn span(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..60 => format!("{seconds} s"),
        seconds @ 60..3600 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

/// What the writes to flash come to in a year. A start writes more than the hours after it, so the first hour tells nothing.
fn pace(glance: &Glance) -> String {
    match glance.written.time.as_secs() {
        0..3600 => "after an hour there is an estimate for a year".to_owned(),
        _ => format!("{} a year at this pace", show_bytes(glance.written_a_year())),
    }
}

/// A bound of seconds for people: `4 ms`.
fn milliseconds(bound: &str) -> String {
    match bound.parse::<f64>() {
        Ok(seconds) if seconds.is_finite() && seconds < 1.0 => format!("{} ms", (seconds * 1000.0).round()),
        Ok(seconds) if seconds.is_finite() => format!("{seconds} s"),
        _ => "more".to_owned(),
    }
}

/// Answers in the form that is asked for.
pub async fn answer(served: &Served, headers: &HeaderMap) -> Response<Body> {
    let wanted = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
    let server = served.server.clone();
    // The file system is asked, and the kernel.
    let (content_type, body) = smol::unblock(move || {
        let glance = server.glance();
        if wanted.contains("text/html") {
            ("text/html; charset=utf-8", page::write(&glance))
        } else if wanted.contains("application/json") {
            ("application/json", format!("{}\n", glance.json()))
        } else {
            (PLAIN_TEXT, text::write(&glance))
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

    /// A member with something to show everywhere.
    pub fn busy() -> Glance {
        let row =
            |id: u64, name: &str| Row { id, name: name.into(), urls: vec![format!("http://{name}:2379")], is_learner: id == 3 };
        Glance {
            backups: Some(BackupStatus {
                interval: Duration::from_secs(43_200),
                revision: Some(1_200_311),
                age: Duration::from_secs(7_500),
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
            written: Written {
                time: Duration::from_secs(7200),
                bytes: vec![30_000_000, 20_000_000],
                writes: vec![("/registry/leases/".into(), 7200), ("/registry/pods/".into(), 12), (String::new(), 1)],
            },
            syncs: vec![("0.002".into(), 50), ("0.004".into(), 49), ("0.008".into(), 0), ("+Inf".into(), 1)],
        }
    }

    #[test]
    fn rates_follow_from_the_time_that_is_known() {
        let glance = busy();
        assert_eq!((glance.written_bytes(), glance.written_a_year()), (50_000_000, 219_000_000_000));
        assert_eq!(glance.a_minute(7200), 60.0);
        assert_eq!([50, 99, 100].map(|percent| glance.sync_within(percent).unwrap()), ["0.002", "0.004", "+Inf"]);
        let empty = Glance::default();
        assert_eq!((empty.written_a_year(), empty.sync_within(99)), (0, None));
    }

    #[test]
    fn buckets_count_for_themselves() {
        let bucket = |bound: &str, count| (bound.to_owned(), count);
        let summed =
            Summed { buckets: vec![bucket("1", 0), bucket("2", 3), bucket("4", 3), bucket("8", 4), bucket("+Inf", 4)], sum: 0.0 };
        assert_eq!(between(&summed), [bucket("2", 3), bucket("4", 0), bucket("8", 1)]);
        assert!(between(&Summed { buckets: vec![bucket("+Inf", 0)], sum: 0.0 }).is_empty());
    }

    #[test]
    fn spans_and_bounds_are_short() {
        assert_eq!([5, 90, 90_000].map(|seconds| span(Duration::from_secs(seconds))), ["5 s", "1 min", "25 h"]);
        assert_eq!(["0.001", "0.512", "1.024", "+Inf"].map(milliseconds), ["1 ms", "512 ms", "1.024 s", "more"]);
    }

    #[test]
    fn json_names_everything() {
        let json = busy().json().to_string();
        for part in [
            r#""name":"pi1""#,
            r#""leader":"2""#,
            r#""writtenBytesAYear":219000000000"#,
            r#"{"prefix":"/registry/pods/","writes":12}"#,
        ] {
            assert!(json.contains(part), "{part} is not in {json}");
        }
    }
}
