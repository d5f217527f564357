//! Clusters and commands that use host names, with slow DNS, without DNS, and with mDNS.

mod name_server;
mod network;
mod source;
mod srv;

use std::fs;
use std::process::Command;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use self::name_server::NameServer;
use self::network::{ADDRESS, ADDRESS_V6, HOST_NAME, LINK_LOCAL, Network, OTHER_ADDRESS};
use crate::support::command::{Output, Running};
use crate::support::requests::{key, put};
use crate::support::server::Ports;
use crate::support::wait::until;
use crate::support::{Server, under_test};

const NAMES: [&str; 3] = ["pi1.lan", "pi2.lan", "pi3.lan"];

/// Prepares one member per host name. With the scheme `https`, each has a certificate for only its
/// name.
fn prepare(network: &Network, scheme: &str, hosts: &[&str]) -> Vec<Server> {
    let ports: Vec<Ports> = hosts.iter().map(|_| Ports::free()).collect();
    let url = |index: usize| format!("{scheme}://{}:{}", hosts[index], ports[index].peer);
    let cluster = (0..hosts.len())
        .map(|index| format!("m{index}={}", url(index)))
        .collect::<Vec<_>>()
        .join(",");
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "ca");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(
        ca,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    )
    .unwrap();
    let prepare_member = |index: usize| {
        let mut server = Server::builder()
            .ports(ports[index])
            .flag(format!("--name=m{index}"))
            .flag(format!("--listen-peer-urls={scheme}://0.0.0.0:{}", ports[index].peer))
            .flag(format!("--initial-advertise-peer-urls={}", url(index)))
            .flag(format!("--initial-cluster={cluster}"))
            .prepare();
        if scheme == "https" {
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            let certificate = CertificateParams::new([hosts[index].to_owned()])
                .unwrap()
                .signed_by(&key, &ca)
                .unwrap();
            for (file, pem) in [
                ("cert", certificate.pem()),
                ("key", key.serialize_pem()),
                ("trusted-ca", ca.pem()),
            ] {
                let path = network.dir().join(format!("{file}{index}.pem"));
                fs::write(&path, pem).unwrap();
                server.add_flag(format!("--peer-{file}-file={}", path.display()));
            }
        }
        server
    };
    (0..hosts.len()).map(prepare_member).collect()
}

/// Starts the stopped `members`, and waits until each has connected to `peers` others and serves.
fn start(members: &mut [Server], peers: usize) {
    let before: Vec<usize> = members.iter().map(connections).collect();
    members.iter_mut().for_each(Server::spawn);
    for (member, before) in members.iter_mut().zip(before) {
        member.wait_ready();
        until("connections to all peers", || (connections(member) >= before + peers).then_some(()));
    }
}

/// How often `member` has dialed a peer and been accepted.
fn connections(member: &Server) -> usize {
    member.log().matches("\"connected to peer\"").count()
}

fn assert_replicates(members: &[Server], value: &str) {
    until("a write", || members[0].client().try_call(&put("key", value)).ok());
    for member in members {
        assert_eq!(
            until("a read", || member.client().try_call(&key("key")).ok()).kvs[0].value,
            value
        );
    }
}

/// Runs `bramble get` against `host`.
fn get(host: &str, port: u16, timeout: &str) -> Output {
    let mut command = Command::new(under_test());
    command.args([
        "get",
        "key",
        &format!("--endpoints=http://{host}:{port}"),
        &format!("--command-timeout={timeout}"),
    ]);
    Running::start(command, "").finish()
}

#[test]
fn system_leader_is_elected_with_slow_dns() {
    let Some(network) = Network::enter() else { return };
    let dns = NameServer::unicast();
    dns.set(&NAMES, ADDRESS);
    dns.zone().delay = Duration::from_millis(1200);
    let mut members = prepare(&network, "https", &NAMES);
    start(&mut members, 2);
    assert_replicates(&members, "slow");
}

/// musl would give up at this delay, and so would glibc with these options. `pi1` needs the search
/// domain.
#[test]
fn system_answer_after_five_seconds_is_used() {
    let Some(network) = Network::enter() else { return };
    network
        .replace("resolv.conf", "nameserver 127.0.0.1\nsearch lan\noptions timeout:1 attempts:1\n");
    let dns = NameServer::unicast();
    dns.set(&NAMES, "127.0.0.1");
    dns.zone().delay = Duration::from_secs(5);
    let server = Server::start();
    server.client().call(&put("key", "late"));
    assert_eq!(get("pi1", server.ports().client, "50s").success(), "key\nlate\n");
}

#[test]
fn system_name_servers_count_in_order() {
    let Some(network) = Network::enter() else { return };
    // Nothing listens at the first address.
    network.replace(
        "resolv.conf",
        "nameserver 127.0.0.3\nnameserver 127.0.0.1\nnameserver 127.0.0.2\n",
    );
    let home = NameServer::unicast();
    home.set(&["pi1.lan", "pi2.lan"], "127.0.0.1");
    home.zone().delay = Duration::from_millis(30);
    let fallback = NameServer::unicast_at("127.0.0.2");
    fallback.set(&["pi2.lan"], ADDRESS);
    fallback.set(&["pi3.lan"], "127.0.0.1");
    let server = Server::start();
    get("pi1.lan", server.ports().client, "50s").success();
    get("pi2.lan", server.ports().client, "50s").success();
    home.zone().to_drop = usize::MAX;
    get("pi3.lan", server.ports().client, "50s").success();
}

#[test]
fn system_members_restart_while_dns_is_down() {
    let Some(network) = Network::enter() else { return };
    let dns = NameServer::unicast();
    dns.set(&NAMES, ADDRESS);
    let mut members = prepare(&network, "https", &NAMES);
    start(&mut members, 2);
    let file = |member: &Server| member.data_dir().join("member/peer-addresses");
    for member in &members {
        until("both peers in the address file", || {
            fs::read_to_string(file(member)).ok().filter(|text| text.matches(".lan ").count() == 2)
        });
    }

    // After a power failure, no member has anything cached, and the name server is silent.
    dns.zone().to_drop = usize::MAX;
    members.iter_mut().for_each(Server::kill);
    start(&mut members, 2);
    assert_replicates(&members, "without DNS");

    // Without its file a member can neither dial nor verify its peers, and it names the cause.
    members[2].kill();
    fs::write(file(&members[2]), "garbage").unwrap();
    let logged = members[2].log().len();
    members[2].spawn();
    let expected = [
        "ignoring the saved addresses",
        "retrying: cannot look up pi1.lan: DNS",
        "cannot verify the peer's address",
    ];
    let log = until("DNS errors in the log", || {
        Some(members[2].log().split_off(logged))
            .filter(|log| expected.iter().all(|text| log.contains(text)))
    });
    assert!(!log.contains("subject alternative name"), "{log}");
    dns.zone().to_drop = 0;
    members[2].wait_ready();
    assert_replicates(&members, "with DNS again");
}

#[test]
fn system_changed_address_is_picked_up() {
    let Some(network) = Network::enter() else { return };
    assert_follows_address(&network, &NameServer::unicast(), &NAMES[..2]);
}

#[test]
fn system_changed_mdns_address_is_picked_up() {
    let Some(network) = Network::enter() else { return };
    assert_follows_address(&network, &NameServer::multicast_v4(), &["pi1.local", "pi2.local"]);
}

/// Moves the second of two members to another address, which `dns` then gives for its name.
fn assert_follows_address(network: &Network, dns: &NameServer, names: &[&str]) {
    dns.set(names, ADDRESS);
    let mut members = prepare(network, "http", names);
    start(&mut members, 1);
    members[1].kill();
    let before = connections(&members[0]);
    dns.set(&names[1..], OTHER_ADDRESS);
    let port = members[1].ports().peer;
    members[1].add_flag(format!("--listen-peer-urls=http://{OTHER_ADDRESS}:{port}"));
    members[1].spawn();
    until("a connection to the new address", || (connections(&members[0]) > before).then_some(()));
    assert_replicates(&members, "moved");
}

/// Nothing listens on the name server's port.
#[test]
fn system_cluster_forms_on_local_names() {
    let Some(network) = Network::enter() else { return };
    let names = ["pi1.local", "pi2.local", "pi3.local"];
    let responder = NameServer::multicast_v4();
    responder.set(&names, ADDRESS);
    let mut members = prepare(&network, "https", &names);
    start(&mut members, 2);
    assert_replicates(&members, "mDNS");
}

#[test]
fn system_commands_resolve_local_names_from_every_source() {
    let Some(network) = Network::enter() else { return };
    let dns = NameServer::unicast();
    let v4 = NameServer::multicast_v4();
    let v6 = NameServer::multicast_v6();
    network.replace("hosts", "127.0.0.1 localhost hosts.local\n");
    dns.set(&["unicast.local"], ADDRESS);
    v4.set(&["lossy.local", "both.local"], ADDRESS);
    // Nothing is at this address.
    dns.set(&["both.local"], "10.77.0.9");
    v4.set(&["hosts.local"], "10.77.0.9");
    v6.set(&["six.local"], ADDRESS_V6);
    v6.set(&["link.local"], LINK_LOCAL);
    let ports = Ports::free();
    let server = Server::builder()
        .ports(ports)
        .flag(format!("--listen-client-urls=http://0.0.0.0:{}", ports.client))
        .start();
    server.client().call(&put("key", "found"));
    // The first A and AAAA queries are lost.
    v4.zone().to_drop = 2;
    for name in ["lossy", "both", "hosts", "unicast", "six", "link", HOST_NAME] {
        assert_eq!(
            get(&format!("{name}.local"), ports.client, "50s").success(),
            "key\nfound\n",
            "{name}"
        );
    }
    get("absent.local", ports.client, "3s").failure(1, "mDNS");
}
