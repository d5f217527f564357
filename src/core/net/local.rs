//! This machine's own addresses, and the one from which it dials a peer.
//!
//! With Ethernet and Wi-Fi both up, the kernel may choose a source address that the member's
//! certificate lacks.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use futures_util::future::join_all;

use super::resolver::resolv_conf::Settings;
use super::resolver::system::source_address;
use super::resolver::{Host, Resolver, interfaces};
use crate::config::Url;

/// The hosts in a member's own peer URLs.
#[derive(Default)]
pub struct AdvertisedHosts {
    hosts: Vec<Host>,
    /// Their absolute forms, which bypass `/etc/hosts`. Debian lists a board's own name there as
    /// 127.0.1.1, whereas its peers get its real address from DNS.
    absolute_names: Vec<Host>,
}

impl AdvertisedHosts {
    /// Blocks on `/etc/resolv.conf`.
    pub fn of(urls: &[String]) -> AdvertisedHosts {
        let urls =
            urls.iter().filter_map(|url| Url::parse(url).ok()).filter(|url| !url.scheme.unix());
        let hosts: Vec<Host> =
            urls.filter_map(|url| Some(split_host_port(&url.host).ok()?.0)).collect();
        let settings = Settings::load();
        let names = hosts.iter().filter(
            |host| matches!(host, Host::Name(name) if name != "localhost" && !name.ends_with('.')),
        );
        let absolute_names = names
            .flat_map(|name| settings.candidates(name))
            .map(|name| Host::Name(format!("{name}.")))
            .collect();
        AdvertisedHosts { hosts, absolute_names }
    }

    /// Their addresses that this machine has now. A slow lookup is not awaited, and serves a later
    /// call.
    pub(crate) async fn addresses(&self, resolver: &Resolver) -> Vec<IpAddr> {
        let mut found = prompt_addresses(resolver, &self.hosts).await;
        if !found.is_empty() && found.iter().all(IpAddr::is_loopback) {
            found = prompt_addresses(resolver, &self.absolute_names).await;
        }
        found.retain(|address| is_routable(*address) && is_local(*address));
        found
    }
}

async fn prompt_addresses(resolver: &Resolver, hosts: &[Host]) -> Vec<IpAddr> {
    let answers = join_all(hosts.iter().map(|host| resolver.addresses(host, Duration::ZERO))).await;
    // The answers must outlast a restart during which the name server is down.
    let answered = hosts.iter().zip(&answers).filter(|(_, answer)| !answer.last_known.is_empty());
    for (host, _) in answered {
        resolver.mark_as_peer(host);
    }
    answers
        .iter()
        .flat_map(|answer| &answer.last_known)
        .filter_map(|host| Some(host.with_port(0)?.ip()))
        .collect()
}

/// The one of `sources` to bind for a connection to `destination`. `None` leaves the choice to the
/// kernel.
pub(super) fn choose_source(sources: &[IpAddr], destination: SocketAddr) -> Option<IpAddr> {
    let source = sources.iter().find(|source| {
        source.is_ipv4() == destination.is_ipv4() && is_routable(destination.ip())
    })?;
    let is_default_right = source_address(&Host::Address(destination.ip(), 0))
        .is_some_and(|default| sources.contains(&default));
    (!is_default_right).then_some(*source)
}

/// Whether this machine has `address`. In doubt, it has.
pub fn is_local(address: IpAddr) -> bool {
    !UdpSocket::bind((address, 0))
        .is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// The address that has most likely taken the place of `lost`: the one on the route to it, or else
/// that of the first interface.
pub(crate) fn successor_of(lost: IpAddr) -> Option<IpAddr> {
    let listed =
        interfaces::list().unwrap_or_default().into_iter().map(|interface| interface.address);
    let mut candidates = source_address(&Host::Address(lost, 0)).into_iter().chain(listed);
    candidates.find(|address| address.is_ipv4() == lost.is_ipv4() && is_routable(*address))
}

/// Whether `address` means the same on other machines.
fn is_routable(address: IpAddr) -> bool {
    let needs_zone = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    !address.is_loopback() && !address.is_unspecified() && !needs_zone
}

/// Parses the `host:port` of a URL.
pub(crate) fn split_host_port(text: &str) -> io::Result<(Host, u16)> {
    // In a URL, %25 precedes the zone of an IPv6 address (RFC 6874).
    let plain = text.replace("%25", "%").replace(['[', ']'], "");
    let parsed =
        plain.rsplit_once(':').and_then(|(host, port)| Host::parse(host).zip(port.parse().ok()));
    parsed.ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{text:?} is not a valid host and port"),
        )
    })
}
