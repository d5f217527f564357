//! The data directories of a stopped cluster of three, whose members all upgrade at once.
//!
//! `m1` has lost its power. `m2` has stopped cleanly. `m3` has once installed a Raft snapshot, and
//! has stopped before the last writes. A learner has been added and removed.

use std::fs;
use std::path::Path;

use super::data_directories::under_another_boot_id;
use super::{add_user, assert_user_is_confined, describe, describe_auth};
use crate::support::cluster::members::{Address, Cluster, name, until_slowly};
use crate::support::cluster::net::Id;
use crate::support::dataset::populate;
use crate::support::requests::{enable_auth, key, put};
use crate::support::server::Ports;
use crate::support::{Client, Server, fixtures};

const MEMBERS: [Id; 3] = [0, 1, 2];
/// The member whose log is behind.
const LAGGING: Id = 2;
/// This release has no auth. It is on in the fixtures of the others.
const RELEASE_0_1: &str = "31b32ef";

fn fixture(release: &str) -> String {
    format!("{release}-64bit-cluster")
}

fn administrator(server: &Server, release: &str) -> Client {
    if release == RELEASE_0_1 { server.client() } else { server.client().login("root", "root") }
}

fn contents(server: &Server, release: &str) -> String {
    let client = administrator(server, release);
    let auth = if release == RELEASE_0_1 { String::new() } else { describe_auth(&client) };
    describe(&client) + &auth
}

/// The stored peer URLs have the ports 1 to 3, which no test listens on. The members take free
/// ports instead, and find each other as those of boards with new addresses do.
fn prepare(dir: &Path) -> [Server; 3] {
    let ports = MEMBERS.map(|_| Ports::free());
    let peers = MEMBERS.map(|id| format!("{}=http://127.0.0.1:{}", name(id), ports[id].peer));
    MEMBERS.map(|member| {
        Server::builder()
            .ports(ports[member])
            .data_dir(dir.join(name(member)))
            .flag(format!("--name={}", name(member)))
            .flag(format!("--initial-cluster={}", peers.join(",")))
            .flag("--dial-initial-cluster")
            .prepare()
    })
}

fn start_all(servers: &mut [Server]) {
    for server in &mut *servers {
        server.spawn();
    }
    for server in servers {
        server.wait_ready();
    }
}

fn assert_opens_intact(release: &str) {
    let fixture = fixture(release);
    let dir = tempfile::tempdir().unwrap();
    fixtures::unpack(&fixture, dir.path());
    let mut servers = prepare(dir.path());
    start_all(&mut servers);
    for server in &servers {
        assert_eq!(contents(server, release), fixtures::expected(&fixture));
    }
    for member in MEMBERS {
        administrator(&servers[member], release).call(&put(name(member), "new"));
    }
    let written = contents(&servers[0], release);
    for server in &mut servers {
        server.terminate();
    }
    start_all(&mut servers);
    for member in MEMBERS {
        assert_eq!(contents(&servers[member], release), written, "{}", name(member));
        let client = administrator(&servers[member], release);
        assert_eq!(client.call(&key(name(member))).kvs[0].value, "new");
    }
    if release != RELEASE_0_1 {
        assert_user_is_confined(&servers[LAGGING].client(), "late");
    }
}

#[test]
fn cluster_of_0_1_opens_intact() {
    assert_opens_intact(RELEASE_0_1);
}

#[test]
fn cluster_of_0_2_opens_intact() {
    assert_opens_intact("f171c9a");
}

#[test]
fn cluster_of_0_3_opens_intact() {
    assert_opens_intact("3f2e32f");
}

#[test]
fn cluster_of_0_4_opens_intact() {
    assert_opens_intact("b71f30b1");
}

#[test]
fn cluster_of_0_5_opens_intact() {
    assert_opens_intact("9bfe48e7");
}

#[test]
fn cluster_of_0_6_opens_intact() {
    assert_opens_intact("5cf61663");
}

#[test]
fn cluster_of_0_7_opens_intact() {
    assert_opens_intact("4e14aded");
}

#[test]
fn cluster_of_0_8_opens_intact() {
    assert_opens_intact("ee43edfb");
}

#[test]
fn cluster_of_0_9_opens_intact() {
    assert_opens_intact("26275405");
}

#[test]
fn cluster_of_0_10_opens_intact() {
    assert_opens_intact("fc0397bc");
}

fn add_and_remove_learner(cluster: &mut Cluster) {
    let learner = cluster.prepare(Address { proxy_port: 4, ..Address::free() });
    cluster.join(learner, true);
    cluster.remove(learner);
    cluster.kill(learner);
}

/// Writes the data set while the lagging member is down. The leader retains only one entry.
fn populate_through_raft_snapshot(cluster: &mut Cluster) {
    cluster.terminate(LAGGING);
    populate(&cluster.server(0).client());
    until_slowly("a Raft snapshot", || {
        cluster.spawn(LAGGING);
        cluster.wait_converged();
        if cluster.server(LAGGING).log().contains("installing snapshot") {
            return Some(());
        }
        // The leader had not discarded the entries yet.
        cluster.terminate(LAGGING);
        for _ in 0..100 {
            cluster.call_with_retry(0, &put("filler", ""));
        }
        None
    });
}

#[test]
#[ignore = "writes a fixture: see tests/compat/fixtures/README.md"]
fn write_fixture() {
    let release = fixtures::release_to_write();
    let dir = tempfile::tempdir().unwrap();
    let addresses = [1, 2, 3].map(|proxy_port| Address { proxy_port, ..Address::free() });
    let flags = ["--snapshot-catchup-entries=1", "--bcrypt-cost=4"];
    let mut cluster = Cluster::at(&addresses, under_another_boot_id(dir.path()), &flags);
    cluster.move_leader(0);
    add_and_remove_learner(&mut cluster);
    populate_through_raft_snapshot(&mut cluster);
    enable_auth(&cluster.server(0).client());
    cluster.terminate(LAGGING);
    let client = administrator(cluster.server(0), &release);
    client.call(&put("late", "1"));
    add_user(&client, "late");
    fixtures::set_expected(&fixture(&release), &contents(cluster.server(0), &release));
    cluster.terminate(1);
    cluster.kill(0);

    let all = dir.path().join("all");
    fs::create_dir(&all).unwrap();
    for member in MEMBERS {
        fs::rename(cluster.server(member).data_dir(), all.join(name(member))).unwrap();
    }
    fixtures::pack_entry(&fixture(&release), &all, ".");
}
