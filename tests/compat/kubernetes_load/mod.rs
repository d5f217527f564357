//! A synthetic Kubernetes workload, checked against a reference model.
//!
//! The workload has Kubernetes' keys, request shapes, sizes and rates, on 66 connections with 58
//! watches. Unlike a test with the real control plane, it checks every key, event and revision in
//! every response.
//!
//! - [`history`] is the reference model, and [`model`] shares it between threads.
//! - [`store`] sends the apiserver's requests and checks the responses, [`checker`] checks a watch,
//!   and [`cache`] is a resource's watch cache.
//! - [`apiserver`], [`cluster`] and [`disruptions`] decide which requests are sent and when.
//!
//! With `BRAMBLE_BIN` set to etcd, a run validates the model and yields measurements for
//! comparison. `make soak SUITE=kube-load SEED= MINUTES= RATE= RESTARTS=` runs for any duration.
//! The seed determines the random choices, but not the timing.

mod apiserver;
mod cache;
mod checker;
mod cluster;
mod disruptions;
mod history;
mod model;
mod run;
mod stats;
mod store;

use std::str::FromStr;
use std::thread::Scope;
use std::time::{Duration, Instant};

use crate::support::Server;
use crate::support::kubernetes::resources::Resource;
use crate::support::server::Ports;
use apiserver::Apiserver;
use cluster::Cluster;
use run::{FailOnPanic, Run, Settings};

/// Number of threads that fill a fresh store.
const POPULATORS: usize = 16;
/// Number of threads that replace pods.
const WORKERS: usize = 4;

/// Runs the workload against `server` and prints the measurements.
fn run_workload(settings: Settings, server: Server) {
    println!("{settings:?}");
    let run = &Run::new(settings, server);
    let api = &Apiserver::new(run);
    let cluster = &Cluster::new(run, api);
    let took = with_threads(run, |threads| {
        threads.spawn(|| apiserver::audit(run));
        fill(run, cluster);
        let took = with_threads(run, |watchers| {
            for cache in &api.caches {
                watchers.spawn(|| cache.maintain());
            }
            watchers.spawn(|| disruptions::slow_watcher(run));
            for resource in ["pods", "events"] {
                watchers.spawn(move || {
                    disruptions::reconnecting_watcher(run, &Resource::named(resource).prefix())
                });
            }
            let started = Instant::now();
            load(run, api, cluster);
            let took = started.elapsed();
            run.set_last(api.other.current_revision("/registry/the end"));
            took
        });
        api.other.check_leases();
        run.close();
        took
    });
    run.stats.print_table(took, &run.usage());
    run.model.update(|history| {
        let (expiries, resolved) = history.resolved();
        println!("{} revisions, of which {expiries} are lease expiries; {resolved} lost writes took effect", history.applied());
        Ok(())
    });
}

/// Fills the fresh store.
fn fill(run: &Run, cluster: &Cluster) {
    with_threads(run, |populators| {
        for part in 0..POPULATORS {
            populators.spawn(move || cluster.populate(part, POPULATORS));
        }
    });
    cluster.bootstrap_k3s();
}

/// Runs all request-issuing clients for the configured duration.
fn load<'a>(run: &'a Run, api: &'a Apiserver<'a>, cluster: &'a Cluster<'a>) {
    with_threads(run, |load| {
        for component in ["kube-controller-manager", "kube-scheduler", "cloud-controller-manager"] {
            load.spawn(move || cluster.renew_leader(component));
        }
        load.spawn(|| {
            cluster.renew(&Resource::named("leases").key_in("kube-system", "apiserver-1"), 10.0)
        });
        load.spawn(|| cluster.renew_endpoint("/registry/masterleases/10.0.0.1", 63));
        load.spawn(|| cluster.renew_endpoint("/registry/peerserverleases/apiserver-1", 140));
        load.spawn(|| cluster.reconcile_service());
        load.spawn(|| cluster.run_kubelets());
        for worker in ["first", "second", "third", "fourth"] {
            load.spawn(move || cluster.churn(worker, WORKERS));
        }
        // Two apiservers, whose compactors contend for the lock.
        load.spawn(|| api.compact_periodically());
        load.spawn(|| api.compact_periodically());
        load.spawn(|| api.follow_compactions());
        load.spawn(|| api.list_consistently());
        load.spawn(|| api.list_in_pages());
        load.spawn(|| api.read_old_revisions());
        load.spawn(|| api.check_caches());
        load.spawn(|| api.count_objects());
        load.spawn(|| api.probe("livez"));
        load.spawn(|| api.probe("readyz"));
        load.spawn(|| api.scrape());
        load.spawn(|| disruptions::bursts(run, api, cluster));
        load.spawn(|| disruptions::restart_server(run));
        run.sleep_for(run.settings.load);
        run.end_load();
    });
}

/// A group of scoped threads in which one panic stops the whole run.
struct Threads<'scope, 'env> {
    scope: &'scope Scope<'scope, 'env>,
    run: &'scope Run,
}

impl<'scope> Threads<'scope, '_> {
    fn spawn(&self, work: impl FnOnce() + Send + 'scope) {
        let run = self.run;
        self.scope.spawn(move || {
            let _fail_on_panic = FailOnPanic(run);
            work();
        });
    }
}

/// Runs `work` and waits for the threads that it has started.
fn with_threads<'env, T>(
    run: &'env Run,
    work: impl for<'scope> FnOnce(&Threads<'scope, 'env>) -> T,
) -> T {
    std::thread::scope(|scope| {
        let _fail_on_panic = FailOnPanic(run);
        work(&Threads { scope, run })
    })
}

/// Settings for a short run on a small cluster, at five times the real rate.
fn small(seed: u64, restarts: u32) -> Settings {
    Settings {
        seed,
        nodes: 5,
        pods: 8,
        load: Duration::from_secs(18),
        rate: 5.0,
        churn: 0.5,
        compaction: Duration::from_secs(4),
        event_ttl: 10,
        burst: Duration::from_secs(3),
        restarts,
    }
}

#[test]
fn responses_match_model() {
    run_workload(small(1, 0), Server::builder().kubeadm().start());
}

#[test]
fn responses_match_model_across_restarts() {
    run_workload(Settings { event_ttl: 3, ..small(2, 4) }, plain());
}

/// Starts a server without TLS, with frequent progress notifications, and with a minimum lease TTL
/// short enough for leases to expire between restarts.
fn plain() -> Server {
    let ports = Ports::free();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{}", ports.metrics);
    Server::builder()
        .ports(ports)
        .flag(metrics)
        .flag("--watch-progress-notify-interval=1s")
        .flag("--heartbeat-interval=100")
        .flag("--election-timeout=1000")
        .start()
}

/// Reads `SEED`, `MINUTES`, `RATE` (a multiple of Kubernetes' rate), `RESTARTS`, `NODES`, `PODS`
/// (per node) and `COMPACTION` (interval in seconds) from the environment.
#[test]
#[ignore = "soak test: make soak SUITE=kube-load SEED= MINUTES= RATE= RESTARTS="]
fn soak_responses_match_model() {
    let compaction = env_or("COMPACTION", 60);
    let settings = Settings {
        seed: env_or("SEED", 1),
        nodes: env_or("NODES", 10),
        pods: env_or("PODS", 30),
        load: Duration::from_secs_f64(60.0 * env_or("MINUTES", 10.0)),
        rate: env_or("RATE", 1.0),
        churn: 0.5,
        compaction: Duration::from_secs(compaction),
        event_ttl: 2 * compaction as i64,
        burst: Duration::from_secs(compaction) / 2,
        restarts: env_or("RESTARTS", 0),
    };
    run_workload(settings, Server::builder().kubeadm().start());
}

fn env_or<T: FromStr<Err: std::fmt::Debug>>(name: &str, default: T) -> T {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}
