//! Recognises the connections that may be relayed, without consuming any of their bytes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream};
use std::time::Duration;

use async_io::{Async, Timer};
use rustls::server::{Acceptor, ClientHello};

use crate::net::tls::NO_RELAY_PROTOCOL;

/// A longer ClientHello is not relayed. One with post-quantum keys has about 2 KiB.
const MAX_HELLO_BYTES: usize = 8 << 10;
/// The wait for the rest of a ClientHello. Peeked bytes keep the socket readable, so there is no
/// event to wait for.
const PARTIAL_HELLO_DELAY: Duration = Duration::from_millis(20);

/// Whether a connection to `address` may be relayed. No target has such an address, so none relays
/// a connection again.
pub(super) fn is_relayed_address(address: IpAddr) -> bool {
    [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)]
        .contains(&address.to_canonical())
}

/// Whether `socket` is that of a gRPC client on this host, which uses TLS and does not insist on
/// this member.
pub(super) async fn may_be_relayed(socket: &TcpStream) -> bool {
    let is_to_loopback = socket.local_addr().is_ok_and(|own| is_relayed_address(own.ip()));
    let is_from_loopback =
        socket.peer_addr().is_ok_and(|client| client.ip().to_canonical().is_loopback());
    if !is_to_loopback || !is_from_loopback {
        return false;
    }
    let Ok(socket) = Async::new_nonblocking(socket) else { return false };
    loop {
        match socket.read_with(|socket| peek(socket)).await {
            Ok(Some(is_relayable)) => return is_relayable,
            Ok(None) => _ = Timer::after(PARTIAL_HELLO_DELAY).await,
            Err(_) => return false,
        }
    }
}

fn peek(socket: &TcpStream) -> std::io::Result<Option<bool>> {
    let mut buffer = [0; MAX_HELLO_BYTES];
    let count = socket.peek(&mut buffer)?;
    Ok(if count == 0 || count == buffer.len() { Some(false) } else { classify(&buffer[..count]) })
}

/// Judges a connection by its first bytes. Returns `None` if more are needed.
fn classify(mut bytes: &[u8]) -> Option<bool> {
    let mut acceptor = Acceptor::default();
    while !bytes.is_empty() {
        if !acceptor.read_tls(&mut bytes).is_ok_and(|count| count > 0) {
            return Some(false);
        }
    }
    match acceptor.accept() {
        Ok(accepted) => accepted.map(|accepted| is_relayable(&accepted.client_hello())),
        Err(_) => Some(false),
    }
}

/// Probes, scrapers and browsers also offer HTTP/1.1, or no protocol. They ask about this member.
fn is_relayable(hello: &ClientHello<'_>) -> bool {
    let offers =
        |wanted: &[u8]| hello.alpn().into_iter().flatten().any(|protocol| protocol == wanted);
    // Another member's certificate lacks any other name of this host.
    let has_loopback_name = hello.server_name().is_none_or(|name| name == "localhost");
    has_loopback_name && offers(b"h2") && !offers(b"http/1.1") && !offers(NO_RELAY_PROTOCOL)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Tls;
    use crate::net::tls::client_config;

    fn hello(host: &'static str, protocols: &str) -> Vec<u8> {
        let mut config =
            (*client_config(&Tls { auto_tls: true, ..Tls::default() }).unwrap()).clone();
        config.alpn_protocols = protocols.split_whitespace().map(Vec::from).collect();
        let mut bytes = Vec::new();
        rustls::ClientConnection::new(config.into(), host.try_into().unwrap())
            .unwrap()
            .write_tls(&mut bytes)
            .unwrap();
        bytes
    }

    #[test]
    fn only_grpc_over_tls_is_relayed() {
        for (host, protocols, expected) in [
            ("127.0.0.1", "h2", true),
            ("localhost", "grpc-exp h2", true),
            ("pi1", "h2", false),
            ("127.0.0.1", "h2 http/1.1", false),
            ("127.0.0.1", "h2 bramble-direct", false),
            ("127.0.0.1", "", false),
        ] {
            let bytes = hello(host, protocols);
            assert_eq!(classify(&bytes), Some(expected), "{host} {protocols}");
            assert!((1..bytes.len()).all(|length| classify(&bytes[..length]).is_none()));
        }
        assert_eq!(classify(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), Some(false));
    }
}
