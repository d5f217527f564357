//! Parses URLs as etcd does: `http` and `https` with a port and no path, `unix` and `unixs`. The
//! error texts are those of Go's `net/url` and of etcd.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::value::{Form, Value};
use super::{ListenAddr, ListenUrl, lossless};
use crate::go::quote;

/// A parsed listen or advertise URL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// The whole URL, trimmed and with the scheme in lower case, as Go's `URL.String` prints it.
    pub text: String,
    /// The scheme.
    pub scheme: Scheme,
    /// `host:port`, or the first component of a Unix socket's path.
    pub host: String,
    /// The rest of a Unix socket's path. Empty for TCP.
    pub path: String,
}

/// A URL scheme, which selects the transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// TCP
    Http,
    /// TLS
    Https,
    /// A unix socket.
    Unix,
    /// TLS over a unix socket.
    Unixs,
}

impl Scheme {
    /// Whether the scheme uses TLS.
    pub fn tls(self) -> bool {
        matches!(self, Scheme::Https | Scheme::Unixs)
    }

    /// Whether the scheme uses a Unix socket.
    pub fn unix(self) -> bool {
        matches!(self, Scheme::Unix | Scheme::Unixs)
    }
}

impl Url {
    /// Parses one URL.
    pub fn parse(given: &str) -> Result<Url, String> {
        let given = given.trim();
        let (scheme, authority, path) = split_url(given)?;
        let scheme_kind = match scheme.to_ascii_lowercase().as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "unix" => Scheme::Unix,
            "unixs" => Scheme::Unixs,
            _ => return Err(unknown_scheme(given)),
        };
        let url = Url {
            text: format!("{}{}", scheme.to_ascii_lowercase(), &given[scheme.len()..]),
            scheme: scheme_kind,
            host: authority.to_owned(),
            path: path.to_owned(),
        };
        if scheme_kind.unix() {
            return Ok(url);
        }
        if split_host_port(authority).is_none() {
            return Err(format!("URL address does not have the form \"host:port\": {given}"));
        }
        if !path.is_empty() {
            return Err(unexpected_path(given));
        }
        Ok(url)
    }

    /// Parses comma-separated URLs and sorts them, as etcd does.
    pub fn list(text: &str) -> Result<Vec<Url>, String> {
        let mut urls = text.split(',').map(Url::parse).collect::<Result<Vec<_>, _>>()?;
        urls.sort_unstable_by(|a, b| a.text.cmp(&b.text));
        Ok(urls)
    }

    /// Host name or address without the port and without brackets.
    pub fn hostname(&self) -> &str {
        split_host_port(&self.host).map_or("", |(host, _)| host)
    }

    /// The port as given.
    pub fn port(&self) -> &str {
        split_host_port(&self.host).map_or("", |(_, port)| port)
    }

    /// Converts the URL to an address to bind. Fails for host names other than `localhost`.
    pub fn listen(&self) -> Result<ListenUrl, String> {
        let addr = if self.scheme.unix() {
            let path = format!("{}{}", self.host, self.path);
            if path.is_empty() {
                return Err(format!("expected a path in URL for binding ({})", self.text));
            }
            ListenAddr::Unix(lossless::url_path(&path))
        } else {
            ListenAddr::Tcp(SocketAddr::new(self.bind_ip()?, self.bind_port()?))
        };
        Ok(ListenUrl { tls: self.scheme.tls(), addr, url: self.text.clone() })
    }

    fn bind_ip(&self) -> Result<IpAddr, String> {
        match self.hostname() {
            "localhost" => Ok(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            host => {
                host.parse().map_err(|_| format!("expected IP in URL for binding ({})", self.text))
            }
        }
    }

    fn bind_port(&self) -> Result<u16, String> {
        match self.port() {
            "" => Ok(0), // any free port, as in Go
            port => port.parse().map_err(|_| {
                format!("invalid port {} in URL for binding ({})", quote(port), self.text)
            }),
        }
    }

    /// Checks that an advertise URL has a host.
    pub fn check_host(&self) -> Result<(), String> {
        if !self.scheme.unix() && self.hostname().is_empty() {
            return Err(format!("unexpected empty host ({})", self.text));
        }
        Ok(())
    }
}

/// A flag's URLs, sorted and deduplicated. An empty flag yields an empty list, which selects the
/// default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Urls(pub Vec<Url>);

/// The six URL lists, with defaults applied.
pub(super) struct AllUrls {
    pub listen_peer: Vec<Url>,
    pub listen_client: Vec<Url>,
    pub listen_client_http: Vec<Url>,
    pub listen_metrics: Vec<Url>,
    pub advertise_peer: Vec<Url>,
    /// Empty if it is required and not given.
    pub advertise_client: Vec<Url>,
}

impl Value for Urls {
    const FORM: Form = Form::Text;
    fn parse(text: &str) -> Result<Urls, String> {
        if text.is_empty() {
            return Ok(Urls::default());
        }
        // The path of a socket may hold bytes that are not UTF-8, which become `%` escapes.
        let mut urls = Url::list(&text.replace('\0', "%"))?;
        urls.dedup();
        Ok(Urls(urls))
    }
}

/// `--cors`: origins, or `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origins(pub Vec<String>);

impl Value for Origins {
    const FORM: Form = Form::Text;
    fn parse(text: &str) -> Result<Origins, String> {
        Ok(Origins(match text {
            "" => Vec::new(),
            "*" => vec!["*".into()],
            _ => {
                let origins = text.split(',').map(parse_origin);
                Vec::from_iter(origins.collect::<Result<BTreeSet<_>, _>>()?)
            }
        }))
    }
}

/// Parses an origin (RFC 6454 §6.2). Its port is optional, and an application or a browser's
/// extension has a scheme of its own.
fn parse_origin(given: &str) -> Result<String, String> {
    let given = given.trim();
    match split_url(given)? {
        ("", ..) | (_, "", _) => Err(unknown_scheme(given)),
        (scheme, authority, "") => Ok(format!("{}://{authority}", scheme.to_ascii_lowercase())),
        _ => Err(unexpected_path(given)),
    }
}

fn unknown_scheme(given: &str) -> String {
    format!("URL scheme must be http, https, unix, or unixs: {given}")
}

fn unexpected_path(given: &str) -> String {
    format!("URL must not contain a path: {given}")
}

/// Splits a URL into its scheme, its host and port, and its path. Each may be empty.
fn split_url(given: &str) -> Result<(&str, &str, &str), String> {
    let fail = |why: &str| format!("parse {}: {why}", quote(given));
    if given.chars().any(|c| c.is_ascii_control()) {
        return Err(fail("net/url: invalid control character in URL"));
    }
    let (scheme, rest) = split_scheme(given).map_err(fail)?;
    let rest = rest.split('#').next().unwrap_or_default();
    let rest = rest.split('?').next().unwrap_or_default();
    if scheme.is_empty() && rest.split('/').next().is_some_and(|first| first.contains(':')) {
        return Err(fail("first path segment in URL cannot contain colon"));
    }
    let (authority, path) = match rest.strip_prefix("//") {
        Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
        None => ("", rest),
    };
    // etcd accepts user information, and never uses it.
    let authority = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    check_authority(authority).map_err(|why| fail(&why))?;
    Ok((scheme, authority, path))
}

fn split_scheme(text: &str) -> Result<(&str, &str), &'static str> {
    for (i, c) in text.char_indices() {
        match c {
            'a'..='z' | 'A'..='Z' => {}
            '0'..='9' | '+' | '-' | '.' if i > 0 => {}
            ':' if i == 0 => return Err("missing protocol scheme"),
            ':' => return Ok((&text[..i], &text[i + 1..])),
            _ => break,
        }
    }
    Ok(("", text))
}

fn check_authority(authority: &str) -> Result<(), String> {
    if authority.rfind('[').is_some_and(|at| at > 0) {
        return Err("invalid IP-literal".into());
    }
    let after_host = match authority.strip_prefix('[') {
        None => authority.find(':').map_or("", |at| &authority[at..]),
        Some(rest) => match rest.find(']') {
            None => return Err("missing ']' in host".into()),
            Some(at) => &rest[at + 1..],
        },
    };
    let port =
        after_host.strip_prefix(':').is_some_and(|port| port.bytes().all(|b| b.is_ascii_digit()));
    if !after_host.is_empty() && !port {
        return Err(format!("invalid port {} after host", quote(after_host)));
    }
    if let Some((at, _)) =
        authority.match_indices('%').find(|(at, _)| !authority[*at..].starts_with("%25"))
    {
        let escape: String = authority[at..].chars().take(3).collect();
        return Err(format!("invalid URL escape {}", quote(&escape)));
    }
    if authority
        .strip_prefix('[')
        .and_then(|rest| rest.split_once(']'))
        .is_some_and(|(address, _)| !is_ipv6(address))
    {
        return Err("invalid IP-literal".into());
    }
    match authority.chars().find(|c| c.is_whitespace() || "<>\"{}|\\^`".contains(*c)) {
        Some(c) => Err(format!("invalid character {} in host name", quote(&c.to_string()))),
        None => Ok(()),
    }
}

/// Whether `text` is an IPv6 address, with or without a zone (RFC 6874).
fn is_ipv6(text: &str) -> bool {
    let zoned = text.split_once("%25").filter(|(_, zone)| !zone.is_empty());
    zoned.map_or(text, |(address, _)| address).parse::<Ipv6Addr>().is_ok()
}

/// Go's `net.SplitHostPort`: `host:port` or `[v6]:port`.
pub(crate) fn split_host_port(text: &str) -> Option<(&str, &str)> {
    if let Some(rest) = text.strip_prefix('[') {
        let (host, rest) = rest.split_once(']')?;
        return rest.strip_prefix(':').filter(|port| !port.contains(':')).map(|port| (host, port));
    }
    text.split_once(':').filter(|(host, port)| !host.contains(['[', ']']) && !port.contains(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_urls_are_parsed() {
        let url = Url::parse(" HTTP://127.0.0.1:2379 ").unwrap();
        assert_eq!(
            (url.text.as_str(), url.hostname(), url.port()),
            ("http://127.0.0.1:2379", "127.0.0.1", "2379")
        );
        let six = Url::parse("https://[::1]:2380").unwrap();
        assert_eq!((six.hostname(), six.port(), six.scheme.tls()), ("::1", "2380", true));
        let socket = Url::parse("unix:///run/x.sock").unwrap().listen().unwrap();
        assert_eq!(socket.addr, ListenAddr::Unix("/run/x.sock".into()));
        let socket = Url::parse("unixs://localhost:2379").unwrap().listen().unwrap();
        assert_eq!((socket.addr, socket.tls), (ListenAddr::Unix("localhost:2379".into()), true));
        let local = Url::parse("http://localhost:2379").unwrap().listen().unwrap();
        assert_eq!(local.addr, ListenAddr::Tcp("127.0.0.1:2379".parse().unwrap()));
    }

    #[test]
    fn invalid_urls_get_etcd_errors() {
        let cases = [
            ("foo", "URL scheme must be http, https, unix, or unixs: foo"),
            ("", "URL scheme must be http, https, unix, or unixs: "),
            ("localhost:2379", "URL scheme must be http, https, unix, or unixs: localhost:2379"),
            (
                "127.0.0.1:2379",
                "parse \"127.0.0.1:2379\": first path segment in URL cannot contain colon",
            ),
            ("://x", "parse \"://x\": missing protocol scheme"),
            (
                "http://127.0.0.1",
                "URL address does not have the form \"host:port\": http://127.0.0.1",
            ),
            ("http://::1:2379", "parse \"http://::1:2379\": invalid port \"::1:2379\" after host"),
            ("http://a b:1", "parse \"http://a b:1\": invalid character \" \" in host name"),
            ("http://127.0.0.1:1/x", "URL must not contain a path: http://127.0.0.1:1/x"),
            ("http://127.0.0.1:1/", "URL must not contain a path: http://127.0.0.1:1/"),
            ("http://127.0.0.1:x", "parse \"http://127.0.0.1:x\": invalid port \":x\" after host"),
            ("http://[::1", "parse \"http://[::1\": missing ']' in host"),
            ("http://[10.0.0.1]:1", "parse \"http://[10.0.0.1]:1\": invalid IP-literal"),
            ("http://a[:1", "parse \"http://a[:1\": invalid IP-literal"),
            ("http://a]:1", "URL address does not have the form \"host:port\": http://a]:1"),
            (
                "http://a\x01:1",
                "parse \"http://a\\x01:1\": net/url: invalid control character in URL",
            ),
        ];
        for (text, error) in cases {
            assert_eq!(Url::parse(text).unwrap_err(), error, "{text}");
        }
    }

    #[test]
    fn only_addresses_and_localhost_can_be_bound() {
        for host in ["example.com:1", ":2380", "[fe80::1%25eth0]:1"] {
            let url = Url::parse(&format!("http://{host}")).unwrap();
            assert_eq!(
                url.listen().unwrap_err(),
                format!("expected IP in URL for binding (http://{host})")
            );
        }
        assert!(
            Url::parse("http://127.0.0.1:65536")
                .unwrap()
                .listen()
                .unwrap_err()
                .contains("invalid port")
        );
        assert!(Url::parse("unix://").unwrap().listen().is_err());
    }

    #[test]
    fn url_lists_are_sorted_and_deduplicated() {
        let Urls(urls) = Urls::parse("http://b:2, http://a:1,http://b:2").unwrap();
        assert_eq!(
            urls.iter().map(|u| u.text.as_str()).collect::<Vec<_>>(),
            ["http://a:1", "http://b:2"]
        );
        assert_eq!(Urls::parse("").unwrap(), Urls::default());
        assert!(Urls::parse("http://a:1,").is_err());
    }

    #[test]
    fn origin_needs_no_port_and_may_have_any_scheme() {
        assert_eq!(Origins::parse("*").unwrap().0, ["*"]);
        assert_eq!(
            Origins::parse("HTTPS://b, moz-extension://a,http://[::1]:80").unwrap().0,
            ["http://[::1]:80", "https://b", "moz-extension://a"]
        );
        // Every sandboxed page has the origin `null`.
        for text in ["null", "b:443", "file://"] {
            assert_eq!(Origins::parse(text), Err(unknown_scheme(text)));
        }
        assert_eq!(Origins::parse("https://b/"), Err(unexpected_path("https://b/")));
    }
}
