//! A runaway writer fills the quota, then the disk, then the memory. Kubernetes alone gets the
//! store going again. Needs root.

use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::{LeaseKeepAliveRequest, LeaseLeasesRequest, RangeRequest};
use serde_json::{Value, json};

use crate::support::cgroup::Cgroup;
use crate::support::cluster::members::{Address, Cluster, name};
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::kubernetes::kubectl::Kubectl;
use crate::support::random::Random;
use crate::support::requests::{keep_alive, key, prefix};
use crate::support::wait::{until, until_within};
use crate::support::{http, under_test};

/// The package's settings with etcd's timeouts, and the limit that Bramble derives from
/// [`MEMORY_CAP`].
const FLAGS: [&str; 6] = [
    "--auto-disarm-nospace",
    "--auto-defrag",
    "--watch-progress-notify-interval=5s",
    "--heartbeat-interval=100",
    "--election-timeout=1000",
    "--memory-limit=64MiB",
];
const MEMORY_CAP: u64 = 128 << 20;
const DISK_BYTES: u64 = 320 << 20;
const TIMEOUT: Duration = Duration::from_secs(600);
/// The default of `--request-timeout`.
const APISERVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Keeps Events from expiring. Otherwise, whether they fill the store would depend on the machine's
/// speed.
fn renew_leases(cluster: &Cluster) {
    let client = cluster.server(cluster.leader()).client();
    let mut renewals = keep_alive(&client);
    for lease in client.call(&LeaseLeasesRequest {}).leases {
        renewals.send(&LeaseKeepAliveRequest { id: lease.id });
        renewals.recv();
    }
}

/// Creates objects, `batch` at a time, until the store is full. Calls `before_round` before each
/// round of writes.
fn fill(
    kubectl: &Kubectl,
    batch: usize,
    mut object: impl FnMut() -> Value,
    before_round: impl Fn(),
) {
    until_within("the store to be full", TIMEOUT, Duration::ZERO, || {
        before_round();
        let mut list = || json!({"apiVersion": "v1", "kind": "List", "items": (0..batch).map(|_| object()).collect::<Vec<_>>()});
        let writers = [(); 4].map(|()| {
            kubectl.spawn(&["create", "--validate=false", "-f", "-"], &list().to_string())
        });
        let refused: usize = writers
            .map(|writer| writer.finish().stderr.matches("database space exceeded").count())
            .iter()
            .sum();
        (refused == 4 * batch).then_some(())
    });
}

/// Repeats the deletion only if kube-apiserver has ended it for its length, as on a busy machine.
fn delete_config_maps(kubectl: &Kubectl) {
    let command = ["delete", "--raw", "/api/v1/namespaces/runaway/configmaps"];
    until_within("the ConfigMaps to be deleted", TIMEOUT, Duration::ZERO, || {
        let start = Instant::now();
        let (output, _) = kubectl.spawn(&command, "").finish_within(TIMEOUT);
        let is_done = output.code == Some(0);
        assert!(is_done || start.elapsed() >= APISERVER_TIMEOUT, "{}", output.stderr);
        is_done.then_some(())
    });
}

fn config_map() -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "c", "namespace": "runaway"}, "data": {"a": "x".repeat(200_000)}})
}

/// The long name stands in for ten times as many Events.
fn event(random: &mut Random) -> Value {
    let name = format!("{:x}{}", random.next(), "e".repeat(2000));
    json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": name, "namespace": "runaway"}, "involvedObject": {"namespace": "runaway"}})
}

fn recovers(size: usize) {
    let Some(cgroups) =
        (0..size).map(|member| Cgroup::create(&name(member))).collect::<Option<Vec<_>>>()
    else {
        return;
    };
    let addresses: Vec<_> =
        (0..size).map(|_| Address { disk: Some(DISK_BYTES), ..Address::direct() }).collect();
    let mut cluster = Cluster::at(&addresses, under_test(), &FLAGS);
    let flags =
        ["--etcd-compaction-interval=15s", "--event-ttl=90s", "--lease-reuse-duration-seconds=5"];
    let mut plane = ControlPlane::start_apiserver_only(&(&cluster).into(), &flags);
    let kubectl = plane.kubectl().clone();
    kubectl.stdout(&["create", "namespace", "runaway"]);
    until("a service account", || kubectl.try_json(&["create", "serviceaccount", "default"]));
    let mut random = Random::from_seed(1);
    for (finding, quota) in
        [("alarm-nospace", Some(32 << 20)), ("disk-space", Some(1 << 30)), ("memory-limit", None)]
    {
        for (member, quota) in (0..size).filter_map(|member| Some(member).zip(quota)) {
            cluster.terminate(member);
            cluster.add_flag(member, &format!("--quota-backend-bytes={quota}"));
            cluster.spawn(member);
            cgroups[member].confine(cluster.server(member).pid(), MEMORY_CAP);
            cluster.wait_ready();
        }
        until("a scheduled Pod", || {
            kubectl.try_json(&[
                "run",
                finding,
                "--image=web",
                r#"--overrides={"spec": {"nodeName": "pi"}}"#,
            ])
        });
        let kept = || cluster.call_with_retry(0, &prefix("/registry/cluster")).kvs;
        let before = kept();
        if quota.is_some() {
            fill(&kubectl, 5, config_map, || ())
        } else {
            fill(&kubectl, 200, || event(&mut random), || renew_leases(&cluster))
        }
        let metrics = (0..size)
            .map(|member| http::get(cluster.server(member), "/metrics").body)
            .collect::<String>();
        assert!(
            metrics.contains(&format!(r#"id="{finding}",severity="critical""#)),
            "{}",
            http::get(cluster.server(0), "/status").body
        );

        kubectl.stdout(&["delete", "pod", finding, "--wait=false"]);
        // This stands in for the kubelet.
        kubectl.stdout(&["delete", "pod", finding, "--force"]);
        delete_config_maps(&kubectl);
        let events = RangeRequest { count_only: true, ..prefix("/registry/events/runaway/") };
        until_within("the Events to expire", TIMEOUT, Duration::from_secs(1), || {
            (cluster.call_with_retry(0, &events).count == 0).then_some(())
        });
        let intervals = || {
            cluster
                .call_with_retry(0, &key("compact_rev_key"))
                .kvs
                .first()
                .map_or(0, |kv| kv.version)
        };
        let deleted_in = intervals();
        let deleted_at = Instant::now();
        until("writes to resume", || {
            (kubectl.run(&["create", "-f", "-"], &config_map().to_string()).code == Some(0))
                .then_some(())
        });
        println!(
            "{size} members, {finding}: writes resumed {:.1?} after the last deletion",
            deleted_at.elapsed()
        );
        assert!(intervals() <= deleted_in + 2);
        assert!(!before.is_empty() && kept() == before);
        // Nothing restarts a member that the kernel has killed.
        cluster.wait_converged();
        plane.assert_running();
    }
}

#[test]
#[ignore = "takes several minutes, and needs root and the Kubernetes binaries: make soak SUITE=kube"]
fn one_member_recovers() {
    recovers(1);
}

#[test]
#[ignore = "takes several minutes, and needs root and the Kubernetes binaries: make soak SUITE=kube"]
fn three_members_recover() {
    recovers(3);
}
