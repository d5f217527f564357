//! Explains from systemd's state why `bramble.service` does not respond. This needs no privileges.
//!
//! The server reports each phase of its startup, and the cause of its exit, as the unit's status
//! text. systemd clears that text at the next start, a second later, and only then is the journal
//! needed.
//!
//! With `--endpoints`, the command asks systemd only for one of the service's own URLs. With
//! `--command-timeout`, it first waits that long for the server. While the service is down, only
//! root can see the record of an unfinished command.

use std::path::Path;
use std::process::{Command, Stdio};

use bramble_core::config::{DEFAULT_CLIENT_URL, is_board_certificate};
use bramble_core::escape::shell_argument;
use bramble_core::finding::{Finding, FindingId};
use bramble_core::unit_status::{COMMAND_SEPARATOR, FAILED_STATUS, SHOW_LOG, STARTING_STATUS};

use super::Miss;
use crate::board::machine::paths::CLUSTER_DROP_IN;
use crate::board::model::service::{Unit, UnitState};
use crate::board::operation::outage;
use crate::client::Endpoint;

/// `None` without systemd, or without the unit.
pub fn installed_unit() -> Option<Unit> {
    Unit::query_any().ok().filter(|unit| !matches!(unit.property("LoadState"), "" | "not-found"))
}

/// Whether `endpoint` has the address of one of the service's URLs.
pub fn listens_at(unit: &Unit, endpoint: &str) -> bool {
    let metrics = variable(unit, "ETCD_LISTEN_METRICS_URLS").unwrap_or_default();
    let urls = [
        client_urls(unit, "ETCD_LISTEN_CLIENT_URLS"),
        client_urls(unit, "ETCD_ADVERTISE_CLIENT_URLS"),
        metrics,
    ];
    urls.iter()
        .flat_map(|urls| urls.split(','))
        .any(|url| !url.is_empty() && address(url) == address(endpoint))
}

/// The problems that explain `miss`. There are none if the error of the request says all that is
/// known.
pub fn diagnose(unit: &Unit, miss: &Miss, endpoint: &str) -> Vec<Finding> {
    let mut causes = outage::causes(unit);
    // Beside a cause, only the server's own report adds anything.
    if causes.is_empty()
        || unit.is_starting()
        || unit.is_running()
        || reported_failure(unit).is_some()
    {
        causes.extend(describe_unit(unit, miss, endpoint));
    }
    causes
}

fn describe_unit(unit: &Unit, miss: &Miss, endpoint: &str) -> Option<Finding> {
    Some(match unit.property("LoadState") {
        _ if unit.is_running() => return describe_running(unit, miss, endpoint),
        "masked" => stopped(
            "bramble.service is masked.",
            "sudo systemctl unmask bramble && sudo systemctl start bramble",
        ),
        "bad-setting" | "error" => failing("its unit file is invalid", "systemctl status bramble"),
        // A failing service also ends in this state if the server exits while it is being turned
        // off.
        _ if unit.state == UnitState::Failed && unit.is_disabled() => describe_stop(unit, miss),
        _ if matches!(unit.state, UnitState::Restarting | UnitState::Failed) => {
            describe_failure(unit)
        }
        _ if unit.is_stopped() && !matches!(unit.property("Job"), "" | "0") => {
            starting("waiting for the network or for its data disk.", "systemctl list-jobs")
        }
        _ if unit.is_stopped() => describe_stop(unit, miss),
        _ if unit.state == UnitState::Stopping => match reported_failure(unit) {
            Some(_) => describe_failure(unit),
            None => stopped("bramble.service is stopping.", SHOW_LOG),
        },
        _ => outage::changed_address().unwrap_or_else(|| describe_start(unit)),
    })
}

fn describe_stop(unit: &Unit, miss: &Miss) -> Finding {
    match (outage::unused_service(), miss) {
        (Some(note), _) => note,
        (None, Miss::Rejected(_) | Miss::Answered(_)) => stopped(
            "bramble.service is stopped, and another server has its port, such as k3s's embedded etcd.",
            "sudo bramble k3s status",
        ),
        (None, _) if unit.is_disabled() && Path::new(CLUSTER_DROP_IN).exists() => {
            let message = "bramble.service is turned off. If this board was removed from its cluster, only `bramble cluster add` brings \
                           it back. Otherwise, run `sudo systemctl enable --now bramble`.";
            Finding::new(FindingId::ServiceStopped, message)
        }
        (None, _) => stopped("bramble.service is stopped.", "sudo systemctl start bramble"),
    }
}

fn describe_running(unit: &Unit, miss: &Miss, endpoint: &str) -> Option<Finding> {
    let urls = client_urls(unit, "ETCD_ADVERTISE_CLIENT_URLS");
    let url = urls.split(',').next().unwrap_or_default();
    let (id, message, command) = match miss {
        Miss::Silent => {
            let message = format!(
                "bramble.service runs ({}), but does not respond.",
                unit.property("StatusText")
            );
            (FindingId::ServiceUnresponsive, message, SHOW_LOG.to_owned())
        }
        Miss::BadSettings(_, Some(std::io::ErrorKind::PermissionDenied)) => {
            let message = "bramble.service runs, but this user cannot read the client certificate or its key.";
            (FindingId::ClientCertificate, message.to_owned(), "sudo bramble status".to_owned())
        }
        Miss::Answered(_) => return None,
        _ if url.starts_with("https:") => return Some(describe_tls(unit, url)),
        _ if !listens_at(unit, endpoint) => {
            (FindingId::ServiceElsewhere, format!("bramble.service runs at {url}."), status_at(url))
        }
        _ => return None,
    };
    Some(Finding::new(id, message).run(command))
}

/// Only the operator knows where their own certificates are, so there is a command only if it needs
/// none of them.
fn describe_tls(unit: &Unit, url: &str) -> Finding {
    let ca = variable(unit, "ETCD_TRUSTED_CA_FILE");
    let (accepted, flags) = match ca {
        Some(_) => ("clients with a certificate from its CA", "--cacert, --cert and --key"),
        None => ("TLS", "--cacert"),
    };
    let metrics = variable(unit, "ETCD_LISTEN_METRICS_URLS").unwrap_or_default();
    let command = metrics.split(',').find(|url| url.starts_with("http:")).map(status_at);
    let command =
        command.or_else(|| is_board_certificate(ca?).then(|| "sudo bramble status".to_owned()));
    let message =
        format!("bramble.service runs, but accepts only {accepted}: {url} needs {flags}.");
    Finding::new(FindingId::ClientCertificate, message).run(command)
}

fn status_at(url: &str) -> String {
    format!("bramble status --endpoints={}", shell_argument(url))
}

/// Describes a service that has exited. With `Restart=always`, systemd calls it "activating".
fn describe_failure(unit: &Unit) -> Finding {
    if let Some(cause) = reported_failure(unit) {
        let (cause, command) = cause.rsplit_once(COMMAND_SEPARATOR).unwrap_or((cause, SHOW_LOG));
        return failing(cause, command);
    }
    let status = unit.property("ExecMainStatus");
    let cause = match unit.property("Result") {
        "oom-kill" => "the kernel killed it for lack of memory".to_owned(),
        "watchdog" => "it hung, and systemd's watchdog ended it".to_owned(),
        "signal" | "core-dump" => format!("it was ended by signal {status}"),
        // systemd.exec(5), "Process CommandError Codes".
        "exit-code" if status == "243" => "systemd cannot load one of its credentials".to_owned(),
        "exit-code" => format!("it has exited with code {status}"),
        "resources" => "systemd cannot start it, as when an environment file is missing".to_owned(),
        _ => "it has exited".to_owned(),
    };
    failing(&format!("{cause}{}", quote_last_error()), SHOW_LOG)
}

fn describe_start(unit: &Unit) -> Finding {
    if reported_failure(unit).is_some() {
        return describe_failure(unit);
    }
    let phase = Some(unit.property("StatusText"))
        .filter(|text| !text.is_empty())
        .unwrap_or("no progress reported yet");
    let phase = phase.trim_prefix(STARTING_STATUS);
    let restarts = match unit.property("NRestarts") {
        "" | "0" => String::new(),
        count => {
            format!(". It has exited before (automatic restarts: {count}){}", quote_last_error())
        }
    };
    starting(&format!("{phase}{restarts}."), "sudo journalctl -u bramble -f")
}

/// The cause that the server has reported before its exit.
fn reported_failure(unit: &Unit) -> Option<&str> {
    unit.property("StatusText").strip_prefix(FAILED_STATUS)
}

/// `None` also if this user cannot read the service's environment files.
fn variable(unit: &Unit, name: &str) -> Option<String> {
    unit.variable(name).ok().flatten()
}

fn client_urls(unit: &Unit, name: &str) -> String {
    variable(unit, name).unwrap_or_else(|| DEFAULT_CLIENT_URL.to_owned())
}

fn stopped(message: &str, command: &str) -> Finding {
    Finding::new(FindingId::ServiceStopped, message).run(command.to_owned())
}

fn starting(detail: &str, command: &str) -> Finding {
    Finding::new(FindingId::ServiceStarting, format!("bramble.service is starting: {detail}"))
        .run(command.to_owned())
}

fn failing(cause: &str, command: &str) -> Finding {
    Finding::new(FindingId::ServiceFailing, format!("bramble.service is failing: {cause}."))
        .run(command.to_owned())
}

/// A sentence with the service's last error since the boot. It is empty if this user cannot read
/// the journal, or if a volatile journal has dropped the line.
fn quote_last_error() -> String {
    let args = "--boot --unit=bramble --identifier=bramble --priority=err --lines=1 --output=cat --quiet --no-pager";
    let output = Command::new("journalctl").args(args.split(' ')).stdin(Stdio::null()).output();
    let line = output
        .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
        .unwrap_or_default();
    if line.is_empty() { line } else { format!(". The last error in its log: {line}") }
}

/// The address of a URL or an endpoint, with one spelling for all hosts that include the loopback
/// interface.
fn address(text: &str) -> String {
    let endpoint = Endpoint::parse(text);
    let authority = endpoint.authority();
    match authority.rsplit_once(':') {
        Some(("localhost" | "127.0.0.1" | "0.0.0.0" | "[::1]" | "[::]", port)) => {
            format!("localhost:{port}")
        }
        Some(_) => authority,
        None => format!("{:?}", endpoint.address),
    }
}
