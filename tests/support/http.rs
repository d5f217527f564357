//! An HTTP/1.1 client that behaves like curl and kubelet's probes.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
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
    send(&client_port(server), &request_head(server, method, path, headers))
}

/// `POST` of a body to the client port.
#[track_caller]
pub fn post(server: &Server, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
    let length = body.len().to_string();
    let headers = [headers, &[("Content-Length", &length)]].concat();
    send(&client_port(server), &(request_head(server, "POST", path, &headers) + body))
}

fn client_port(server: &Server) -> Target {
    Target { addr: server.addr(), tls: server.tls(&["http/1.1"]) }
}

/// The request line and headers. The connection closes after the response, unless `headers` say
/// otherwise.
fn request_head(server: &Server, method: &str, path: &str, headers: &[(&str, &str)]) -> String {
    let mut text = format!("{method} {path} HTTP/1.1\r\nHost: {}\r\n", server.addr());
    if !headers.iter().any(|(name, _)| *name == "Connection") {
        text.push_str("Connection: close\r\n");
    }
    for (name, value) in headers {
        text.push_str(&format!("{name}: {value}\r\n"));
    }
    text + "\r\n"
}

/// `GET` of a path at any address.
#[track_caller]
pub fn get_at(target: &Target, path: &str) -> Response {
    send(
        target,
        &format!("GET {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", target.addr),
    )
}

#[track_caller]
fn send(target: &Target, text: &str) -> Response {
    parse(&exchange(connect(target), text))
}

/// A connection, with or without TLS.
pub trait Socket: Read + Write + Send {}

impl<T: Read + Write + Send> Socket for T {}

/// Connects with a read timeout.
#[track_caller]
pub fn connect(target: &Target) -> Box<dyn Socket> {
    let socket = TcpStream::connect(target.addr).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    socket.set_nodelay(true).unwrap();
    match &target.tls {
        None => Box::new(socket),
        Some(config) => Box::new(secure(socket, config)),
    }
}

fn secure<S: Read + Write>(
    socket: S,
    config: &Arc<ClientConfig>,
) -> StreamOwned<ClientConnection, S> {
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
    parse(&exchange(
        socket,
        &format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"),
    ))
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

fn parse(mut response: &[u8]) -> Response {
    let head = read_head(&mut response);
    let mut joined = Vec::new();
    if is_chunked(&head) {
        while read_chunk(&mut response, &mut joined).expect("a complete chunk") {}
    } else {
        joined.extend_from_slice(response);
    }
    Response { body: String::from_utf8_lossy(&joined).into_owned(), ..head }
}

/// Reads one response from a connection that stays open.
pub fn read_response(input: &mut impl BufRead) -> Response {
    let head = read_head(input);
    let mut body =
        vec![0; head.headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
    input.read_exact(&mut body).expect("a complete body");
    while is_chunked(&head) && read_chunk(input, &mut body).expect("a complete chunk") {}
    Response { body: String::from_utf8_lossy(&body).into_owned(), ..head }
}

/// Reads the status line and the headers.
fn read_head(input: &mut impl BufRead) -> Response {
    let mut lines = input.lines().map(|line| line.expect("the HTTP headers"));
    let status = lines.next().expect("a status line").split(' ').nth(1).unwrap().parse().unwrap();
    let fields = lines.take_while(|line| !line.is_empty());
    let headers = fields
        .filter_map(|line| {
            line.split_once(':').map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()))
        })
        .collect();
    Response { status, headers, body: String::new() }
}

fn is_chunked(head: &Response) -> bool {
    head.headers.get("transfer-encoding").is_some_and(|coding| coding == "chunked")
}

/// Appends the next chunk to `body`, and returns whether there was one.
fn read_chunk(input: &mut impl BufRead, body: &mut Vec<u8>) -> io::Result<bool> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    let size = usize::from_str_radix(line.trim(), 16).map_err(io::Error::other)?;
    let start = body.len();
    body.resize(start + size, 0);
    input.read_exact(&mut body[start..])?;
    input.read_line(&mut line)?;
    Ok(size > 0)
}

/// A request whose body is sent, and whose response is read, part by part. Dropping it closes the
/// connection.
pub struct Streaming {
    socket: BufReader<Box<dyn Socket>>,
    head: Option<Response>,
    /// Body bytes that were read and not returned yet.
    unread: Vec<u8>,
    is_over: bool,
}

impl Streaming {
    /// Sends the headers of a `POST` with a chunked body.
    #[track_caller]
    pub fn post(server: &Server, path: &str, headers: &[(&str, &str)]) -> Streaming {
        Streaming::start(
            server,
            "POST",
            path,
            &[headers, &[("Transfer-Encoding", "chunked")]].concat(),
        )
    }

    /// Sends the headers of any request.
    #[track_caller]
    pub fn start(server: &Server, method: &str, path: &str, headers: &[(&str, &str)]) -> Streaming {
        let mut socket = connect(&client_port(server));
        socket.write_all(request_head(server, method, path, headers).as_bytes()).unwrap();
        Streaming { socket: BufReader::new(socket), head: None, unread: Vec::new(), is_over: false }
    }

    /// Sends one chunk of the body. An empty one ends the body.
    #[track_caller]
    pub fn send(&mut self, chunk: &str) {
        self.socket
            .get_mut()
            .write_all(format!("{:x}\r\n{chunk}\r\n", chunk.len()).as_bytes())
            .unwrap();
    }

    /// Ends the body.
    #[track_caller]
    pub fn finish(&mut self) {
        self.send("");
    }

    /// Waits for the status and the headers.
    pub fn head(&mut self) -> Response {
        self.head.get_or_insert_with(|| read_head(&mut self.socket)).clone()
    }

    /// Waits for the next line of the body, without its newline. Returns `None` at the end.
    #[track_caller]
    pub fn line(&mut self) -> Option<String> {
        let head = self.head();
        let mut searched = 0;
        while !self.is_over && !self.unread[searched..].contains(&b'\n') {
            searched = self.unread.len();
            if is_chunked(&head) {
                self.is_over =
                    !read_chunk(&mut self.socket, &mut self.unread).expect("a complete chunk");
            } else {
                self.unread.resize(head.headers["content-length"].parse().unwrap(), 0);
                self.socket.read_exact(&mut self.unread).unwrap();
                self.is_over = true;
            }
        }
        take_line(&mut self.unread)
    }

    /// The connection after an upgrade, and the bytes of the new protocol that were already read.
    pub fn into_socket(self) -> (Box<dyn Socket>, Vec<u8>) {
        let buffered = self.socket.buffer().to_vec();
        (self.socket.into_inner(), buffered)
    }
}

/// Removes the first line from `text`, which need not end in a newline. Returns `None` if it is
/// empty.
pub fn take_line(text: &mut Vec<u8>) -> Option<String> {
    let length = text.iter().position(|byte| *byte == b'\n').map_or(text.len(), |at| at + 1);
    (length > 0).then(|| {
        String::from_utf8(text.drain(..length).collect()).unwrap().trim_end_matches('\n').to_owned()
    })
}
