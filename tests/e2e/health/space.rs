//! The quota, the disk's space, the memory limit and the alarms.

use std::fs::{self, File};

use bramble::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble::pb::etcdserverpb::{AlarmRequest, AlarmType, CompactionRequest};

use super::{POLL_INTERVAL, expect, expect_cleared, expect_healthy, find, run_remedy, status};
use crate::support::requests::{Revision, delete_range, prefix_end, put};
use crate::support::server::Ports;
use crate::support::volume::Volume;
use crate::support::wait::{DEADLINE, until, until_within};
use crate::support::{Server, http};

#[test]
fn quota_names_the_largest_prefixes_and_its_remedies_work() {
    let ports = Ports::free();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{}", ports.metrics);
    let server =
        Server::builder().ports(ports).flag(metrics).flag("--quota-backend-bytes=10000000").start();
    let client = server.client();
    let write = |key: &str| client.try_call(&put(key, vec![b'x'; 100_000]));
    (0..60).for_each(|n| drop(write(&format!("/registry/configmaps/default/{n}")).unwrap()));
    assert_eq!(status(&server)["health"], "healthy");
    (0..22).for_each(|n| drop(write(&format!("/sessions/s3cret/{n}")).unwrap()));
    let finding = expect(
        &server,
        "quota",
        "warning",
        "(about 6.0 MB in /registry/configmaps/, 2.2 MB in /sessions/s3cret/)",
    );
    assert_eq!(finding["command"], "bramble registry ls");
    expect(&server, "quota", "warning", "6.0 MB of configmaps in namespace default");
    assert!(run_remedy(&server, &finding).contains("configmaps"));
    let public = http::get_plain(ports.metrics, "/status").body;
    assert!(
        public.contains("/registry/configmaps/, 2.2 MB in other keys")
            && !public.contains("s3cret"),
        "{public}"
    );
    assert!(!public.contains("namespace default"), "{public}");

    until("the quota to be exceeded", || write("/registry/leases/kube-system/busy").err());
    expect(&server, "alarm-nospace", "critical", "free some of the quota first");
    client.call(&delete_range("/sessions/", prefix_end("/sessions/")));
    run_remedy(&server, &expect(&server, "quota", "warning", "discard the old revisions"));
    expect_cleared(&server, "quota");
    run_remedy(&server, &expect(&server, "alarm-nospace", "critical", "has space again"));
    expect_healthy(&server);
    write("/registry/leases/kube-system/busy").unwrap();
}

#[test]
fn corrupt_alarm_is_disarmed_only_for_a_former_member() {
    let server = Server::start();
    let client = server.client();
    let own = client.call(&put("key", "value")).header.unwrap().member_id;
    let alarm = |action: AlarmAction, member_id| {
        client.call(&AlarmRequest {
            action: action as i32,
            member_id,
            alarm: AlarmType::Corrupt as i32,
        });
    };
    alarm(AlarmAction::Activate, own);
    alarm(AlarmAction::Activate, 77);
    run_remedy(
        &server,
        &expect(&server, "alarm-corrupt", "critical", "compare the members' hashes"),
    );
    assert_eq!(status(&server)["health"], "failing");
    alarm(AlarmAction::Deactivate, own);
    run_remedy(&server, &expect(&server, "alarm-corrupt", "critical", "a former member"));
    expect_healthy(&server);
}

#[test]
#[ignore = "soak test: make soak SUITE=health"]
fn soak_key_index_outgrows_the_memory_limit() {
    let server = Server::builder().flag("--memory-limit=201326592").start();
    let client = server.client();
    let mut keys = (0..).map(|n| format!("/long/keys/{n}{}", "k".repeat(1_000_000)));
    until("the limit to be reached", || {
        client
            .try_call(&put(keys.next()?, ""))
            .err()
            .filter(|error| error.message.contains("space"))
    });
    expect(&server, "memory-limit", "critical", "in /long/keys/");
    let revision = client.call(&delete_range("/long/", prefix_end("/long/"))).revision();
    client.call(&CompactionRequest { revision, physical: true });
    expect_healthy(&server);
}

#[test]
fn system_disk_gets_low_and_then_full() {
    let Some(volume) = Volume::mount(128 << 20) else { return };
    let server = Server::builder().data_dir(volume.path().join("it's $(data)")).start();
    server.client().call(&put("/registry/pods/default/web", vec![b'x'; 300_000]));
    assert_eq!(status(&server)["health"], "healthy");
    let other = volume.path().join("other");
    let bytes = status(&server)["diskFreeBytes"].as_u64().unwrap() - (50 << 20);
    rustix::fs::fallocate(
        File::create(&other).unwrap(),
        rustix::fs::FallocateFlags::empty(),
        0,
        bytes,
    )
    .unwrap();
    let finding = expect(&server, "disk-space", "warning", "300 kB in /registry/pods/");
    assert!(run_remedy(&server, &finding).contains(volume.path().to_str().unwrap()));
    let filler = volume.fill();
    expect(&server, "disk-space", "critical", "its disk is full");
    [other, filler].iter().for_each(|file| fs::remove_file(file).unwrap());
    expect_healthy(&server);
}

#[test]
fn filling_store_names_the_key_and_the_time_left() {
    const KEY: &str = "/registry/configmaps/default/s3cret";
    let ports = Ports::free();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{}", ports.metrics);
    let server =
        Server::builder().ports(ports).flag(metrics).flag("--quota-backend-bytes=50000000").start();
    let client = server.client();
    let finding = until_within("the warning", 3 * DEADLINE, 4 * POLL_INTERVAL, || {
        client.call(&put(KEY, vec![b'x'; 20_000]));
        find(&server, "store-filling")
    });
    let message = finding["message"].as_str().unwrap();
    assert!(message.contains("will fill its quota in about") && message.contains(KEY), "{message}");
    assert!(!http::get_plain(ports.metrics, "/status").body.contains("s3cret"));
    assert!(run_remedy(&server, &finding).contains("s3cret"));
}

#[test]
fn system_advice_for_a_low_disk_follows_the_cause() {
    let Some(volume) = Volume::mount(160 << 20) else { return };
    let server = Server::builder().data_dir(volume.path().join("data")).start();
    let client = server.client();
    let expect_advice = |part| expect(&server, "disk-space", "warning", part);
    let old = volume.path().join("data.old-1/member");
    fs::create_dir_all(&old).unwrap();
    rustix::fs::fallocate(
        File::create(old.join("db")).unwrap(),
        rustix::fs::FallocateFlags::empty(),
        0,
        90 << 20,
    )
    .unwrap();
    assert!(run_remedy(&server, &expect_advice("move the old store")).contains("data.old-1"));
    fs::remove_dir_all(old).unwrap();
    expect_cleared(&server, "disk-space");
    (0..160).for_each(|n| {
        drop(
            client.call(&put(format!("/registry/example.com/reports/ci/{n}"), vec![b'x'; 500_000])),
        )
    });
    expect_advice("80 MB of reports.example.com in namespace ci");
    client.call(&delete_range("/registry/", prefix_end("/registry/")));
    run_remedy(&server, &expect_advice("discard the old revisions"));
    run_remedy(&server, &expect_advice("defragment it"));
    expect_cleared(&server, "disk-space");
}
