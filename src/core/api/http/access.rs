//! Keeps web pages away from the store: `--cors` against pages of other origins, and the `Host`
//! header against pages that point their own name at this machine (DNS rebinding).
//!
//! Without `--host-whitelist`, a plaintext request for a name that is not the member's own is:
//!
//! | Request | Sender | Result |
//! |---|---|---|
//! | With an `Origin` that `--cors` does not list | A page | Rejected |
//! | `GET` over HTTP/1 without `Origin` | A page or a program | Served as on a metrics listener |
//! | Any other | A program | Served |
//!
//! A browser sends `Origin` with every `POST` (Fetch, §3.1) and WebSocket handshake (RFC 6455
//! §4.1), and never uses HTTP/2 without TLS.

use std::net::IpAddr;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version, header};

use super::error;
use crate::config::{Config, Scheme, Url};
use crate::rpc::service::Peer;

const ANY: &str = "*";

/// The allowed origins and hosts.
pub struct Access {
    /// The other origins whose pages may read responses and use the gateway, or `*`.
    pub origins: Vec<String>,
    pub hosts: Hosts,
}

/// The host names that plaintext requests may use.
pub enum Hosts {
    /// The default. Pages may use IP addresses, this machine's names, and these hosts of the
    /// member's URLs.
    Own(Vec<String>),
    /// `--host-whitelist`, which binds every client unless it has `*`.
    Listed(Vec<String>),
}

impl Access {
    /// Reads `--cors` and `--host-whitelist`. The advertised hosts are allowed too, because the
    /// member list sends clients there.
    pub fn of(config: &Config) -> Access {
        let parse = |url: &String| Url::parse(url).ok();
        let hostname = |url: Url| url.hostname().to_owned();
        let advertised = config.advertise_client_urls.iter().filter_map(parse);
        // The host of a listen URL is an IP address or `localhost`.
        let hosts = if config.host_whitelist.is_empty() {
            let peers = config.initial_advertise_peer_urls.iter().filter_map(parse);
            Hosts::Own(advertised.chain(peers).map(hostname).collect())
        } else {
            let plain = advertised.filter(|url| url.scheme == Scheme::Http).map(hostname);
            Hosts::Listed(config.host_whitelist.iter().cloned().chain(plain).collect())
        };
        Access { origins: config.cors.clone(), hosts }
    }

    /// Returns the rejection if the request's host is not allowed.
    pub fn reject_host<B>(&self, peer: &Peer, request: &Request<B>) -> Option<Response<Bytes>> {
        let is_exempt = match self.hosts {
            Hosts::Own(_) => {
                request.headers().get(header::ORIGIN).is_none_or(|origin| self.lists(origin))
            }
            Hosts::Listed(_) => false,
        };
        if is_exempt || self.knows_host(peer, request) {
            return None;
        }
        let host = host(request);
        // No valid name is longer (RFC 1035 §2.3.4).
        let host = &host[..host.floor_char_boundary(255)];
        log::warn!("remote-addr":% = peer.addr, host:? = host; "rejected an HTTP request: the host is not in --host-whitelist");
        let text = format!(
            "the host {host:?} is not in this server's --host-whitelist. Add it there or to ETCD_HOST_WHITELIST, or use https, \
             which is not checked. The list protects against DNS rebinding (CVE-2018-5702)."
        );
        Some(error(StatusCode::MISDIRECTED_REQUEST, &text))
    }

    /// Whether a page may have sent this `GET` through DNS rebinding, and can read the response.
    pub fn may_be_rebound<B>(&self, peer: &Peer, request: &Request<B>) -> bool {
        request.version() != Version::HTTP_2 && !self.knows_host(peer, request)
    }

    /// With TLS, the certificate already binds the host name.
    fn knows_host<B>(&self, peer: &Peer, request: &Request<B>) -> bool {
        let host = host(request);
        match &self.hosts {
            _ if peer.tls => true,
            Hosts::Listed(listed) => listed.iter().any(|allowed| allowed == ANY || allowed == host),
            Hosts::Own(advertised) => {
                is_own_host(host, advertised, &rustix::system::uname().nodename().to_string_lossy())
            }
        }
    }

    fn allows_any_origin(&self) -> bool {
        self.origins.iter().any(|allowed| allowed == ANY)
    }

    /// Whether `--cors` covers `origin`.
    fn lists(&self, origin: &HeaderValue) -> bool {
        let origin = without_default_port(origin.to_str().unwrap_or_default());
        let is_same = |allowed: &String| without_default_port(allowed).eq_ignore_ascii_case(origin);
        self.allows_any_origin() || !origin.is_empty() && self.origins.iter().any(is_same)
    }

    /// Returns the rejection if a page of another origin has sent the request. CORS headers only
    /// keep such a page from reading the response: a browser sends a plain-text POST without asking
    /// first, and opens a WebSocket too (RFC 6455 §10.2).
    pub fn reject_origin<B>(&self, request: &Request<B>) -> Option<Response<Bytes>> {
        let origin = request.headers().get(header::ORIGIN)?;
        let parts = origin.to_str().unwrap_or_default().split_once("://");
        let is_own = parts.is_some_and(|(_, own)| own == authority(request));
        (!is_own && !self.lists(origin)).then(|| {
            error(
                StatusCode::FORBIDDEN,
                "the request's origin is not in this server's --cors (ETCD_CORS)",
            )
        })
    }

    /// Adds the CORS headers if the request's origin is allowed.
    pub fn add_headers<B>(&self, request: &Request<B>, headers: &mut HeaderMap) {
        let origin = match request.headers().get(header::ORIGIN) {
            _ if self.allows_any_origin() => HeaderValue::from_static(ANY),
            Some(origin) if self.lists(origin) => origin.clone(),
            _ => return,
        };
        headers.insert(
            header::ACCESS_CONTROL_ALLOW_METHODS,
            HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
        );
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            HeaderValue::from_static("accept, content-type, authorization"),
        );
    }
}

/// A browser omits the default port from an origin (RFC 6454 §6.2).
fn without_default_port(origin: &str) -> &str {
    match origin.split_once("://") {
        Some(("http", _)) => origin.trim_suffix(":80"),
        Some(("https", _)) => origin.trim_suffix(":443"),
        _ => origin,
    }
}

/// Whether `host` is a name that no stranger can point at this machine, whose host name is
/// `machine`. A request without a host is no browser's.
fn is_own_host(host: &str, advertised: &[String], machine: &str) -> bool {
    if host.is_empty() || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        return true;
    }
    let name = host.trim_suffix('.');
    let short = machine.split('.').next().unwrap_or(machine);
    let mdns = format!("{short}.local");
    let mut own = ["localhost", machine, short, &mdns]
        .into_iter()
        .chain(advertised.iter().map(String::as_str));
    own.any(|own| own.eq_ignore_ascii_case(name))
}

/// The request's host and port. HTTP/2 and absolute URIs carry them in the URI.
fn authority<B>(request: &Request<B>) -> &str {
    let from_header = || request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    request.uri().authority().map(|authority| authority.as_str()).or_else(from_header).unwrap_or("")
}

/// The request's host without its port.
fn host<B>(request: &Request<B>) -> &str {
    let host = authority(request);
    match host.rsplit_once(':') {
        // As in Go, an IPv6 address loses its brackets only if it has a port.
        Some((name, _port)) if name.starts_with('[') && name.ends_with(']') => {
            &name[1..name.len() - 1]
        }
        Some((name, _port)) if !name.contains([':', '[']) => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn own_hosts_are_addresses_and_exact_names() {
        let is_own = |host| is_own_host(host, &["store.example".to_owned()], "pi1.lan");
        for host in [
            "10.0.0.7",
            "::1",
            "[::1]",
            "localhost",
            "pi1",
            "PI1.lan.",
            "pi1.local",
            "store.example",
            "",
        ] {
            assert!(is_own(host), "{host}");
        }
        for host in
            ["site.example", "pi1.site.example", "10.0.0.7.site.example", "pi2.local", "lan"]
        {
            assert!(!is_own(host), "{host}");
        }
    }

    #[test]
    fn only_the_port_is_stripped() {
        for (given, host_is) in [
            ("foo.com", "foo.com"),
            ("foo.com:2379", "foo.com"),
            ("127.0.0.1:2379", "127.0.0.1"),
            ("[::1]:2379", "::1"),
            ("[::1]", "[::1]"),
            ("::1", "::1"),
            ("", ""),
        ] {
            let request = Request::builder()
                .uri("/version")
                .header("host", given)
                .body(Bytes::new())
                .unwrap();
            assert_eq!(host(&request), host_is);
        }
        let request = Request::builder()
            .uri("http://bar:1/version")
            .header("host", "foo")
            .body(Bytes::new())
            .unwrap();
        assert_eq!(host(&request), "bar");
    }
}
