//! A member whose card stalls or fills serves while it can, then leaves service, and returns by
//! itself.

use std::time::Duration;

use bramble::pb::etcdserverpb::{CompactionRequest, MemberRemoveRequest};

use super::{expect, expect_cleared, expect_healthy, find};
use crate::support::cluster::members::{Address, Cluster, until_slowly};
use crate::support::command::{self, Output};
use crate::support::grpc::Code;
use crate::support::requests::{Watch, delete, delete_range, key, put, watch};
use crate::support::{Server, http, oracle, under_test};

fn on_cards(megabytes: [Option<u64>; 3], flags: &[&str]) -> Cluster {
    Cluster::at(
        &megabytes.map(|size| Address { disk: size.map(|size| size << 20), ..Address::direct() }),
        under_test(),
        flags,
    )
}

fn watching(server: &Server) -> Watch {
    let mut stream = Watch::open(&server.client());
    stream.create(watch("key"));
    stream
}

fn etcdctl_get(server: &Server, timeout: &str) -> Output {
    let args = [
        "--endpoints",
        &server.url(),
        "--dial-timeout",
        timeout,
        "--command-timeout",
        timeout,
        "get",
        "key",
        "--consistency=s",
    ];
    command::run(&oracle("etcdctl"), &args)
}

#[test]
fn system_full_member_turns_clients_away_only_while_the_others_have_space() {
    let mut cluster = on_cards([Some(128); 3], &[]);
    cluster.move_leader(2);
    cluster.call_with_retry(2, &put("key", "value"));
    let mut stream = watching(cluster.server(2));
    let damaged = cluster.server(2).data_dir().join("member/damaged");
    std::fs::create_dir(&damaged).unwrap();
    if !cluster.fill_disk(2) {
        return;
    }
    assert_eq!(stream.stream.end().code, Code::Unavailable);
    let full = cluster.server(2);
    expect(full, "out-of-service", "warning", "disk space");
    until_slowly("a new leader, and no damaged files", || {
        (cluster.leader() != 2 && !damaged.exists()).then_some(())
    });
    etcdctl_get(full, "1s").failure(1, "deadline exceeded");
    assert_eq!(["/readyz", "/livez"].map(|path| http::get(full, path).status), [503, 200]);
    assert_eq!(full.client().get("/metrics").0, 200);
    assert!(
        command::run(&under_test(), &["--endpoints", &full.url(), "get", "key"])
            .success()
            .contains("value")
    );
    command::run(&under_test(), &["--endpoints", &full.url(), "endpoint", "hashkv"]).success();

    cluster.move_leader(0);
    until_slowly("the leader to keep a member that writes depend on", || {
        assert_eq!(
            cluster.server(0).client().fail(&MemberRemoveRequest { id: cluster.id(1) }).code,
            Code::Unavailable
        );
        cluster.server(0).log().contains("refusing to remove").then_some(())
    });
    cluster.fill_disk(1);
    expect(cluster.server(0), "quorum-failing", "critical", "no majority");
    expect_cleared(cluster.server(2), "out-of-service");
    assert!(etcdctl_get(cluster.server(2), "30s").success().contains("value"));
    cluster.call_with_retry(2, &delete("key"));
    cluster.heal();
    (0..3).for_each(|member| expect_healthy(cluster.server(member)));
}

#[test]
fn system_slow_stalled_leader_serves_until_its_lead_is_used_up() {
    let mut cluster = on_cards([None, None, Some(128)], &["--memory-limit=64M"]);
    cluster.move_leader(2);
    cluster.call_with_retry(2, &put("other", ""));
    // The first sample of the disk allows the lead.
    std::thread::sleep(Duration::from_secs(2));
    let mut stream = watching(cluster.server(2));
    if !cluster.stall_disk(2, Duration::from_secs(25)) {
        return;
    }
    let client = cluster.server(2).client();
    client.call(&put("key", "value"));
    assert_eq!(client.call(&key("key")).kvs[0].value, "value");
    assert_eq!(stream.events().events.len(), 1);
    for _ in 0..8 {
        cluster.call_with_retry(0, &put("large", vec![1; 500_000]));
    }
    assert_eq!(stream.stream.end().code, Code::Unavailable);
    expect(cluster.server(2), "out-of-service", "warning", "fallen behind");
    cluster.heal();
    expect_cleared(cluster.server(2), "out-of-service");
    cluster.wait_converged();
}

#[test]
fn system_slow_follower_with_a_small_card_recovers_once_the_data_fits() {
    let mut cluster = on_cards([None, None, Some(128)], &["--auto-defrag"]);
    cluster.move_leader(0);
    if !cluster.stall_disk(2, Duration::ZERO) {
        return;
    }
    for n in 0..400 {
        cluster.call_with_retry(0, &put(format!("large{n}"), vec![1; 500_000]));
    }
    expect(cluster.server(2), "out-of-service", "warning", "fallen behind");
    cluster.call_with_retry(0, &delete_range("large", "largf"));
    let revision = cluster.call_with_retry(0, &put("key", "value")).header.unwrap().revision;
    cluster.server(0).client().call(&CompactionRequest { revision, physical: true });
    until_slowly("the member to serve the present data", || {
        // Restarts it, as systemd would.
        cluster.heal();
        cluster.try_call(2, &key("key")).ok()
    });
    cluster.wait_converged();
    expect_cleared(cluster.server(2), "out-of-service");
    assert_eq!(cluster.status(2).unwrap().header.unwrap().member_id, cluster.id(2));
    assert!(find(cluster.server(2), "corruption-repaired").is_none());
}
