//! The address from which a member dials its peers.

use std::net::TcpListener;

use super::name_server::NameServer;
use super::network::{ADDRESS, Network, OTHER_ADDRESS, run};
use super::{assert_replicates, prepare, start};
use crate::support::Server;
use crate::support::wait::until;

const GATE: &str = "--feature-gates=SetMemberLocalAddr=true";
const DEFAULT: &str = "--default-member-local-addr";
/// The source that the kernel chooses.
const WIFI: &str = "10.78.0.1";

fn prefer_wifi() {
    for address in [ADDRESS, OTHER_ADDRESS] {
        run(&format!("ip route replace table local local {address} dev lan src {WIFI}"));
    }
}

#[test]
fn system_members_with_a_second_address_form_a_cluster() {
    let Some(network) = Network::enter() else { return };
    prefer_wifi();
    let mut members = prepare(&network, "https", &[ADDRESS, OTHER_ADDRESS]);
    members.iter_mut().for_each(|member| member.add_flag(GATE));
    start(&mut members, 1);
    assert_replicates(&members, "bound");
}

#[test]
fn system_member_dials_from_its_advertised_address_if_it_can() {
    let Some(network) = Network::enter() else { return };
    prefer_wifi();
    network.replace("hosts", "127.0.0.1 localhost\n127.0.1.1 pi1 unlisted\n");
    let dns = NameServer::unicast();
    dns.set(&["pi1.lan"], ADDRESS);
    for (host, flags, source) in [
        (ADDRESS, &[][..], WIFI),
        (ADDRESS, &[DEFAULT, "--feature-gates=CompactHashCheck=true"], ADDRESS),
        (ADDRESS, &[DEFAULT, "--feature-gates=SetMemberLocalAddr=false"], WIFI),
        ("pi1.lan", &[GATE], ADDRESS),
        ("pi1", &[GATE], ADDRESS),
        ("unlisted", &[GATE], WIFI),
        ("unknown", &[GATE], WIFI),
        ("10.77.0.99", &[GATE], WIFI),
        ("[fd77::1]", &[GATE], WIFI),
    ] {
        let peer = TcpListener::bind((OTHER_ADDRESS, 0)).unwrap();
        peer.set_nonblocking(true).unwrap();
        let mut server = Server::builder()
            .flag(format!("--initial-advertise-peer-urls=http://{host}:2380"))
            .flag(format!(
                "--initial-cluster=m1=http://{host}:2380,m2=http://{}",
                peer.local_addr().unwrap()
            ))
            .prepare();
        flags.iter().for_each(|flag| server.add_flag(*flag));
        server.spawn();
        let what = format!("{host} with {flags:?} to dial from {source}");
        until(&what, || peer.accept().ok().filter(|(_, from)| from.ip().to_string() == source));
    }
}
