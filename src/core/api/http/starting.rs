//! The endpoints of metrics listeners, which also respond while the server starts. As in etcd, a
//! member that waits for its peers is alive and not ready.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{Request, Response, StatusCode};

use super::probes::{Probe, health_response};
use super::{HttpEndpoints, error, not_found, only_get, path, plain, query, respond};
use crate::metrics::process;
use crate::metrics::text::{CONTENT_TYPE, Text};
use crate::net::BoxFuture;
use crate::rpc::service::{Endpoints, Peer};
use crate::server::progress;

/// The endpoints for `--listen-metrics-urls`. They describe the startup until
/// [`MetricsEndpoints::open`] is called.
#[derive(Default)]
pub(crate) struct MetricsEndpoints {
    started: OnceLock<Arc<HttpEndpoints>>,
}

impl MetricsEndpoints {
    /// Passes all further requests to `endpoints`, also those of open connections.
    pub fn open(&self, endpoints: Arc<HttpEndpoints>) {
        self.started.get_or_init(|| endpoints);
    }
}

impl Endpoints for MetricsEndpoints {
    fn answer(
        self: Arc<Self>,
        peer: Arc<Peer>,
        request: Request<Bytes>,
    ) -> BoxFuture<Response<Bytes>> {
        match self.started.get() {
            Some(endpoints) => endpoints.clone().answer(peer, request),
            None => Box::pin(async move { respond_while_starting(&request) }),
        }
    }

    fn has_large_response(&self, head: &Request<()>) -> bool {
        self.started.get().is_some_and(|endpoints| endpoints.has_large_response(head))
    }
}

/// The response that names the `phase` of startup.
pub(super) fn unavailable(phase: &str) -> Response<Bytes> {
    error(StatusCode::SERVICE_UNAVAILABLE, &format!("starting: {phase}"))
}

fn respond_while_starting(request: &Request<Bytes>) -> Response<Bytes> {
    let phase = || unavailable(&progress::public());
    match path(request).as_ref() {
        "/metrics" => respond(StatusCode::OK, Some(CONTENT_TYPE), metrics()),
        "/status" => only_get(request, phase),
        "/health" => only_get(request, || {
            let is_serializable = query::parse(request.uri().query().unwrap_or(""))
                .first("serializable")
                == Some("true");
            health_response((!is_serializable).then_some("RAFT NO LEADER"))
        }),
        path => match Probe::find(path) {
            Some(probe) if probe.is_liveness() => {
                only_get(request, || plain(StatusCode::OK, "ok\n"))
            }
            Some(_) => only_get(request, phase),
            None => not_found(),
        },
    }
}

fn metrics() -> String {
    let mut text = Text::new();
    text.value("etcd_server_has_leader", "1 if there is a leader, else 0.", 0.0);
    crate::metrics::families(&mut text);
    process::families(&mut text);
    text.finish()
}
