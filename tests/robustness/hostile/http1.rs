//! Abusive HTTP/1.1 clients.

use std::io::Write;
use std::net::TcpStream;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};

use super::{MIB, REQUEST_BYTES, Size, Victim, attacks, withstands};
use crate::support::Server;
use crate::support::wire::dial;

attacks! {
    endless_headers
    endless_bodies
    unfinished_bodies
    pipelined_requests
    unread_responses
}

/// Opens an HTTP/1.1 connection, over TLS if the server uses it.
pub fn open(victim: &Victim<'_>, n: usize) -> Box<dyn Write> {
    let stream: TcpStream = dial(victim.target.addr, n).unwrap();
    match &victim.target.tls {
        None => Box::new(stream),
        Some(config) => {
            let mut config = (**config).clone();
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            let name = ServerName::try_from("127.0.0.1").unwrap();
            Box::new(StreamOwned::new(
                ClientConnection::new(Arc::new(config), name).unwrap(),
                stream,
            ))
        }
    }
}

/// Sends `bytes` up to `times` times, stopping when a write fails.
pub fn flood(to: &mut impl Write, bytes: &[u8], times: usize) {
    let at_once = (64 * 1024 / bytes.len()).clamp(1, times);
    let many = bytes.repeat(at_once);
    for _ in 0..times / at_once {
        if to.write_all(&many).is_err() {
            return;
        }
    }
}

const CHUNKED: &[u8] =
    b"POST /health HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n";

fn endless_headers(server: &Server, size: Size) {
    for (name, chunk) in
        [("one huge header", &b"x"[..]), ("many headers", b"a: b\r\n"), ("many lines", b"\r\n")]
    {
        withstands(server, name, 4 * MIB, |victim| {
            let mut connection = open(victim, 0);
            let _ = connection.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\nx: ");
            flood(&mut connection, chunk, size.of(10 << 20, 100 << 20) / chunk.len());
            connection
        });
    }
}

fn endless_bodies(server: &Server, size: Size) {
    let large = [&b"10000\r\n"[..], &[b'x'; 0x10000], b"\r\n"].concat();
    for (name, chunk) in [
        ("large chunks", &large[..]),
        ("chunks of one byte", b"1\r\nx\r\n"),
        ("long extensions", b"1;extension=xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx\r\nx\r\n"),
    ] {
        withstands(server, name, 8 * MIB, |victim| {
            let mut connection = open(victim, 0);
            let _ = connection.write_all(CHUNKED);
            flood(&mut connection, chunk, size.of(10 << 20, 100 << 20) / chunk.len());
            connection
        });
    }
}

/// Each connection sends most of a body that is just under the size limit.
fn unfinished_bodies(server: &Server, size: Size) {
    let count = size.of(200, 1_000);
    withstands(server, "unfinished bodies", REQUEST_BYTES + count as u64 * 100 * 1024, |victim| {
        let body = vec![b'x'; 1_900_000];
        let connect = |n| {
            let mut connection = open(victim, n);
            let _ = connection.write_all(
                b"POST /health HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2000000\r\n\r\n",
            );
            let _ = connection.write_all(&body);
            connection
        };
        (0..count).map(connect).collect::<Vec<_>>()
    });
}

fn pipelined_requests(server: &Server, size: Size) {
    withstands(server, "pipelined", 4 * MIB, |victim| {
        let mut connection = open(victim, 0);
        flood(
            &mut connection,
            b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n",
            size.of(100_000, 1_000_000),
        );
        connection
    });
}

fn unread_responses(server: &Server, size: Size) {
    let count = size.of(200, 1_000);
    withstands(server, "unread metrics", count as u64 * 512 * 1024, |victim| {
        let connect = |n| {
            let mut connection = open(victim, n);
            flood(&mut connection, b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n", 200);
            connection
        };
        (0..count).map(connect).collect::<Vec<_>>()
    });
}
