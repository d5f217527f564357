//! Relays the gRPC clients of this host to another member while this one cannot serve, so that an
//! API server needs only its own board's endpoint.
//!
//! The [`Relay`] accepts the connections of the client listeners that have TLS. While the member
//! serves, it passes them straight on.
//!
//! # Invariants
//!
//! - Only TLS is relayed, byte for byte, and only to a listener with the same access policy.
//! - No connection is relayed twice.
//! - A connection is cut only if its target is lost, or this process exits.
//! - Nothing here waits for the disk, the event loop or the log.
//!
//! # Rules
//!
//! While a member does not serve, and until its clients are back, the relay asks each peer ten
//! times a second for its offer (`docs/internals/formats.md`). Before the store is open, the repair
//! log names the peers; a restored or forced member asks none then. The first suitable peer stays
//! the target.
//!
//! - **Which connections?** Those to 127.0.0.1 or ::1 whose ClientHello offers `h2`, and neither
//!   `http/1.1` nor `bramble-direct`. Of this member's addresses, another member's certificate
//!   names only these two. Probes and our commands are left out, because they ask about this
//!   member.
//! - **Which addresses of the target?** Any but those two, so that no connection is relayed twice.
//! - **Which targets?** Serving voters with the same cluster id and access policy, whose membership
//!   includes this member. A relay admits no client that this member would refuse, and leads into
//!   no recovered history.
//! - **When does a client come back?** The target is asked to drain 20 connections a second, once
//!   this member has served for 30 s, or for the first time. Only the target can send a GOAWAY. The
//!   delay keeps the clients of a card that pauses repeatedly from moving each time.
//! - **When does it move to another target?** The same happens once the target has left service, or
//!   has lacked a leader for 4 s.
//! - **When is a connection cut?** After 4 s without a byte from the target; if the access policies
//!   come to differ; at this process's exit.
//! - **What if the target cannot drain it,** because NAT between the members hides the connection's
//!   address? It stays relayed until either side closes.
//! - **How much memory?** The kernel's socket buffers, set to 128 KiB each. A relayed connection
//!   counts twice towards the connection limit. Bytes are peeked, and consumed only once the other
//!   side has taken them.
//!
//! A connection waits for a target instead of being refused, because gRPC backs off after each
//! failure. For the same reason, the listeners stay open until the process exits, and a shutdown
//! that takes more than 700 ms relays.

mod hello;
mod pipe;
mod search;
mod target;

use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use async_io::{Async, Timer};
use event_listener::Event;
use futures_lite::future;

use crate::net::reach::connect;
use crate::net::timers::with_timeout;
use crate::net::tls::TlsAcceptor;
use crate::rpc::conn::{ConnectionServer, Incoming, Listener, ListenerServices};
use crate::server::{RelayPeers, progress};
use crate::transport::TransportContext;
use search::{POLL_INTERVAL, Targets};
use target::Target;

/// After an absence, relayed connections stay until the member has served for this long. A card
/// that pauses again and again thus moves its clients only once.
const PROBATION: Duration = Duration::from_secs(30);
/// A connection that nothing has served for this long is closed. gRPC's clients have given it up by
/// then.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// A relayed connection would be cut at the exit, so a shutdown relays only once it has taken this
/// long.
const STOP_DELAY: Duration = Duration::from_millis(700);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// The state of the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Starting,
    Serving,
    OutOfService,
    Stopping,
}

/// The fate of a connection at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    Local,
    /// To the current target, as soon as there is one.
    Relay,
    Wait,
    Close,
}

/// `expects_target` is false for a connection that cannot be relayed.
fn route(phase: Phase, expects_target: bool) -> Route {
    match (phase, expects_target) {
        (Phase::Serving, _) | (Phase::OutOfService, false) => Route::Local,
        (Phase::Starting | Phase::OutOfService | Phase::Stopping, true) => Route::Relay,
        (Phase::Starting, false) => Route::Wait,
        (Phase::Stopping, false) => Route::Close,
    }
}

/// Decides for each connection whether this member or another serves it. Its tasks run on the
/// transport's thread.
pub(crate) struct Relay {
    context: TransportContext,
    tls: Arc<TlsAcceptor>,
    connections: Arc<ConnectionServer>,
    /// Set before the phase leaves [`Phase::Starting`].
    services: OnceLock<ListenerServices>,
    peers: Box<dyn Fn() -> RelayPeers + Send + Sync>,
    targets: Arc<Targets>,
    /// The connections that are being relayed.
    relayed: AtomicUsize,
    phase: Mutex<Phase>,
    phase_changed: Event,
}

impl Relay {
    /// Takes over `listeners`, which use `tls`. `peers` lists the other members, and must not
    /// block. The relay runs until the returned tasks are dropped.
    pub fn start(
        listeners: Vec<Listener>,
        tls: Arc<TlsAcceptor>,
        connections: Arc<ConnectionServer>,
        context: &TransportContext,
        peers: impl Fn() -> RelayPeers + Send + Sync + 'static,
    ) -> (Arc<Relay>, Vec<smol::Task<()>>) {
        let relay = Arc::new(Relay {
            context: context.clone(),
            targets: Targets::new(context.clone(), tls.clone()),
            tls,
            connections,
            services: OnceLock::new(),
            peers: Box::new(peers),
            relayed: AtomicUsize::new(0),
            phase: Mutex::new(Phase::Starting),
            phase_changed: Event::new(),
        });
        let mut tasks = vec![
            context.executor.spawn(relay.clone().search()),
            context.executor.spawn(relay.clone().report()),
        ];
        for listener in listeners {
            tasks.push(context.executor.spawn(relay.clone().accept(listener)));
        }
        (relay, tasks)
    }

    /// Sets the services of the connections that stay at this member.
    pub fn set_services(&self, services: ListenerServices) {
        self.services.get_or_init(|| services);
    }

    /// [`Phase::Stopping`] is final.
    pub fn enter(&self, phase: Phase) {
        let mut current = self.phase.lock().expect("a panic aborts the process");
        if *current != Phase::Stopping {
            *current = phase;
            self.phase_changed.notify(usize::MAX);
        }
    }

    fn phase(&self) -> Phase {
        *self.phase.lock().expect("a panic aborts the process")
    }

    async fn until(&self, condition: impl Fn(Phase) -> bool) {
        loop {
            let changed = self.phase_changed.listen();
            if condition(self.phase()) {
                return;
            }
            changed.await;
        }
    }

    /// Waits for the next answer of the members, or until the phase is no longer `seen`.
    async fn pause(&self, seen: Phase) {
        with_timeout(
            &*self.context.timers,
            POLL_INTERVAL * 5 / 4,
            self.until(|phase| phase != seen),
        )
        .await;
    }

    /// The members to ask. There are none if no listener could stand in for this one.
    fn candidates(&self) -> RelayPeers {
        if self.tls.policy().is_some() { (self.peers)() } else { RelayPeers::default() }
    }

    /// Watches the other members whenever this one does not serve, and until its clients are back.
    async fn search(self: Arc<Self>) {
        let _stop = StopSearch(&self.targets);
        let mut has_served = false;
        let mut recall_at = Instant::now();
        loop {
            let phase = self.phase();
            let is_serving = phase == Phase::Serving;
            has_served |= is_serving;
            if is_serving && self.relayed.load(Ordering::Relaxed) == 0 {
                self.targets.watch(RelayPeers::default(), false);
                self.until(|phase| phase != Phase::Serving).await;
                if self.phase() == Phase::Stopping {
                    Timer::after(STOP_DELAY).await;
                }
                continue;
            }
            if has_served && !is_serving {
                recall_at = Instant::now() + PROBATION;
            }
            self.targets.watch(self.candidates(), is_serving && Instant::now() >= recall_at);
            self.pause(phase).await;
        }
    }

    /// Does the work that may block: publishes each change of the target, and keeps the access
    /// policy current. Only this member's own handshakes would reload that.
    async fn report(self: Arc<Self>) {
        let mut reported = None;
        loop {
            if reported.is_none() {
                self.until(|phase| phase != Phase::Serving).await;
            }
            self.pause(self.phase()).await;
            let name = self.targets.current().map(|target| target.name.clone());
            if name != reported {
                reported.clone_from(&name);
                smol::unblock(move || publish_target(name.as_deref())).await;
            }
            let tls = self.tls.clone();
            smol::unblock(move || tls.reload()).await;
        }
    }

    async fn accept(self: Arc<Self>, listener: Listener) {
        // Without a target, the connections wait in the listen backlog, where they cost nothing.
        while self.phase() == Phase::Starting && self.targets.current().is_none() {
            self.pause(Phase::Starting).await;
        }
        let accept_all = async {
            loop {
                let incoming = self.connections.next_incoming(&listener).await;
                match self.phase() {
                    Phase::Serving => self.serve_locally(incoming),
                    _ => self.context.executor.spawn(self.clone().dispatch(incoming)).detach(),
                }
                future::yield_now().await;
            }
        };
        future::or(
            self.until(|phase| phase == Phase::Stopping && self.candidates().peer_urls.is_empty()),
            accept_all,
        )
        .await;
    }

    fn serve_locally(&self, incoming: Incoming) {
        self.connections
            .spawn(incoming, self.services.get().expect("the member has started").clone());
    }

    /// Holds a connection until this member or a target can take it.
    async fn dispatch(self: Arc<Self>, incoming: Incoming) {
        let Some(socket) = incoming.tcp() else { return };
        let accepted = Instant::now();
        let is_relayable =
            with_timeout(&*self.context.timers, MAX_WAIT, hello::may_be_relayed(socket)).await
                == Some(true);
        while accepted.elapsed() < MAX_WAIT {
            let phase = self.phase();
            let expects_target =
                is_relayable && (phase == Phase::Stopping || self.targets.is_expected());
            match route(phase, expects_target) {
                Route::Local => return self.serve_locally(incoming),
                Route::Close => return,
                Route::Wait => self.pause(phase).await,
                Route::Relay => {
                    // The client may be here because the target has just sent it away, which only
                    // its next answer shows.
                    self.pause(phase).await;
                    if self.phase() == phase
                        && let Some(target) = self.targets.current()
                        && self.relay(socket, &target).await
                    {
                        return;
                    }
                }
            }
        }
    }

    /// Relays a connection until it ends. Returns false if it is still untouched.
    async fn relay(&self, client: &TcpStream, target: &Arc<Target>) -> bool {
        let Some(_permit) = self.connections.try_permit() else { return false };
        self.relayed.fetch_add(1, Ordering::Relaxed);
        let dialed = dial(target).await;
        match &dialed {
            Some(dialed) => target.serve(client, dialed).await,
            None => self.targets.withdraw(target),
        }
        self.relayed.fetch_sub(1, Ordering::Relaxed);
        dialed.is_some()
    }
}

/// Ends the polls of the members when it is dropped.
struct StopSearch<'a>(&'a Arc<Targets>);

impl Drop for StopSearch<'_> {
    fn drop(&mut self) {
        self.0.watch(RelayPeers::default(), false);
    }
}

async fn dial(target: &Target) -> Option<TcpStream> {
    let connected = connect(&[], &target.addresses, CONNECT_TIMEOUT).await.ok()?;
    Arc::into_inner(Arc::<Async<TcpStream>>::from(connected))?.into_inner().ok()
}

fn publish_target(name: Option<&str>) {
    progress::set_relay_target(name);
    match name {
        Some(name) => log::info!(to = name; "relaying this host's clients to another member"),
        None => log::info!("no longer relaying this host's clients"),
    }
}
