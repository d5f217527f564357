//! `--discovery-srv`, for members and for commands.

use super::name_server::NameServer;
use super::network::{ADDRESS, Network};
use super::{assert_replicates, start};
use crate::e2e::discovery::assert_rejected;
use crate::support::command::run;
use crate::support::requests::put;
use crate::support::server::{Ports, Security};
use crate::support::{Server, oracle, under_test};

fn prepare(name: &str) -> Server {
    let ports = Ports::free();
    Server::builder()
        .ports(ports)
        .flag(format!("--name={name}"))
        .flag(format!("--listen-peer-urls=http://0.0.0.0:{}", ports.peer))
        .flag(format!("--initial-advertise-peer-urls=http://{ADDRESS}:{}", ports.peer))
        .flag("--initial-cluster=")
        .flag("--discovery-srv=lan.")
        .flag("--discovery-srv-name=blue")
        .prepare()
}

#[test]
fn system_cluster_forms_from_srv_records_and_restarts_without_them() {
    let Some(_network) = Network::enter() else { return };
    let mut members = [prepare("0"), prepare("1")];
    assert_rejected(&mut members[0], "is unreachable");
    let dns = NameServer::unicast();
    assert_rejected(&mut members[0], "DNS has no SRV records for _etcd-server-ssl-blue._tcp.lan");
    dns.set(&["pi1.lan", "pi2.lan"], ADDRESS);
    dns.set_service("_etcd-server-ssl-blue._tcp.lan", &[("pi1.other", 1)]);
    assert_rejected(&mut members[0], "set --peer-trusted-ca-file");
    dns.set_service("_etcd-server-ssl-blue._tcp.lan", &[]);
    let name = "_etcd-server-blue._tcp.lan";
    let ports = members.each_ref().map(|member| member.ports().peer);
    dns.set_service(name, &[("pi1.lan", ports[0]), ("pi2.lan", ports[0])]);
    assert_rejected(&mut members[0], "keep one record");
    assert_rejected(&mut members[1], "cannot find local etcd member");

    // Over UDP, each member would see only the first record.
    dns.set_service(name, &[("pi1.lan", ports[0]), ("pi2.lan", ports[1])]);
    dns.truncate_udp();
    start(&mut members, 1);
    assert_replicates(&members, "discovered");
    dns.set_service(name, &[]);
    members[1].kill();
    start(&mut members[1..], 1);
    assert_replicates(&members, "restarted");
}

#[test]
fn system_commands_use_srv_records_as_etcdctl_does() {
    let Some(_network) = Network::enter() else { return };
    let dns = NameServer::unicast();
    dns.set(&["localhost", "pi1.lan"], "127.0.0.1");
    let plain = Server::start();
    let secure = Server::builder().security(Security::Tls).start();
    plain.client().call(&put("key", "plain"));
    secure.client().call(&put("key", "secure"));
    dns.set_service("_etcd-client-plain._tcp.lan", &[("localhost", plain.ports().client)]);
    // The certificate is for `localhost`.
    dns.set_service("_etcd-client-ssl._tcp.lan", &[("localhost", secure.ports().client)]);
    dns.set_service("_etcd-client-ssl._tcp.localhost", &[("pi1.lan", secure.ports().client)]);
    let ca = format!("--cacert={}", secure.certs().unwrap().ca().display());
    let fallback = format!("--endpoints={}", secure.url());
    let strict = "--insecure-discovery=false";
    for program in [oracle("etcdctl"), under_test()] {
        let get = |flags: &[&str]| {
            run(&program, &[&["get", "key", "--print-value-only"], flags].concat())
        };
        assert_eq!(
            get(&["-d", "lan.", "--discovery-srv-name=plain", &fallback]).success(),
            "plain\n"
        );
        assert_eq!(
            get(&["-d", "lan.", "--discovery-srv-name=plain", &fallback, &ca, strict]).text(),
            "secure\n"
        );
        // The certificate must name the target. The domain is neither necessary nor sufficient.
        assert_eq!(get(&["-d", "lan.", &ca, strict]).success(), "secure\n");
        get(&["-d", "localhost", &ca, strict, "--command-timeout=1s"]).failure(1, "certificate");
        get(&["-d", "absent.", &fallback]).failure(1, "dns lookup errors");
    }
    // etcdctl ignores the records here.
    let status = run(&under_test(), &["endpoint", "status", "-d", "lan.", &ca]).success();
    assert!(status.starts_with("https://localhost"), "{status}");
    run(&under_test(), &["get", "key", "-d", "lan.", strict]).failure(1, "set --cacert");
}
