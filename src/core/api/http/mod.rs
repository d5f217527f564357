//! The plain HTTP endpoints. Response bodies match etcd 3.7's.
//!
//! | Listener | Paths |
//! |---|---|
//! | Metrics | `/metrics`, `/health`, `/livez`, `/readyz`, `/status`, without access control, and also during startup ([`MetricsEndpoints`]) |
//! | Client | The same, `/version`, `/debug/vars` and the JSON [`gateway`] at `/v3/`, subject to [`Access`] |
//! | Peer | `/members`, `/version` ([`PeerEndpoints`]) |
//!
//! Every endpoint except the gateway responds within the server's request timeout.

mod access;
mod board_files;
mod findings;
mod gateway;
mod metrics;
mod peers;
mod probes;
mod query;
mod redirect;
mod starting;
mod status_page;
#[cfg(test)]
mod tests;
mod vars;
mod version;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};

use super::identity::identify;
use super::v3::Api;
use crate::config::Config;
use crate::error::Error;
use crate::metrics::text::Text;
use crate::net::BoxFuture;
use crate::net::timers::Timers;
use crate::pb::etcdserverpb::{AlarmMember, RangeRequest};
use crate::rpc::service::{Endpoints, Exchange, Payload, Peer};
use crate::server::{Handle, Setup};
use access::Access;
use gateway::{Gateway, HeaderMetadata};
use status_page::{MayRead, MemberStatus};
use vars::RaftStatus;

pub(crate) use peers::PeerEndpoints;
pub(crate) use starting::MetricsEndpoints;

/// The server state that the endpoints read. It is a trait so that tests can fake an unhealthy
/// server.
trait ServerView: Send + Sync + 'static {
    /// The active alarms.
    fn alarms(&self) -> Vec<AlarmMember>;
    fn has_leader(&self) -> bool;
    fn is_learner(&self) -> bool;
    /// The cluster version, once the members have agreed on one.
    fn cluster_version(&self) -> Option<String>;
    /// Reads a key, which need not exist.
    fn read(&self, serializable: bool) -> BoxFuture<Result<(), Error>>;
    /// Why writes time out, if they do.
    fn write_stall(&self) -> Option<String>;
    /// Collects the data for `/status`. May block briefly.
    fn member_status(&self) -> MemberStatus;
    /// Identifies a caller and returns its read permissions. Invalid credentials permit nothing.
    fn read_permissions(
        &self,
        metadata: HeaderMetadata,
        common_name: Option<String>,
    ) -> BoxFuture<MayRead>;
    /// Collects the data for `/debug/vars`. May block briefly.
    fn raft_status(&self) -> Option<RaftStatus>;
    /// Writes the metrics that are computed at scrape time. May block briefly.
    fn state_metrics(&self, text: &mut Text);
}

impl ServerView for Handle {
    fn alarms(&self) -> Vec<AlarmMember> {
        Handle::alarms(self)
    }

    fn has_leader(&self) -> bool {
        self.leader().is_some()
    }

    fn is_learner(&self) -> bool {
        let this = self.header(0).member_id;
        self.members().iter().any(|member| member.id.0 == this && member.learner)
    }

    fn cluster_version(&self) -> Option<String> {
        Handle::cluster_version(self)
    }

    fn read(&self, serializable: bool) -> BoxFuture<Result<(), Error>> {
        let server = self.clone();
        Box::pin(async move {
            let request = RangeRequest {
                key: "health".into(),
                limit: 1,
                serializable,
                ..RangeRequest::default()
            };
            #[expect(clippy::disallowed_methods, reason = "a health probe returns no key")]
            server.range(&request).await.map(drop)
        })
    }

    fn write_stall(&self) -> Option<String> {
        match (self.disk_stall(), self.absence()) {
            (Some(pending), _) => {
                Some(format!("the disk has completed no write for {}s", pending.as_secs()))
            }
            (None, Some(absence)) => {
                Some(format!("this member is out of service because it {}", absence.describe()))
            }
            (None, None) if self.cannot_dial_leader() => {
                Some("this member cannot connect to the leader".to_owned())
            }
            (None, None) => self
                .is_commit_stalled()
                .then(|| "no write was committed within the request timeout".to_owned()),
        }
    }

    fn member_status(&self) -> MemberStatus {
        MemberStatus::of(self)
    }

    fn read_permissions(
        &self,
        metadata: HeaderMetadata,
        common_name: Option<String>,
    ) -> BoxFuture<MayRead> {
        let server = self.clone();
        Box::pin(async move {
            let caller = identify(&server, &metadata, common_name.as_deref()).await.ok();
            let may_read = move |key: &[u8], end: &[u8]| {
                caller.as_ref().is_some_and(|caller| server.check_read(caller, key, end).is_ok())
            };
            Box::new(may_read) as MayRead
        })
    }

    fn raft_status(&self) -> Option<RaftStatus> {
        RaftStatus::of(self)
    }

    fn state_metrics(&self, text: &mut Text) {
        metrics::state_metrics(self, text);
    }
}

/// The HTTP endpoints of a client or metrics listener.
pub struct HttpEndpoints {
    server: Arc<dyn ServerView>,
    timers: Arc<dyn Timers>,
    /// Timeout of a health check's read.
    read_timeout: Duration,
    features: Vec<metrics::Feature>,
    /// `None` on a metrics listener.
    access: Option<Access>,
    /// `None` on a metrics listener, and with `--enable-grpc-gateway=false`.
    gateway: Option<Gateway>,
    /// Whether the listener also serves gRPC. With neither gRPC nor the gateway, reaching it gives
    /// no access to keys.
    serves_grpc: bool,
    /// Whether `bramble cluster install` has set up the listener, whose clients then all have
    /// certificates.
    is_on_board: bool,
    /// Whether the member runs as the packaged service.
    is_service: bool,
}

impl HttpEndpoints {
    /// For `--listen-client-urls` and `--listen-client-http-urls`. The JSON gateway calls `api`,
    /// unless `config` disables it.
    pub fn clients(
        config: &Config,
        server: Handle,
        timers: Arc<dyn Timers>,
        api: Arc<Api>,
    ) -> Arc<HttpEndpoints> {
        let gateway = config
            .enable_grpc_gateway
            .then(|| Gateway::new(config, server.clone(), timers.clone(), api));
        Arc::new(HttpEndpoints {
            gateway,
            ..HttpEndpoints::new(config, server, timers, Some(Access::of(config)))
        })
    }

    /// For `--listen-metrics-urls`.
    pub fn metrics(config: &Config, server: Handle, timers: Arc<dyn Timers>) -> Arc<HttpEndpoints> {
        Arc::new(HttpEndpoints::new(config, server, timers, None))
    }

    fn new(
        config: &Config,
        server: Handle,
        timers: Arc<dyn Timers>,
        access: Option<Access>,
    ) -> HttpEndpoints {
        if config.extensive_metrics {
            crate::api::metrics::enable_method_timing();
        }
        HttpEndpoints {
            server: Arc::new(server),
            timers,
            read_timeout: config.request_timeout(),
            features: metrics::features(config),
            serves_grpc: access.is_some() && config.listen_client_http_urls.is_empty(),
            access,
            gateway: None,
            is_service: Setup::of(config).is_service,
            is_on_board: config
                .client_tls
                .trusted_ca_file
                .as_ref()
                .is_some_and(|file| file.starts_with(crate::config::CLUSTER_DIR)),
        }
    }

    /// The keys that the caller has shown it could read. A listener without gRPC and the gateway,
    /// such as one for metrics, takes only a client certificate as evidence.
    async fn read_permissions(&self, peer: &Peer, request: &Request<Bytes>) -> MayRead {
        let has_access = self.serves_grpc || self.gateway.is_some() || peer.common_name.is_some();
        let is_suspect =
            self.access.as_ref().is_some_and(|access| access.may_be_rebound(peer, request));
        match HeaderMetadata::parse(request.headers()) {
            Ok(metadata) if has_access && !is_suspect => {
                self.server.read_permissions(metadata, peer.common_name.clone()).await
            }
            _ => Box::new(|_, _| false),
        }
    }

    /// Applies access control and routes the paths that only client listeners have.
    async fn route_client(&self, peer: &Peer, request: &Request<Bytes>) -> Response<Bytes> {
        let Some(access) = &self.access else { return self.route_common(peer, request).await };
        if let Some(rejection) = access.reject_host(peer, request) {
            return rejection;
        }
        let mut response = if request.method() == Method::OPTIONS {
            respond(StatusCode::OK, None, "")
        } else {
            match path(request).as_ref() {
                "/version" => {
                    only_get(request, || version::respond(self.server.cluster_version().as_deref()))
                }
                "/debug/vars" if request.method() == Method::GET => {
                    let shows_flags =
                        status_page::reads_all(&self.read_permissions(peer, request).await);
                    vars::serve(self, shows_flags).await
                }
                "/debug/vars" => method_not_allowed(),
                "/v3" if self.gateway.is_some() => {
                    redirect::to_path(request, "/v3/".to_owned()).unwrap_or_else(not_found)
                }
                path if self.is_on_board
                    && request.method() == Method::GET
                    && path.starts_with("/board/") =>
                {
                    board_files::serve(&path["/board/".len()..]).await
                }
                _ => self.route_common(peer, request).await,
            }
        };
        access.add_headers(request, response.headers_mut());
        response
    }

    /// Routes the paths that client and metrics listeners share.
    async fn route_common(&self, peer: &Peer, request: &Request<Bytes>) -> Response<Bytes> {
        if let Some(redirect) = redirect::to_clean_path(request) {
            return redirect;
        }
        let query = query::parse(request.uri().query().unwrap_or(""));
        let is_get = request.method() == Method::GET;
        match path(request).as_ref() {
            "/metrics" => metrics::serve(self, request.headers()).await,
            // etcd has nothing here, so the bare binary redirects only a browser.
            "/" if is_get && (self.is_service || status_page::wants_html(request.headers())) => {
                redirect::to_path(request, "/status".to_owned()).unwrap_or_else(not_found)
            }
            "/status" if is_get => {
                let may_read = self.read_permissions(peer, request).await;
                status_page::serve(self, may_read, request.headers()).await
            }
            "/status" => method_not_allowed(),
            "/health" if is_get => self.health(&query).await,
            "/health" => method_not_allowed(),
            path => match probes::Probe::find(path) {
                Some(probe) if is_get => self.probe(probe, path, &query).await,
                Some(_) => method_not_allowed(),
                None => not_found(),
            },
        }
    }
}

impl Endpoints for HttpEndpoints {
    fn answer(
        self: Arc<Self>,
        peer: Arc<Peer>,
        request: Request<Bytes>,
    ) -> BoxFuture<Response<Bytes>> {
        Box::pin(async move { self.route_client(&peer, &request).await })
    }

    fn has_large_response(&self, head: &Request<()>) -> bool {
        path(head) == "/metrics"
    }

    fn may_idle(&self, head: &Request<()>) -> bool {
        self.gateway.is_some() && gateway::streams_requests(head)
    }

    fn is_exchange(&self, head: &Request<()>) -> bool {
        self.gateway.is_some() && gateway::route_of(&path(head)).is_some()
    }

    fn exchange(self: Arc<Self>, exchange: Exchange) -> BoxFuture<Response<Payload>> {
        Box::pin(async move {
            let (gateway, access) =
                self.gateway.as_ref().zip(self.access.as_ref()).expect("checked by `is_exchange`");
            gateway.serve(access, exchange).await
        })
    }
}

/// The percent-decoded path of a request, or an empty string if it is malformed.
fn path<B>(request: &Request<B>) -> Cow<'_, str> {
    query::unescape(request.uri().path(), false).unwrap_or(Cow::Borrowed(""))
}

fn only_get(
    request: &Request<Bytes>,
    handler: impl FnOnce() -> Response<Bytes>,
) -> Response<Bytes> {
    if request.method() == Method::GET { handler() } else { method_not_allowed() }
}

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// Builds a response with a complete body.
fn respond(
    status: StatusCode,
    content_type: Option<&'static str>,
    body: impl Into<Bytes>,
) -> Response<Bytes> {
    let body: Bytes = body.into();
    let length = HeaderValue::from(body.len());
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_LENGTH, length);
    if let Some(content_type) = content_type {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    response
}

/// Builds a plain-text response that browsers must not sniff as another type.
fn plain(status: StatusCode, text: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = respond(status, Some(PLAIN_TEXT), text);
    response
        .headers_mut()
        .insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Builds an error response like Go's `http.Error`, which appends a newline.
fn error(status: StatusCode, text: &str) -> Response<Bytes> {
    plain(status, format!("{text}\n"))
}

fn not_found() -> Response<Bytes> {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

fn method_not_allowed() -> Response<Bytes> {
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
    response
}
