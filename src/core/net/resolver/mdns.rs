//! One-shot multicast DNS queries (RFC 6762 §5.1), over IPv4 and IPv6 on every interface.
//!
//! Queries come from an ephemeral port, so responders reply by unicast (§6.7), and port 5353 stays
//! with the host's own responder.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::time::Duration;

use rustix::net::sockopt;

use super::exchange::{Querier, exchange, random_id, socket};
pub use super::interfaces::Interface;
use super::packet::{Question, Response};
use super::{Host, LookupError, MAX_ANSWER_HOSTS, interfaces};

const PORT: u16 = 5353;
const GROUP_V4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);
const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0xfb);
/// How long responders have. It allows for three transmissions.
const TIMEOUT: Duration = Duration::from_millis(3500);
/// How long responders have for this host's own name. They are asked because another host may have
/// claimed it. The lookup ends before its callers fall back to DNS.
const OWN_NAME_TIMEOUT: Duration = Duration::from_millis(400);
/// How long further responses are collected after a sufficient one: the other address family's, or
/// another interface's. A responder may delay a response by 120 ms (RFC 6762 §6).
const LINGER: Duration = Duration::from_millis(150);
/// A record with a TTL of 0 announces its own removal (RFC 6762 §10.1).
const MIN_TTL: u32 = 1;

/// Looks up `host`. mDNS has no negative responses, so the error is never
/// [`LookupError::NotFound`]. Blocks.
pub(super) fn lookup(host: &Host) -> Result<Vec<Host>, LookupError> {
    let interfaces = interfaces::list().map_err(|error| {
        LookupError::Unavailable(format!(
            "cannot list the network interfaces for mDNS, which needs AF_NETLINK: {error}"
        ))
    })?;
    let is_own = host.local_name().is_some_and(is_own_name);
    let families = [false, true]
        .into_iter()
        .filter(|is_ipv6| interfaces.iter().any(|own| own.address.is_ipv6() == *is_ipv6));
    let mut query = MulticastQuery::new(Question::for_host(host, &random_id), &interfaces);
    let outcome = exchange(
        families.map(socket).collect(),
        if is_own { OWN_NAME_TIMEOUT } else { TIMEOUT },
        &mut query,
    );
    match outcome {
        _ if !query.found.is_empty() => Ok(query.found()),
        // This host runs no responder.
        _ if is_own => Ok(own_addresses(&interfaces)),
        Ok(()) => Err(LookupError::Unavailable("no host responded to mDNS".into())),
        Err(error) => Err(LookupError::Unavailable(format!(
            "cannot send an mDNS query on any interface: {error}"
        ))),
    }
}

/// Whether `name` is the first label of this host's name.
fn is_own_name(name: &str) -> bool {
    let system = rustix::system::uname();
    system
        .nodename()
        .to_bytes()
        .split(|byte| *byte == b'.')
        .next()
        .is_some_and(|own| own.eq_ignore_ascii_case(name.as_bytes()))
}

fn own_addresses(interfaces: &[Interface]) -> Vec<Host> {
    let addresses: BTreeSet<Host> =
        interfaces.iter().map(|own| scoped(own.address, own.index)).collect();
    if addresses.is_empty() {
        vec![Host::Address(Ipv4Addr::LOCALHOST.into(), 0)]
    } else {
        addresses.into_iter().collect()
    }
}

/// `address` with the interface that it needs, if it is an IPv6 link-local address.
fn scoped(address: IpAddr, interface: u32) -> Host {
    Host::Address(
        address,
        if matches!(address, IpAddr::V6(address) if address.is_unicast_link_local()) {
            interface
        } else {
            0
        },
    )
}

/// Validates and collects the responses to one lookup.
pub struct MulticastQuery<'a> {
    questions: Vec<Question>,
    interfaces: &'a [Interface],
    found: BTreeSet<Host>,
}

impl<'a> MulticastQuery<'a> {
    /// Creates a lookup that sends `questions` on `interfaces`.
    pub fn new(questions: Vec<Question>, interfaces: &'a [Interface]) -> MulticastQuery<'a> {
        MulticastQuery { questions, interfaces, found: BTreeSet::new() }
    }

    /// The answer so far. IPv4 addresses come first, and link-local IPv6 addresses last.
    pub fn found(&self) -> Vec<Host> {
        self.found.iter().cloned().collect()
    }

    /// Adds the records of a valid response, and ignores any other packet.
    pub fn add_response(&mut self, bytes: &[u8], from: SocketAddr) {
        let Some(interface) = self.interface_of(from) else { return };
        for question in &self.questions {
            let Some(Response::Records(records)) = question.read_response(bytes, MIN_TTL) else {
                continue;
            };
            let room = MAX_ANSWER_HOSTS - self.found.len();
            self.found.extend(
                records
                    .into_iter()
                    .filter_map(|record| validate(record, from.ip(), interface))
                    .take(room),
            );
        }
    }

    /// The interface whose link `from` is on. `None` if `from` is not on a local link (RFC 6762
    /// §11), or is not a responder's port (§6).
    fn interface_of(&self, from: SocketAddr) -> Option<u32> {
        match from {
            _ if from.port() != PORT => None,
            SocketAddr::V6(from) if from.ip().is_unicast_link_local() => {
                self.interfaces.iter().map(|own| own.index).find(|index| *index == from.scope_id())
            }
            _ => self.interfaces.iter().find(|own| own.contains(from.ip())).map(|own| own.index),
        }
    }

    fn send_on(&self, socket: &UdpSocket, interface: &Interface) -> io::Result<()> {
        let group: SocketAddr = match interface.address {
            IpAddr::V4(address) => {
                sockopt::set_ip_multicast_if_with_ifindex(
                    socket,
                    &GROUP_V4,
                    &address,
                    interface.index,
                )?;
                (GROUP_V4, PORT).into()
            }
            IpAddr::V6(_) => SocketAddrV6::new(GROUP_V6, PORT, 0, interface.index).into(),
        };
        self.questions
            .iter()
            .try_for_each(|question| socket.send_to(&question.encode(false), group).map(drop))
    }
}

/// Returns `record` if a responder at `from` may claim it: any host on the link can respond, so it
/// must not speak for a name outside `.local`, or point at this host's loopback interface.
fn validate(record: Host, from: IpAddr, interface: u32) -> Option<Host> {
    let Host::Address(address, _) = record else {
        return record.local_name().is_some().then_some(record);
    };
    let address = address.to_canonical();
    let is_unicast =
        !address.is_unspecified() && !address.is_multicast() && address != Ipv4Addr::BROADCAST;
    (is_unicast && (!address.is_loopback() || from.is_loopback()))
        .then(|| scoped(address, interface))
}

impl Querier for MulticastQuery<'_> {
    /// Fails only if no interface works.
    fn send(&self, socket: &UdpSocket) -> io::Result<()> {
        let is_ipv6 = socket.local_addr()?.is_ipv6();
        let mut result = Err(io::ErrorKind::NetworkUnreachable.into());
        let mut done = Vec::new();
        for interface in self.interfaces.iter().filter(|own| own.address.is_ipv6() == is_ipv6) {
            if !done.contains(&interface.index) {
                done.push(interface.index);
                result = result.or(self.send_on(socket, interface));
            }
        }
        result
    }

    fn receive(&mut self, bytes: &[u8], from: SocketAddr) -> Option<Duration> {
        self.add_response(bytes, from);
        (!self.found.is_empty()).then_some(LINGER)
    }
}

#[cfg(test)]
mod tests {
    use simple_dns::ResourceRecord;

    use super::*;
    use crate::net::resolver::testing::{host, hosts, record, response};

    /// The answer about `asked` after `from` has responded to each question with `records`.
    fn found(asked: &str, from: &str, records: &[ResourceRecord<'static>]) -> Vec<Host> {
        let interface = |index, address: &str, netmask: &str| Interface {
            index,
            address: address.parse().unwrap(),
            netmask: netmask.parse().unwrap(),
        };
        let interfaces = [
            interface(2, "10.0.0.1", "255.255.255.0"),
            interface(3, "fe80::1", "ffff:ffff:ffff:ffff::"),
        ];
        let questions = || Question::for_host(&host(asked), &|| 7);
        let mut query = MulticastQuery::new(questions(), &interfaces);
        for question in questions() {
            query.add_response(
                &response(&question.encode(false), records.to_vec()),
                from.parse().unwrap(),
            );
        }
        query.found()
    }

    #[test]
    fn link_local_address_gets_the_responders_interface() {
        let records = ["fe80::2", "fd00::2", "10.0.0.2"]
            .map(|address| record("pi2.local", address).with_cache_flush(true));
        assert_eq!(
            found("pi2.local", "10.0.0.2:5353", &records),
            hosts("10.0.0.2 fd00::2 fe80::2%2")
        );
        assert_eq!(
            found("Pi2.local.", "[fe80::2%3]:5353", &records),
            hosts("10.0.0.2 fd00::2 fe80::2%3")
        );
    }

    #[test]
    fn responder_must_use_the_mdns_port_on_a_local_link() {
        for from in ["10.0.0.2:5354", "10.0.1.2:5353", "[fd00::2]:5353", "[fe80::2%9]:5353"] {
            assert_eq!(found("pi2.local", from, &[record("pi2.local", "10.0.0.2")]), [], "{from}");
        }
    }

    #[test]
    fn unusable_records_are_ignored() {
        let addresses = [
            "0.0.0.0",
            "127.0.0.1",
            "224.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::ffff:127.0.0.1",
            "ff02::1",
        ];
        let mut records = addresses.map(|address| record("pi2.local", address)).to_vec();
        records.push(ResourceRecord { ttl: 0, ..record("pi2.local", "10.0.0.2") });
        assert_eq!(found("pi2.local", "10.0.0.2:5353", &records), []);
        let names =
            ["pi2.example.com", "pi2.local"].map(|name| record("2.0.0.10.in-addr.arpa", name));
        assert_eq!(found("10.0.0.2", "10.0.0.2:5353", &names), hosts("pi2.local"));
    }

    #[test]
    fn answer_is_bounded() {
        let addresses = (1..100).flat_map(|n| [format!("10.0.0.{n}"), format!("fd00::{n}")]);
        let records: Vec<_> = addresses.map(|address| record("pi2.local", &address)).collect();
        assert_eq!(found("pi2.local", "10.0.0.2:5353", &records).len(), MAX_ANSWER_HOSTS);
    }
}
