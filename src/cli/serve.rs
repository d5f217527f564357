//! Runs a server: the store first, then the sockets, until a signal or a fault ends it.

use std::collections::BTreeSet;
use std::num::NonZero;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use async_signal::{Signal, Signals};
use futures_lite::{StreamExt, future};
use smol::{Executor, channel};

use super::systemd;
use crate::backup;
use crate::config::{Config, ListenAddr, ListenUrl, Tls};
use crate::error::Fault;
use crate::host::{self, Host};
use crate::metrics;
use crate::net::BoxFuture;
use crate::net::poller::Poller;
use crate::net::reach;
use crate::net::timers::{SystemTimers, Timers};
use crate::net::tls::{TlsAcceptor, with_auto_certificate};
use crate::rpc::endpoints::{Peers, Served};
use crate::rpc::front::{Besides, Front, Introduction, Offer, Settings};
use crate::rpc::http::Endpoints;
use crate::rpc::listen::{Listener, raise_file_limit};
use crate::rpc::services::{Api, Limits};
use crate::server::{Handle, LONGEST_ANSWER, Server};
use crate::transport::{Links, Network, PREFACE, Surroundings, put_off};
use crate::wal::Metered;

/// Time for calls that run when the server is asked to stop.
const DRAIN: Duration = Duration::from_secs(5);
/// More threads than this have nothing to do beside the loop and the disks of a small board.
const MAX_EXECUTORS: usize = 4;
/// Threads of smol's pool in a process with addresses of 32 bits: each takes 2 MiB of them. 500 would leave none.
const SMALL_POOL: NonZero<usize> = NonZero::new(32).unwrap();

/// Serves until SIGTERM or SIGINT, and then ends by that signal, or by returning 0 as a container's first process.
///
/// # Errors
/// The fault that kept the server from starting, or ended it.
pub fn serve(config: Config) -> Result<(), Fault> {
    host::share_one_heap();
    if cfg!(target_pointer_width = "32") {
        blocking::set_max_blocking_threads(SMALL_POOL);
    }
    raise_file_limit();
    outlive_stray_signals()?;
    let host = Host::real();
    // Signals that come from here on are kept until they are looked for.
    let mut signals =
        Signals::new([Signal::Term, Signal::Int]).map_err(|e| Fault::new(format!("cannot wait for signals: {e}")))?;
    let is_new = !config.data_dir.join("member").exists();
    if is_new {
        config.verify_bootstrap(reach::addresses)?;
    }
    // Sockets first: an address in use is a matter of a moment, and the store's start may take longer.
    let sockets = Sockets::bind(&config)?;
    if is_new && config.initial_cluster.len() > 1 {
        systemd::status("waiting for other members");
    } else {
        systemd::status("reading the store");
    }
    let timers: Arc<dyn Timers> = Arc::new(SystemTimers::new(host.clock.clone()));
    let executor = start_executor("peers")?;
    let members = Front::new(Settings::of_members(&config), vec![executor.clone()], timers.clone());
    let door = Door::new(sockets.peers, &members, executor.clone(), timers.clone());
    let Some(server) = start(&config, &host, &mut signals, door)? else { return Ok(()) };
    metrics::DAY.begin();
    let executors = start_executors()?;
    let front = Front::new(Settings::of(&config), executors.clone(), timers.clone());
    let monitors = front.for_monitors();
    let clients = Served::clients(&config, server.handle(), timers.clone());
    let metrics = Served::metrics(&config, server.handle(), timers.clone());
    let api = Api::new(server.handle(), Limits::of(&config), timers, &host);
    for (listener, kind) in sockets.clients {
        let services = matches!(kind, Kind::Both | Kind::GrpcOnly).then(|| api.clone() as _);
        let endpoints: Option<Arc<dyn Endpoints>> = match kind {
            Kind::Both | Kind::HttpOnly => Some(clients.clone()),
            Kind::Metrics => Some(metrics.clone()),
            Kind::GrpcOnly => None,
        };
        let offer = Offer { services, endpoints, besides: None };
        let front = if matches!(kind, Kind::Metrics) { &monitors } else { &front };
        executors[0].spawn(front.clone().accept(listener, offer)).detach();
    }
    backup::start_schedule(&config, server.handle())?;
    log::info!("ready to serve client requests");
    systemd::ready();
    systemd::start_watchdog(server.handle(), [executors, vec![executor]].concat())?;
    let asked = async {
        let signal = signals.next().await?.ok()?;
        log::info!("received {}: shutting down", name(signal));
        Some(signal)
    };
    let signal = future::block_on(future::or(asked, async {
        server.ended().await;
        None
    }));
    systemd::stopping();
    server.hand_over();
    server.begin_stop();
    future::block_on(future::zip(front.shutdown(DRAIN), monitors.shutdown(DRAIN)));
    server.stop();
    future::block_on(members.shutdown(Duration::ZERO));
    server.wait()?;
    log::info!("stopped");
    if let Some(signal) = signal {
        end_by(signal);
    }
    Ok(())
}

/// Starts the store. A signal that comes before it can serve ends the process at once, however long a disk makes it wait: a start
/// may be cut short anywhere. None if that signal did not end us.
fn start(config: &Config, host: &Host, signals: &mut Signals, door: Door) -> Result<Option<Server>, Fault> {
    let (begun, has_begun) = channel::bounded(1);
    let (owned_config, host) = (config.clone(), host.clone());
    let around = Surroundings {
        executor: door.executor.clone(),
        timers: door.timers.clone(),
        dial: Network::new(&peer_tls(config)?)?,
        frame_limit: config.max_request_bytes.saturating_add(LONGEST_ANSWER),
        is_new: door.is_new.clone(),
    };
    let work = move || {
        let started = backup::prepare_data_dir(&owned_config).and_then(|()| {
            Server::start_linked(&owned_config, host, Arc::new(Metered), &around, |own, links| door.open(own, links))
        });
        // Nobody listens if a signal was faster.
        let _ = begun.send_blocking(started);
    };
    let spawned = thread::Builder::new().name("start".into()).spawn(work);
    spawned.map_err(|e| Fault::new(format!("cannot start a thread: {e}")))?;
    let begun = async { Ok(has_begun.recv().await.expect("a panic would have ended the process")) };
    let asked = async {
        match signals.next().await {
            Some(Ok(signal)) => Err(signal),
            _ => future::pending().await,
        }
    };
    match future::block_on(future::or(begun, asked)) {
        Ok(server) => server.map(Some).map_err(|fault| suggest_verify(fault, config)),
        Err(signal) => {
            log::info!("received {} while starting: leaving at once", name(signal));
            end_by(signal);
            Ok(None)
        }
    }
}

/// Adds the command to run next to a corruption error.
fn suggest_verify(fault: Fault, config: &Config) -> Fault {
    if !fault.is_corruption() {
        return fault;
    }
    let wal_dir = config.wal_dir.as_ref().map(|dir| format!(" --wal-dir {}", dir.display())).unwrap_or_default();
    let data_dir = config.data_dir.display();
    Fault::new(format!("{fault}. To save what is readable, run `bramble verify --data-dir {data_dir}{wal_dir} --salvage FILE`"))
}

/// These end a process without a word, and mean nothing to etcd. Tools that rotate logs send the first two; without the third, a write beyond
/// `ulimit -f` fails like any other, and the file is named.
fn outlive_stray_signals() -> Result<(), Fault> {
    for signal in [Signal::Usr1, Signal::Usr2, Signal::Xfsz] {
        let caught = signal_hook::flag::register(signal as i32, Arc::default());
        caught.map_err(|e| Fault::new(format!("cannot catch signal {}: {e}", signal as i32)))?;
    }
    Ok(())
}

fn name(signal: Signal) -> &'static str {
    if signal == Signal::Int { "SIGINT" } else { "SIGTERM" }
}

/// Ends by the signal that we were asked to end by, so that whoever waits for us sees that we did as we were told. A container's
/// first process returns instead, and so do we if the signal does not end us.
fn end_by(signal: Signal) {
    if std::process::id() != 1 {
        log::logger().flush();
        let _ = signal_hook::low_level::emulate_default_handler(signal as i32);
    }
}

/// What a socket serves.
#[derive(Clone, Copy)]
enum Kind {
    Both,
    GrpcOnly,
    HttpOnly,
    Metrics,
}

struct Sockets {
    clients: Vec<(Listener, Kind)>,
    peers: Vec<Listener>,
}

/// Where other members come in. Until this one has started they are told to come again: of members that begin together each asks the
/// others first, and none may wait for an answer.
struct Door {
    executor: Arc<Executor<'static>>,
    timers: Arc<dyn Timers>,
    endpoints: Arc<Peers>,
    links: Arc<OnceLock<Links>>,
    is_new: Arc<AtomicBool>,
}

impl Door {
    fn new(listeners: Vec<Listener>, front: &Arc<Front>, executor: Arc<Executor<'static>>, timers: Arc<dyn Timers>) -> Door {
        let (endpoints, links) = (Arc::<Peers>::default(), Arc::<OnceLock<Links>>::default());
        let is_new = Arc::<AtomicBool>::default();
        let serve = {
            let (links, timers, is_new) = (links.clone(), timers.clone(), is_new.clone());
            move |stream, from, is_known: Introduction| -> BoxFuture<()> {
                match links.get() {
                    Some(links) => links.welcome(stream, from, is_known),
                    None => Box::pin(put_off(stream, timers.clone(), is_new.load(Ordering::Relaxed))),
                }
            }
        };
        let besides = Besides { preface: PREFACE, serve: Arc::new(serve) };
        for listener in listeners {
            let offer = Offer { services: None, endpoints: Some(endpoints.clone()), besides: Some(besides.clone()) };
            executor.spawn(front.clone().accept(listener, offer)).detach();
        }
        Door { executor, timers, endpoints, links, is_new }
    }

    /// Lets them in.
    fn open(self, own: &Handle, links: &Links) {
        self.endpoints.open(own.clone());
        // It is opened once.
        let _ = self.links.set(links.clone());
    }
}

impl Sockets {
    fn bind(config: &Config) -> Result<Sockets, Fault> {
        let client = if config.listen_client_http_urls.is_empty() { Kind::Both } else { Kind::GrpcOnly };
        let groups = [
            (&config.listen_client_urls, client),
            (&config.listen_client_http_urls, Kind::HttpOnly),
            (&config.listen_metrics_urls, Kind::Metrics),
        ];
        // One for all, so that a change of the files is told once.
        let tls = match groups.iter().any(|(urls, _)| urls.iter().any(|url| url.tls)) {
            true => Some(TlsAcceptor::new(&client_tls(config)?)?),
            false => None,
        };
        let mut sockets = Vec::new();
        for (urls, kind) in groups {
            let listeners = Listener::bind_all(urls, tls.as_ref(), config.socket_reuse_port)?;
            sockets.extend(listeners.into_iter().map(|listener| (listener, kind)));
        }
        let tls = match config.listen_peer_urls.iter().any(|url| url.tls) {
            true => Some(TlsAcceptor::for_members(&peer_tls(config)?)?),
            false => None,
        };
        let peers = Listener::bind_all(&config.listen_peer_urls, tls.as_ref(), config.socket_reuse_port)?;
        Ok(Sockets { clients: sockets, peers })
    }
}

fn client_tls(config: &Config) -> Result<Tls, Fault> {
    let urls = [&config.listen_client_urls, &config.listen_client_http_urls, &config.listen_metrics_urls];
    tls_for(config, &config.client_tls, &urls.map(Vec::as_slice).concat(), "client")
}

fn peer_tls(config: &Config) -> Result<Tls, Fault> {
    tls_for(config, &config.peer_tls, &config.listen_peer_urls, "peer")
}

/// With a certificate of our own, if one is asked for.
fn tls_for(config: &Config, tls: &Tls, urls: &[ListenUrl], whose: &str) -> Result<Tls, Fault> {
    let hosts: Vec<String> = urls.iter().flat_map(hosts_of).collect::<BTreeSet<_>>().into_iter().collect();
    with_auto_certificate(tls, &config.data_dir.join("fixtures").join(whose), &hosts)
}

/// What clients may call the host of a URL.
fn hosts_of(url: &ListenUrl) -> Vec<String> {
    let localhost = || "localhost".to_owned();
    match &url.addr {
        ListenAddr::Tcp(addr) if addr.ip().is_loopback() => vec![localhost(), addr.ip().to_string()],
        ListenAddr::Tcp(addr) => vec![addr.ip().to_string()],
        ListenAddr::Unix(_) => vec![localhost()],
    }
}

/// The threads that sockets are served on, each with an executor of its own: of threads that share one, each that finds work wakes
/// another to look for more, and for a request at a time that is most of what it costs.
fn start_executors() -> Result<Vec<Arc<Executor<'static>>>, Fault> {
    let threads = thread::available_parallelism().map_or(1, NonZero::get).min(MAX_EXECUTORS);
    (0..threads).map(|n| start_executor(&format!("rpc-{n}"))).collect()
}

fn start_executor(name: &str) -> Result<Arc<Executor<'static>>, Fault> {
    let executor = Arc::new(Executor::new());
    let started = Poller::new().and_then(|poller| {
        let executor = executor.clone();
        thread::Builder::new().name(name.into()).spawn(move || poller.run(&executor))
    });
    started.map_err(|e| Fault::new(format!("cannot start an executor thread: {e}")))?;
    Ok(executor)
}
