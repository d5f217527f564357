//! `endpoint health|status|hashkv`

use std::time::Instant;

use argh::{ArgsInfo, FromArgs};
use bramble_core::go::{Nanos, format_duration};
use bramble_core::grpc::Code;
use bramble_core::pb::etcdserverpb::{
    AlarmRequest, AlarmType, HashKvRequest, MemberListRequest, RangeRequest, StatusRequest,
};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::client::{Client, Failure, block_on};
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::format::{HashReport, Health, HealthReport, StatusReport};
use crate::frontend::session::{Session, check_key_is_readable};
use crate::terminal::{CommandError, failure};

/// Check the health and status of endpoints
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "endpoint")]
pub struct EndpointArgs {
    /// use all members of the cluster, not only those in --endpoints
    #[argh(switch)]
    cluster: bool,
    #[argh(subcommand)]
    command: Subcommand,
}

#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand)]
enum Subcommand {
    Health(HealthArgs),
    Status(StatusArgs),
    HashKv(HashKvArgs),
}

/// Check that each endpoint serves reads and has no alarms
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "health")]
struct HealthArgs {
    #[argh(positional, hidden_help)]
    _ignored: Vec<String>,
}

/// Show each endpoint's version, database size and Raft state
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "status")]
struct StatusArgs {
    #[argh(positional, hidden_help)]
    _ignored: Vec<String>,
}

/// Hash each endpoint's key history, to detect diverged members
#[derive(ArgsInfo, FromArgs)]
#[argh(subcommand, name = "hashkv")]
struct HashKvArgs {
    #[argh(positional, hidden_help)]
    _ignored: Vec<String>,
    /// hash the history up to this revision; 0 means the latest
    #[argh(option, arg_name = "N", default = "0")]
    rev: i64,
}

impl Run for EndpointArgs {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        match self.command {
            Subcommand::Health(HealthArgs { .. }) => health(self.cluster, line),
            Subcommand::Status(StatusArgs { .. }) => status(self.cluster, line),
            Subcommand::HashKv(args) => hashkv(&args, self.cluster, line),
        }
    }
}

/// The endpoints to act on: `--endpoints`, or with `--cluster` the client URLs of all members.
pub fn endpoints(cluster: bool, session: &mut Session) -> Result<Vec<String>, CommandError> {
    if !cluster {
        return Ok(session.endpoints());
    }
    let response = session.call(&MemberListRequest { linearizable: true });
    let add_context = |exit: CommandError| {
        failure(format!("failed to fetch endpoints from etcd cluster member list: {}", exit))
    };
    Ok(response
        .map_err(add_context)?
        .members
        .into_iter()
        .flat_map(|member| member.client_ur_ls)
        .collect())
}

/// The time elapsed since `start`, formatted like a Go duration.
pub fn took(start: Instant) -> String {
    format_duration(Nanos(i64::try_from(start.elapsed().as_nanos()).unwrap_or(i64::MAX)))
}

/// `endpoint health`: checks all endpoints concurrently and reports them in completion order.
fn health(cluster: bool, line: &CommandLine) -> Result<(), CommandError> {
    // A failed login is reported as the error of its endpoint.
    check_key_is_readable(line)?;
    let mut session = Session::new(line)?;
    let limit = session.timeout;
    let endpoints = endpoints(cluster, &mut session)?;
    let checks: FuturesUnordered<_> = endpoints
        .into_iter()
        .map(|endpoint| {
            let mut client = session.client_for(std::slice::from_ref(&endpoint));
            async move {
                let start = Instant::now();
                let key = bytes::Bytes::from_static(b"health");
                let read = client
                    .call(&RangeRequest { key, ..RangeRequest::default() }, Some(limit))
                    .await;
                let took = took(start);
                let error = match read {
                    // A permission error still proves that the cluster serves requests.
                    Ok(_) | Err(Failure::Status { code: Code::PermissionDenied, .. }) => {
                        alarms(&mut client, limit).await
                    }
                    Err(failure) => failure.to_string(),
                };
                Health { endpoint, is_healthy: error.is_empty(), took, error }
            }
        })
        .collect();
    let report = HealthReport(block_on(checks.collect()));
    session.show(&report)?;
    if report.0.iter().any(|health| !health.is_healthy) {
        return Err(failure("unhealthy cluster"));
    }
    Ok(())
}

/// Describes the active alarms. Returns an empty string if there are none.
async fn alarms(client: &mut Client, limit: std::time::Duration) -> String {
    let Ok(response) = client.call(&AlarmRequest::default(), Some(limit)).await else {
        return "Unable to fetch the alarm list".into();
    };
    if response.alarms.is_empty() {
        return String::new();
    }
    let name = |alarm: i32| match AlarmType::try_from(alarm) {
        Ok(kind @ (AlarmType::Nospace | AlarmType::Corrupt)) => kind.as_str_name(),
        _ => "UNKNOWN",
    };
    response
        .alarms
        .iter()
        .fold("Active Alarm(s): ".to_owned(), |text, alarm| text + name(alarm.alarm) + " ")
}

/// The responses by endpoint, and the last failure.
type Responses<R> = (Vec<(String, R)>, Option<CommandError>);

/// Runs `call` on each endpoint in turn. Failures are reported on stderr, using `what` to name
/// the requested data.
fn call_each<R>(
    cluster: bool,
    session: &mut Session,
    what: &str,
    call: impl Fn(&mut Session) -> Result<R, CommandError>,
) -> Result<Responses<R>, CommandError> {
    let mut responses = Vec::new();
    let mut last_error = None;
    for endpoint in endpoints(cluster, session)? {
        session.client = session.client_for(std::slice::from_ref(&endpoint));
        match call(session) {
            Ok(response) => responses.push((endpoint, response)),
            Err(exit) => {
                eprintln_lossy!("Failed to get the {what} of endpoint {endpoint} ({})", exit);
                last_error = Some(exit);
            }
        }
    }
    Ok((responses, last_error))
}

/// `endpoint status`
fn status(cluster: bool, line: &CommandLine) -> Result<(), CommandError> {
    let mut session = Session::open(line)?;
    let (responses, last_error) =
        call_each(cluster, &mut session, "status", |session| session.call(&StatusRequest {}))?;
    session.show(&StatusReport(responses))?;
    last_error.map_or(Ok(()), |_| Err(failure("")))
}

/// `endpoint hashkv`
fn hashkv(args: &HashKvArgs, cluster: bool, line: &CommandLine) -> Result<(), CommandError> {
    let mut session = Session::open(line)?;
    let request = HashKvRequest { revision: args.rev };
    let (responses, last_error) =
        call_each(cluster, &mut session, "hash", |session| Ok(session.call_long(&request)?))?;
    session.show(&HashReport(responses))?;
    last_error.map_or(Ok(()), Err)
}
