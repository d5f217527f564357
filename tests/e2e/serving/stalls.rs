//! Health probes, metrics and the log while writes are slow or time out.

use std::time::Duration;

use super::systemd::StoppedThread;
use crate::support::cluster::members::{Cluster, until_slowly};
use crate::support::measure::slow_volume::SlowVolume;
use crate::support::requests::{key, put};
use crate::support::volume::Volume;
use crate::support::wait::until;
use crate::support::{Server, http};

/// The liveness probes of current and earlier versions of kubeadm. etcd passes both on a stalled
/// disk.
const LIVENESS: [&str; 2] = ["/livez", "/health?exclude=NOSPACE&serializable=true"];

/// Waits until `/health` fails for `reason`, and asserts that the member is then alive but not
/// ready.
#[track_caller]
fn assert_becomes_unhealthy(server: &Server, reason: &str) {
    let health = until_slowly("/health to fail", || {
        Some(http::get(server, "/health")).filter(|health| health.status == 503)
    });
    assert!(health.body.contains(reason), "{}", health.body);
    assert_eq!(http::get(server, "/readyz").status, 503);
    assert_eq!(LIVENESS.map(|path| http::get(server, path).status), [200; 2]);
}

fn pending_seconds(server: &Server) -> f64 {
    let metrics = http::get(server, "/metrics").body;
    metrics
        .lines()
        .find_map(|line| line.strip_prefix("bramble_wal_sync_pending_seconds "))
        .unwrap()
        .parse()
        .unwrap()
}

#[test]
fn system_hung_disk_fails_health_and_is_logged() {
    let Some(volume) = Volume::mount(96 << 20) else { return };
    // A log on the same disk blocks whichever thread writes to it.
    let outputs = format!("--log-outputs=stdout,{}/log", volume.path().display());
    let server =
        Server::builder().data_dir(volume.path().join("data")).flag("--heartbeat-interval=100");
    let server = server.flag("--election-timeout=500").flag(outputs).start();
    let client = server.client();
    client.call(&put("k", "before"));
    server.log_once_ready();
    let frozen = volume.freeze(Duration::from_secs(10));
    assert_eq!(
        client.try_call(&put("k", "during")).unwrap_err().message,
        "etcdserver: request timed out"
    );
    assert_becomes_unhealthy(&server, "WRITE ERROR:");
    assert!(pending_seconds(&server) >= 5.0);
    assert_eq!(client.call(&key("k")).kvs[0].value, "before");
    frozen.wait();
    until("/health to pass", || (http::get(&server, "/health").status == 200).then_some(()));
    assert_eq!(pending_seconds(&server), 0.0);
    let warnings = || server.log().matches("the disk has not completed a WAL write").count();
    assert_eq!(until("the warning", || Some(warnings()).filter(|count| *count > 0)), 1);
}

#[test]
fn system_long_syncs_are_logged_once() {
    let Some(volume) = SlowVolume::mount() else { return };
    let server = Server::builder().data_dir(volume.volume.path().join("data")).start();
    let client = server.client();
    volume.set_flush_time(Duration::from_millis(1050));
    client.call(&put("a", "1"));
    client.call(&put("b", "2"));
    volume.set_flush_time(Duration::ZERO);
    client.call(&put("c", "3"));
    assert_eq!(server.log().matches("slow fdatasync").count(), 1, "{}", server.log());
    assert_eq!(http::get(&server, "/health").status, 200);
}

#[test]
fn leader_is_unhealthy_while_its_followers_cannot_write() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let followers = cluster.running().into_iter().filter(|member| *member != leader);
    let stopped: Vec<_> = followers
        .map(|member| StoppedThread::thread(cluster.server(member).pid(), "wal"))
        .collect();
    assert!(cluster.try_call(leader, &put("k", "v")).is_err());
    assert_becomes_unhealthy(cluster.server(leader), "no write was committed");
    drop(stopped);
    until_slowly("/health to pass", || {
        (http::get(cluster.server(leader), "/health").status == 200).then_some(())
    });
}
