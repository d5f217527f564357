//! Connection-level abuse: thousands of connections that idle, stall in a handshake or reset at
//! once.

use std::io::{Read, Write};
use std::net::TcpStream;

use bramble::pb::etcdserverpb::RangeRequest;
use prost::Message;

use super::{MIB, Size, Victim, attacks, withstands};
use crate::support::grpc;
use crate::support::random::Random;
use crate::support::requests::{Unary, key};
use crate::support::wait::until;
use crate::support::wire::{self, END_HEADERS, END_STREAM, Sent, Wire, dial, reset_on_close};
use crate::support::{Security, Server};

attacks! {
    silent_connections
    idle_after_preface
    partial_handshakes
    random_bytes
    connect_and_reset
    slowloris
}

/// Memory limit per idle connection, in bytes.
const IDLE_CONNECTION_BYTES: u64 = 12 * 1024;
/// Memory limit per connection with TLS or HTTP/2 state, in bytes.
const ESTABLISHED_CONNECTION_BYTES: u64 = 48 * 1024;

fn connection_count(size: Size) -> usize {
    size.of(500, 10_000)
}

fn silent_connections(server: &Server, size: Size) {
    let count = connection_count(size);
    withstands(server, "idle from the start", count as u64 * IDLE_CONNECTION_BYTES, |victim| {
        (0..count).map(|n| dial(victim.target.addr, n).unwrap()).collect::<Vec<_>>()
    });
}

fn idle_after_preface(server: &Server, size: Size) {
    let count = connection_count(size);
    withstands(
        server,
        "idle after the preface",
        count as u64 * ESTABLISHED_CONNECTION_BYTES,
        |victim| {
            let greeted = |n| {
                let mut wire = Wire::open(&victim.target, n).unwrap();
                assert_eq!(wire.send(&wire::preface(wire::MAX_WINDOW)), Sent::All);
                wire
            };
            (0..count).map(greeted).collect::<Vec<_>>()
        },
    );
}

/// The first half of a TLS ClientHello or, without TLS, of the HTTP/2 preface.
fn partial_handshake(victim: &Victim<'_>) -> Vec<u8> {
    match &victim.target.tls {
        None => wire::PREFACE[..12].to_vec(),
        Some(config) => {
            let name = rustls::pki_types::ServerName::try_from("127.0.0.1").unwrap();
            let mut session = rustls::ClientConnection::new(config.clone(), name).unwrap();
            let mut hello = Vec::new();
            session.write_tls(&mut hello).unwrap();
            hello.truncate(hello.len() / 2);
            hello
        }
    }
}

fn partial_handshakes(server: &Server, size: Size) {
    let count = connection_count(size);
    withstands(
        server,
        "idle within a handshake",
        count as u64 * ESTABLISHED_CONNECTION_BYTES,
        |victim| {
            let handshake = partial_handshake(victim);
            let connect = |n| {
                let mut stream = dial(victim.target.addr, n).unwrap();
                stream.write_all(&handshake).unwrap();
                stream
            };
            (0..count).map(connect).collect::<Vec<_>>()
        },
    );
}

#[test]
fn tls_listener_withstands_random_bytes() {
    random_bytes(&super::server(Security::Tls), Size::Short);
}

#[test]
#[ignore = "waits for the handshake timeout: make soak SUITE=hostile"]
fn soak_stalled_handshake_times_out() {
    let server = super::server(Security::Tls);
    let mut stream = dial(server.addr(), 0).unwrap();
    stream
        .write_all(&partial_handshake(&Victim { server: &server, target: server.target() }))
        .unwrap();
    stream.read_to_end(&mut Vec::new()).expect("the server closes the connection");
    until("the handshake timeout to be logged", || {
        server.log().contains("no TLS handshake in").then_some(())
    });
}

fn random_bytes(server: &Server, size: Size) {
    let count = connection_count(size);
    withstands(server, "random bytes", 8 * MIB, |victim| {
        let mut random = Random::from_seed(7);
        for n in 0..count {
            let mut stream = dial(victim.target.addr, n).unwrap();
            let mut garbage = random.bytes(1024);
            if n % 2 == 0 {
                // A valid TLS handshake record header.
                garbage[..5].copy_from_slice(&[22, 3, 1, 3, 0xfb]);
            }
            // The server may close the connection before the write completes.
            let _ = stream.write_all(&garbage);
        }
    });
}

fn connect_and_reset(server: &Server, size: Size) {
    let count = size.of(2_000, 50_000);
    withstands(server, "connect and reset", 8 * MIB, |victim| {
        for n in 0..count {
            let mut stream = dial(victim.target.addr, n).unwrap();
            if n % 3 == 0 {
                let _ = stream.write_all(&partial_handshake(victim));
            }
            reset_on_close(&stream);
        }
    });
}

/// Sends each byte of a call in its own packet, round-robin over many connections. Every call must
/// get a response.
fn slowloris(server: &Server, size: Size) {
    let count = size.of(50, 500);
    withstands(server, "slowloris", count as u64 * ESTABLISHED_CONNECTION_BYTES, |victim| {
        let message = grpc::frame(false, &RangeRequest { limit: 1, ..key("slow") }.encode_to_vec());
        let mut call = wire::preface(wire::MAX_WINDOW);
        call.extend(wire::frame(wire::HEADERS, END_HEADERS, 1, &wire::call(RangeRequest::PATH)));
        call.extend(wire::frame(wire::DATA, END_STREAM, 1, &message));
        let mut slow: Vec<Wire> =
            (0..count).map(|n| Wire::open(&victim.target, n).unwrap()).collect();
        for byte in &call {
            for wire in &mut slow {
                assert_eq!(wire.send(&[*byte]), Sent::All);
            }
        }
        for wire in &mut slow {
            wire.frame_of(wire::DATA).expect("a slow call gets a response");
        }
        let mut slow_http: Vec<TcpStream> = Vec::new();
        if victim.target.tls.is_none() {
            slow_http.extend((0..count).map(|n| dial(victim.target.addr, n).unwrap()));
            for byte in b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n" {
                for stream in &mut slow_http {
                    stream.write_all(&[*byte]).unwrap();
                }
            }
            for stream in &mut slow_http {
                let mut response = [0; 15];
                stream.read_exact(&mut response).unwrap();
                assert_eq!(&response, b"HTTP/1.1 200 OK");
            }
        }
        (slow, slow_http)
    });
}
