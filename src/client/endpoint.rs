//! Parses endpoints in the forms that etcd's client accepts: `host:port`, `http://`, `https://`,
//! `unix://path` and `unixs://path`.

use std::path::PathBuf;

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
    /// The path of a Unix socket.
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
        let (scheme, rest) = match text.split_once("://") {
            Some((scheme, rest)) => (scheme, rest),
            None => match text.split_once(':') {
                Some((scheme @ ("unix" | "unixs"), rest)) => (scheme, rest),
                _ => ("", text),
            },
        };
        let tls = match scheme {
            "https" | "unixs" => Tls::Always,
            "http" => Tls::Never,
            _ => Tls::IfConfigured,
        };
        let address = match scheme {
            "unix" | "unixs" => Address::Unix(rest.into()),
            _ => Address::Tcp(rest.split('/').next().unwrap_or_default().to_owned()),
        };
        Endpoint { text: text.to_owned(), address, tls }
    }

    /// The name that the server's certificate must match: the host, or the file name of a Unix
    /// socket.
    pub fn server_name(&self) -> String {
        match &self.address {
            Address::Tcp(address) => {
                let host = address.rsplit_once(':').map_or(&**address, |(host, _)| host);
                // The zone of a link-local address names a local interface and is not part of the
                // host.
                let host = host.split('%').next().unwrap_or_default();
                host.trim_start_matches('[').trim_end_matches(']').to_owned()
            }
            Address::Unix(path) => path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_all_endpoint_forms() {
        let tcp = |address: &str| Address::Tcp(address.into());
        let unix = |path: &str| Address::Unix(path.into());
        let cases = [
            ("127.0.0.1:2379", tcp("127.0.0.1:2379"), Tls::IfConfigured, "127.0.0.1"),
            ("http://pi1:2379", tcp("pi1:2379"), Tls::Never, "pi1"),
            ("https://[::1]:2379/", tcp("[::1]:2379"), Tls::Always, "::1"),
            ("https://[fe80::1%25eth0]:2379", tcp("[fe80::1%25eth0]:2379"), Tls::Always, "fe80::1"),
            ("unix:///run/bramble.sock", unix("/run/bramble.sock"), Tls::IfConfigured, "bramble.sock"),
            ("unixs://here:1", unix("here:1"), Tls::Always, "here:1"),
            ("unix:local", unix("local"), Tls::IfConfigured, "local"),
        ];
        for (text, address, tls, name) in cases {
            let endpoint = Endpoint::parse(text);
            assert_eq!((&endpoint.address, endpoint.tls, &*endpoint.server_name()), (&address, tls, name), "{text}");
        }
    }
}
