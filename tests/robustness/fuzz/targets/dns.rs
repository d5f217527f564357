//! Fuzzes the resolver's parsers: DNS and mDNS responses, and the address file.
//!
//! Input: a mode, then the sections of a response or the lines of a file.

use std::net::IpAddr;

use bramble_core::net::resolver::mdns::{Interface, MulticastQuery};
use bramble_core::net::resolver::packet::{Question, Response};
use bramble_core::net::resolver::{Host, file};

pub fn run(data: &[u8]) {
    let Some((&mode, data)) = data.split_first() else { return };
    match mode % 3 {
        0 => response("pi2.local", data),
        1 => response("10.0.0.2", data),
        _ => address_file(data),
    }
}

/// `data` is the header after its id, and the records. The id and the question are correct.
fn response(asked: &str, data: &[u8]) {
    let Some((header, records)) = data.split_at_checked(10) else { return };
    let asked = Host::parse(asked).unwrap();
    let questions = || Question::for_host(&asked, &|| 7);
    let interfaces =
        [Interface { index: 2, address: [10, 0, 0, 1].into(), netmask: [255, 0, 0, 0].into() }];
    let mut multicast = MulticastQuery::new(questions(), &interfaces);
    for question in questions() {
        let mut packet = question.encode(false);
        packet[2..12].copy_from_slice(header);
        packet.extend_from_slice(records);
        if let Some(Response::Records(hosts)) = question.read_response(&packet, 0) {
            for host in hosts {
                assert_ne!(
                    matches!(host, Host::Name(_)),
                    matches!(asked, Host::Name(_)),
                    "{asked} resolves to {host}"
                );
                assert_eq!(
                    Host::parse(&host.to_string()),
                    Some(host),
                    "the address file must be able to hold it"
                );
            }
        }
        multicast.add_response(&packet, ([10, 0, 0, 2], 5353).into());
    }
    for host in multicast.found() {
        match host {
            Host::Name(name) => assert!(name.to_ascii_lowercase().ends_with(".local"), "{name}"),
            Host::Address(address, _) => {
                assert!(!IpAddr::to_canonical(&address).is_loopback() && !address.is_multicast())
            }
        }
    }
}

/// `lines` get a valid header and checksum.
fn address_file(lines: &[u8]) {
    let _ = file::decode(lines);
    let mut bytes = [b"bramble-peer-addresses 1\n", lines].concat();
    bytes.extend_from_slice(format!("crc32c {:08x}\n", crc32c::crc32c(&bytes)).as_bytes());
    if let Ok(records) = file::decode(&bytes) {
        let text = file::encode(&records);
        assert_eq!(file::encode(&file::decode(text.as_bytes()).unwrap()), text);
    }
}
