//! Simulates the etcd traffic of an idle Kubernetes control plane.
//!
//! The load consists of 58 watches, the objects of a fresh cluster, and a compaction every five
//! minutes. Two leader-elected components renew their Lease objects every 2 s, and the apiserver
//! renews its identity every 10 s. Every 10 s the apiserver also rewrites its two peer entries,
//! each with a new etcd lease, and lets the previous lease expire.

use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::compare::{CompareResult, TargetUnion};
use bramble::pb::etcdserverpb::response_op::Response;
use bramble::pb::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, PutRequest, WatchCreateRequest,
};
use bytes::Bytes;

use super::periodic::Periodic;
use crate::support::kubernetes::resources::{RESOURCES, Resource};
use crate::support::requests::{
    IntoOp, Revision, Watch, cmp, key, prefix, put, put_leased, txn, watch_prefix,
};
use crate::support::{Client, Server};

/// TTL in seconds of the apiserver's peer entries.
const MASTER_LEASE_TTL: i64 = 15;
/// Seconds between two compactions.
const COMPACTION: f64 = 300.0;
const COMPACTION_LOCK: &str = "compact_rev_key";
/// The number of older revisions at the start. kine never compacts the last 1000.
pub const HISTORY: usize = 1000;

/// The time between two renewals of an election.
pub const DEFAULT_RENEWAL: Duration = Duration::from_secs(2);

/// Stores the objects of a fresh cluster with `nodes` nodes, and a history of lease renewals.
pub fn fill(server: &Server, nodes: usize) {
    let filler = Bytes::from(vec![b'x'; 1 << 20]);
    let mut puts: Vec<PutRequest> = Vec::new();
    for resource in &RESOURCES {
        puts.extend(
            (0..resource.count).map(|n| put(resource.key(n), filler.slice(..resource.size))),
        );
    }
    let minions = Resource::named("minions");
    puts.extend(
        (0..nodes)
            .map(|node| put(minions.key_of(&format!("node-{node}")), filler.slice(..minions.size))),
    );
    assert!(server.client().call_all(&puts, 8).iter().all(Result::is_ok));
    let leases = Resource::named("leases");
    let mut lease =
        Object::new(server, leases.key_in("kube-system", "kube-scheduler"), leases.size);
    (0..HISTORY).for_each(|_| lease.write(0));
}

/// Runs the load for `length`.
pub fn play(server: &Server, nodes: usize, length: Duration, renewal: Duration) {
    let end = Instant::now() + length;
    let every = |seconds: f64, offset: f64, action: &mut dyn FnMut()| {
        let started = Instant::now() + Duration::from_secs_f64(offset);
        for next in (0..)
            .map(|n| started + Duration::from_secs_f64(seconds * f64::from(n)))
            .take_while(|next| *next < end)
        {
            std::thread::sleep(next.saturating_duration_since(Instant::now()));
            action();
        }
    };
    std::thread::scope(|scope| {
        let every = &every;
        for resource in &RESOURCES {
            let mut watch = open_watch(&server.client(), resource);
            scope.spawn(move || {
                while let Some(left) = end.checked_duration_since(Instant::now()) {
                    if let Some(Err(status)) = watch.stream.recv_within(left) {
                        panic!("a watch has ended: {status:?}");
                    }
                }
            });
        }
        let leases = Resource::named("leases");
        let renewals = [
            ("kube-controller-manager", renewal.as_secs_f64(), leases.size, 0.0),
            ("kube-scheduler", renewal.as_secs_f64(), leases.size, 0.7),
            ("apiserver-tz5qxk2nvb7hw3mjrc4dy6elfa", 10.0, 720, 0.3),
        ];
        for (name, seconds, size, offset) in renewals {
            let mut object = Object::new(server, leases.key_in("kube-system", name), size);
            scope.spawn(move || every(seconds, offset, &mut || object.write(0)));
        }
        for (name, size, offset) in
            [("masterleases/10.0.0.1", 63, 1.1), ("peerserverleases/apiserver-1", 140, 5.4)]
        {
            let mut object = Object::new(server, format!("/registry/{name}").into(), size);
            scope.spawn(move || {
                every(10.0, offset, &mut || {
                    object.client.call(&key(&object.key));
                    let lease =
                        object.client.call(&LeaseGrantRequest { ttl: MASTER_LEASE_TTL, id: 0 }).id;
                    object.write(lease);
                });
            });
        }
        for node in 0..nodes {
            let name = format!("node-{node}");
            let offset = 10.0 / nodes as f64 * node as f64;
            let mut lease =
                Object::new(server, leases.key_in("kube-node-lease", &name), leases.size);
            let mut status = Object::new(
                server,
                Resource::named("minions").key_of(&name),
                Resource::named("minions").size,
            );
            scope.spawn(move || every(10.0, offset, &mut || lease.write(0)));
            scope.spawn(move || every(300.0, 30.0 * offset, &mut || status.write(0)));
        }
        let client = server.client();
        scope.spawn(move || every(10.0, 2.0, &mut || read_service(&client)));
        let client = server.client();
        let mut compactions = 0;
        let mut seen = 0_i64;
        scope.spawn(move || {
            every(COMPACTION, 1.5, &mut || {
                let guard =
                    cmp(COMPACTION_LOCK, CompareResult::Equal, TargetUnion::Version(compactions));
                let claim = put(COMPACTION_LOCK, seen.to_string());
                let response = client.call(&txn(
                    vec![guard],
                    vec![claim.op()],
                    vec![key(COMPACTION_LOCK).op()],
                ));
                assert!(response.succeeded, "no other client takes the compaction lock");
                if seen > 0 {
                    client.call(&CompactionRequest { revision: seen, physical: false });
                }
                (compactions, seen) = (compactions + 1, response.revision());
            });
        });
    });
}

/// Starts the two elections that k3s adds: its own, and the cloud controller manager's.
pub(super) fn start_k3s_elections(server: &Server, renewal: Duration) -> [Periodic; 2] {
    let leases = Resource::named("leases");
    ["k3s", "k3s-cloud-controller-manager"].map(|name| {
        let mut lease = Object::new(server, leases.key_in("kube-system", name), leases.size);
        // Renewals that coincide would share a sync.
        std::thread::sleep(Duration::from_millis(450));
        Periodic::start(renewal, move || lease.write(0))
    })
}

fn open_watch(client: &Client, resource: &Resource) -> Watch {
    let revision = client.call(&prefix(resource.prefix())).revision();
    let mut watch = Watch::open(client);
    let from = revision + 1;
    watch.create(WatchCreateRequest {
        start_revision: from,
        prev_kv: true,
        progress_notify: true,
        ..watch_prefix(resource.prefix())
    });
    watch
}

/// Reads the `kubernetes` service's endpoints and the peer entries, as the apiserver does.
fn read_service(client: &Client) {
    for resource in ["services/endpoints", "endpointslices"] {
        client.call(&key(Resource::named(resource).key_in("default", "kubernetes")));
    }
    for name in ["masterleases/10.0.0.1", "peerserverleases/apiserver-1"] {
        client.call(&key(format!("/registry/{name}")));
    }
    client.call(&prefix("/registry/masterleases/"));
}

/// An object with a single writer, which has its own connection.
struct Object {
    client: Client,
    key: Bytes,
    value: Bytes,
    modified: i64,
}

impl Object {
    fn new(server: &Server, key: Bytes, size: usize) -> Object {
        let client = server.client();
        let kvs = client.call(&crate::support::requests::key(&key)).kvs;
        Object {
            client,
            key,
            value: vec![b'x'; size].into(),
            modified: kvs.first().map_or(0, |kv| kv.mod_revision),
        }
    }

    /// Writes the object as the apiserver does: in a transaction that compares its mod revision.
    fn write(&mut self, lease: i64) {
        let guard = cmp(&self.key, CompareResult::Equal, TargetUnion::ModRevision(self.modified));
        let read = key(&self.key).op();
        let response = self.client.call(&txn(
            vec![guard],
            vec![put_leased(&self.key, &self.value, lease).op()],
            vec![read],
        ));
        self.modified = match response.responses.into_iter().next().and_then(|op| op.response) {
            Some(Response::ResponsePut(_)) if response.succeeded => {
                response.header.expect("a header").revision
            }
            // The object's lease has expired since the last write.
            Some(Response::ResponseRange(range)) => {
                range.kvs.first().map_or(0, |kv| kv.mod_revision)
            }
            other => panic!("{other:?}"),
        };
    }
}
