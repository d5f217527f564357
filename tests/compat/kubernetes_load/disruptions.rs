//! Disruptions of the steady load: bursts, slow and reconnecting watchers, and server restarts.

use std::time::{Duration, Instant};

use super::apiserver::Apiserver;
use super::cache::{WatchEnd, WatchStream, assert_matches_store};
use super::checker::{Cache, WatchChecker};
use super::cluster::Cluster;
use super::history::Span;
use super::run::Run;
use super::store::Store;
use crate::support::random::Random;
use crate::support::{Client, Code, Status};

/// Cycles through the kinds of burst until the load ends.
pub fn bursts(run: &Run, api: &Apiserver, cluster: &Cluster) {
    let mut turn = 0;
    run.every(run.settings.burst, &mut run.random("bursts"), |random| {
        match turn % 5 {
            0 => cluster.helm_release(random),
            1 => relist(api, random),
            2 => cluster.drain(random.below(run.settings.nodes as u64) as usize, random),
            3 => cluster.storm(300 + random.below(900) as usize, random),
            _ => run.restart_apiserver(),
        }
        turn += 1;
    });
}

/// Simulates a controller manager restart, in which all informers list at once.
fn relist(api: &Apiserver, random: &mut Random) {
    std::thread::scope(|scope| {
        for caches in api.caches.chunks(6) {
            let paged = random.below(2) == 0;
            scope.spawn(move || {
                for cache in caches {
                    let span = Span::prefix(cache.prefix.clone());
                    // A list that a compaction overtakes is not retried, because the next one
                    // follows soon.
                    let _ = if paged {
                        cache.store.pages(&span, 500, 0, Duration::ZERO)
                    } else {
                        cache.store.stream(&span, 0)
                    };
                }
            });
        }
    });
}

/// Most bytes written while the slow watcher does not read. This exceeds what the server and the
/// socket buffer for a watcher.
const MAX_UNREAD_BYTES: u64 = 8 << 20;

/// Watches all keys through a small flow-control window. The client repeatedly stops reading and
/// then catches up.
pub fn slow_watcher(run: &Run) {
    let store = Store::new(run);
    let mut random = run.random("lag");
    let mut checker =
        WatchChecker::new("write to event: slow watcher", Span::everything(), 0, Cache::new());
    relist_checker(&store, &mut checker);
    while run.last().is_none() {
        let ended = run_slow_watch(run, &mut checker, &mut random);
        recover(run, &store, &mut checker, ended);
    }
    catch_up(run, &store, &mut checker);
    assert_matches_store(&store, &checker);
}

fn run_slow_watch(
    run: &Run,
    checker: &mut WatchChecker,
    random: &mut Random,
) -> Result<(), WatchEnd> {
    let client = Client::connect_with_window(&run.target, 65_535)
        .map_err(|error| WatchEnd::Lost(Status::new(Code::Unavailable, error.to_string())))?;
    let mut stream = WatchStream::open(&client, checker, random.below(2) == 0)?;
    loop {
        let enough = run.written() + random.below(MAX_UNREAD_BYTES);
        while run.written() < enough && run.sleep_for(Duration::from_millis(50)) {}
        if !run.is_loading() {
            break;
        }
        let present = run.model.floor();
        receive_until(run, &mut stream, checker, present)?;
        run.stats.count("slow watcher catch-ups");
    }
    // Writers can still be running after the load ends, so receive their events too.
    let present = run.model.floor();
    receive_until(run, &mut stream, checker, present)
}

/// Watches `prefix` with a client that repeatedly disconnects and resumes from its last revision.
/// Some absences outlast a compaction and force a new list.
pub fn reconnecting_watcher(run: &Run, prefix: &str) {
    let store = Store::new(run);
    let mut random = run.random("drift");
    let mut checker = WatchChecker::new(
        "write to event: reconnecting watcher",
        Span::prefix(prefix.to_owned()),
        0,
        Cache::new(),
    );
    relist_checker(&store, &mut checker);
    while run.last().is_none() {
        let ended = watch_briefly(run, &store, &mut checker, &mut random);
        recover(run, &store, &mut checker, ended);
        store.disconnect();
        let away = if random.below(3) == 0 {
            run.settings.compaction.mul_f64(2.2)
        } else {
            run.settings.compaction / 20
        };
        run.sleep_for(away.mul_f64(random.below(1_000) as f64 / 1e3));
    }
    catch_up(run, &store, &mut checker);
    assert_matches_store(&store, &checker);
}

fn watch_briefly(
    run: &Run,
    store: &Store,
    checker: &mut WatchChecker,
    random: &mut Random,
) -> Result<(), WatchEnd> {
    let until =
        Instant::now() + (run.settings.compaction / 10).mul_f64(random.below(1_000) as f64 / 1e3);
    let mut stream = WatchStream::open(&store.client(), checker, false)?;
    while Instant::now() < until && run.last().is_none() {
        run.model.unwind_if_failed();
        let handle = |response| checker.on_response(response, &run.model, &run.stats);
        stream.receive(run, Duration::from_millis(50), handle).unwrap_or(Ok(()))?;
    }
    run.stats.count("watches closed and resumed");
    Ok(())
}

/// Watches until `checker` reaches the run's last revision.
fn catch_up(run: &Run, store: &Store, checker: &mut WatchChecker) {
    let last = run.last().expect("all writers have stopped");
    while checker.reached() < last {
        let ended = WatchStream::open(&store.client(), checker, false)
            .and_then(|mut stream| receive_until(run, &mut stream, checker, last));
        recover(run, store, checker, ended);
    }
}

fn receive_until(
    run: &Run,
    stream: &mut WatchStream,
    checker: &mut WatchChecker,
    revision: i64,
) -> Result<(), WatchEnd> {
    while checker.reached() < revision {
        run.model.unwind_if_failed();
        let handle = |response| checker.on_response(response, &run.model, &run.stats);
        match stream.receive(run, Duration::from_millis(100), handle) {
            Some(received) => received?,
            None => stream.request_progress()?,
        }
    }
    stream.forget_progress();
    Ok(())
}

/// Prepares for the next watch: lists again after a compaction, or drops a lost connection.
fn recover(run: &Run, store: &Store, checker: &mut WatchChecker, ended: Result<(), WatchEnd>) {
    match ended {
        Ok(()) | Err(WatchEnd::Closed) => {}
        Err(WatchEnd::Compacted) => relist_checker(store, checker),
        Err(WatchEnd::Lost(status)) => {
            store.disconnect();
            run.expect_loss("a watch", &status);
        }
    }
}

fn relist_checker(store: &Store, checker: &mut WatchChecker) {
    let span = checker.span().clone();
    loop {
        if let Ok(listed) = store.pages(&span, 500, 0, Duration::ZERO) {
            checker.relist(listed.revision, listed.cache);
            return;
        }
    }
}

/// Restarts the server at intervals spread over the load. Every third restart uses SIGTERM and the
/// others use SIGKILL.
pub fn restart_server(run: &Run) {
    let restarts = run.settings.restarts;
    let mut random = run.random("restarts");
    for n in 0..restarts {
        let pause = run.settings.load / (restarts + 1);
        if !run.sleep_for(pause.mul_f64(0.8 + random.below(400) as f64 / 1e3)) {
            return;
        }
        run.restart_server(n % 3 != 2);
    }
}
