//! A mock DNS server or mDNS responder.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread;
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord, TYPE};

use super::network::{ADDRESS, INTERFACE};

/// Serves until it is dropped.
pub struct NameServer(Arc<Mutex<Zone>>);

/// The responses of a [`NameServer`].
#[derive(Default)]
pub struct Zone {
    addresses: BTreeMap<String, IpAddr>,
    /// The hosts and ports in the SRV records of each name.
    services: BTreeMap<String, Vec<(String, u16)>>,
    /// Whether a response over UDP has at most one record.
    truncates: bool,
    /// An mDNS responder ignores queries for other names.
    is_multicast: bool,
    /// The delay of every response.
    pub delay: Duration,
    /// How many of the next queries are ignored.
    pub to_drop: usize,
}

impl NameServer {
    /// A DNS server on 127.0.0.1.
    pub fn unicast() -> NameServer {
        NameServer::unicast_at("127.0.0.1")
    }

    pub fn unicast_at(address: &str) -> NameServer {
        NameServer::start(UdpSocket::bind((address, 53)).unwrap(), false)
    }

    /// An mDNS responder on IPv4 only.
    pub fn multicast_v4() -> NameServer {
        let socket = UdpSocket::bind("0.0.0.0:5353").unwrap();
        socket
            .join_multicast_v4(&Ipv4Addr::new(224, 0, 0, 251), &ADDRESS.parse().unwrap())
            .unwrap();
        NameServer::start(socket, true)
    }

    /// An mDNS responder on IPv6 only.
    pub fn multicast_v6() -> NameServer {
        let socket =
            socket_with(AddressFamily::INET6, SocketType::DGRAM, SocketFlags::CLOEXEC, None)
                .unwrap();
        sockopt::set_ipv6_v6only(&socket, true).unwrap();
        bind(&socket, &SocketAddr::from((Ipv6Addr::UNSPECIFIED, 5353))).unwrap();
        let socket = UdpSocket::from(socket);
        socket.join_multicast_v6(&"ff02::fb".parse().unwrap(), INTERFACE).unwrap();
        NameServer::start(socket, true)
    }

    fn start(socket: UdpSocket, is_multicast: bool) -> NameServer {
        let zone = Arc::new(Mutex::new(Zone { is_multicast, ..Zone::default() }));
        let weak = Arc::downgrade(&zone);
        thread::spawn(move || serve(&Arc::new(socket), &weak));
        NameServer(zone)
    }

    pub fn zone(&self) -> MutexGuard<'_, Zone> {
        self.0.lock().unwrap()
    }

    /// Points each of `names` at `address`.
    pub fn set(&self, names: &[&str], address: &str) {
        self.zone()
            .addresses
            .extend(names.iter().map(|name| ((*name).to_owned(), address.parse().unwrap())));
    }

    /// Replaces the SRV records of `name`.
    pub fn set_service(&self, name: &str, targets: &[(&str, u16)]) {
        self.zone().services.insert(
            name.to_owned(),
            targets.iter().map(|(host, port)| ((*host).to_owned(), *port)).collect(),
        );
    }

    /// Truncates responses over UDP after one record, and serves the whole responses over TCP.
    pub fn truncate_udp(&self) {
        self.zone().truncates = true;
        let listener = TcpListener::bind("127.0.0.1:53").unwrap();
        let zone = Arc::downgrade(&self.0);
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let Some(zone) = zone.upgrade() else { return };
                let mut length = [0; 2];
                stream.read_exact(&mut length).unwrap();
                let mut query = vec![0; u16::from_be_bytes(length).into()];
                stream.read_exact(&mut query).unwrap();
                let response = zone.lock().unwrap().respond(&query, false).unwrap();
                stream
                    .write_all(&[&(response.len() as u16).to_be_bytes()[..], &response].concat())
                    .unwrap();
            }
        });
    }
}

fn serve(socket: &Arc<UdpSocket>, zone: &Weak<Mutex<Zone>>) {
    socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    let mut buffer = [0; 1500];
    while let Some(zone) = zone.upgrade() {
        let Ok((length, from)) = socket.recv_from(&mut buffer) else { continue };
        let mut zone = zone.lock().unwrap();
        if let Some(response) = zone.respond(&buffer[..length], true) {
            let socket = socket.clone();
            let delay = zone.delay;
            thread::spawn(move || {
                thread::sleep(delay);
                let _ = socket.send_to(&response, from);
            });
        }
    }
}

impl Zone {
    fn respond(&mut self, query: &[u8], is_udp: bool) -> Option<Vec<u8>> {
        if self.to_drop > 0 {
            self.to_drop -= 1;
            return None;
        }
        let mut packet = Packet::parse(query).unwrap().into_reply();
        packet.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
        let question = packet.questions[0].clone();
        if let Some(targets) = self.services.get(&question.qname.to_string()) {
            for (host, port) in targets {
                let data = RData::SRV(SRV {
                    priority: 0,
                    weight: 0,
                    port: *port,
                    target: Name::new(host).unwrap(),
                });
                packet.answers.push(ResourceRecord::new(
                    question.qname.clone(),
                    CLASS::IN,
                    10,
                    data,
                ));
            }
            if self.truncates && is_udp && targets.len() > 1 {
                packet.answers.truncate(1);
                packet.set_flags(PacketFlag::TRUNCATION);
            }
            return Some(packet.build_bytes_vec_compressed().unwrap());
        }
        let data = match self.addresses.get(&question.qname.to_string()) {
            Some(IpAddr::V4(address)) if question.qtype == TYPE::A.into() => {
                Some(RData::A((*address).into()))
            }
            Some(IpAddr::V6(address)) if question.qtype == TYPE::AAAA.into() => {
                Some(RData::AAAA((*address).into()))
            }
            _ if self.is_multicast => return None,
            Some(_) => None,
            None => {
                *packet.rcode_mut() = RCODE::NameError;
                None
            }
        };
        packet
            .answers
            .extend(data.map(|data| ResourceRecord::new(question.qname, CLASS::IN, 10, data)));
        Some(packet.build_bytes_vec_compressed().unwrap())
    }
}
