//! Health probes: `/health`, `/livez` and `/readyz`. The last two also serve single checks, such as
//! `/readyz/data_corruption`.

use bytes::Bytes;
use http::{Response, StatusCode};
use serde::Serialize;

use super::query::Query;
use super::{HttpEndpoints, PLAIN_TEXT, error, plain, respond};
use crate::error::Error;
use crate::grpc::Status;
use crate::json;
use crate::metrics::text::{Label, Text};
use crate::metrics::{Counter, Gauge};
use crate::net::timers::with_timeout;
use crate::pb::etcdserverpb::AlarmType;

static HEALTHY: Counter = Counter::new();
static UNHEALTHY: Counter = Counter::new();

/// The body of `/health`. etcd sends `health` as a string.
#[derive(Serialize)]
struct Health<'a> {
    health: &'static str,
    reason: &'a str,
}

/// The response of `/health`: a success, or a failure with this reason.
pub(super) fn health_response(failure: Option<&str>) -> Response<Bytes> {
    match failure {
        None => respond(
            StatusCode::OK,
            Some(PLAIN_TEXT),
            json::to_string(&Health { health: "true", reason: "" }),
        ),
        Some(reason) => error(
            StatusCode::SERVICE_UNAVAILABLE,
            &json::to_string(&Health { health: "false", reason }),
        ),
    }
}

/// A single health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

impl Check {
    const ALL: [Check; 4] = [
        Check::DataCorruption,
        Check::SerializableRead,
        Check::LinearizableRead,
        Check::NonLearner,
    ];

    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }
}

/// A named list of checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum List {
    Livez,
    Readyz,
}

impl List {
    const ALL: [List; 2] = [List::Livez, List::Readyz];

    fn name(self) -> &'static str {
        match self {
            List::Livez => "livez",
            List::Readyz => "readyz",
        }
    }

    fn checks(self) -> &'static [Check] {
        match self {
            List::Livez => &[Check::SerializableRead],
            List::Readyz => &Check::ALL,
        }
    }
}

/// The checks that a path selects: a whole list, or one check of it.
#[derive(Clone, Copy, Debug)]
pub struct Probe {
    list: List,
    only: Option<Check>,
}

impl Probe {
    /// Parses a request path.
    pub fn find(path: &str) -> Option<Probe> {
        let path = path.strip_prefix('/')?;
        let (list, check) =
            path.split_once('/').map_or((path, None), |(list, check)| (list, Some(check)));
        let list = List::ALL.into_iter().find(|candidate| candidate.name() == list)?;
        let only = match check {
            Some(check) => Some(*list.checks().iter().find(|candidate| candidate.name() == check)?),
            None => None,
        };
        Some(Probe { list, only })
    }

    pub fn is_liveness(self) -> bool {
        self.list == List::Livez
    }
}

/// The outcomes of one check in one list.
struct CheckMetrics {
    passes_now: Gauge,
    passed: Counter,
    failed: Counter,
}

/// Indexed by list, then check.
static CHECK_METRICS: [[CheckMetrics; Check::ALL.len()]; List::ALL.len()] = [const {
    [const { CheckMetrics { passes_now: Gauge::new(), passed: Counter::new(), failed: Counter::new() } };
        Check::ALL.len()]
}; List::ALL.len()];

impl HttpEndpoints {
    /// `/health`: checks the alarms, the leader, the progress of writes and a read. `exclude` names
    /// alarms to ignore. `serializable=true` is for liveness probes, and skips the leader and the
    /// writes: a restart would repair neither.
    pub(super) async fn health(&self, query: &Query<'_>) -> Response<Bytes> {
        let serializable = query.first("serializable") == Some("true");
        match self.failure_reason(query, serializable).await {
            None => {
                HEALTHY.inc();
                health_response(None)
            }
            Some(reason) => {
                UNHEALTHY.inc();
                if self.may_log() {
                    log::warn!(reason:% = reason; "/health check failed");
                }
                health_response(Some(&reason))
            }
        }
    }

    async fn failure_reason(&self, query: &Query<'_>, serializable: bool) -> Option<String> {
        let alarms = self.server.alarms();
        let mut names =
            alarms.iter().map(|alarm| AlarmType::try_from(alarm.alarm).unwrap_or_default());
        // Corruption takes precedence. etcd lists its alarms in no reliable order.
        let counts =
            |kind: AlarmType| !query.all("exclude").any(|excluded| excluded == kind.as_str_name());
        if let Some(kind) =
            names.by_ref().filter(|kind| counts(*kind)).max_by_key(|kind| *kind as i32)
        {
            return Some(format!("ALARM {}", kind.as_str_name()));
        }
        if !serializable && !self.server.has_leader() {
            return Some("RAFT NO LEADER".to_owned());
        }
        if let Some(why) = self.server.write_stall().filter(|_| !serializable) {
            return Some(format!("WRITE ERROR:{why}"));
        }
        self.read(serializable).await.err().map(|why| format!("RANGE ERROR:{why}"))
    }

    /// `/livez`, `/readyz` and their single checks.
    pub(super) async fn probe(
        &self,
        probe: Probe,
        path: &str,
        query: &Query<'_>,
    ) -> Response<Bytes> {
        let checks: Vec<Check> = match probe.only {
            Some(check) => vec![check],
            None => wanted(probe.list, path, query),
        };
        let mut lines = String::new();
        let mut passes = true;
        for check in checks {
            let outcome = self.run_check(check).await;
            let outcomes = &CHECK_METRICS[probe.list as usize][check as usize];
            outcomes.passes_now.set(u64::from(outcome.is_ok()));
            match outcome {
                Ok(()) => {
                    outcomes.passed.inc();
                    lines += &format!("[+]{} ok\n", check.name());
                }
                Err(reason) => {
                    outcomes.failed.inc();
                    passes = false;
                    lines += &format!("[-]{} failed: {reason}\n", check.name());
                }
            }
        }
        if !passes {
            if self.may_log() {
                log::warn!(path:% = path, checks:% = lines.trim_end().replace('\n', ", "); "health probe failed");
            }
            return error(StatusCode::SERVICE_UNAVAILABLE, &lines);
        }
        let verbose = query.first("verbose").is_some();
        plain(StatusCode::OK, if verbose { lines + "ok\n" } else { "ok\n".to_owned() })
    }

    async fn run_check(&self, check: Check) -> Result<(), String> {
        match check {
            Check::DataCorruption => {
                let corrupt = self
                    .server
                    .alarms()
                    .iter()
                    .any(|alarm| alarm.alarm == AlarmType::Corrupt as i32);
                if corrupt { Err("alarm activated: CORRUPT".to_owned()) } else { Ok(()) }
            }
            Check::SerializableRead => self.read(true).await,
            // A stalled disk blocks etcd's linearizable reads, so that this check fails there too.
            Check::LinearizableRead => match self.server.write_stall() {
                Some(why) => Err(why),
                None => self.read(false).await,
            },
            Check::NonLearner if self.server.is_learner() => {
                Err("not supported for learner".to_owned())
            }
            Check::NonLearner => Ok(()),
        }
    }

    /// False while writes stall: the log may be on the stalled disk, and would then block this
    /// thread's clients.
    fn may_log(&self) -> bool {
        self.server.write_stall().is_none()
    }

    /// Reads a key, with a timeout.
    async fn read(&self, serializable: bool) -> Result<(), String> {
        let read =
            with_timeout(&*self.timers, self.read_timeout, self.server.read(serializable)).await;
        read.unwrap_or(Err(Error::DeadlineExceeded))
            .map_err(|error| Status::from(error).message.into_owned())
    }
}

/// The checks of `list` that `exclude` does not name.
fn wanted(list: List, path: &str, query: &Query<'_>) -> Vec<Check> {
    let known =
        |name: &str| name.is_empty() || list.checks().iter().any(|check| check.name() == name);
    // Only a debug message, because probes repeat and any client can send one.
    if let Some(unknown) = query.all("exclude").find(|name| !known(name)) {
        log::debug!(path:% = path, check:? = unknown; "cannot exclude an unknown health check");
    }
    let excluded = |check: &Check| query.all("exclude").any(|name| name == check.name());
    list.checks().iter().copied().filter(|check| !excluded(check)).collect()
}

/// Writes this module's metric families. A check appears once it has run.
pub fn families(text: &mut Text) {
    text.counter("etcd_server_health_success", "Successful /health checks.", &HEALTHY);
    text.counter("etcd_server_health_failures", "Failed /health checks.", &UNHEALTHY);
    let mut now: Vec<([Label<'_>; 2], f64)> = Vec::new();
    let mut total: Vec<([Label<'_>; 3], f64)> = Vec::new();
    for list in List::ALL {
        for check in list.checks() {
            let outcomes = &CHECK_METRICS[list as usize][*check as usize];
            let passed = outcomes.passed.get();
            let failed = outcomes.failed.get();
            let name = ("name", check.name());
            let kind = ("type", list.name());
            if passed + failed > 0 {
                now.push(([name, kind], outcomes.passes_now.get() as f64));
            }
            for (status, count) in [("error", failed), ("success", passed)] {
                if count > 0 {
                    total.push(([name, ("status", status), kind], count as f64));
                }
            }
        }
    }
    text.values(
        "etcd_server_healthcheck",
        "1 if a health check passed the last time, else 0.",
        now.iter().map(|(labels, value)| (&labels[..], *value)),
    );
    text.counters(
        "etcd_server_healthchecks_total",
        "Health checks run, by outcome.",
        total.iter().map(|(labels, value)| (&labels[..], *value)),
    );
}
