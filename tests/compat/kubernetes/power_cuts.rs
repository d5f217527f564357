//! The store's board loses its power, on the simulated disk of `durability::power_cut`. The
//! apiserver keeps running, as on another board, so its watches have to resume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bramble::pb::etcdserverpb::{HashKvRequest, RangeRequest, WatchCreateRequest};
use bramble::pb::mvccpb::Event;
use serde_json::json;

use super::RECOVERY_TIMEOUT;
use crate::durability::power_cut::{Disk, Fault, Mounted, Plan, mounted};
use crate::support::corruption::change_boot_id;
use crate::support::kubernetes::api::Api;
use crate::support::kubernetes::control_plane::ControlPlane;
use crate::support::kubernetes::kubectl::{name, revision};
use crate::support::random::Random;
use crate::support::requests::{Revision, Watch, key, prefix, put, watch_prefix};
use crate::support::wait::until_within;
use crate::support::{Client, Server};

const CUTS: usize = 20;
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
/// Each resource that the test writes, with the path of its collection.
const RESOURCES: [(&str, &str); 4] = [
    ("configmaps", "/api/v1/namespaces/default/configmaps"),
    ("secrets", "/api/v1/namespaces/default/secrets"),
    ("events", "/api/v1/namespaces/default/events"),
    ("leases", LEASES),
];
const PAUSE: Duration = Duration::from_millis(20);

/// The key that each acknowledged revision has written, by resource.
type Acknowledged = Mutex<BTreeMap<&'static str, Vec<(i64, String)>>>;

/// Ends the writers, also when the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn start_apiserver(server: &Server) -> ControlPlane {
    ControlPlane::start_apiserver_only(&server.into(), &["--etcd-compaction-interval=0"])
}

fn power_cycle(server: &mut Server, disk: &Disk, mounted: &mut Mounted) {
    server.kill();
    disk.cancel_plan();
    mounted.remount(Disk::lose_power);
    change_boot_id(server.data_dir());
    server.restart();
}

/// Creates objects and changes each once, until `stop` is set.
fn write(
    api: &Api,
    &(resource, path): &(&'static str, &str),
    acknowledged: &Acknowledged,
    stop: &AtomicBool,
) {
    for n in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let name = format!("object-{n}");
        let mut object = json!({"metadata": {"name": name}});
        if resource == "events" {
            object["involvedObject"] = json!({"kind": "Pod", "namespace": "default", "name": name});
        }
        let created = api.create(path, &object);
        let label = json!({"metadata": {"labels": {"changed": "yes"}}});
        let changed = api.patch(&format!("{path}/{name}"), &label);
        for object in [created, changed].into_iter().flatten() {
            let written =
                (revision(&object) as i64, format!("/registry/{resource}/default/{name}"));
            acknowledged.lock().unwrap().entry(resource).or_default().push(written);
        }
        std::thread::sleep(PAUSE);
    }
}

/// Waits until each resource has had further writes acknowledged.
fn await_writes(acknowledged: &Acknowledged) {
    let counts =
        || RESOURCES.map(|(name, _)| acknowledged.lock().unwrap().get(name).map_or(0, Vec::len));
    let before = counts();
    until_within("writes of every resource", RECOVERY_TIMEOUT, PAUSE, || {
        counts().iter().zip(before).all(|(now, before)| *now >= before + 4).then_some(())
    });
}

/// Every event since the store's first revision.
fn whole_history(client: &Client) -> Vec<Event> {
    let last = client.call(&put("/end", "")).revision();
    let mut watch = Watch::open(client);
    watch.create(WatchCreateRequest { start_revision: 1, ..watch_prefix("/") });
    let mut events: Vec<Event> = Vec::new();
    while events.last().is_none_or(|event| event.kv.as_ref().unwrap().mod_revision < last) {
        events.extend(watch.events().events);
    }
    events
}

#[test]
#[ignore = "needs FUSE and the Kubernetes binaries: make soak SUITE=kube"]
fn power_cuts_lose_no_write_and_no_revision() {
    let mut random = Random::from_env();
    let Some((disk, mut mounted)) = mounted(random.next()) else { return };
    let mut server = Server::builder().data_dir(mounted.path()).start();
    let mut plane = start_apiserver(&server);
    let api = plane.api();
    let acknowledged = Acknowledged::default();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        for resource in &RESOURCES {
            scope.spawn(|| write(&api, resource, &acknowledged, &stop));
        }
        let mut history = Vec::new();
        for cut in 0..CUTS {
            await_writes(&acknowledged);
            let after = random.below(20);
            disk.plan(Plan { fault: Fault::PowerCut, operation: None, kind: None, after });
            until_within("the cut", RECOVERY_TIMEOUT, PAUSE, || disk.was_injected().then_some(()));
            power_cycle(&mut server, &disk, &mut mounted);
            let now = whole_history(&server.client());
            assert!(now.starts_with(&history), "cut {cut} has changed the history");
            history = now;
        }
        await_writes(&acknowledged);
    });
    let client = server.client();
    let hashed = client.call(&HashKvRequest { revision: 0 });
    assert_eq!(hashed.compact_revision, -1);
    assert_eq!(hashed.revision() / 1_000_000, CUTS as i64, "each cut skips revisions");
    for (resource, writes) in acknowledged.into_inner().unwrap() {
        println!("{resource}: {} acknowledged writes", writes.len());
        for (revision, name) in writes {
            let found = client.call(&RangeRequest { revision, ..key(&name) }).kvs;
            assert_eq!(found.first().map(|kv| kv.mod_revision), Some(revision), "{name}");
        }
    }
    plane.assert_running();
}

/// The names of the Leases in the apiserver's watch cache.
fn cached_leases(api: &Api) -> Option<BTreeSet<String>> {
    let list = api.get(&format!("{LEASES}?resourceVersion=0")).ok()?;
    Some(list["items"].as_array()?.iter().map(name).collect())
}

fn stored_leases(server: &Server) -> BTreeSet<String> {
    let directory = "/registry/leases/default/";
    let kvs = server.client().call(&prefix(directory)).kvs;
    kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key[directory.len()..]).into_owned()).collect()
}

/// No event reports that the lost Leases are gone, so only a new list takes them from the cache.
#[test]
#[ignore = "needs FUSE and the Kubernetes binaries: make soak SUITE=kube"]
fn watch_cache_that_has_seen_a_lost_relaxed_write_relists() {
    let Some((disk, mut mounted)) = mounted(Random::from_env().next()) else { return };
    let builder = Server::builder().data_dir(mounted.path());
    let mut server = builder.flag("--relaxed-prefixes=/registry/leases/").start();
    let mut plane = start_apiserver(&server);
    let api = plane.api();
    let await_cache = |stored: &BTreeSet<String>| {
        until_within("the watch cache to match the store", RECOVERY_TIMEOUT, PAUSE, || {
            (cached_leases(&api)? == *stored).then_some(())
        });
    };
    // A strict write of the apiserver's own may sync the Leases just before a cut.
    for cut in 0..CUTS {
        for n in 0..10 {
            let lease = json!({"metadata": {"generateName": format!("lease-{cut}-{n}-")}});
            until_within("a Lease", RECOVERY_TIMEOUT, PAUSE, || api.create(LEASES, &lease).ok());
        }
        let seen = stored_leases(&server);
        await_cache(&seen);
        power_cycle(&mut server, &disk, &mut mounted);
        let kept = stored_leases(&server);
        await_cache(&kept);
        if kept != seen {
            println!("cut {cut} has lost {} Leases", seen.len() - kept.len());
            return plane.assert_running();
        }
    }
    panic!("no cut has lost a relaxed write");
}
