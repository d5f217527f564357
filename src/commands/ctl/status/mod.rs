//! `status`: prints the status page of each endpoint or only its problems, and explains why a
//! server does not respond.

mod connection;
mod problem;
mod service;

use std::io::{ErrorKind, stderr, stdout};
use std::path::Path;
use std::time::{Duration, Instant};

use argh::{ArgsInfo, FromArgs};
use bramble_core::escape;
use bramble_core::finding::{Finding, FindingId};
use bytes::Bytes;

use crate::board::machine::paths::HANDOVER_JOURNAL;
use crate::board::model::journal::SwitchRecord;
use crate::board::model::service::Unit;
use crate::board::operation::pending;
use crate::board::report;
use crate::client::{Failure, block_on, timeout_after};
use crate::frontend::command::Run;
use crate::frontend::flags::CommandLine;
use crate::frontend::output::Format;
use crate::frontend::session::{Session, check_key_is_readable, names_endpoints};
use crate::terminal::{CommandError, LABEL_WIDTH, misuse, wrap_for};
use connection::ConnectionFlags;

/// How long the first request may take. The command then looks for the cause, before it waits for
/// the rest of its timeout.
const FIRST_ATTEMPT: Duration = Duration::from_secs(1);

/// How long `status` waits for a new report about the board, before it accepts the previous report.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);

/// How long `status` waits if the previous report is missing, or may hide an unfinished switch.
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);

/// Exists if systemd has booted the machine (sd_booted(3)).
const SYSTEMD_DIR: &str = "/run/systemd/system";

/// Show a summary of a Bramble member's health, cluster and storage.
#[derive(ArgsInfo, FromArgs)]
#[argh(
    example = "{command_name} --endpoints pi1:2379,pi2:2379\n{command_name} -w json\n{command_name} --check",
    note = "Prints the /status page of each member in --endpoints.\nFor an etcd server, use `endpoint status` instead."
)]
pub struct Status {
    /// print only the problems, and fail if there are any; for cron
    #[argh(switch)]
    pub check: bool,
}

impl Run for Status {
    fn run(self, line: &CommandLine) -> Result<(), CommandError> {
        let mut session = Session::new(line)?;
        let accept = match session.out.format {
            Format::Simple if !self.check => "text/plain",
            Format::Simple | Format::Json => "application/json",
            format => return Err(format.unsupported()),
        };
        // Any user can learn why the service is down, and a program still gets the finding
        // `client-certificate`.
        if let Err(exit) = check_key_is_readable(line)
            && session.out.format == Format::Simple
            && !is_service_down()
        {
            return Err(exit);
        }
        if !names_endpoints(line) {
            refresh_reports();
        }
        let endpoints = session.endpoints();
        let mut failed = None;
        for (at, endpoint) in endpoints.iter().enumerate() {
            let page = PageRequest { session: &session, line, endpoint, accept }.fetch();
            let flags = ConnectionFlags::new(line, endpoint);
            let code = page.as_ref().err().map(|outage| outage.code);
            match page {
                _ if self.check => {
                    let problems = page
                        .map_or_else(|outage| outage.problems(), |page| problem::on_page(&page));
                    if !problems.is_empty() {
                        print_problems(
                            &mut session,
                            endpoint,
                            endpoints.len() > 1,
                            &problems,
                            &flags,
                        )?;
                        failed = code.or(Some(1));
                    }
                }
                Ok(page) => print_page(&mut session, at, &page, &flags)?,
                Err(outage) => {
                    outage.print();
                    failed = code;
                }
            }
        }
        failed.map_or(Ok(()), |code| Err(CommandError::new(code, "")))
    }
}

fn is_service_down() -> bool {
    service::installed_unit().is_some_and(|unit| !unit.is_running())
}

/// Lets the page show the board's state as of now, if this user is root. A stalled disk or server
/// must not hold the page up.
fn refresh_reports() {
    if rustix::process::geteuid().is_root() {
        let publish = || {
            pending::publish();
            report::publish();
        };
        // An outdated report would hide an unfinished change of k3s's datastore.
        let is_switching = SwitchRecord::exists() || Path::new(HANDOVER_JOURNAL).exists();
        block_on(timeout_after(
            Some(if is_switching || report::is_missing() {
                REPORT_TIMEOUT
            } else {
                REFRESH_TIMEOUT
            }),
            smol::unblock(publish),
        ));
    }
}

fn print_page(
    session: &mut Session,
    at: usize,
    page: &[u8],
    flags: &ConnectionFlags,
) -> Result<(), CommandError> {
    if at > 0 && session.out.format == Format::Simple {
        session.out.line("");
    }
    // Any server may have responded, and its text must not control the terminal.
    for line in String::from_utf8_lossy(page).lines().map(|line| flags.add_to_line(line)) {
        session.out.line(match session.out.format {
            Format::Json => escape::json(&line),
            _ => wrap_for(stdout(), &escape::text(&line), LABEL_WIDTH),
        });
    }
    session.out.flush()
}

fn print_problems(
    session: &mut Session,
    endpoint: &str,
    needs_heading: bool,
    problems: &[Finding],
    flags: &ConnectionFlags,
) -> Result<(), CommandError> {
    if session.out.format == Format::Json {
        session.out.line(escape::json(
            &serde_json::json!({ "endpoint": endpoint, "findings": problems }).to_string(),
        ));
        return session.out.flush();
    }
    if needs_heading {
        session.out.line(format!("{}:", escape::text(endpoint)));
    }
    session.out.lines(
        problems
            .iter()
            .map(|problem| wrap_for(stdout(), &flags.add_to(problem).to_string(), LABEL_WIDTH)),
    );
    session.out.flush()
}

/// Why an endpoint has returned no page.
struct Outage {
    /// The exit code.
    code: u8,
    /// The error of the request.
    error: String,
    /// The state of the server, if it runs on this machine.
    diagnosis: Vec<Finding>,
}

impl Outage {
    fn problems(self) -> Vec<Finding> {
        self.diagnosis.into_iter().chain([Finding::new(FindingId::NoStatus, self.error)]).collect()
    }

    fn print(&self) {
        // A service that is off on purpose refuses connections, which is no news.
        if self.diagnosis.is_empty() || self.diagnosis.iter().any(Finding::is_problem) {
            eprintln_lossy!("{}", escape::text(&self.error));
        }
        for problem in &self.diagnosis {
            eprintln_lossy!("{}", wrap_for(stderr(), &problem.to_string(), LABEL_WIDTH));
        }
    }
}

/// The outcome of a request that has returned no page.
enum Miss {
    /// Nothing listens at the address.
    Refused(String),
    /// Neither a response nor an error has arrived in time.
    Silent,
    /// The connection has failed in another way until the deadline.
    Unreachable(String),
    /// The client's TLS settings cannot be loaded.
    BadSettings(String, Option<ErrorKind>),
    /// The server has closed the connection.
    Rejected(String),
    /// The server has responded with an error.
    Answered(String),
}

impl Miss {
    fn of(failure: Failure, dial_error: Option<ErrorKind>) -> Miss {
        match failure {
            Failure::TimedOut { because: None } => Miss::Silent,
            Failure::TimedOut { because: Some(why) }
                if dial_error == Some(ErrorKind::ConnectionRefused) =>
            {
                Miss::Refused(why)
            }
            Failure::TimedOut { because: Some(why) } => Miss::Unreachable(why),
            Failure::Options(why) => Miss::BadSettings(why, dial_error),
            Failure::Lost(why) => Miss::Rejected(why),
            failure @ Failure::Status { .. } => Miss::Answered(failure.to_string()),
        }
    }
}

/// The request for one endpoint's page.
struct PageRequest<'a> {
    session: &'a Session,
    line: &'a CommandLine,
    endpoint: &'a str,
    accept: &'a str,
}

impl PageRequest<'_> {
    /// Fetches the page. A server that may be starting gets the whole timeout, on which scripts
    /// rely. One that systemd shows is not going to respond gets less, unless the user has chosen a
    /// timeout.
    fn fetch(&self) -> Result<Bytes, Box<Outage>> {
        let timeout = self.session.timeout;
        let first = if self.line.flags.command_timeout.is_some() {
            timeout
        } else {
            FIRST_ATTEMPT.min(timeout)
        };
        let miss = match self.attempt(first) {
            Ok(page) => return Ok(page),
            Err(miss) => miss,
        };
        let service = self.local_service();
        let is_final = match miss {
            Miss::BadSettings(..) | Miss::Rejected(_) | Miss::Answered(_) => true,
            Miss::Refused(_) | Miss::Unreachable(_) => {
                service.as_ref().is_some_and(|service| !service.is_starting())
            }
            Miss::Silent => false,
        };
        if is_final || first == timeout {
            return Err(self.outage(miss, service));
        }
        self.attempt(timeout - first).map_err(|miss| self.outage(miss, self.local_service()))
    }

    fn attempt(&self, timeout: Duration) -> Result<Bytes, Miss> {
        let mut client = self.session.client_for(&[self.endpoint.to_owned()]);
        let deadline = Instant::now() + timeout;
        let response = block_on(async {
            let connection = client.connection(Some(deadline)).await?;
            let remaining = deadline.saturating_duration_since(Instant::now());
            timeout_after(Some(remaining), connection.request("GET", "/status", self.accept))
                .await
                .transpose()
        });
        let (code, body) = response
            .map_err(|failure| Miss::of(failure, client.dial_error()))?
            .ok_or(Miss::Silent)?;
        match (code, body.strip_prefix(b"starting: ")) {
            (200, _) => Ok(body),
            (503, Some(phase)) => Err(Miss::Answered(format!(
                "the server is starting: {}",
                escape::bytes(phase.trim_ascii())
            ))),
            _ => Err(Miss::Answered(format!(
                "HTTP {code}. If it is an etcd server, use `endpoint status`"
            ))),
        }
    }

    /// The installed service, unless the user has named an endpoint that is not one of its URLs.
    fn local_service(&self) -> Option<Unit> {
        service::installed_unit().filter(|service| {
            !names_endpoints(self.line) || service::listens_at(service, self.endpoint)
        })
    }

    fn outage(&self, miss: Miss, service: Option<Unit>) -> Box<Outage> {
        let diagnosis = match service {
            Some(service) => service::diagnose(&service, &miss, self.endpoint),
            None if names_endpoints(self.line) => Vec::new(),
            None => Vec::from_iter(diagnose_without_service(&miss)),
        };
        let code = if matches!(miss, Miss::BadSettings(..)) { misuse("").code } else { 1 };
        let cause = match miss {
            Miss::Silent => format!("{}: no response", Failure::TimedOut { because: None }),
            Miss::Refused(why)
            | Miss::Unreachable(why)
            | Miss::BadSettings(why, _)
            | Miss::Rejected(why)
            | Miss::Answered(why) => why,
        };
        Box::new(Outage {
            code,
            error: format!("cannot get the status of {}: {cause}", self.endpoint),
            diagnosis,
        })
    }
}

/// Describes the server at the default endpoint, on a machine without systemd or without the
/// package.
fn diagnose_without_service(miss: &Miss) -> Option<Finding> {
    match miss {
        Miss::Refused(_) if Path::new(SYSTEMD_DIR).exists() && Unit::query_any().is_err() => {
            let message = "No server runs at the default endpoint, and systemctl does not tell this user why, as happens without D-Bus.";
            Some(
                Finding::new(FindingId::ServiceStopped, message)
                    .run("sudo bramble status".to_owned()),
            )
        }
        Miss::Refused(_) => Some(Finding::new(
            FindingId::ServiceStopped,
            "No server runs at the default endpoint, and systemd has no bramble.service. Start the server, or name it with \
             --endpoints. If it has exited, the last line of its log says why.",
        )),
        Miss::Silent => Some(Finding::new(
            FindingId::ServiceUnresponsive,
            "The server accepts connections, but is starting, hangs, or has too many clients. Its log says which, and so does this command \
             with --endpoints set to its --listen-peer-urls or --listen-metrics-urls.",
        )),
        Miss::Unreachable(_) | Miss::BadSettings(..) | Miss::Rejected(_) | Miss::Answered(_) => {
            None
        }
    }
}
