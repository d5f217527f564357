//! Checks that a peer's certificate matches the address from which it connects, by etcd's rules.
//!
//! A certificate without subject alternative names (SANs) matches any address. Otherwise an IP SAN
//! must equal the address, or a DNS SAN must resolve to it or match its reverse lookup, where `*.`
//! matches any prefix.

use std::ffi::CStr;
use std::net::{IpAddr, SocketAddr};
use std::ptr;

use futures_lite::StreamExt;
use futures_util::stream::FuturesUnordered;
use rustix::net::addr::SocketAddrArg;
use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::net::reach::{lookup_with_timeout, resolve};

/// The subject alternative names of a certificate.
#[derive(Debug, Default, PartialEq, Eq)]
struct Names {
    addresses: Vec<IpAddr>,
    hosts: Vec<String>,
}

/// Checks `certificate` against the source address `from`. The error is a log message.
pub async fn check(certificate: &CertificateDer<'_>, from: IpAddr) -> Result<(), String> {
    let names = names(certificate)?;
    if names == Names::default() || names.addresses.contains(&from) {
        return Ok(());
    }
    // Resolve concurrently, so that one unanswered lookup does not delay the others.
    let hosts = names.hosts.iter().map(|host| format!("{host}:0"));
    let mut looked_up: FuturesUnordered<_> = hosts.map(|host| async move { resolve(&host).await }).collect();
    while let Some(found) = looked_up.next().await {
        // A failed lookup counts as no match.
        if found.unwrap_or_default().iter().any(|addr| addr.ip().to_canonical() == from) {
            return Ok(());
        }
    }
    if !names.hosts.is_empty()
        && let Some(name) = lookup_with_timeout(move || reverse_lookup(from)).await.flatten()
        && names.hosts.iter().any(|host| matches_san(&name, host))
    {
        return Ok(());
    }
    Err(format!(
        "the peer's certificate is valid for {}, but the peer connects from {from}: add that address to the certificate's \
         subject alternative names, or set --peer-skip-client-san-verification",
        names.addresses.iter().map(IpAddr::to_string).chain(names.hosts.iter().cloned()).collect::<Vec<_>>().join(", ")
    ))
}

/// Whether the DNS SAN `host`, which may be a wildcard, matches `name`.
fn matches_san(name: &str, host: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    if host.starts_with("*.") { name.ends_with(&host[1..]) } else { name == host }
}

/// The reverse DNS name of an address. Blocks.
fn reverse_lookup(addr: IpAddr) -> Option<String> {
    const MAX_HOST_LEN: usize = 1025; // NI_MAXHOST
    let mut name = [0_u8; MAX_HOST_LEN];
    let (to, capacity) = (name.as_mut_ptr().cast(), MAX_HOST_LEN as libc::socklen_t);
    // SAFETY: the address is valid while the closure runs, `name` holds `capacity` bytes, and the
    // service buffer is null with length 0.
    let outcome = unsafe {
        SocketAddr::new(addr, 0).with_sockaddr(|addr, length| {
            libc::getnameinfo(addr.cast(), length, to, capacity, ptr::null_mut(), 0, libc::NI_NAMEREQD)
        })
    };
    let name = CStr::from_bytes_until_nul(&name).ok()?;
    (outcome == 0).then(|| name.to_string_lossy().into_owned())
}

fn names(certificate: &CertificateDer<'_>) -> Result<Names, String> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|error| error.to_string())?;
    let mut names = Names::default();
    let Some(extension) = parsed.subject_alternative_name().map_err(|error| error.to_string())? else { return Ok(names) };
    for name in &extension.value.general_names {
        match name {
            GeneralName::DNSName(host) => names.hosts.push((*host).to_owned()),
            GeneralName::IPAddress(bytes) => names.addresses.extend(address(bytes)),
            _ => {}
        }
    }
    Ok(names)
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(four) = <[u8; 4]>::try_from(bytes) {
        return Some(four.into());
    }
    <[u8; 16]>::try_from(bytes).ok().map(|sixteen| IpAddr::from(sixteen).to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_any_prefix() {
        for (name, host, expected) in [
            ("pi1.home.lan", "pi1.home.lan", true),
            ("pi1.home.lan.", "*.home.lan", true),
            ("a.pi1.home.lan", "*.home.lan", true),
            ("home.lan", "*.home.lan", false),
            ("pi1-home.lan", "*.home.lan", false),
            ("pi2.home.lan", "pi1.home.lan", false),
            ("pi1.home.lan", "*", false),
        ] {
            assert_eq!(matches_san(name, host), expected, "{name} by {host}");
        }
    }

    #[test]
    fn loopback_has_a_reverse_name() {
        assert!(reverse_lookup([127, 0, 0, 1].into()).is_some_and(|name| !name.is_empty()));
    }
}
