//! Looks up a host in `/etc/hosts`, and then in DNS.
//!
//! The C library is not used. musl discards a response that takes 5 s, returns no address if a home
//! router fails the AAAA query, and cannot tell a missing PTR record from a silent name server.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr};

use crate::text_file;

use super::exchange::socket;
use super::{Host, LookupError, unicast};

/// Looks up `host`. Addresses are in order of preference. Blocks.
pub(super) fn lookup(host: &Host) -> Result<Vec<Host>, LookupError> {
    let host = match host {
        Host::Address(address, _) => &Host::Address(address.to_canonical(), 0),
        Host::Name(name) => {
            match Host::parse_address(name).or_else(|| parse_numbers_and_dots(name)) {
                Some(address) => return Ok(vec![address]),
                None => host,
            }
        }
    };
    let mut found = find_in_hosts(&read_hosts_file(), host);
    if found.is_empty() {
        found = unicast::lookup(host)?;
    }
    found.sort_by_cached_key(|host| Reverse(preference(host, source_address(host))));
    Ok(found)
}

/// Parses the forms of inet_aton(3), such as `127.1`, in which the last number fills the remaining
/// bytes.
fn parse_numbers_and_dots(text: &str) -> Option<Host> {
    let parse = |part: &str| match part.strip_prefix("0x") {
        Some(digits) => u32::from_str_radix(digits, 16).ok(),
        None => u32::from_str_radix(part, if part.starts_with('0') { 8 } else { 10 }).ok(),
    };
    let mut numbers: Vec<u32> = text.split('.').map(parse).collect::<Option<_>>()?;
    let mut octets = numbers.pop()?.to_be_bytes();
    for (index, number) in numbers.into_iter().enumerate() {
        *octets[..3].get_mut(index).filter(|octet| **octet == 0)? = number.try_into().ok()?;
    }
    Some(Host::Address(Ipv4Addr::from(octets).into(), 0))
}

/// Whether `/etc/hosts` has the name `host`. Blocks.
pub(super) fn is_in_hosts_file(host: &Host) -> bool {
    matches!(host, Host::Name(_)) && !find_in_hosts(&read_hosts_file(), host).is_empty()
}

fn read_hosts_file() -> String {
    text_file::read("/etc/hosts").unwrap_or_default()
}

/// All addresses of a name, or the first name of an address, in the text of a hosts(5) file.
pub fn find_in_hosts(text: &str, host: &Host) -> Vec<Host> {
    let entries = text.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        Some((words.next()?, words))
    });
    match host {
        Host::Name(name) => {
            let matching = entries
                .filter(|(_, names)| names.clone().any(|listed| listed.eq_ignore_ascii_case(name)));
            matching.filter_map(|(address, _)| Host::parse_address(address)).collect()
        }
        Host::Address(wanted, _) => {
            let is_wanted = |text| matches!(Host::parse_address(text), Some(Host::Address(address, _)) if address == *wanted);
            let matching = entries.filter(|(address, _)| is_wanted(*address));
            matching.filter_map(|(_, mut names)| Host::parse(names.next()?)).take(1).collect()
        }
    }
}

/// The address from which this host would reach `host`, or `None` without a route. Connecting a UDP
/// socket sends no packet.
pub(in crate::net) fn source_address(host: &Host) -> Option<IpAddr> {
    const ANY_PORT: u16 = 9;
    let destination = host.with_port(ANY_PORT)?;
    let socket = socket(destination.is_ipv6()).ok()?;
    socket.connect(destination).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Ranks a destination by rules 1, 2, 5 and 6 of RFC 6724 §6: it has a route, its source has the
/// same scope and label, and it has a high precedence. Higher is better.
fn preference(host: &Host, source: Option<IpAddr>) -> (bool, bool, u8) {
    let Host::Address(address, _) = *host else { return (false, false, 0) };
    let is_link_local = |address| match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let is_alike = |source| {
        is_link_local(source) == is_link_local(address) && precedence(source) == precedence(address)
    };
    (source.is_some(), source.is_some_and(is_alike), precedence(address))
}

/// The precedence in the default policy table of RFC 6724 §2.1. Each of these rows has its own
/// label.
fn precedence(address: IpAddr) -> u8 {
    let IpAddr::V6(address) = address.to_canonical() else { return 35 };
    match address.segments() {
        _ if address.is_loopback() => 50,
        [0x2002, ..] => 30,
        [0x2001, 0, ..] => 5,
        _ if address.is_unique_local() => 3,
        _ => 40,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::resolver::testing::{host, hosts};

    #[test]
    fn hosts_file_resolves_both_ways() {
        let text = "# 10.0.0.9 pi1\n10.0.0.1\tPi1.lan pi1 # pi2\ninvalid pi1\nfd00::1 pi1\n10.0.0.1 other\n10.0.0.3\n";
        let find = |subject| find_in_hosts(text, &host(subject));
        assert_eq!(find("pi1"), hosts("10.0.0.1 fd00::1"));
        assert_eq!(find("PI1.LAN"), hosts("10.0.0.1"));
        assert_eq!(find("10.0.0.1"), hosts("Pi1.lan"));
        for absent in ["pi", "pi2", "10.0.0.3", "10.0.0.9"] {
            assert_eq!(find(absent), [], "{absent}");
        }
    }

    #[test]
    fn short_ipv4_forms_are_addresses() {
        for text in ["127.1", "127.0.1", "2130706433", "0x7f.1", "0177.0.0.01"] {
            assert_eq!(lookup(&Host::Name(text.into())).ok(), Some(hosts("127.0.0.1")), "{text}");
        }
        for text in ["256.1", "127.0.65536", "1.2.3.4.0", "127.", "08.1", "pi1"] {
            assert_eq!(parse_numbers_and_dots(text), None, "{text}");
        }
    }

    #[test]
    fn addresses_are_ranked_as_in_rfc_6724() {
        let best_first = [
            ("::1", "::1"),
            ("2001:db8::1", "2001:db8::2"),
            ("10.0.0.1", "10.0.0.2"),
            ("fd00::1", "fd00::2"),
            ("2001:db8::1", "fd00::2"),
            ("2001:db8::1", "no route"),
        ];
        let ranks =
            best_first.map(|(address, source)| preference(&host(address), source.parse().ok()));
        assert!(ranks.is_sorted_by(|better, worse| better > worse), "{ranks:?}");
    }
}
