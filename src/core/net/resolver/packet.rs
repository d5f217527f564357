//! DNS questions and the validation of their responses, for unicast DNS and mDNS. No I/O.

use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, OPCODE, Packet, PacketFlag, ParsingOptions, RCODE, TYPE};

use super::{Host, MAX_ANSWER_HOSTS};

/// Longest chain of CNAME records that is followed.
const MAX_ALIASES: usize = 8;

/// A query with one question.
pub struct Question {
    id: u16,
    name: Name<'static>,
    kind: TYPE,
}

/// A name server's response to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The records that exist, possibly none.
    Records(Vec<Host>),
    /// The name server could not tell.
    Failure,
}

impl Question {
    /// The questions that look up `host`: A and then AAAA for a name, PTR for an address. `next_id`
    /// supplies their ids, which should be random. Returns none if the name is not a valid DNS
    /// name.
    pub fn for_host(host: &Host, next_id: &dyn Fn() -> u16) -> Vec<Question> {
        let (name, kinds): (String, &[TYPE]) = match host {
            Host::Name(name) => (name.clone(), &[TYPE::A, TYPE::AAAA]),
            Host::Address(address, _) => (reverse_name(*address), &[TYPE::PTR]),
        };
        let Ok(name) = Name::new(&name).map(Name::into_owned) else { return Vec::new() };
        kinds.iter().map(|&kind| Question { id: next_id(), name: name.clone(), kind }).collect()
    }

    /// The question for the SRV records of `name`. Returns `None` if that is not a valid DNS name.
    pub(super) fn for_service(name: &str, id: u16) -> Option<Question> {
        Some(Question { id, name: Name::new(name).ok()?.into_owned(), kind: TYPE::SRV })
    }

    /// The query packet. mDNS must not ask for recursion (RFC 6762 §18.6).
    pub fn encode(&self, is_recursive: bool) -> Vec<u8> {
        let mut packet = Packet::new_query(self.id);
        if is_recursive {
            packet.set_flags(PacketFlag::RECURSION_DESIRED);
        }
        packet.questions.push(simple_dns::Question::new(
            self.name.clone(),
            self.kind.into(),
            CLASS::IN.into(),
            false,
        ));
        packet.build_bytes_vec().expect("writing to a vector does not fail")
    }

    /// Parses `bytes` as mDNS. Returns `None` unless they are a response that repeats this question
    /// and its id (RFC 5452 §9.1, RFC 6762 §6.7). Records about other names are ignored, and so are
    /// those with a TTL below `min_ttl` seconds.
    pub fn read_response(&self, bytes: &[u8], min_ttl: u32) -> Option<Response> {
        let packet = self.parse_response_with(bytes, ParsingOptions::new().mdns(true))?;
        let records = self.records(&packet, min_ttl);
        Some(match packet.rcode() {
            RCODE::NoError if records.is_empty() && packet.has_flags(PacketFlag::TRUNCATION) => {
                Response::Failure
            }
            RCODE::NoError => Response::Records(records),
            RCODE::NameError => Response::Records(Vec::new()),
            _ => Response::Failure,
        })
    }

    /// Parses `bytes`, if they are a response that repeats this question and its id.
    pub(super) fn parse_response<'a>(&self, bytes: &'a [u8]) -> Option<Packet<'a>> {
        self.parse_response_with(bytes, ParsingOptions::new())
    }

    fn parse_response_with<'a>(
        &self,
        bytes: &'a [u8],
        options: ParsingOptions,
    ) -> Option<Packet<'a>> {
        if !bytes.starts_with(&self.id.to_be_bytes()) {
            return None;
        }
        let packet = Packet::parse_with(bytes, options).ok()?;
        let is_repeated = packet
            .questions
            .iter()
            .any(|asked| asked.qname == self.name && asked.qtype == self.kind.into());
        (packet.has_flags(PacketFlag::RESPONSE)
            && packet.opcode() == OPCODE::StandardQuery
            && is_repeated)
            .then_some(packet)
    }

    /// The data of the records about this question's name, after following its aliases.
    pub(super) fn answers<'a>(
        &'a self,
        packet: &'a Packet<'a>,
        min_ttl: u32,
    ) -> Vec<&'a RData<'a>> {
        let answers = || {
            packet
                .answers
                .iter()
                .filter(|record| record.class == CLASS::IN && record.ttl >= min_ttl)
        };
        let mut name: &Name<'_> = &self.name;
        for _ in 0..MAX_ALIASES {
            let alias = answers().find_map(|record| match &record.rdata {
                RData::CNAME(alias) if record.name == *name => Some(&alias.0),
                _ => None,
            });
            let Some(alias) = alias else { break };
            name = alias;
        }
        answers().filter(|record| record.name == *name).map(|record| &record.rdata).collect()
    }

    /// The addresses or names that answer this question.
    pub(super) fn records(&self, packet: &Packet<'_>, min_ttl: u32) -> Vec<Host> {
        let hosts =
            self.answers(packet, min_ttl).into_iter().filter_map(|data| match (data, self.kind) {
                (RData::A(a), TYPE::A) => Some(Host::Address(Ipv4Addr::from(a.address).into(), 0)),
                (RData::AAAA(aaaa), TYPE::AAAA) => {
                    Some(Host::Address(Ipv6Addr::from(aaaa.address).into(), 0))
                }
                (RData::PTR(ptr), TYPE::PTR) if ptr.0.is_valid_hostname() => {
                    Host::parse(&ptr.0.to_string()).filter(|host| matches!(host, Host::Name(_)))
                }
                _ => None,
            });
        hosts.take(MAX_ANSWER_HOSTS).collect()
    }
}

/// The name under which the PTR records of `address` are published (RFC 1035 §3.5, RFC 3596 §2.5).
fn reverse_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            format!("{}.in-addr.arpa", Ipv4Addr::from(address.to_bits().swap_bytes()))
        }
        IpAddr::V6(address) => {
            let mut name = String::new();
            for byte in address.octets().iter().rev() {
                let _ = write!(name, "{:x}.{:x}.", byte & 0xf, byte >> 4);
            }
            name + "ip6.arpa"
        }
    }
}

#[cfg(test)]
mod tests {
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::CNAME;

    use super::*;
    use crate::net::resolver::testing::{host, hosts, record, response};

    fn question(text: &str) -> Question {
        Question::for_host(&host(text), &|| 7).remove(0)
    }

    #[test]
    fn only_the_response_to_the_question_is_read() {
        let asked = question("pi1.lan");
        let good = response(
            &asked.encode(true),
            vec![record("PI1.lan", "10.0.0.1"), record("pi2.lan", "10.0.0.2")],
        );
        assert_eq!(asked.read_response(&good, 0), Some(Response::Records(hosts("10.0.0.1"))));
        // The id, the response bit and the opcode.
        for (index, bit) in [(1, 1), (2, 0x80), (2, 0x10)] {
            let mut bad = good.clone();
            bad[index] ^= bit;
            assert_eq!(asked.read_response(&bad, 0), None, "byte {index}");
        }
        assert_eq!(question("pi2.lan").read_response(&good, 0), None);
        assert!((0..good.len()).all(|length| asked.read_response(&good[..length], 0).is_none()));
    }

    #[test]
    fn missing_name_differs_from_a_failure() {
        let asked = question("pi1.lan");
        let with_flags = |flags: [u8; 2]| {
            let mut bytes = response(&asked.encode(true), Vec::new());
            bytes[2..4].copy_from_slice(&flags);
            asked.read_response(&bytes, 0).unwrap()
        };
        assert_eq!(with_flags([0x80, 3]), Response::Records(Vec::new()), "NXDOMAIN");
        assert_eq!(with_flags([0x80, 2]), Response::Failure, "SERVFAIL");
        assert_eq!(with_flags([0x82, 0]), Response::Failure, "truncated");
    }

    #[test]
    fn aliases_are_followed_but_not_forever() {
        let name = |text| Name::new(text).unwrap();
        let alias = |from, to| {
            ResourceRecord::new(name(from), CLASS::IN, 60, RData::CNAME(CNAME(name(to))))
        };
        let asked = question("a.lan");
        let read = |records| asked.read_response(&response(&asked.encode(true), records), 0);
        let chain =
            vec![record("c.lan", "10.0.0.3"), alias("b.lan", "c.lan"), alias("a.lan", "b.lan")];
        assert_eq!(read(chain), Some(Response::Records(hosts("10.0.0.3"))));
        assert_eq!(
            read(vec![alias("a.lan", "b.lan"), alias("b.lan", "a.lan")]),
            Some(Response::Records(Vec::new()))
        );
    }

    #[test]
    fn reverse_names() {
        assert_eq!(reverse_name([10, 2, 3, 4].into()), "4.3.2.10.in-addr.arpa");
        assert_eq!(
            reverse_name("fd00::1a".parse().unwrap()),
            format!("a.1.{}d.f.ip6.arpa", "0.".repeat(28))
        );
    }
}
