//! An HTTP/1.1 client that behaves like curl and kubelet's probes.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::server::{Server, Target};
use super::wait::DEADLINE;

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct Response {
    /// Status code.
    pub status: u16,
    /// Header fields, names in lower case.
    pub headers: BTreeMap<String, String>,
    /// The body, chunks joined.
    pub body: String,
}

/// `GET` of a path (with its query) on the client port.
#[track_caller]
pub fn get(server: &Server, path: &str) -> Response {
    request(server, "GET", path, &[])
}

/// Sends a request with any method and extra headers to the client port.
#[track_caller]
pub fn request(server: &Server, method: &str, path: &str, headers: &[(&str, &str)]) -> Response {
    let mut text = format!("{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n", server.addr());
    for (name, value) in headers {
        text.push_str(&format!("{name}: {value}\r\n"));
    }
    text.push_str("\r\n");
    send(&Target { addr: server.addr(), tls: server.tls(&["http/1.1"]) }, &text)
}

/// `GET` of a path at any address.
#[track_caller]
pub fn get_at(target: &Target, path: &str) -> Response {
    send(target, &format!("GET {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", target.addr))
}

#[track_caller]
fn send(target: &Target, text: &str) -> Response {
    let socket = TcpStream::connect(target.addr).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    match &target.tls {
        None => parse(&exchange(socket, text)),
        Some(config) => parse(&exchange(secure(socket, config), text)),
    }
}

fn secure<S: Read + Write>(socket: S, config: &Arc<ClientConfig>) -> StreamOwned<ClientConnection, S> {
    let name = ServerName::try_from("127.0.0.1").unwrap();
    StreamOwned::new(ClientConnection::new(Arc::clone(config), name).unwrap(), socket)
}

/// `GET` of a path over TLS at a unix socket.
#[track_caller]
pub fn get_at_socket(socket_path: &Path, config: &Arc<ClientConfig>, path: &str) -> Response {
    let socket = UnixStream::connect(socket_path).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    let text = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    parse(&exchange(secure(socket, config), &text))
}

/// `GET` of a plain port of 127.0.0.1.
#[track_caller]
pub fn get_plain(port: u16, path: &str) -> Response {
    get_of_host(port, path, &format!("127.0.0.1:{port}"))
}

/// Like [`get_plain`], with the given `Host` header.
#[track_caller]
pub fn get_of_host(port: u16, path: &str, host: &str) -> Response {
    let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    parse(&exchange(socket, &format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")))
}

fn exchange(mut stream: impl Read + Write, text: &str) -> Vec<u8> {
    stream.write_all(text.as_bytes()).unwrap();
    let mut response = Vec::new();
    if let Err(error) = stream.read_to_end(&mut response) {
        // A server may close the connection without a TLS close_notify.
        assert!(!response.is_empty(), "no HTTP response: {error}");
    }
    response
}

fn parse(response: &[u8]) -> Response {
    let split = response.windows(4).position(|four| four == b"\r\n\r\n").expect("the end of the HTTP headers");
    let header_text = std::str::from_utf8(&response[..split]).unwrap();
    let mut lines = header_text.split("\r\n");
    let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
    let headers: BTreeMap<String, String> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()))
        .collect();
    let mut body = &response[split + 4..];
    let mut joined = Vec::new();
    if headers.get("transfer-encoding").is_some_and(|coding| coding == "chunked") {
        loop {
            let end = body.windows(2).position(|two| two == b"\r\n").expect("a chunk size");
            let size = usize::from_str_radix(std::str::from_utf8(&body[..end]).unwrap(), 16).unwrap();
            if size == 0 {
                break;
            }
            joined.extend_from_slice(&body[end + 2..end + 2 + size]);
            body = &body[end + 4 + size..];
        }
    } else {
        joined.extend_from_slice(body);
    }
    Response { status, headers, body: String::from_utf8_lossy(&joined).into_owned() }
}
