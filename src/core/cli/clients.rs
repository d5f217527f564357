//! Connects the client listeners with the member: they serve while it does, and otherwise turn its
//! clients away or relay them.

use std::sync::Arc;
use std::time::Duration;

use async_io::Timer;
use futures_lite::future;
use smol::{Executor, Task};

use crate::api::http::{HttpEndpoints, PeerEndpoints};
use crate::api::v3::Api;
use crate::net::tls::TlsAcceptor;
use crate::relay::{Phase, Relay};
use crate::rpc::conn::{ConnectionServer, Listener, ListenerServices};
use crate::server::Handle;
use crate::transport::TransportContext;

const LEARNER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The bound client listeners.
pub(super) struct ClientSockets {
    /// `--listen-client-urls`. They also serve HTTP unless `http` has any.
    pub grpc: Vec<Listener>,
    /// `--listen-client-http-urls`
    pub http: Vec<Listener>,
    pub tls: Option<Arc<TlsAcceptor>>,
}

pub(super) struct ClientListeners {
    /// The listeners that the relay has not taken.
    sockets: ClientSockets,
    connections: Arc<ConnectionServer>,
    /// The transport's executor. It is a single thread, so no connection is accepted between two
    /// changes that one task makes.
    executor: Arc<Executor<'static>>,
    relay: Option<Arc<Relay>>,
    /// Dropping a task cancels it.
    tasks: Vec<Task<()>>,
}

impl ClientListeners {
    /// Starts to relay, if a listener allows that. Other clients wait until
    /// [`ClientListeners::open`].
    pub fn new(
        mut sockets: ClientSockets,
        connections: Arc<ConnectionServer>,
        context: &TransportContext,
        peers: Arc<PeerEndpoints>,
    ) -> ClientListeners {
        let secure: Vec<_> = sockets
            .grpc
            .extract_if(.., |listener| listener.has_tls() && listener.tcp_addr().is_some())
            .collect();
        let started = match sockets.tls.clone() {
            Some(tls) if !secure.is_empty() => {
                Some(Relay::start(secure, tls, connections.clone(), context, move || {
                    peers.relay_peers()
                }))
            }
            _ => None,
        };
        let (relay, tasks) = started.unzip();
        ClientListeners {
            sockets,
            connections,
            executor: context.executor.clone(),
            relay,
            tasks: tasks.unwrap_or_default(),
        }
    }

    /// Starts to serve. `acceptor` runs the accept loops of the listeners that never relay.
    pub fn open(
        &mut self,
        member: &Handle,
        api: Arc<Api>,
        endpoints: Arc<HttpEndpoints>,
        acceptor: &Executor<'static>,
    ) {
        let http = ListenerServices { endpoints: Some(endpoints), ..ListenerServices::default() };
        let shared =
            if self.sockets.http.is_empty() { http.clone() } else { ListenerServices::default() };
        let grpc = ListenerServices { services: Some(api), ..shared };
        if let Some((relay, tls)) = self.relay.as_ref().zip(self.sockets.tls.clone()) {
            relay.set_services(grpc.clone());
            let connections = self.connections.clone();
            member.accept_relayed(tls, move |client| connections.dismiss(client));
        }
        let is_serving = member.absence().is_none();
        self.connections.set_suspended(!is_serving);
        self.tasks.push(self.executor.spawn(follow(
            member.clone(),
            is_serving,
            self.connections.clone(),
            self.relay.clone(),
        )));
        for (listeners, services) in
            [(&mut self.sockets.grpc, grpc), (&mut self.sockets.http, http)]
        {
            for listener in listeners.drain(..) {
                acceptor
                    .spawn(self.connections.clone().accept(listener, services.clone()))
                    .detach();
            }
        }
    }

    /// Relays from now until the process exits.
    pub fn begin_stop(&self) {
        if let Some(relay) = &self.relay {
            relay.enter(Phase::Stopping);
        }
    }
}

/// Follows the member out of service and back.
async fn follow(
    member: Handle,
    mut is_serving: bool,
    connections: Arc<ConnectionServer>,
    relay: Option<Arc<Relay>>,
) {
    let enter = |phase| {
        if let Some(relay) = &relay {
            relay.enter(phase);
        }
    };
    loop {
        enter(Phase::OutOfService);
        if is_serving {
            let promoted = async {
                // A learner answers its other clients, but would reject nearly every request of an
                // API server.
                while member.is_learner() {
                    Timer::after(LEARNER_POLL_INTERVAL).await;
                }
                enter(Phase::Serving);
                future::pending().await
            };
            future::or(member.left_service(), promoted).await;
        } else {
            member.returned_to_service().await;
        }
        is_serving = !is_serving;
        connections.set_suspended(!is_serving);
    }
}
