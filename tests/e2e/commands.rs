//! Our own commands where etcdctl has nothing to compare with, or does otherwise.

use std::time::Duration;

use bramble::pb::etcdserverpb::LeaseRevokeRequest;

use crate::support::requests::{prefix, put};
use crate::support::server::{Ports, free_port};
use crate::support::wait::{DEADLINE, until};
use crate::support::{Etcdctl, Security, Server, Version, http, under_test};

fn run(server: &Server, args: &[&str]) -> String {
    Etcdctl::new(Version::Own, server).stdout(args)
}

#[test]
fn a_mirror_has_what_is_there_and_what_comes() {
    let (here, there) = (Server::start(), Server::start());
    let client = here.client();
    for n in 0..300 {
        client.call(&put(format!("from/{n}"), n.to_string()));
    }
    let copied = run(&here, &["make-mirror", &there.url(), "--prefix=from/", "--dest-prefix=to/", "--once"]);
    assert_eq!(copied, "300\n");
    let all = there.client().call(&prefix("to/"));
    assert_eq!((all.count, &*all.kvs[0].key, &*all.kvs[0].value), (300, &b"to/0"[..], &b"0"[..]));

    let revision = there.client().call(&prefix("to/")).header.unwrap().revision;
    let mut going_on =
        Etcdctl::new(Version::Own, &here).spawn(&["make-mirror", &there.url(), "--prefix=from/", "--no-dest-prefix"], "");
    let mut watch = Etcdctl::new(Version::Own, &there).spawn(&["watch", "new", &format!("--rev={}", revision + 1)], "");
    client.call(&put("from/new", "1"));
    client.call(&put("from/new", "2"));
    assert!(watch.wait_for(Duration::from_secs(60), |text| text.ends_with("new\n2\n")), "{:?}", going_on.so_far());
    assert!(!going_on.wait_for(Duration::ZERO, |_| false));
}

#[test]
fn a_watch_outlives_its_server() {
    let mut server = Server::start();
    let mut watch = Etcdctl::new(Version::Own, &server).spawn(&["watch", "a"], "");
    // Whether it watches yet shows only by an event.
    let client = server.client();
    let mut count = 0;
    while !watch.wait_for(Duration::from_millis(50), |text| !text.is_empty()) {
        client.call(&put("a", count.to_string()));
        count += 1;
        assert!(count < 1000, "{:?}", watch.so_far());
    }
    server.kill();
    server.restart();
    server.client().call(&put("a", "after"));
    assert!(watch.wait_for(Duration::from_secs(60), |text| text.ends_with("after\n")), "{:?}", watch.so_far());
    let text = watch.so_far().text();
    let values: Vec<&str> = text.lines().skip(2).step_by(3).collect();
    let mut sorted = values.clone();
    sorted.dedup();
    assert_eq!(values, sorted, "no event comes twice");
}

#[test]
fn we_and_etcdctl_wait_for_each_others_locks() {
    let server = Server::start();
    let client = server.client();
    let [ours, theirs] = [Version::Own, Version::V37].map(|version| Etcdctl::new(version, &server));
    for (holder, waiter) in [(&ours, &theirs), (&theirs, &ours)] {
        let mut held = holder.spawn(&["lock", "l"], "");
        assert!(held.wait_for(DEADLINE, |text| text.starts_with("l/")), "{:?}", held.so_far());
        let waiting = waiter.spawn(&["lock", "l", "echo", "now"], "");
        until("the other to stand behind", || (client.call(&prefix("l/")).count == 2).then_some(()));
        assert_eq!(waiting.so_far().text(), "");
        assert_eq!(held.terminate().code, Some(0));
        assert_eq!(waiting.finish().text(), "now\n");
    }
    assert_eq!(client.call(&prefix("l/")).count, 0);
}

#[test]
fn a_lock_ends_with_its_lease() {
    let server = Server::start();
    let mut held = Etcdctl::new(Version::Own, &server).spawn(&["lock", "l"], "");
    assert!(held.wait_for(DEADLINE, |text| text.starts_with("l/")), "{:?}", held.so_far());
    let client = server.client();
    client.call(&LeaseRevokeRequest { id: client.call(&prefix("l/")).kvs[0].lease });
    let output = held.finish();
    assert_eq!((output.code, &*output.stderr), (Some(1), "Error: session expired\n"));
}

#[test]
fn who_cannot_be_reached_is_named() {
    let url = format!("http://127.0.0.1:{}", free_port());
    let output = std::process::Command::new(under_test())
        .args(["--endpoints", &url, "--command-timeout=300ms", "get", "a"])
        .output()
        .unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(
        stderr.starts_with(&format!("cannot reach {url}: ")) && stderr.ends_with("Error: context deadline exceeded\n"),
        "{stderr}"
    );
}

#[test]
fn a_status_is_there_for_terminals_and_for_browsers() {
    let ports = Ports::free();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{}", ports.metrics);
    let server = Server::builder().security(Security::Mutual).ports(ports).flag(&metrics).start();
    server.client().call(&put("a", "1"));
    let text = run(&server, &["status"]);
    assert!(text.contains("\nhealth    good\n") && text.contains("store     1 keys at revision 2\n"), "{text}");
    assert!(text.ends_with("a minute  other keys\n"), "also what no checkpoint has yet: {text}");
    let json: serde_json::Value = serde_json::from_str(&run(&server, &["status", "-w", "json"])).unwrap();
    assert_eq!((&json["keys"], &json["members"][0]["isLeader"]), (&1.into(), &true.into()));
    let page = http::get_plain(ports.metrics, "/status");
    assert_eq!(page.status, 200);
    assert!(page.body.starts_with("member "), "whoever does not ask for HTML gets text: {}", page.body);
}
