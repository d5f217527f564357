//! Access control by host and origin: `--host-whitelist` against DNS rebinding, and `--cors`.

use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};

use super::error;
use crate::config::{Config, Scheme, Url};
use crate::rpc::service::{Body, Peer};

const ANY: &str = "*";

/// The allowed origins and hosts. An empty list or `*` allows everything.
pub struct Access {
    /// Origins whose pages may read responses and use the gateway.
    pub origins: Vec<String>,
    /// Host names that plaintext requests may use.
    pub hosts: Vec<String>,
}

impl Access {
    /// Reads `--cors` and `--host-whitelist`. The advertised hosts are allowed too, because the
    /// member list sends clients there.
    pub fn of(config: &Config) -> Access {
        let mut hosts = config.host_whitelist.clone();
        if !allows_any(&hosts) {
            let advertised =
                config.advertise_client_urls.iter().filter_map(|url| Url::parse(url).ok());
            hosts.extend(
                advertised
                    .filter(|url| url.scheme == Scheme::Http)
                    .map(|url| url.hostname().to_owned()),
            );
        }
        Access { origins: config.cors.clone(), hosts }
    }

    /// Returns the rejection if the request's host is not allowed. TLS requests are exempt, because
    /// the certificate already binds the host name.
    pub fn reject_host<B>(&self, peer: &Peer, request: &Request<B>) -> Option<Response<Body>> {
        let host = host(request);
        if peer.tls || allows_any(&self.hosts) || self.hosts.iter().any(|allowed| allowed == host) {
            return None;
        }
        // No valid name is longer (RFC 1035 §2.3.4).
        let host = &host[..host.floor_char_boundary(255)];
        log::warn!("remote-addr":% = peer.addr, host:? = host; "rejected an HTTP request: the host is not in --host-whitelist");
        let text = format!(
            "the host {host:?} is not in this server's --host-whitelist. Add it there or to ETCD_HOST_WHITELIST, or use https, \
             which is not checked. The list protects against DNS rebinding (CVE-2018-5702)."
        );
        Some(error(StatusCode::MISDIRECTED_REQUEST, &text))
    }

    /// Returns the rejection if a page of another origin has sent the request. CORS headers only
    /// keep such a page from reading the response: a browser sends a plain-text POST without asking
    /// first, and opens a WebSocket too (RFC 6455 §10.2).
    pub fn reject_origin<B>(&self, request: &Request<B>) -> Option<Response<Body>> {
        let origin = request
            .headers()
            .get(header::ORIGIN)
            .filter(|_| !allows_any(&self.origins))?
            .to_str()
            .unwrap_or_default();
        let is_own = origin.split_once("://").is_some_and(|(_, own)| own == authority(request));
        let is_allowed = is_own || self.origins.iter().any(|allowed| allowed == origin);
        (!is_allowed).then(|| {
            error(
                StatusCode::FORBIDDEN,
                "the request's origin is not in this server's --cors (ETCD_CORS)",
            )
        })
    }

    /// Adds the CORS headers if the request's origin is allowed.
    pub fn add_headers<B>(&self, request: &Request<B>, headers: &mut HeaderMap) {
        let origin = match request.headers().get(header::ORIGIN) {
            _ if allows_any(&self.origins) => HeaderValue::from_static(ANY),
            Some(origin)
                if self.origins.iter().any(|allowed| allowed.as_bytes() == origin.as_bytes()) =>
            {
                origin.clone()
            }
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

fn allows_any(list: &[String]) -> bool {
    list.is_empty() || list.iter().any(|allowed| allowed == ANY)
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
