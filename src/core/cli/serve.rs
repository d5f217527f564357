//! Runs a server: binds the listeners, opens the store, and serves until a signal or a fault.

use std::collections::BTreeSet;
use std::num::NonZero;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use async_signal::{Signal, Signals};
use futures_lite::{StreamExt, future};
use smol::{Executor, channel};

use super::clients::{ClientListeners, ClientSockets};
use super::executors::Executors;
use super::systemd;
use crate::api::http::{HttpEndpoints, MetricsEndpoints, PeerEndpoints};
use crate::api::v3::{Api, Limits};
use crate::backup;
use crate::config::{Config, ListenAddr, ListenUrl, MemberSource, Tls};
use crate::data_dir::FIXTURES;
use crate::error::{Fault, Installation, Remedy};
use crate::host::{self, Host};
use crate::migrate;
use crate::net::BoxFuture;
use crate::net::local::AdvertisedHosts;
use crate::net::reach;
use crate::net::resolver::Resolver;
use crate::net::timers::{SystemTimers, Timers};
use crate::net::tls::{TlsAcceptor, monitor_expiry, with_auto_certificate};
use crate::rpc::conn::{
    ConnectionServer, ExtraProtocol, Listener, ListenerServices, MarkIdentified, ProcessBudgets,
    Settings, raise_file_limit,
};
use crate::server::{Handle, MAX_PEER_RESPONSE_BYTES, Server, Setup, StartupHooks, progress};
use crate::transport::{Links, Network, PREFACE, TransportContext, refuse_while_starting};
use crate::wal::Metered;

/// How long in-flight requests may run after shutdown begins.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Size of smol's blocking pool on 32-bit targets. Each thread takes 2 MiB of address space, so the
/// default of 500 would exhaust it.
const BLOCKING_THREADS_32_BIT: NonZero<usize> = NonZero::new(32).unwrap();

/// Finds the initial members for the `--discovery-*` flags. That needs a gRPC client, which the
/// server lacks.
pub type Discover = fn(&Config, &MemberSource) -> Result<Config, Fault>;

/// Serves until SIGTERM or SIGINT, and then terminates the process with that signal. As PID 1 of a
/// container it returns instead.
///
/// # Errors
/// The fault that prevented startup or stopped the server.
pub fn serve(config: Config, discover: Discover) -> Result<(), Fault> {
    run(&config, discover).map_err(|fault| explain(&fault, &config))
}

fn run(config: &Config, discover: Discover) -> Result<(), Fault> {
    host::share_one_heap();
    host::release_directories();
    if cfg!(target_pointer_width = "32") {
        blocking::set_max_blocking_threads(BLOCKING_THREADS_32_BIT);
    }
    raise_file_limit();
    ignore_stray_signals()?;
    let host = Host::real();
    // From here on, signals are queued until the stream is polled.
    let mut signals = Signals::new([Signal::Term, Signal::Int])
        .map_err(|e| Fault::new(format!("cannot install signal handlers: {e}")))?;
    let is_new = !config.dirs().member.exists();
    if is_new && config.member_source.is_none() {
        config.verify_bootstrap(reach::addresses)?;
    }
    monitor_expiry();
    // Bind first, so that an address in use is reported before the slow opening of the store.
    let sockets = Sockets::bind(config)?;
    progress::report(if is_new && config.initial_cluster.len() > 1 {
        "waiting for other members"
    } else {
        "opening the store"
    });
    progress::observe(systemd::status);
    let timers: Arc<dyn Timers> = Arc::new(SystemTimers::new(host.clock.clone()));
    let Executors { peers: executor, clients: executors } = Executors::start()?;
    let budgets = ProcessBudgets::for_limit(config.memory_limit);
    let members = ConnectionServer::new(
        Settings::for_peers(config),
        budgets.clone(),
        vec![executor.clone()],
        timers.clone(),
    );
    let acceptor = PeerAcceptor::new(sockets.peers, &members, executor.clone(), timers.clone());
    let connection_server =
        ConnectionServer::new(Settings::of(config), budgets, executors.clone(), timers.clone());
    let monitors = connection_server.for_monitors();
    let metrics = Arc::new(MetricsEndpoints::default());
    for listener in sockets.metrics {
        let services =
            ListenerServices { services: None, endpoints: Some(metrics.clone()), besides: None };
        executors[0].spawn(monitors.clone().accept(listener, services)).detach();
    }
    let transport = acceptor.transport_context(config)?;
    let mut clients = ClientListeners::new(
        sockets.clients,
        connection_server.clone(),
        &transport,
        acceptor.endpoints.clone(),
    );
    let started = start(config, discover, &host, &mut signals, acceptor, transport);
    progress::finish();
    let Some(server) = started? else { return Ok(()) };
    let api = Api::new(server.handle(), Limits::of(config), timers.clone(), &host);
    let endpoints = HttpEndpoints::clients(config, server.handle(), timers.clone(), api.clone());
    metrics.open(HttpEndpoints::metrics(config, server.handle(), timers));
    clients.open(&server.handle(), api, endpoints, &executors[0]);
    let backup_log = backup::start_schedule(config, server.handle())?;
    super::ready::log(config);
    systemd::ready();
    systemd::start_watchdog(server.handle(), [executors, vec![executor]].concat())?;
    let signalled = async {
        let signal = signals.next().await?.ok()?;
        log::info!("received {}: shutting down", name(signal));
        Some(signal)
    };
    let signal = future::block_on(future::or(signalled, async {
        server.ended().await;
        None
    }));
    systemd::stopping();
    server.transfer_leadership();
    clients.begin_stop();
    server.begin_stop();
    future::block_on(future::zip(
        connection_server.shutdown(DRAIN_TIMEOUT),
        monitors.shutdown(DRAIN_TIMEOUT),
    ));
    if let Some(log) = backup_log.filter(|_| signal.is_some()) {
        log.flush();
    }
    server.stop();
    future::block_on(members.shutdown(Duration::ZERO));
    server.wait()?;
    log::info!("stopped");
    if let Some(signal) = signal {
        exit_with_signal(signal);
    }
    Ok(())
}

/// Starts the server on another thread. A signal during startup terminates the process immediately,
/// even if the disk stalls; startup is crash-safe at every point. Returns `None` if the process
/// survives that signal, as PID 1 does.
fn start(
    config: &Config,
    discover: Discover,
    host: &Host,
    signals: &mut Signals,
    acceptor: PeerAcceptor,
    transport_context: TransportContext,
) -> Result<Option<Server>, Fault> {
    let (result_sender, result) = channel::bounded(1);
    let owned_config = config.clone();
    let host = host.clone();
    let endpoints = acceptor.endpoints.clone();
    let work = move || {
        let owned_config = &owned_config;
        let discover = owned_config
            .member_source
            .as_ref()
            .map(|source| move || discover(owned_config, source));
        let endpoints = acceptor.endpoints.clone();
        let backups = backup::OwnBackups::of(owned_config);
        let hooks = StartupHooks {
            find_members: discover.as_ref().map(|discover| discover as _),
            status: Some(endpoints.wait_status()),
            backups: backups.as_ref().map(|backups| backups as _),
        };
        let prepared = backup::check_empty_start(owned_config)
            .and_then(|()| migrate::prepare_data_dir(owned_config));
        let started = prepared.and_then(|()| {
            Server::start_linked(
                owned_config,
                hooks,
                host,
                Arc::new(Metered),
                &transport_context,
                |own, links| {
                    // The data directory is locked by now.
                    host::claim_directories(
                        &owned_config.data_dir,
                        owned_config.wal_dir.as_deref(),
                    );
                    Resolver::global().persist_in(&owned_config.dirs().member);
                    acceptor.open(own, links)
                },
            )
        });
        // The receiver is gone if a signal arrived first.
        let _ = result_sender.send_blocking(started);
    };
    let spawned = thread::Builder::new().name("start".into()).spawn(work);
    spawned.map_err(|e| Fault::new(format!("cannot start the startup thread: {e}")))?;
    let finished = async { Ok(result.recv().await.expect("a panic aborts the process")) };
    let signalled = async {
        match signals.next().await {
            Some(Ok(signal)) => Err(signal),
            _ => future::pending().await,
        }
    };
    let waiting = systemd::release_dependents_while_waiting(endpoints.wait_status());
    match future::block_on(future::or(future::or(finished, signalled), waiting)) {
        Ok(server) => server.map(Some),
        Err(signal) => {
            log::info!("received {} during startup: exiting immediately", name(signal));
            exit_with_signal(signal);
            Ok(None)
        }
    }
}

/// Words the remedy for this installation, and adds the command that salvages a corrupt store.
fn explain(fault: &Fault, config: &Config) -> Fault {
    let installation = Setup::of(config).installation();
    // On a single board, one command chooses between a salvage and the backups. Only this result
    // keeps the fault's kind.
    if fault.needs_new_store()
        && installation == Installation::Service
        && config.initial_cluster.len() <= 1
    {
        let remedy = "Unless this board has peers, salvage the store or restore a backup (`sudo bramble restore`)";
        return Fault::corrupt(fault.cause()).with_remedy(Remedy::Text(remedy.into()));
    }
    let text = fault.describe(installation);
    if !fault.is_corruption() {
        return fault.leading_to(text);
    }
    let wal_dir = config
        .wal_dir
        .as_ref()
        .map(|dir| format!(" --wal-dir {}", dir.display()))
        .unwrap_or_default();
    let data_dir = config.data_dir.display();
    fault.leading_to(format!(
        "{text}. To save what is readable, run `bramble verify --data-dir {data_dir}{wal_dir} --salvage FILE`"
    ))
}

/// Catches signals that etcd ignores and that would otherwise kill the process silently.
///
/// Log rotation tools send SIGUSR1 and SIGUSR2. With SIGXFSZ caught, a write beyond `ulimit -f`
/// fails with an ordinary error that names the file.
fn ignore_stray_signals() -> Result<(), Fault> {
    for signal in [Signal::Usr1, Signal::Usr2, Signal::Xfsz] {
        let caught = signal_hook::flag::register(signal as i32, Arc::default());
        caught.map_err(|e| Fault::new(format!("cannot catch signal {}: {e}", signal as i32)))?;
    }
    Ok(())
}

fn name(signal: Signal) -> &'static str {
    if signal == Signal::Int { "SIGINT" } else { "SIGTERM" }
}

/// Re-raises `signal` with its default action, as etcd does, so that the parent sees the expected
/// exit status. Returns if the process is PID 1, which default actions do not terminate.
fn exit_with_signal(signal: Signal) {
    if std::process::id() != 1 {
        log::logger().flush();
        let _ = signal_hook::low_level::emulate_default_handler(signal as i32);
    }
}

struct Sockets {
    clients: ClientSockets,
    metrics: Vec<Listener>,
    peers: Vec<Listener>,
}

/// Accepts peer connections. Until this member has started, it asks peers to retry later: members
/// that bootstrap together query each other first, and would deadlock if they waited for responses.
struct PeerAcceptor {
    executor: Arc<Executor<'static>>,
    timers: Arc<dyn Timers>,
    endpoints: Arc<PeerEndpoints>,
    links: Arc<OnceLock<Links>>,
    is_new: Arc<AtomicBool>,
}

impl PeerAcceptor {
    fn new(
        listeners: Vec<Listener>,
        connection_server: &Arc<ConnectionServer>,
        executor: Arc<Executor<'static>>,
        timers: Arc<dyn Timers>,
    ) -> PeerAcceptor {
        let endpoints = Arc::<PeerEndpoints>::default();
        let links = Arc::<OnceLock<Links>>::default();
        let is_new = Arc::<AtomicBool>::default();
        let serve = {
            let links = links.clone();
            let timers = timers.clone();
            let is_new = is_new.clone();
            let endpoints = endpoints.clone();
            move |stream, from, is_known: MarkIdentified| -> BoxFuture<()> {
                match links.get() {
                    Some(links) => links.serve_connection(stream, from, is_known),
                    None => {
                        let endpoints = endpoints.clone();
                        let on_dialed = move |identity| endpoints.wait_status().on_dialed(identity);
                        Box::pin(refuse_while_starting(
                            stream,
                            timers.clone(),
                            is_new.load(Ordering::Relaxed),
                            on_dialed,
                        ))
                    }
                }
            }
        };
        let besides = ExtraProtocol { preface: PREFACE, serve: Arc::new(serve) };
        for listener in listeners {
            let listener_services = ListenerServices {
                services: None,
                endpoints: Some(endpoints.clone()),
                besides: Some(besides.clone()),
            };
            executor.spawn(connection_server.clone().accept(listener, listener_services)).detach();
        }
        PeerAcceptor { executor, timers, endpoints, links, is_new }
    }

    fn transport_context(&self, config: &Config) -> Result<TransportContext, Fault> {
        let own_urls = if config.sets_member_local_addr {
            &config.initial_advertise_peer_urls[..]
        } else {
            &[]
        };
        Ok(TransportContext {
            executor: self.executor.clone(),
            timers: self.timers.clone(),
            dial: Network::new(&peer_tls(config)?, AdvertisedHosts::of(own_urls))?,
            frame_limit: config.max_request_bytes.saturating_add(MAX_PEER_RESPONSE_BYTES),
            is_new: self.is_new.clone(),
        })
    }

    /// Starts passing peer connections to the running server.
    fn open(self, own: &Handle, links: &Links) {
        self.endpoints.open(own.clone());
        // Cannot fail: this method consumes `self`.
        let _ = self.links.set(links.clone());
    }
}

impl Sockets {
    fn bind(config: &Config) -> Result<Sockets, Fault> {
        let groups = [
            &config.listen_client_urls,
            &config.listen_client_http_urls,
            &config.listen_metrics_urls,
        ];
        // All client listeners share one acceptor, so that a certificate reload is logged once.
        let tls = match groups.into_iter().flatten().any(|url| url.tls) {
            true => Some(TlsAcceptor::new(&client_tls(config)?)?),
            false => None,
        };
        let bind =
            |urls: &[ListenUrl]| Listener::bind_all(urls, tls.as_ref(), config.socket_reuse_port);
        let grpc = bind(&config.listen_client_urls)?;
        let http = bind(&config.listen_client_http_urls)?;
        let metrics = bind(&config.listen_metrics_urls)?
            .into_iter()
            .map(|listener| listener.for_metrics(true))
            .collect();
        let clients = ClientSockets { grpc, http, tls };
        let tls = match config.listen_peer_urls.iter().any(|url| url.tls) {
            true => Some(TlsAcceptor::for_peers(&peer_tls(config)?)?),
            false => None,
        };
        let peers =
            Listener::bind_all(&config.listen_peer_urls, tls.as_ref(), config.socket_reuse_port)?;
        Ok(Sockets { clients, metrics, peers })
    }
}

fn client_tls(config: &Config) -> Result<Tls, Fault> {
    let urls =
        [&config.listen_client_urls, &config.listen_client_http_urls, &config.listen_metrics_urls];
    tls_for(config, &config.client_tls, &urls.map(Vec::as_slice).concat(), "client")
}

fn peer_tls(config: &Config) -> Result<Tls, Fault> {
    tls_for(config, &config.peer_tls, &config.listen_peer_urls, "peer")
}

/// Returns `tls`, with a generated certificate for `urls` if auto TLS is enabled.
fn tls_for(config: &Config, tls: &Tls, urls: &[ListenUrl], subdir: &str) -> Result<Tls, Fault> {
    let hosts: Vec<String> =
        urls.iter().flat_map(hosts_of).collect::<BTreeSet<_>>().into_iter().collect();
    with_auto_certificate(tls, &config.data_dir.join(FIXTURES).join(subdir), &hosts)
}

/// The names under which clients may reach a listen URL.
fn hosts_of(url: &ListenUrl) -> Vec<String> {
    let localhost = || "localhost".to_owned();
    match &url.addr {
        ListenAddr::Tcp(addr) if addr.ip().is_loopback() => {
            vec![localhost(), addr.ip().to_string()]
        }
        ListenAddr::Tcp(addr) => vec![addr.ip().to_string()],
        ListenAddr::Unix(_) => vec![localhost()],
    }
}
