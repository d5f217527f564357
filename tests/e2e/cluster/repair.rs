//! A corrupt member repairs itself from its peers when it is started, and refuses to where that
//! would be wrong.

use std::fs;

use bramble::pb::etcdserverpb::{
    AlarmRequest, DefragmentRequest, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
};
use bramble_core::backend::{Backend, Options, Table};
use bramble_core::mvcc::{Revision, RowFields, encode_row};

use super::load::under_load;
use super::{OPERATIONS, WORKLOAD};
use crate::support::cluster::members::{Address, Cluster, until_slowly};
use crate::support::cluster::net::Id;
use crate::support::corruption::{corrupt_text, db_path, ruin, ruin_wal, segments, store_files};
use crate::support::http::get;
use crate::support::interrupt::Interrupter;
use crate::support::random::Random;
use crate::support::requests::{enable_auth, key, put};
use crate::support::{Server, under_test};

pub const VALUE: &str = "a value that only one row has";

/// Three members that have [`VALUE`] at revision 2.
pub fn cluster_with_value(flags: &[&str]) -> Cluster {
    let cluster = Cluster::of(under_test(), 3, flags);
    cluster.call_with_retry(cluster.leader(), &put("k", VALUE));
    cluster.wait_converged();
    cluster
}

/// Gives the row of [`VALUE`] on a stopped member another value, with a valid checksum.
pub fn falsify_value(cluster: &Cluster, member: Id) {
    let backend = Backend::open(
        &db_path(cluster.server(member).data_dir()),
        Options { map_bytes: 1 << 20, no_fsync: false },
    )
    .unwrap();
    let row = RowFields {
        key: b"k",
        create_revision: 2,
        mod_revision: 2,
        version: 1,
        value: b"wrong",
        lease: 0,
    };
    backend
        .write(|writer| writer.put(Table::Row, &Revision::first_of(2).to_key(), &encode_row(&row)))
        .unwrap();
}

/// Kills a member and overwrites its WAL.
pub fn kill_and_ruin_wal(cluster: &mut Cluster, member: Id) {
    cluster.kill(member);
    ruin_wal(&cluster.server(member).data_dir().join("member/wal"));
}

/// The repair log as it is on the disk.
fn read_repair_log(server: &Server) -> serde_json::Value {
    let path = server.data_dir().join("member/repair.json");
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

/// Starts a corrupt member, and asserts that it serves again under a new id.
#[track_caller]
pub fn assert_is_replaced(cluster: &mut Cluster, member: Id) {
    let old_id = cluster.id(member);
    cluster.spawn(member);
    cluster.wait_ready();
    cluster.learn_ids();
    assert_ne!(cluster.id(member), old_id);
    assert_eq!(cluster.current_members().len(), cluster.size());
}

/// Starts these members, and asserts that all running members serve under their former ids.
#[track_caller]
pub fn assert_keeps_ids(cluster: &mut Cluster, members: &[Id]) {
    let ids = |cluster: &Cluster| {
        cluster.current_members().into_iter().map(|member| cluster.id(member)).collect::<Vec<_>>()
    };
    let before = ids(cluster);
    members.iter().for_each(|member| cluster.spawn(*member));
    cluster.wait_ready();
    cluster.learn_ids();
    assert_eq!(ids(cluster), before);
}

/// Starts a corrupt member, and asserts that it exits with `message` and leaves its files and the
/// cluster as they were.
#[track_caller]
pub fn assert_is_refused(cluster: &mut Cluster, member: Id, message: &str) {
    let members = |cluster: &Cluster| {
        cluster.call_with_retry(cluster.running()[0], &MemberListRequest::default()).members
    };
    let before = (store_files(cluster.server(member).data_dir()), members(cluster));
    cluster.spawn(member);
    cluster.wait_exited(member);
    let log = cluster.server(member).log();
    assert!(log.lines().last().unwrap().contains(message), "{log}");
    assert!(before == (store_files(cluster.server(member).data_dir()), members(cluster)));
}

#[test]
fn ruined_database_and_ruined_wal_are_repaired_under_load() {
    let mut cluster = Cluster::of(under_test(), 3, &["--snapshot-catchup-entries=50"]);
    let record = under_load(&mut cluster, WORKLOAD, Random::from_seed(1), |cluster, load, _| {
        // The follower first gets a Raft snapshot, so that its WAL alone cannot rebuild the
        // database.
        let follower = cluster.follower();
        // The leader keeps the entries of a follower that it has heard from recently, so a fast
        // machine needs a longer outage.
        let mut operations = 3 * OPERATIONS;
        while !cluster.server(follower).log().contains("snapshot saved to disk") {
            cluster.kill(follower);
            load.wait_for(operations);
            load.settle(cluster);
            operations *= 2;
        }
        cluster.kill(follower);
        ruin(&db_path(cluster.server(follower).data_dir()));
        assert_keeps_ids(cluster, &[follower]);
        load.wait_for(OPERATIONS);
        load.settle(cluster);

        let leader = cluster.leader();
        kill_and_ruin_wal(cluster, leader);
        assert_is_replaced(cluster, leader);
        load.wait_for(OPERATIONS);
    });
    record.check("cluster-repair");
}

#[test]
fn repair_is_reported_keeps_the_files_and_is_limited() {
    let mut cluster = cluster_with_value(&[]);
    let data_dir = cluster.server(2).data_dir().to_owned();
    let has_folded = || {
        segments(&data_dir.join("member/wal"))
            .iter()
            .any(|path| path.extension().unwrap() == "fold")
    };
    while !has_folded() {
        cluster.call_with_retry(2, &put("filler", ""));
    }
    for count in 1..=3 {
        kill_and_ruin_wal(&mut cluster, 2);
        let damaged = store_files(&data_dir);
        assert_is_replaced(&mut cluster, 2);
        assert_eq!(cluster.call_with_retry(2, &key("k")).kvs[0].value, VALUE);
        assert!(
            store_files(&data_dir.join("member/damaged")).values().eq(damaged.values()),
            "generation {count}"
        );
        let metrics = get(cluster.server(2), "/metrics").body;
        assert!(metrics.contains(&format!("\nbramble_corruptions_total {count}\n")), "{metrics}");
        assert!(metrics.contains("\nbramble_corruption_unrepaired 0\n"), "{metrics}");
        // The end of a repair is saved in the background. If the member were killed before that,
        // the next corruption would count as the same incident.
        until_slowly("the repair to be saved", || {
            let record = read_repair_log(cluster.server(2));
            record["incidents"][count - 1]["repair"].is_string().then_some(())
        });
    }
    let status = get(cluster.server(2), "/status").body;
    assert!(
        status.contains("rebuilt the member from its peers). It happened 3 times within 30 days: replace the disk"),
        "{status}"
    );
    kill_and_ruin_wal(&mut cluster, 2);
    let before = store_files(cluster.server(2).data_dir());
    cluster.spawn(2);
    cluster
        .server(2)
        .wait_for_phase("its disk is failing. Install a new disk, and remove this member");
    assert!(before == store_files(cluster.server(2).data_dir()));
}

#[test]
fn nothing_changes_without_a_healthy_majority() {
    let mut cluster = cluster_with_value(&[]);
    cluster.kill(1);
    kill_and_ruin_wal(&mut cluster, 2);
    let before = store_files(cluster.server(2).data_dir());
    cluster.spawn(2);
    cluster.server(2).wait_for_phase(
        "It cannot be repaired without a healthy majority of the members. Start the other members",
    );
    cluster.kill(2);
    assert!(before == store_files(cluster.server(2).data_dir()));
    cluster.spawn(1);
    assert_is_replaced(&mut cluster, 2);
    cluster.wait_converged();
}

#[test]
fn repair_respects_the_operator() {
    let mut cluster = cluster_with_value(&[]);
    kill_and_ruin_wal(&mut cluster, 2);
    cluster.add_flag(2, "--on-corruption=stop");
    assert_is_refused(&mut cluster, 2, "Restore a backup");
    cluster.add_flag(2, "--on-corruption=repair");

    // With another member's flags, as on the wrong board, it must not remove that member.
    let urls = [1, 2].map(|member| cluster.peer_url(member).to_owned());
    let advertise = |cluster: &mut Cluster, url: &str| {
        cluster.add_flag(2, &format!("--initial-advertise-peer-urls={url}"));
    };
    advertise(&mut cluster, &urls[0]);
    assert_is_refused(&mut cluster, 2, "Correct the flag, or move the data to the right machine");
    advertise(&mut cluster, &urls[1]);

    cluster.remove(2);
    assert_is_refused(&mut cluster, 2, "this member is no longer in the cluster");
}

#[test]
fn repair_resumes_after_a_kill_at_each_step() {
    let mut cluster = cluster_with_value(&[]);
    kill_and_ruin_wal(&mut cluster, 2);
    let interrupter = Interrupter::new();
    let kill_count =
        |cluster: &Cluster| cluster.server(2).log().matches("killed after the rename").count();
    let mut new_ids = Vec::new();
    for (renamed, stage) in [
        ("*/repair.json", "requested"),
        ("*/damaged/*.wal", "requested"),
        ("*/damaged/*/db", "requested"),
        ("*/repair.json", "set_aside"),
        ("*.wal", "set_aside"),
        ("*/repair.json", "catching_up"),
    ] {
        cluster.set_binary(2, interrupter.script_until_rename(renamed));
        // The repair log also changes between stages, as when it records the incident. Each change
        // gets a kill.
        new_ids.push(until_slowly(stage, || {
            let kills = kill_count(&cluster);
            cluster.spawn(2);
            cluster.wait_exited(2);
            assert_eq!(
                kill_count(&cluster),
                kills + 1,
                "the member exited before the rename to {renamed}"
            );
            let record = read_repair_log(cluster.server(2));
            let replacement = &record["replacement"];
            replacement["new_id"].as_u64().filter(|_| replacement["stage"] == stage)
        }));
    }
    cluster.set_binary(2, under_test());
    assert_is_replaced(&mut cluster, 2);
    assert!(new_ids.iter().all(|id| *id == cluster.id(2)), "a kill restarted the repair");
    cluster.wait_converged();
}

#[test]
fn learner_is_rebuilt_as_a_learner() {
    let mut cluster = Cluster::start(1);
    let learner = cluster.prepare(Address::free());
    cluster.join(learner, true);
    cluster.server(learner).log_once_ready();
    kill_and_ruin_wal(&mut cluster, learner);
    cluster.spawn(learner);
    until_slowly("the repair", || {
        cluster.server(learner).log().contains("repaired corrupt data").then_some(())
    });
    let members = cluster.call_with_retry(0, &MemberListRequest { linearizable: true }).members;
    let rebuilt = members.iter().find(|member| member.name == "m2").unwrap();
    assert!(
        members.len() == 2 && rebuilt.is_learner && rebuilt.id != cluster.id(learner),
        "{members:?}"
    );
}

#[test]
fn member_that_disagrees_with_the_majority_is_repaired() {
    let mut cluster = cluster_with_value(&["--corrupt-check-time=1s"]);
    cluster.terminate(2);
    falsify_value(&cluster, 2);
    cluster.spawn(2);
    cluster.wait_exited(2);
    assert!(cluster.server(2).log().contains("found data inconsistency with peers"));
    assert_eq!(cluster.call_with_retry(0, &AlarmRequest::default()).alarms, []);
    cluster.call_with_retry(0, &put("meanwhile", "v"));
    assert_is_replaced(&mut cluster, 2);
    assert_eq!(cluster.call_with_retry(2, &key("k")).kvs[0].value, VALUE);
    cluster.wait_converged();
}

/// kubeadm's first node names only itself in `--initial-cluster`.
#[test]
fn first_kubeadm_node_is_repaired_with_auth_mutual_tls_and_a_separate_wal() {
    let wal_dir = tempfile::tempdir().unwrap();
    let builder =
        || Server::builder().kubeadm().flag("--bcrypt-cost=4").flag("--snapshot-catchup-entries=1");
    let mut first = builder().flag(format!("--wal-dir={}", wal_dir.path().display())).start();
    let certs = first.certs().unwrap().clone();
    let (cert, key_file) = certs.pair("server");
    let peer_url = |server: &Server| format!("https://127.0.0.1:{}", server.ports().peer);
    let mut initial = format!("m1={}", peer_url(&first));
    let others = ["m2", "m3"].map(|name| {
        let mut server = builder()
            .flag(format!("--name={name}"))
            .flag("--initial-cluster-state=existing")
            .prepare();
        let add = MemberAddRequest { peer_ur_ls: vec![peer_url(&server)], is_learner: true };
        let id = until_slowly("the member to be added", || first.client().try_call(&add).ok())
            .member
            .unwrap()
            .id;
        initial += &format!(",{name}={}", peer_url(&server));
        server.add_flag(format!("--initial-cluster={initial}"));
        for (flag, path) in [("cert", &cert), ("key", &key_file), ("trusted-ca", &certs.ca())] {
            server.add_flag(format!("--peer-{flag}-file={}", path.display()));
        }
        server.spawn();
        until_slowly("the promotion", || {
            first.client().try_call(&MemberPromoteRequest { id }).ok()
        });
        server.wait_ready();
        server
    });
    first.client().call(&put("k", VALUE));
    enable_auth(&first.client()).call(&DefragmentRequest {});

    first.kill();
    ruin(&db_path(first.data_dir()));
    ruin_wal(wal_dir.path());
    first.restart();
    assert_eq!(first.client().call(&key("k")).kvs[0].value, VALUE);
    assert!(first.client().call(&bramble::pb::etcdserverpb::AuthStatusRequest {}).enabled);
    let members = others[0].client().call(&MemberListRequest { linearizable: true }).members;
    assert!(members.len() == 3 && members.iter().all(|member| !member.is_learner), "{members:?}");
    assert!(fs::read_dir(wal_dir.path().join("damaged")).unwrap().count() > 0);
}

#[test]
fn scrub_finds_a_corrupt_row_of_a_leader_and_a_restart_repairs_it() {
    let mut cluster = cluster_with_value(&["--scrub-interval=1s"]);
    let leader = cluster.leader();
    cluster.call_with_retry(leader, &DefragmentRequest {});
    assert!(corrupt_text(&db_path(cluster.server(leader).data_dir()), VALUE) > 0);
    cluster.wait_exited(leader);
    assert!(cluster.server(leader).log().contains("Start the member again to repair it"));
    cluster.heal();
    cluster.wait_ready();
    assert_eq!(cluster.call_with_retry(leader, &key("k")).kvs[0].value, VALUE);
    cluster.wait_converged();
}
