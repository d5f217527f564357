//! Sends queries and collects their responses: over UDP with retransmissions, or over TCP.

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Delay before the first retransmission. It doubles after each (RFC 6762 §5.2).
const RETRANSMIT_AFTER: Duration = Duration::from_secs(1);
/// Largest packet, in bytes (RFC 6762 §17).
const MAX_PACKET_BYTES: usize = 9000;

/// The protocol's side of an [`exchange`].
pub(super) trait Querier {
    /// Sends the queries that belong on `socket`.
    fn send(&self, socket: &UdpSocket) -> io::Result<()>;
    /// Handles a packet. Once the responses suffice, returns how much longer to wait for further
    /// ones.
    fn receive(&mut self, bytes: &[u8], from: SocketAddr) -> Option<Duration>;
    /// Handles the failure of the socket that is connected to `server`. Returns the same as
    /// [`Querier::receive`].
    fn on_unreachable(&mut self, _server: SocketAddr) -> Option<Duration> {
        None
    }
}

/// A non-blocking socket on an ephemeral port.
pub(super) fn socket(is_ipv6: bool) -> io::Result<UdpSocket> {
    let any =
        if is_ipv6 { IpAddr::from(Ipv6Addr::UNSPECIFIED) } else { Ipv4Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// A random query id.
pub(super) fn random_id() -> u16 {
    crate::host::Host::real().random.next_u64() as u16
}

/// Runs `querier` until it has enough responses or `timeout` elapses. A socket is closed at its
/// first error, such as a refusal by the name server's host. Blocks.
///
/// # Errors
/// The last error, once all sockets have failed.
pub(super) fn exchange(
    sockets: Vec<io::Result<UdpSocket>>,
    timeout: Duration,
    querier: &mut dyn Querier,
) -> io::Result<()> {
    let mut last_error = io::Error::from(io::ErrorKind::NetworkUnreachable);
    let mut sockets: Vec<UdpSocket> = sockets
        .into_iter()
        .filter_map(|socket| socket.map_err(|error| last_error = error).ok())
        .collect();
    let mut buffer = vec![0; MAX_PACKET_BYTES];
    let mut next_send = Instant::now();
    let mut interval = RETRANSMIT_AFTER;
    let mut deadline = next_send + timeout;
    while !sockets.is_empty() {
        let now = Instant::now();
        if now >= deadline {
            return Ok(());
        }
        let is_send_due = now >= next_send;
        if is_send_due {
            (next_send, interval) = (now + interval, interval * 2);
        } else {
            wait_until_readable(&sockets, deadline.min(next_send) - now);
        }
        sockets.retain(|socket| {
            let result = match is_send_due {
                true => querier.send(socket).map(|()| None),
                false => socket
                    .recv_from(&mut buffer)
                    .map(|(length, from)| querier.receive(&buffer[..length], from)),
            };
            let (is_usable, linger) = match result {
                Err(error)
                    if !matches!(
                        error.kind(),
                        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                    ) =>
                {
                    last_error = error;
                    (
                        false,
                        socket.peer_addr().ok().and_then(|server| querier.on_unreachable(server)),
                    )
                }
                result => (true, result.unwrap_or_default()),
            };
            if let Some(linger) = linger {
                deadline = deadline.min(Instant::now() + linger);
            }
            is_usable
        });
    }
    Err(last_error)
}

fn wait_until_readable(sockets: &[UdpSocket], timeout: Duration) {
    let mut polled: Vec<PollFd<'_>> =
        sockets.iter().map(|socket| PollFd::new(socket, PollFlags::IN)).collect();
    let timeout = Timespec::try_from(timeout).expect("a timeout of seconds fits");
    // An interrupted wait is harmless, because the sockets do not block.
    let _ = poll(&mut polled, Some(&timeout));
}

/// Sends one query over TCP, and returns the response (RFC 7766 §8). Blocks.
pub(super) fn exchange_over_tcp(
    server: SocketAddr,
    query: &[u8],
    timeout: Duration,
) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(&[&(query.len() as u16).to_be_bytes(), query].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut response)?;
    Ok(response)
}
