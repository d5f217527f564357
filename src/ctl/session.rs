//! From flags and variables to a client; questions, and answers in the format that was asked for.

use std::path::PathBuf;
use std::time::Duration;

use super::Exit;
use super::answers::Answer;
use super::flags::{Flag, Line, flag, switch};
use super::page::{Format, Page};
use crate::client::{Client, Credentials, Endpoint, Options, Unary, wait};
use crate::config::value::Form;
use crate::config::{Tls, TlsVersion};

/// The longest request unless told otherwise, in bytes; etcdctl's.
const MAX_REQUEST: usize = 2 * 1024 * 1024;

/// Flags of all commands.
pub const FLAGS: &[Flag] = &[
    flag(
        "endpoints",
        Form::List,
        "127.0.0.1:2379",
        "members to ask: host:port, http://, https://, unix://, with commas between them",
    ),
    Flag {
        short: Some('w'),
        ..flag("write-out", Form::Text, "simple", "format of the output: simple, fields, json, table or protobuf")
    },
    switch("hex", "print keys, values and ids in hexadecimal"),
    flag("command-timeout", Form::Duration, "5s", "how long to wait for the answer of a short command"),
    flag("dial-timeout", Form::Duration, "2s", "how long to try one of several endpoints before the next"),
    flag("keepalive-time", Form::Duration, "2s", "silence after which a server is asked whether it is there (10s at least)"),
    flag("keepalive-timeout", Form::Duration, "6s", "how long it may take to answer that"),
    flag("max-request-bytes", Form::Number, "0", "longest request to send; 0 for 2 MiB"),
    flag("max-recv-bytes", Form::Number, "0", "longest answer to take; 0 for any"),
    flag("cacert", Form::Text, "", "authorities that the server's certificate must come from, a PEM file"),
    flag("cert", Form::Text, "", "our certificate, a PEM file"),
    flag("key", Form::Text, "", "its key, a PEM file"),
    flag("insecure-transport", Form::Bool, "true", "false: speak TLS also where no file and no https:// asks for it"),
    switch("insecure-skip-tls-verify", "take any certificate of the server (for tests only)"),
    flag("user", Form::Text, "", "name[:password] of an etcd that has users"),
    flag("password", Form::Text, "", "its password, if it does not stand behind the name"),
    flag("auth-jwt-token", Form::Text, "", "a token instead of name and password"),
    switch("debug", "accepted for etcdctl's sake"),
    flag("insecure-discovery", Form::Bool, "true", "accepted for etcdctl's sake"),
    Flag { short: Some('d'), ..flag("discovery-srv", Form::Text, "", "not offered: name the members by --endpoints") },
    flag("discovery-srv-name", Form::Text, "", "likewise"),
];

/// A client, and where its answers go.
pub struct Session {
    /// The cluster.
    pub client: Client,
    /// Stdout.
    pub page: Page,
    /// How answers are written.
    pub format: Format,
    /// `--command-timeout`
    pub limit: Duration,
}

impl Session {
    /// By what the flags say.
    pub fn open(line: &Line) -> Result<Session, Exit> {
        let format = Format::requested(line)?;
        let page = Page::new(line.is_on("hex"));
        Ok(Session { client: Client::new(options(line)?), page, format, limit: line.span("command-timeout") })
    }

    /// The same for these endpoints alone.
    pub fn client_of(&self, endpoints: &[String]) -> Client {
        let endpoints = endpoints.iter().map(|text| Endpoint::parse(text)).collect();
        Client::new(Options { endpoints, ..self.client.options().clone() })
    }

    /// Asks, and waits for `--command-timeout` at the most.
    pub fn ask<R: Unary>(&mut self, request: &R) -> Result<R::Reply, Exit> {
        Ok(wait(self.client.call(request, Some(self.limit)))?)
    }

    /// Asks, and waits for as long as it takes.
    pub fn ask_patiently<R: Unary>(&mut self, request: &R) -> Result<R::Reply, Exit> {
        Ok(wait(self.client.call(request, None))?)
    }

    /// Prints an answer, at once.
    pub fn show(&mut self, answer: &dyn Answer) -> Result<(), Exit> {
        show(answer, self.format, &mut self.page)
    }
}

/// Prints a response in `format` and flushes it.
pub fn show(answer: &dyn Answer, format: Format, page: &mut Page) -> Result<(), Exit> {
    let unsupported = || Exit::bad_feature(format!("{} not supported as output format", format.name()));
    match format {
        Format::Simple => answer.simple(page),
        Format::Fields => answer.fields(page).then_some(()).ok_or_else(unsupported)?,
        Format::Json => page.line(answer.json(page.hex)),
        Format::Protobuf => page.bytes(&answer.protobuf().ok_or_else(unsupported)?),
        Format::Table => page.line(answer.table().ok_or_else(unsupported)?),
    }
    page.finish()
}

fn options(line: &Line) -> Result<Options, Exit> {
    if !line.text("discovery-srv").is_empty() {
        return Err(Exit::bad_feature("--discovery-srv is not offered: name the members by --endpoints"));
    }
    let size = |name: &str, default: usize| match line.number(name) {
        0 => Ok(default),
        bytes => usize::try_from(bytes).map_err(|_| Exit::bad_args(format!("--{name} cannot be {bytes}"))),
    };
    Ok(Options {
        endpoints: line.list("endpoints").iter().map(|text| Endpoint::parse(text)).collect(),
        tls: tls(line, &Files { authorities: "cacert", cert: "cert", key: "key" })?,
        always_tls: !line.is_on("insecure-transport"),
        credentials: credentials(line.text("auth-jwt-token"), line.text("user"), line.text("password"))?,
        dial_timeout: line.span("dial-timeout"),
        keepalive_time: line.span("keepalive-time"),
        keepalive_timeout: line.span("keepalive-timeout"),
        max_request_bytes: size("max-request-bytes", MAX_REQUEST)?,
        max_answer_bytes: size("max-recv-bytes", i32::MAX as usize)?,
    })
}

/// The names of the flags that TLS is made of.
pub struct Files {
    /// Of the other side.
    pub authorities: &'static str,
    /// Ours.
    pub cert: &'static str,
    /// Its key.
    pub key: &'static str,
}

/// How TLS is spoken.
pub fn tls(line: &Line, names: &Files) -> Result<Tls, Exit> {
    let file = |name: &str| match line.text(name) {
        "" if line.is_given(name) => Err(Exit::bad_args(format!("empty string is passed to --{name} option"))),
        "" => Ok(None),
        path => Ok(Some(PathBuf::from(path))),
    };
    let (client_cert_file, client_key_file) = (file(names.cert)?, file(names.key)?);
    if client_cert_file.is_some() != client_key_file.is_some() {
        return Err(Exit::bad_args(format!("--{} and --{} belong together: give both, or none", names.cert, names.key)));
    }
    // Such servers made their certificates for themselves.
    let auto_tls = line.is_on("insecure-skip-tls-verify");
    let trusted_ca_file = file(names.authorities)?.filter(|_| !auto_tls);
    Ok(Tls { trusted_ca_file, client_cert_file, client_key_file, auto_tls, min_version: TlsVersion::Tls12, ..Tls::default() })
}

/// Who asks.
pub fn credentials(token: &str, user: &str, password: &str) -> Result<Credentials, Exit> {
    if !token.is_empty() {
        return Ok(Credentials::Token(token.to_owned()));
    }
    if user.is_empty() {
        return Ok(Credentials::None);
    }
    let (name, password) = match user.split_once(':') {
        _ if !password.is_empty() => (user, password),
        Some(both) => both,
        None => {
            return Err(Exit::bad_args(format!("there is no password for {user}: give it behind the name, as {user}:PASSWORD")));
        }
    };
    Ok(Credentials::User(name.to_owned(), password.to_owned()))
}
