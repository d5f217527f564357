//! Half-closed and half-open connections: the client shuts down its write side but keeps the
//! socket, or its host disappears.

use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;

use bramble::pb::etcdserverpb::{PutRequest, RangeRequest};
use prost::Message;
use rustix::thread::{UnshareFlags, unshare_unsafe};

use super::watches::create;
use super::{RESPONSE_BYTES, Size, Victim, attacks, withstands};
use crate::support::grpc;
use crate::support::requests::{Unary, WATCH, key, put, watch};
use crate::support::wire::{self, DATA, END_HEADERS, END_STREAM, HEADERS, Wire, dial_from, frame};
use crate::support::{Security, Server};

attacks! {
    half_closed_connections
}

/// Memory limit per connection with two calls in progress, in bytes.
const BUSY_CONNECTION_BYTES: u64 = 96 * 1024;
/// Number of connections in the short tests.
const SHORT_CONNECTIONS: usize = 300;
/// Client address, assigned to the loopback interface of a private network namespace. The range is
/// reserved for benchmarking (RFC 2544).
const CLIENT_ADDR: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);

/// Opens a watch and sends half of a put.
fn start_calls(wire: &mut Wire) {
    let mut bytes = wire::preface(wire::MAX_WINDOW);
    let watching = wire.stream();
    let putting = wire.stream();
    bytes.extend(frame(HEADERS, END_HEADERS, watching, &wire::call(WATCH)));
    bytes.extend(frame(DATA, 0, watching, &create(watch("bystander"))));
    bytes.extend(frame(HEADERS, END_HEADERS, putting, &wire::call(PutRequest::PATH)));
    let message = grpc::frame(false, &put("half", "a value").encode_to_vec());
    bytes.extend(frame(DATA, 0, putting, &message[..message.len() / 2]));
    wire.send(&bytes);
    wire.frame_of(DATA).expect("the watch is created");
}

/// The server must close half-closed connections, or a client could hold them forever.
fn half_closed_connections(server: &Server, size: Size) {
    let count = size.of(SHORT_CONNECTIONS, 5_000);
    withstands(server, "half-closed", count as u64 * BUSY_CONNECTION_BYTES, |victim| {
        // Send on each connection as soon as it opens, since thousands of handshakes may take
        // longer than the server's timeout for the first bytes.
        let half = |n| {
            let mut wire = Wire::open(&victim.target, n).unwrap();
            start_calls(&mut wire);
            wire.close_half();
            wire
        };
        let mut halves: Vec<Wire> = (0..count).map(half).collect();
        for wire in &mut halves {
            assert!(
                wire.frame_of(wire::CONTINUATION).is_none(),
                "the server closes the connection"
            );
        }
        halves
    });
    assert!(server.client().call(&key("half")).kvs.is_empty(), "a partial put is not applied");
}

/// A network namespace private to this thread, in which a client address can be removed.
struct Network;

impl Network {
    /// Moves this thread into a new network namespace. Reports the test as skipped and returns
    /// `None` if `ip` is missing or the namespace cannot be created.
    fn create_namespace() -> Option<Network> {
        if let Err(error) = Command::new("ip").arg("-V").output() {
            crate::support::skipped(&format!("cannot run ip(8): {error}; install iproute2"));
            return None;
        }
        // SAFETY: Unsharing the network namespace affects neither memory nor the descriptor table,
        // and only this test's thread moves.
        if let Err(error) = unsafe { unshare_unsafe(UnshareFlags::NEWNET) } {
            crate::support::skipped(&format!(
                "cannot create a network namespace: {error}; run with CAP_SYS_ADMIN"
            ));
            return None;
        }
        let network = Network;
        network.ip(&["link", "set", "lo", "up"]);
        Some(network)
    }

    fn ip(&self, arguments: &[&str]) {
        let status = Command::new("ip").args(arguments).status().expect("run ip(8)");
        assert!(status.success(), "ip {arguments:?}: {status}");
    }

    fn add_address(&self, addr: Ipv4Addr) {
        self.ip(&["address", "add", &format!("{addr}/32"), "dev", "lo"]);
    }

    /// Removes `addr`, so that no packet can be sent from it or delivered to it.
    fn remove_address(&self, addr: Ipv4Addr) {
        self.ip(&["address", "del", &format!("{addr}/32"), "dev", "lo"]);
    }
}

/// The clients' host disappears during calls, with responses pending, or before they send anything.
/// No FIN or RST reaches the server, so its keepalives must detect the dead peers and release their
/// sockets.
fn vanishing_hosts(network: &Network, security: Security, size: Size) {
    // The bystander also receives keepalive pings, so the timeout must leave it time to respond.
    let server = Server::builder()
        .security(security)
        .flag("--grpc-keepalive-interval=1s")
        .flag("--grpc-keepalive-timeout=10s")
        .start();
    let large = "x".repeat(1 << 20);
    (0..8).for_each(|n| {
        server.client().call(&put(format!("large/{n}"), large.as_str()));
    });
    let count = size.of(SHORT_CONNECTIONS, 4_000);
    withstands(
        &server,
        "hosts that vanish",
        count as u64 * BUSY_CONNECTION_BYTES + RESPONSE_BYTES,
        |victim| {
            network.add_address(CLIENT_ADDR);
            let gone: Vec<_> = (0..count).map(|n| connect(victim, n, size)).collect();
            network.remove_address(CLIENT_ADDR);
            gone
        },
    );
}

/// The client side of a connection whose host will disappear.
enum Abandoned {
    Active { _wire: Wire },
    Silent { _stream: std::net::TcpStream },
}

fn connect(victim: &Victim<'_>, n: usize, size: Size) -> Abandoned {
    let stream = dial_from(IpAddr::V4(CLIENT_ADDR), victim.target.addr).unwrap();
    // Only TCP keepalive detects a peer that never sent anything, and that takes minutes.
    if size == Size::Full && n % 4 == 3 {
        return Abandoned::Silent { _stream: stream };
    }
    let mut wire = Wire::over(&victim.target, stream).unwrap();
    if n.is_multiple_of(2) {
        start_calls(&mut wire);
    } else {
        let mut call = wire::preface(wire::MAX_WINDOW);
        let stream = wire.stream();
        call.extend(frame(HEADERS, END_HEADERS, stream, &wire::call(RangeRequest::PATH)));
        let message = grpc::frame(false, &key(format!("large/{}", n % 8)).encode_to_vec());
        call.extend(frame(DATA, END_STREAM, stream, &message));
        wire.send(&call);
    }
    Abandoned::Active { _wire: wire }
}

#[test]
fn system_serial_dead_peers_are_dropped() {
    if let Some(network) = Network::create_namespace() {
        vanishing_hosts(&network, Security::Plain, Size::Short);
    }
}

#[test]
#[ignore = "large, and needs a network namespace: make soak SUITE=hostile"]
fn system_serial_soak_dead_peers_are_dropped() {
    let Some(network) = Network::create_namespace() else { return };
    for security in [Security::Plain, Security::Tls] {
        println!("{security:?}");
        vanishing_hosts(&network, security, Size::Full);
    }
}
