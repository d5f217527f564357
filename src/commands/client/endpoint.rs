//! Parses endpoints in the forms that etcd's client accepts: `host:port`, `:port`, `http://`,
//! `https://`, `unix:path` and `unixs:path`, the last two also with `//`.
//!
//! - `pi1:2379`, `[fd00::1]:2379` connects to that host, with TLS if a certificate flag is set. The
//!   port may be a name from `/etc/services`.
//! - `:2379` connects to 127.0.0.1.
//! - `http://pi1:2379`, `https://pi1:2379` connects to that host, without or with TLS.
//! - `unix:PATH`, `unix://PATH`, `unix:@NAME` connects to a Unix socket, or an abstract one.
//!   `unixs` adds TLS.

use std::fs;
use std::path::PathBuf;

use bramble_core::config::lossless;

/// The client address of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The endpoint as the user wrote it.
    pub text: String,
    /// The address to connect to.
    pub address: Address,
    /// Whether the scheme requires TLS.
    pub tls: Tls,
}

/// A socket address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// `host:port`; the host may be a DNS name.
    Tcp(String),
    /// The path of a Unix socket. A leading NUL selects the abstract namespace.
    Unix(PathBuf),
}

/// Whether an endpoint uses TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tls {
    /// `https`, `unixs`
    Always,
    /// `http`
    Never,
    /// Any other scheme, or none: the client's options decide.
    IfConfigured,
}

impl Endpoint {
    /// Parses an endpoint. An invalid address is reported only when connecting.
    pub fn parse(text: &str) -> Endpoint {
        let (scheme, rest) = match text.split_once(':') {
            Some((scheme @ ("unix" | "unixs"), rest)) => (scheme, rest.trim_prefix("//")),
            _ => text.split_once("://").unwrap_or(("", text)),
        };
        let tls = match scheme.to_ascii_lowercase().as_str() {
            "https" | "unixs" => Tls::Always,
            "http" => Tls::Never,
            _ => Tls::IfConfigured,
        };
        let address = match scheme {
            "unix" | "unixs" => Address::Unix(socket_path(rest)),
            _ => Address::Tcp(host_and_port(rest)),
        };
        Endpoint { text: text.to_owned(), address, tls }
    }

    /// The name that the server's certificate must match: the host, or the file name of a Unix
    /// socket without any `:port`.
    pub fn server_name(&self) -> String {
        match &self.address {
            Address::Tcp(address) => {
                let host = address.rsplit_once(':').map_or(&**address, |(host, _)| host);
                // The zone of a link-local address names a local interface and is not part of the
                // host.
                let host = host.split('%').next().unwrap_or_default();
                host.trim_start_matches('[').trim_end_matches(']').to_owned()
            }
            Address::Unix(path) => {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                name.rsplit_once(':').map_or(&*name, |(host, _)| host).to_owned()
            }
        }
    }

    /// The value of `:authority`.
    pub fn authority(&self) -> String {
        match &self.address {
            Address::Tcp(address) => address.clone(),
            Address::Unix(_) => "localhost".to_owned(),
        }
    }
}

/// The socket that follows `unix:`. As in etcd's client, only an absolute path is read as a URL.
fn socket_path(text: &str) -> PathBuf {
    if let Some(name) = text.strip_prefix('@') {
        return lossless::path(&(lossless::encode(b"\0") + name));
    }
    if text.starts_with('/') {
        lossless::url_path(text.split(['?', '#']).next().unwrap_or_default())
    } else {
        lossless::path(text)
    }
}

/// Extracts `host:port` from a URL without its scheme. As in Go, an empty host means this machine,
/// and the port may be the name of a service.
fn host_and_port(text: &str) -> String {
    let authority = text.split(['/', '?', '#']).next().unwrap_or_default();
    let address = authority.rsplit_once('@').map_or(authority, |(_, address)| address);
    let Some((host, port)) = address.rsplit_once(':') else { return address.to_owned() };
    let host = if matches!(host, "" | "[]") { "127.0.0.1" } else { host };
    let services = port
        .starts_with(char::is_alphabetic)
        .then(|| fs::read_to_string("/etc/services").ok())
        .flatten();
    format!(
        "{host}:{}",
        services.as_deref().and_then(|services| service_port(services, port)).unwrap_or(port)
    )
}

/// Finds the TCP port of a service in the text of services(5).
fn service_port<'a>(services: &'a str, name: &str) -> Option<&'a str> {
    services.lines().find_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let first = words.next()?;
        let port = words.next()?.strip_suffix("/tcp")?;
        words.chain([first]).any(|known| known.eq_ignore_ascii_case(name)).then_some(port)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_ports_of_services() {
        let services = "# etcd 1/tcp\netcd-client 2378/udp\netcd-client\t2379/tcp etcd # comment\n";
        let ports = ["etcd-client", "ETCD", "comment"].map(|name| service_port(services, name));
        assert_eq!(ports, [Some("2379"), Some("2379"), None]);
    }

    #[test]
    fn parses_all_endpoint_forms() {
        let tcp = |address: &str| Address::Tcp(address.into());
        let unix = |path: &str| Address::Unix(path.into());
        let cases = [
            ("127.0.0.1:2379", tcp("127.0.0.1:2379"), Tls::IfConfigured, "127.0.0.1"),
            ("http://pi1:2379", tcp("pi1:2379"), Tls::Never, "pi1"),
            ("https://[::1]:2379/", tcp("[::1]:2379"), Tls::Always, "::1"),
            ("https://[fe80::1%25eth0]:2379", tcp("[fe80::1%25eth0]:2379"), Tls::Always, "fe80::1"),
            (
                "unix:///run/bramble.sock",
                unix("/run/bramble.sock"),
                Tls::IfConfigured,
                "bramble.sock",
            ),
            ("unixs://here:1", unix("here:1"), Tls::Always, "here"),
            (":2379", tcp("127.0.0.1:2379"), Tls::IfConfigured, "127.0.0.1"),
            ("HTTPS://me:secret@pi1:2379?a#b", tcp("pi1:2379"), Tls::Always, "pi1"),
            ("unix:/a%20b?c", unix("/a b"), Tls::IfConfigured, "a b"),
            ("unix:a%20b", unix("a%20b"), Tls::IfConfigured, "a%20b"),
            ("unix:local", unix("local"), Tls::IfConfigured, "local"),
        ];
        for (text, address, tls, name) in cases {
            let endpoint = Endpoint::parse(text);
            assert_eq!(
                (&endpoint.address, endpoint.tls, &*endpoint.server_name()),
                (&address, tls, name),
                "{text}"
            );
        }
    }
}
