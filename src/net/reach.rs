//! Resolves a `host:port` from a URL or flag, and connects to one of its addresses.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::ptr;
use std::time::{Duration, Instant};

use async_io::Timer;
use async_net::TcpStream;
use futures_lite::future;

// Names from the first release.
#[doc(hidden)]
pub use self::lookup_with_timeout as in_time;

/// Timeout of one name lookup. Resolving a name takes at most two lookups.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Resolves a `host:port` to at least one address.
///
/// A failed lookup is retried for IPv4 only and in lower case, to work around musl, the libc of the
/// static binaries. musl queries A and AAAA records together, and returns neither if a home router
/// answers the AAAA query with NXDOMAIN or a failure. It also matches `/etc/hosts`
/// case-sensitively.
///
/// # Errors
/// The error of the first lookup.
pub async fn resolve(host: &str) -> io::Result<Vec<SocketAddr>> {
    // In a URL, %25 precedes the zone of an IPv6 address (RFC 6874).
    let host = host.replace("%25", "%");
    if let Ok(addr) = host.parse() {
        return Ok(vec![addr]);
    }
    let host = host.replace(['[', ']'], "");
    let lower = host.to_lowercase();
    let is_local = lower.contains(".local:");
    let found = lookup_with_fallback(move || Ok(host.to_socket_addrs()?.collect()), move || ipv4(&lower)).await;
    found.map_err(|error| match is_local {
        true => io::Error::other(format!("{error}; mDNS is not supported: add the .local name to /etc/hosts or to DNS")),
        false => error,
    })
}

/// A blocking [`resolve`] that returns the addresses as sorted strings, for comparison.
///
/// # Errors
/// As [`resolve`].
pub fn addresses(host: &str) -> Result<Vec<String>, String> {
    let found = smol::block_on(resolve(host)).map_err(|error| format!("failed to resolve {host}: {error}"))?;
    Ok(found.into_iter().map(|addr| addr.to_string()).collect::<BTreeSet<_>>().into_iter().collect())
}

/// Tries the addresses in order, within `time` in total, and returns the first connection.
///
/// # Errors
/// The error of the last address.
pub async fn connect(addresses: &[SocketAddr], time: Duration) -> io::Result<TcpStream> {
    let end = Instant::now() + time;
    let mut last = io::Error::new(io::ErrorKind::NotFound, "no address to connect to");
    for (tried, addr) in addresses.iter().enumerate() {
        // Split the remaining time, so that an address that drops packets cannot use all of it.
        let share = end.saturating_duration_since(Instant::now()) / (addresses.len() - tried) as u32;
        let timeout = async {
            Timer::after(share).await;
            Err(io::ErrorKind::TimedOut.into())
        };
        match future::or(TcpStream::connect(addr), timeout).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Runs the `first` lookup, and the `second` if it fails or times out. Returns the first one's
/// error.
async fn lookup_with_fallback(
    first: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
    second: impl FnOnce() -> Option<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    let timed_out = || Err(io::Error::new(io::ErrorKind::TimedOut, "the DNS lookup timed out"));
    match lookup_with_timeout(first).await.unwrap_or_else(timed_out) {
        Ok(found) => Ok(found),
        Err(error) => lookup_with_timeout(second).await.flatten().ok_or(error),
    }
}

/// Runs a blocking lookup on the thread pool. On timeout, returns `None` and leaves it running.
pub async fn lookup_with_timeout<T: Send + 'static>(lookup: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let timeout = async {
        Timer::after(LOOKUP_TIMEOUT).await;
        None
    };
    future::or(async { Some(smol::unblock(lookup).await) }, timeout).await
}

/// The IPv4 addresses of a `host:port`. Blocks.
fn ipv4(host: &str) -> Option<Vec<SocketAddr>> {
    let (name, port) = host.rsplit_once(':')?;
    let (name, port) = (CString::new(name).ok()?, port.parse::<u16>().ok()?);
    let hints = libc::addrinfo {
        ai_flags: 0,
        ai_family: libc::AF_INET,
        ai_socktype: libc::SOCK_STREAM,
        ai_protocol: 0,
        ai_addrlen: 0,
        ai_addr: ptr::null_mut(),
        ai_canonname: ptr::null_mut(),
        ai_next: ptr::null_mut(),
    };
    let mut list = ptr::null_mut();
    // SAFETY: `name` is NUL-terminated, and all pointers are valid for the duration of the call.
    if unsafe { libc::getaddrinfo(name.as_ptr(), ptr::null(), &hints, &mut list) } != 0 {
        return None;
    }
    let (mut found, mut next) = (Vec::new(), list);
    // SAFETY: the entries are valid until `freeaddrinfo`, and the list ends with a null pointer.
    while let Some(entry) = unsafe { next.as_ref() } {
        // SAFETY: the hints request `AF_INET`, so the address is a `sockaddr_in`.
        let address = unsafe { entry.ai_addr.cast::<libc::sockaddr_in>().read() };
        found.push(SocketAddr::from((address.sin_addr.s_addr.to_ne_bytes(), port)));
        next = entry.ai_next;
    }
    // SAFETY: the list came from `getaddrinfo`, and no reference into it remains.
    unsafe { libc::freeaddrinfo(list) };
    Some(found)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use smol::block_on;

    use super::*;

    #[test]
    fn failed_lookup_is_retried_for_ipv4() {
        let here: SocketAddr = "127.0.0.1:7".parse().unwrap();
        assert!(ipv4("localhost:7").is_some_and(|found| !found.is_empty() && found.iter().all(|addr| *addr == here)));
        assert_eq!((ipv4("localhost"), ipv4("local\0host:7")), (None, None));

        let refused = || Err(io::Error::other("no such name"));
        assert_eq!(block_on(lookup_with_fallback(refused, move || Some(vec![here]))).unwrap(), [here]);
        assert_eq!(block_on(lookup_with_fallback(refused, || None)).unwrap_err().to_string(), "no such name");
    }

    #[test]
    fn silent_name_server_times_out() {
        let (open, silent) = mpsc::channel::<()>();
        let lookup = lookup_with_fallback(
            move || {
                let _ = silent.recv();
                Ok(Vec::new())
            },
            || None,
        );
        assert!(block_on(lookup).unwrap_err().to_string().contains("timed out"));
        drop(open);
    }

    #[test]
    fn url_host_syntax_is_accepted() {
        let found = |host: &str| block_on(resolve(host)).map(|found| found[0]);
        assert_eq!(found("[::1]:7").unwrap(), "[::1]:7".parse().unwrap());
        // The zone names an interface, which becomes the address's scope id.
        assert!(matches!(found("[fe80::1%25lo]:7").unwrap(), SocketAddr::V6(addr) if addr.scope_id() != 0));
        assert!(found("localhost").is_err(), "there is no port");
        assert!(found("pi.local:x").unwrap_err().to_string().contains("mDNS"));
    }
}
