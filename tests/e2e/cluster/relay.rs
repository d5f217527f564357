//! A member that makes no progress leaves service, hands over leadership, and relays the gRPC
//! clients of its own host.

use std::path::Path;
use std::time::Duration;

use bramble::pb::etcdserverpb::{
    DefragmentRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, StatusRequest,
};
use bramble::pb::v3electionpb::{LeaderRequest, LeaderResponse};

use super::OPERATIONS;
use super::load::{Load, Workload, under_load};
use super::repair::kill_and_ruin_wal;
use crate::e2e::health;
use crate::support::cluster::directory::responder_name;
use crate::support::cluster::members::{Address, Cluster, REQUEST_TIMEOUT, name, until_slowly};
use crate::support::cluster::net::{Id, LinkConditions};
use crate::support::corruption::db_path;
use crate::support::grpc::Stream;
use crate::support::http::{get, get_plain};
use crate::support::load::filler;
use crate::support::measure::slow_volume::{SlowVolume, Stall};
use crate::support::process::evict_mapped;
use crate::support::random::Random;
use crate::support::requests::{OBSERVE, Unary, Watch, key, put, watch};
use crate::support::server::{Builder, Target, free_port};
use crate::support::volume::Volume;
use crate::support::wait::DEADLINE;
use crate::support::{Client, Code, Etcdctl, Security, Server, Version, under_test};

/// The member that relays.
const LOCAL: Id = 0;
const LEADER: Id = 1;
/// In a cluster of three, the only member that [`LOCAL`] reaches once it is cut off from the
/// leader.
const TARGET: Id = 2;

/// On five members, [`LOCAL`] gets two clients, a watcher and the recorder.
const WORKLOAD: Workload = Workload { clients: 6, watchers: 5 };

/// Starts members that can relay, with [`LEADER`] as their leader.
fn start(size: usize, configure: impl Fn(Id, Builder) -> Builder) -> Cluster {
    let addresses: Vec<Address> = (0..size).map(|_| Address::free()).collect();
    // The flag turns off fast failover, so that a busy machine does not change the leader.
    let cluster = Cluster::of_boards(&addresses, |member, builder| {
        configure(member, builder.flag("--election-timeout=5000"))
    });
    cluster.move_leader(LEADER);
    cluster
}

/// Keeps entries from [`LOCAL`], which still reaches the other followers.
fn cut_off_from(cluster: &Cluster, leader: Id) {
    cluster.set_link(LOCAL, leader, LinkConditions::CUT);
    cluster.set_link(leader, LOCAL, LinkConditions::CUT);
}

/// Writes the value `new`, which [`LOCAL`] does not receive.
fn leave_behind(cluster: &Cluster) {
    cut_off_from(cluster, LEADER);
    cluster.call_with_retry(LEADER, &put("k", "new"));
    cluster.call_with_retry(TARGET, &key("k"));
}

fn connect(target: &Target) -> Option<Client> {
    Client::connect_with_timeout(target, None, REQUEST_TIMEOUT).ok()
}

/// The name of the member that responds on a new connection, if any does.
fn responder(target: &Target) -> Option<String> {
    responder_name(&connect(target)?)
}

/// Waits until one of `members` responds at the local endpoint.
#[track_caller]
fn wait_for_responder(cluster: &Cluster, members: &[Id]) {
    let names: Vec<String> = members.iter().copied().map(name).collect();
    let target = cluster.server(LOCAL).local_target();
    until_slowly(&format!("one of {names:?} to respond"), || {
        responder(&target).filter(|name| names.contains(name))
    });
}

#[track_caller]
fn assert_not_relayed(target: &Target) {
    let responder = responder(target);
    assert!(
        responder.as_ref().is_none_or(|responder| *responder == name(LOCAL)),
        "{responder:?} responds at {}",
        target.addr
    );
}

fn names_the_target(status: &str) -> bool {
    status
        .split_once("relays")
        .is_some_and(|(_, rest)| rest.contains(&format!(" to {}", name(TARGET))))
}

/// Runs etcdctl at the local endpoint until it succeeds, because a relay ends when a busy machine
/// delays its target.
#[track_caller]
fn etcdctl(cluster: &Cluster, version: Version, args: &[&str]) -> String {
    until_slowly(&format!("etcdctl {args:?}"), || {
        let output = Etcdctl::new(version, cluster.server(LOCAL)).run(args);
        print!("{}", output.stderr);
        (output.code == Some(0)).then(|| output.text())
    })
}

/// Asserts that etcdctl's commands at the local endpoint reach [`TARGET`].
fn assert_etcdctl_is_relayed(cluster: &Cluster) {
    let fields = etcdctl(cluster, Version::V37, &["get", "k", "-w", "fields"]);
    assert!(
        fields.contains(&format!("\"MemberID\" : {}", cluster.id(TARGET)))
            && fields.contains("\"new\""),
        "{fields}"
    );
    let dir = tempfile::tempdir().unwrap();
    let snapshot = dir.path().join("snapshot.db");
    etcdctl(cluster, Version::V37, &["snapshot", "save", snapshot.to_str().unwrap()]);
    assert!(snapshot.is_file());
    etcdctl(cluster, Version::V37, &["defrag"]);
}

#[test]
fn member_relays_while_it_is_out_of_service() {
    let metrics = free_port();
    let mut cluster = start(3, |member, builder| match member {
        LOCAL => builder.flag(format!("--listen-metrics-urls=http://127.0.0.1:{metrics}")),
        _ => builder,
    });
    leave_behind(&cluster);
    wait_for_responder(&cluster, &[TARGET]);
    assert_etcdctl_is_relayed(&cluster);

    let server = cluster.server(LOCAL);
    for (path, status) in [("/livez", 200), ("/readyz", 503)] {
        assert_eq!(
            [get(server, path).status, get_plain(metrics, path).status],
            [status; 2],
            "{path}"
        );
    }
    until_slowly("the status to name the target", || {
        names_the_target(&get(server, "/status").body).then_some(())
    });
    let own = etcdctl(&cluster, Version::Own, &["endpoint", "status"]);
    assert!(own.contains(&format!("{:x}", cluster.id(LOCAL))), "{own}");

    let relayed = until_slowly("a relayed connection", || connect(&server.local_target()))
        .with_timeout(DEADLINE);
    let mut watcher = Watch::open(&relayed);
    watcher.create(watch("other"));
    let mut observer: Stream<LeaderRequest, LeaderResponse> = relayed.open(OBSERVE, &[]);
    observer.try_send_last(&LeaderRequest { name: "election".into() }).unwrap();
    let mut unfinished: Stream<RangeRequest, RangeResponse> = relayed.open(RangeRequest::PATH, &[]);
    cluster.heal();
    wait_for_responder(&cluster, &[LOCAL]);
    // The target drains the connection, which ends the open-ended streams, but no other request.
    assert_eq!([watcher.stream.end().code, observer.end().code], [Code::Unavailable; 2]);
    until_slowly("the connection to take no new request", || {
        relayed.try_call(&StatusRequest {}).err()
    });
    unfinished.try_send_last(&key("k")).unwrap();
    assert_eq!(unfinished.recv().header.unwrap().member_id, cluster.id(TARGET));
}

#[test]
fn burst_on_a_slow_link_fails_no_write() {
    let cluster = start(3, |_, builder| builder);
    let client = cluster.server(LOCAL).client();
    client.call(&put("k", ""));
    cluster.limit_bandwidth(LOCAL, 10);
    let burst: Vec<_> =
        (0..10).map(|number| put(format!("large{number}"), filler(600_000))).collect();
    for result in client.call_all(&burst, burst.len()) {
        result.unwrap();
    }
    // A departure would have drained this connection.
    assert_eq!(responder_name(&client), Some(name(LOCAL)));
}

#[test]
fn system_member_on_a_read_only_card_waits_and_relays() {
    let Some(card) = Volume::mount(128 << 20) else { return };
    let mut cluster = start(3, |member, builder| {
        if member == LOCAL { builder.data_dir(card.path().join("data")) } else { builder }
    });
    cluster.terminate(LOCAL);
    card.set_read_only(true);
    cluster.spawn(LOCAL);
    wait_for_responder(&cluster, &[LEADER, TARGET]);
    cluster.server(LOCAL).wait_for_phase("cannot use its disk");
    card.set_read_only(false);
    wait_for_responder(&cluster, &[LOCAL]);
}

/// The repair log still fits, but no segment does.
#[test]
fn system_member_without_space_for_a_new_wal_waits_and_relays() {
    let Some(card) = Volume::mount(128 << 20) else { return };
    let data_dir = card.path().join("data");
    let mut cluster =
        start(
            3,
            |member, builder| {
                if member == LOCAL { builder.data_dir(data_dir.clone()) } else { builder }
            },
        );
    cluster.terminate(LOCAL);
    std::fs::remove_dir_all(data_dir.join("member/wal")).unwrap();
    let reserved = card.path().join("reserved");
    std::fs::write(&reserved, filler(100 << 10)).unwrap();
    let filling = card.fill();
    std::fs::remove_file(reserved).unwrap();
    cluster.spawn(LOCAL);
    cluster.server(LOCAL).wait_for_phase("cannot write the WAL");
    wait_for_responder(&cluster, &[LEADER, TARGET]);
    std::fs::remove_file(filling).unwrap();
    wait_for_responder(&cluster, &[LOCAL]);
}

#[test]
fn starting_member_relays_only_local_grpc_clients_with_tls() {
    let mut cluster = start(3, |_, builder| builder);
    cluster.call_with_retry(LOCAL, &put("k", "old"));
    cluster.terminate(LOCAL);
    leave_behind(&cluster);
    let server = cluster.server(LOCAL);
    let plain = Target { addr: ([127, 0, 0, 1], free_port()).into(), tls: None };
    let listeners = format!(
        "--listen-client-urls={},{},http://{}",
        server.url(),
        server.advertised_url(),
        plain.addr
    );
    cluster.add_flag(LOCAL, &listeners);
    cluster.spawn(LOCAL);

    let server = cluster.server(LOCAL);
    let read = |target: &Target| {
        connect(target)?.try_call(&RangeRequest { serializable: true, ..key("k") }).ok()
    };
    assert_eq!(
        until_slowly("the first response", || read(&server.local_target())).kvs[0].value,
        "new"
    );
    // A response would be either stale or relayed.
    assert_eq!(read(&server.target()), None);
    assert_eq!(read(&plain), None);
    assert_not_relayed(&Target { tls: server.tls(&["h2", "http/1.1"]), ..server.local_target() });

    let certs = server.certs().unwrap();
    certs.issue("server-only", "root", None, &[rcgen::ExtendedKeyUsagePurpose::ServerAuth]);
    for certificate in [None, Some("server-only")] {
        let tls = certs.client_config_as(rustls::ALL_VERSIONS, certificate, &["h2"]);
        assert_eq!(
            responder(&Target { tls: Some(tls), ..server.local_target() }),
            None,
            "with {certificate:?}"
        );
    }
    cluster.heal();
    wait_for_responder(&cluster, &[LOCAL]);
}

#[test]
fn member_relays_while_it_waits_for_its_repair() {
    let mut cluster = start(3, |_, builder| builder);
    kill_and_ruin_wal(&mut cluster, LOCAL);
    leave_behind(&cluster);
    cluster.spawn(LOCAL);
    wait_for_responder(&cluster, &[TARGET]);
    assert_etcdctl_is_relayed(&cluster);
    let phase = cluster.server(LOCAL).wait_for_phase("relays");
    assert!(names_the_target(&phase), "{phase}");
    cluster.heal();
    wait_for_responder(&cluster, &[LOCAL]);
}

#[test]
fn member_does_not_relay_to_one_that_demands_less_of_clients() {
    let cluster = start(
        3,
        |member, builder| if member == LOCAL { builder } else { builder.security(Security::Tls) },
    );
    leave_behind(&cluster);
    let server = cluster.server(LOCAL);
    until_slowly("the member to turn clients away", || {
        assert_not_relayed(&server.local_target());
        health::status(server)["findings"].to_string().contains("out-of-service").then_some(())
    });
    assert_not_relayed(&server.local_target());
    assert_eq!(
        responder(&Target { tls: cluster.server(TARGET).tls(&["h2"]), ..server.local_target() }),
        None
    );
    let status = get(server, "/status").body;
    assert!(!names_the_target(&status), "{status}");
}

/// Stalls a server's card, and starts reads of an evicted value on more connections than the server
/// has threads for them.
fn hang_reads(
    server: &Server,
    card: &SlowVolume,
) -> (Stall, Vec<Client>, Vec<Stream<RangeRequest, RangeResponse>>) {
    server.client().call(&put("old", filler(20_000)));
    server.client().call(&DefragmentRequest {});
    let clients: Vec<_> = (0..8).map(|_| server.client()).collect();
    let mut reads: Vec<_> =
        clients.iter().map(|client| client.open(RangeRequest::PATH, &[])).collect();
    let stall = card.stall();
    evict_mapped(server, &db_path(server.data_dir()));
    for read in &mut reads {
        read.try_send_last(&RangeRequest { serializable: true, ..key("old") }).unwrap();
    }
    until_slowly("a read to reach the card", || card.volume.has_pending_read().then_some(()));
    (stall, clients, reads)
}

#[test]
fn system_serial_hung_reads_block_no_other_connection() {
    let Some(card) = SlowVolume::mount() else { return };
    let server = Server::builder().data_dir(card.volume.path().join("data")).start();
    let others = [(); 4].map(|()| server.client());
    let (stall, _clients, reads) = hang_reads(&server, &card);
    for other in others.iter().chain([&server.client()]) {
        assert_eq!(responder_name(other), Some(name(LOCAL)));
    }
    assert_eq!(get(&server, "/livez").status, 200);
    drop(stall);
    for mut read in reads {
        assert_eq!(read.recv().count, 1);
    }
}

#[test]
fn system_serial_member_with_a_hung_read_relays() {
    let Some(card) = SlowVolume::mount() else { return };
    let cluster = start(3, |member, builder| {
        if member == LOCAL { builder.data_dir(card.volume.path().join("data")) } else { builder }
    });
    let server = cluster.server(LOCAL);
    let (stall, clients, reads) = hang_reads(server, &card);
    wait_for_responder(&cluster, &[LEADER, TARGET]);
    assert_eq!([get(server, "/livez").status, get(server, "/readyz").status], [200, 503]);
    // Even a connection whose read hangs sends its new requests away.
    for client in clients {
        until_slowly("a GOAWAY", || responder_name(&client).is_none().then_some(()));
    }
    drop(stall);
    for mut read in reads {
        assert_eq!(read.recv().count, 1);
    }
    wait_for_responder(&cluster, &[LOCAL]);
}

#[test]
fn system_serial_writes_at_a_stalled_leader_do_not_block_their_connection() {
    let Some(card) = SlowVolume::mount() else { return };
    let cluster = start(3, |member, builder| {
        if member == LEADER { builder.data_dir(card.volume.path().join("data")) } else { builder }
    });
    let writer = cluster.server(LEADER).client();
    let (_stall, _clients, _reads) = hang_reads(cluster.server(LEADER), &card);
    let mut writes = Vec::new();
    until_slowly("a GOAWAY", || {
        let Ok(mut write) = writer.try_open::<PutRequest, PutResponse>(PutRequest::PATH, &[])
        else {
            return Some(());
        };
        _ = write.try_send_last(&PutRequest { prev_kv: true, ..put("old", "new") });
        writes.push(write);
        None
    });
    write_until_handover(&cluster, b"");
}

#[test]
fn system_serial_short_pause_fails_no_request() {
    let Some(card) = SlowVolume::mount() else { return };
    let cluster = start(3, |member, builder| {
        if member == LOCAL { builder.data_dir(card.volume.path().join("data")) } else { builder }
    });
    let (stall, clients, reads) = hang_reads(cluster.server(LOCAL), &card);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            assert!(
                clients[0]
                    .call(&PutRequest { prev_kv: true, ..put("old", "new") })
                    .prev_kv
                    .is_some()
            )
        });
        scope.spawn(|| clients[1].call(&DefragmentRequest {}));
        std::thread::sleep(Duration::from_millis(2500));
        drop(stall);
    });
    for mut read in reads {
        assert_eq!(read.recv().count, 1);
    }
}

/// Writes through a follower until another member than [`LEADER`] leads and accepts the write.
#[track_caller]
fn write_until_handover(cluster: &Cluster, value: &[u8]) {
    until_slowly("a write under a new leader", || {
        let leader = cluster.status(TARGET)?.leader;
        cluster.try_call(TARGET, &put("k", value)).ok()?;
        (leader != 0 && leader != cluster.id(LEADER)).then_some(())
    });
}

#[test]
fn system_serial_leader_with_a_stalled_checkpoint_hands_over() {
    let Some(card) = SlowVolume::mount() else { return };
    let wal = tempfile::tempdir().unwrap();
    let cluster = start(3, |member, builder| match member {
        LEADER => builder
            .data_dir(card.volume.path().join("data"))
            .flag(format!("--wal-dir={}", wal.path().join("wal").display()))
            .flag("--memory-limit=128MiB"),
        _ => builder,
    });
    let _stall = card.stall();
    write_until_handover(&cluster, &filler(500_000));
}

#[test]
fn leader_that_cannot_be_dialled_hands_over() {
    let cluster = start(3, |_, builder| builder);
    for follower in [LOCAL, TARGET] {
        cluster.set_link(
            follower,
            LEADER,
            LinkConditions { rejects_dials: true, ..LinkConditions::HEALTHY },
        );
    }
    cluster.reset_connections();
    write_until_handover(&cluster, b"");
}

#[test]
fn clean_stop_of_a_new_leader_costs_one_election() {
    let mut cluster = Cluster::at(
        &[(); 5].map(|()| Address::direct()),
        under_test(),
        &["--election-timeout=5000"],
    );
    for _ in 0..2 {
        let leader = cluster.leader();
        let term = cluster.call_with_retry(leader, &StatusRequest {}).raft_term;
        cluster.terminate(leader);
        for member in cluster.running() {
            cluster.call_with_retry(member, &put("k", ""));
            assert_eq!(
                cluster.call_with_retry(member, &StatusRequest {}).raft_term,
                term + 1,
                "at {}",
                name(member)
            );
        }
    }
}

/// Makes [`LOCAL`] relay the load's clients, applies `fault` to their target, and waits until they
/// are relayed to another one.
fn lose_target(cluster: &mut Cluster, load: &Load, fault: fn(&mut Cluster, Id)) {
    let directory = cluster.directory.clone();
    let earlier = directory.relays().len();
    let target = || {
        directory.relays()[earlier..]
            .iter()
            .rfind(|route| route.endpoint == LOCAL)
            .map(|route| route.responder)
    };
    cut_off_from(cluster, cluster.leader());
    until_slowly("a client to be relayed", target);
    load.wait_for(OPERATIONS);
    let lost = target().unwrap();
    fault(cluster, lost);
    until_slowly("a client to be relayed to another member", || {
        target().filter(|target| *target != lost)
    });
    load.wait_for(OPERATIONS);
}

fn check_lost_target(mut cluster: Cluster, name: &str) {
    let record = under_load(&mut cluster, WORKLOAD, Random::from_seed(1), |cluster, load, _| {
        lose_target(cluster, load, Cluster::kill)
    });
    record.check(name);
}

#[test]
fn linearizable_when_a_relay_target_dies() {
    check_lost_target(start(5, |_, builder| builder), "cluster-relay");
}

/// Checks the history of clients that a member of `release` relays to upgraded members, and then
/// the reverse.
pub fn check_relays_with(release: &Path) {
    for (local, others) in [(release.to_owned(), under_test()), (under_test(), release.to_owned())]
    {
        let cluster = start(5, |member, builder| {
            builder.binary(if member == LOCAL { local.clone() } else { others.clone() })
        });
        check_lost_target(cluster, "cluster-relay-mixed");
    }
}
