//! Resolves a `host:port` from a URL or flag, and connects to one of its addresses.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use async_io::{Async, Timer};
use async_net::TcpStream;
use futures_lite::future;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType};

use super::local::choose_source;
pub(crate) use super::local::split_host_port;
use super::resolver::{Host, LookupError, Resolver};

/// How long a caller that does not retry waits for a lookup. It covers slow responses in two search
/// domains.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Resolves a `host:port` to at least one address.
///
/// # Errors
/// The text is invalid, or the lookup failed or timed out.
pub async fn resolve(host: &str) -> io::Result<Vec<SocketAddr>> {
    resolve_within(host, RESOLVE_TIMEOUT).await
}

/// Like [`resolve`], for a caller that retries. The lookup continues after `wait`, and the next
/// call gets its result.
pub async fn resolve_within(host: &str, wait: Duration) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = split_host_port(host)?;
    let answer = Resolver::global().addresses(&host, wait).await;
    let mut found: Vec<SocketAddr> =
        answer.valid().iter().filter_map(|host| host.with_port(port)).collect();
    if found.is_empty() {
        return Err(io::Error::other(format!(
            "cannot look up {host}: {}",
            answer.error.unwrap_or(LookupError::NotFound)
        )));
    }
    // As in Go, `[::]` also reaches a local server that listens only on IPv4.
    if host == Host::Address(Ipv6Addr::UNSPECIFIED.into(), 0) {
        found.push((Ipv4Addr::UNSPECIFIED, port).into());
    }
    Ok(found)
}

/// A blocking [`resolve`] that returns the addresses as sorted strings, for comparison.
///
/// # Errors
/// As [`resolve`].
pub fn addresses(host: &str) -> Result<Vec<String>, String> {
    let found = smol::block_on(resolve(host))
        .map_err(|error| format!("failed to resolve {host}: {error}"))?;
    Ok(found
        .into_iter()
        .map(|addr| addr.to_string())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect())
}

/// Tries the addresses in order, within `time` in total, and returns the first connection. It
/// comes from one of the local addresses `sources` if possible.
///
/// # Errors
/// The error of the last address.
pub async fn connect(
    sources: &[IpAddr],
    addresses: &[SocketAddr],
    time: Duration,
) -> io::Result<TcpStream> {
    let end = Instant::now() + time;
    let mut last = io::Error::new(io::ErrorKind::NotFound, "no address to connect to");
    for (tried, addr) in addresses.iter().enumerate() {
        // Split the remaining time, so that an address that drops packets cannot use all of it.
        let share =
            end.saturating_duration_since(Instant::now()) / (addresses.len() - tried) as u32;
        match within(share, connect_one(choose_source(sources, *addr), *addr, share / 2)).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Tries `source` for `patience`, and then lets the kernel choose, because the peer may have no
/// route back to `source`.
async fn connect_one(
    source: Option<IpAddr>,
    destination: SocketAddr,
    patience: Duration,
) -> io::Result<TcpStream> {
    if let Some(source) = source {
        match within(patience, connect_bound(source, destination)).await {
            Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => {
                log::debug!(source:%, destination:%, error:%; "cannot connect from the advertised address");
            }
            result => return result,
        }
    }
    TcpStream::connect(destination).await
}

async fn connect_bound(source: IpAddr, destination: SocketAddr) -> io::Result<TcpStream> {
    let family = if source.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket_with(
        family,
        SocketType::STREAM,
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
        None,
    )?;
    rustix::net::bind(&socket, &SocketAddr::new(source, 0))?;
    match rustix::net::connect(&socket, &destination) {
        Ok(()) | Err(Errno::INPROGRESS) => {}
        Err(error) => return Err(error.into()),
    }
    let stream = Async::new(std::net::TcpStream::from(socket))?;
    stream.writable().await?;
    stream.get_ref().take_error()?.map_or(Ok(stream.into()), Err)
}

async fn within(
    time: Duration,
    connecting: impl Future<Output = io::Result<TcpStream>>,
) -> io::Result<TcpStream> {
    let timeout = async {
        Timer::after(time).await;
        Err(io::ErrorKind::TimedOut.into())
    };
    future::or(connecting, timeout).await
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use smol::block_on;

    use super::*;

    #[test]
    fn url_host_syntax_is_accepted() {
        let found = |host: &str| block_on(resolve(host)).map(|found| found[0]);
        assert_eq!(found("[::1]:7").unwrap(), "[::1]:7".parse().unwrap());
        assert_eq!(block_on(resolve("[::]:7")).unwrap()[1], "0.0.0.0:7".parse().unwrap());
        // The zone names an interface, which becomes the address's scope id.
        assert_matches!(found("[fe80::1%25lo]:7").unwrap(), SocketAddr::V6(addr) if addr.scope_id() != 0);
        for invalid in ["localhost", "localhost:x", ":7", "local host:7", "local\0host:7"] {
            assert_eq!(
                found(invalid).unwrap_err().kind(),
                io::ErrorKind::InvalidInput,
                "{invalid:?}"
            );
        }
    }
}
