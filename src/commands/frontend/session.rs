//! The client and output that the global flags configure.
//!
//! These flags, or their variables, select the identity:
//!
//! - `--user NAME` (`ETCDCTL_USER`): that user; the password comes from a prompt, or from the first
//!   line of a piped stdin.
//! - `--user NAME:PASSWORD` (`ETCDCTL_USER`): that user.
//! - `--user NAME --password PASSWORD` (`ETCDCTL_USER`, `ETCDCTL_PASSWORD`): that user, whose name
//!   may contain colons.
//! - `--auth-jwt-token TOKEN` (`ETCDCTL_AUTH_JWT_TOKEN`): the token's user; it overrides `--user`.
//! - Only `--cert` and `--key` (`ETCDCTL_CERT`, `ETCDCTL_KEY`): the certificate's common name.
//!
//! A cluster with auth off ignores the credentials. A failed login exits with code 2. Unlike in
//! etcdctl, `--command-timeout` also limits the `user` and `role` commands.

use std::fs::File;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use bramble_core::config::{Tls, TlsVersion, is_board_certificate, lossless};

use super::flags::CommandLine;
use super::format::Printable;
use super::output::{Format, Output};
use super::values::{require_utf8, split_lists};
use super::{discovery, password};
use crate::board::operation::Invocation;
use crate::client::{Client, Credentials, Endpoint, Failure, Options, Unary, block_on};
use crate::terminal::{CommandError, Consent, failure, misuse};

/// The certificates of kubeadm's stacked etcd, on the node and in the pod.
pub(crate) const KUBEADM_PKI: &str = "/etc/kubernetes/pki/etcd";
/// etcdctl's default request size limit, in bytes.
const DEFAULT_MAX_REQUEST_BYTES: usize = 2 * 1024 * 1024;

/// The client and output of one command.
pub struct Session {
    /// The client for `--endpoints`.
    pub client: Client,
    /// Buffered stdout.
    pub out: Output,
    /// The value of `--command-timeout`.
    pub timeout: Duration,
    /// Whether the user has set `--command-timeout`.
    is_timeout_given: bool,
}

impl Session {
    /// Creates a session from the global flags, and logs in if they name a user.
    pub fn open(line: &CommandLine) -> Result<Session, CommandError> {
        check_key_is_readable(line)?;
        let mut session = Session::new(line)?;
        log_in(&mut session.client, session.timeout)?;
        Ok(session)
    }

    /// Creates a session from the global flags without connecting.
    pub fn new(line: &CommandLine) -> Result<Session, CommandError> {
        Ok(Session {
            out: Output::new(line)?,
            client: Client::new(options(line)?),
            timeout: line.flags.request_timeout(),
            is_timeout_given: line.flags.command_timeout.is_some(),
        })
    }

    /// The client's endpoints: those of `--discovery-srv`, or else of `--endpoints`.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.client.options().endpoints.iter().map(|endpoint| endpoint.text.clone()).collect()
    }

    /// Creates a client with the same settings for other endpoints.
    pub fn client_for(&self, endpoints: &[String]) -> Client {
        let endpoints = endpoints.iter().map(|text| Endpoint::parse(text)).collect();
        Client::new(Options { endpoints, ..self.client.options().clone() })
    }

    /// Sends a request and waits up to `--command-timeout` for the response.
    pub fn call<R: Unary>(&mut self, request: &R) -> Result<R::Reply, CommandError> {
        Ok(self.try_call(request)?)
    }

    /// Like [`Session::call`], for a caller that handles some failures.
    pub fn try_call<R: Unary>(&mut self, request: &R) -> Result<R::Reply, Failure> {
        self.client.call_blocking(request, Some(self.timeout))
    }

    /// Sends a request whose duration grows with the store. The default `--command-timeout` only
    /// limits reaching the server.
    pub fn call_long<R: Unary>(&mut self, request: &R) -> Result<R::Reply, Failure> {
        if self.is_timeout_given {
            self.try_call(request)
        } else {
            self.client.call_long(request, self.timeout)
        }
    }

    /// Sends a request and waits indefinitely for the response.
    pub fn call_without_timeout<R: Unary>(
        &mut self,
        request: &R,
    ) -> Result<R::Reply, CommandError> {
        Ok(self.client.call_blocking(request, None)?)
    }

    /// Prints a response in the session's format and flushes it.
    pub fn show(&mut self, response: &dyn Printable) -> Result<(), CommandError> {
        show(response, &mut self.out)
    }
}

/// Fails with one line if the client's key is one of this machine's own, which only root can read.
pub(crate) fn check_key_is_readable(line: &CommandLine) -> Result<(), CommandError> {
    let key = line.flags.key.as_deref().unwrap_or_default();
    let is_denied =
        || File::open(key).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    if (is_board_certificate(key) || key.starts_with(KUBEADM_PKI)) && is_denied() {
        return Err(misuse("only root can use this board's store: run the command with sudo"));
    }
    Ok(())
}

/// Runs a command that sends one request and prints the response.
pub fn call_and_show<R: Unary<Reply: Printable>>(
    line: &CommandLine,
    request: &R,
) -> Result<(), CommandError> {
    let mut session = Session::open(line)?;
    let response = session.call(request)?;
    session.show(&response)
}

/// Logs in within `timeout`, if the client has a user name and a password. As in etcdctl, a failure
/// has the exit code of a connection error, whatever the command.
pub fn log_in(client: &mut Client, timeout: Duration) -> Result<(), CommandError> {
    if matches!(client.options().credentials, Credentials::User(..)) {
        block_on(client.connection(Some(Instant::now() + timeout))).map_err(|failure| {
            CommandError::bad_connection(CommandError::from(failure).to_string())
        })?;
    }
    Ok(())
}

/// Prints a response in the format of `out`, and flushes it.
pub fn show(response: &dyn Printable, out: &mut Output) -> Result<(), CommandError> {
    let format = out.format;
    let unsupported = || format.unsupported();
    match format {
        Format::Simple => response.simple(out),
        Format::Fields => response.fields(out).ok_or_else(unsupported)?,
        Format::Json => response.json(out),
        Format::Protobuf => out.bytes(&response.protobuf().ok_or_else(unsupported)?),
        Format::Table => out.line(response.table().ok_or_else(unsupported)?),
    }
    out.flush()
}

/// Whether the user has said where to connect.
pub(crate) fn names_endpoints(line: &CommandLine) -> bool {
    !line.flags.endpoints.is_empty() || line.flags.discovery_domain().is_some()
}

/// The shared flags of the command `name`, which changes a board.
pub(crate) fn invocation(
    name: &str,
    line: &CommandLine,
    consent: Consent,
) -> Result<Invocation, CommandError> {
    Format::require_simple(line, name)?;
    Ok(Invocation { consent, endpoints: given_endpoints(line) })
}

/// The endpoints that a flag or a variable names.
pub(crate) fn given_endpoints(line: &CommandLine) -> Vec<String> {
    split_lists(&line.flags.endpoints)
}

fn options(line: &CommandLine) -> Result<Options, CommandError> {
    let flags = &line.flags;
    let size = |name: &str, value: i64, default: usize| match value {
        0 => Ok(default),
        bytes => {
            usize::try_from(bytes).map_err(|_| misuse(format!("--{name} is out of range: {bytes}")))
        }
    };
    Ok(Options {
        endpoints: discovery::endpoints(line)?.iter().map(|text| Endpoint::parse(text)).collect(),
        tls: tls(line, "", flags.cacert.as_deref(), flags.cert.as_deref(), flags.key.as_deref())?,
        always_tls: flags.insecure_transport == Some(false),
        credentials: credentials(
            &flags.auth_jwt_token,
            flags.user.as_deref().unwrap_or_default(),
            &flags.password,
        )?,
        dial_timeout: flags.dial_timeout,
        keepalive_time: flags.keepalive_time,
        keepalive_timeout: flags.keepalive_timeout,
        max_request_bytes: size(
            "max-request-bytes",
            flags.max_request_bytes,
            DEFAULT_MAX_REQUEST_BYTES,
        )?,
        max_answer_bytes: size("max-recv-bytes", flags.max_recv_bytes, i32::MAX as usize)?,
    })
}

/// Builds the TLS settings from the values of the flags `cacert`, `cert` and `key`, each of which
/// has `prefix` before its name.
pub fn tls(
    line: &CommandLine,
    prefix: &str,
    cacert: Option<&str>,
    cert: Option<&str>,
    key: Option<&str>,
) -> Result<Tls, CommandError> {
    let file = |name: &str, value: Option<&str>| match value {
        Some("") => Err(misuse(format!("empty string is passed to --{prefix}{name} option"))),
        path => Ok(path.map(lossless::path)),
    };
    let client_cert_file = file("cert", cert)?;
    let client_key_file = file("key", key)?;
    if client_cert_file.is_some() != client_key_file.is_some() {
        return Err(misuse(format!("--{prefix}cert and --{prefix}key must be set together")));
    }
    // `auto_tls` disables verification, because such servers have self-signed certificates.
    let auto_tls = line.flags.skips_verification();
    let trusted_ca_file = file("cacert", cacert)?;
    Ok(Tls {
        trusted_ca_file: if auto_tls { None } else { trusted_ca_file },
        client_cert_file,
        client_key_file,
        auto_tls,
        min_version: TlsVersion::Tls12,
        ..Tls::default()
    })
}

/// Builds the credentials. A token takes precedence over a user name.
pub fn credentials(token: &str, user: &str, password: &str) -> Result<Credentials, CommandError> {
    if !token.is_empty() {
        require_utf8(token, "the token")?;
        return Ok(Credentials::Token(token.to_owned()));
    }
    login(user, password, "Password: ")
}

/// Builds the credentials from the values of a user flag and a password flag. If neither holds a
/// password, it asks for one with `prompt`.
pub fn login(user: &str, password: &str, prompt: &str) -> Result<Credentials, CommandError> {
    let (name, password) = match user.split_once(':') {
        _ if user.is_empty() => return Ok(Credentials::None),
        _ if !password.is_empty() => (user, password.to_owned()),
        Some((name, password)) => (name, password.to_owned()),
        None => (user, password::ask(prompt).map_err(failure)?),
    };
    require_utf8(name, "the user name")?;
    require_utf8(&password, "the password")?;
    // etcd's Go client then sends no token either, which leaves the certificate as the identity.
    let is_incomplete = name.is_empty() || password.is_empty();
    Ok(if is_incomplete { Credentials::None } else { Credentials::User(name.to_owned(), password) })
}
