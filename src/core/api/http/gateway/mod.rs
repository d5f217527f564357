//! The JSON gateway: etcd's gRPC methods as `POST /v3/...` with proto3 JSON bodies.
//!
//! The gateway transcodes between JSON and protobuf around the entry points that gRPC uses, so
//! validation, permissions and limits are shared. Statuses, headers and error bodies are those of
//! grpc-gateway v2, which etcd embeds.
//!
//! | Module | Job |
//! |---|---|
//! | [`routes`] | Finds the method and message types of a path |
//! | [`metadata`] | Turns request headers into gRPC metadata |
//! | [`requests`] | Splits a body into JSON objects and encodes them, within the request budget |
//! | [`integers`] | Rewrites integers that have a fraction or an exponent, exactly |
//! | [`call`] | Runs a method: deadline, backpressure, metrics |
//! | [`responses`] | Writes a response message as JSON, in chunks if it is large |
//! | [`errors`] | The HTTP status and JSON body of a gRPC status |
//! | [`websocket`], [`charged_stream`] | Carries a call over a WebSocket, within the request budget |
//!
//! # Encoding
//!
//! Each route is served over HTTP/1.1 and HTTP/2. An empty body is an empty message, and `/v3beta/`
//! is an alias of `/v3/`. Calls count in the `grpc_server_*` metrics.
//!
//! - **Field names:** in a request, `range_end` or `rangeEnd`; unknown fields are ignored. In a
//!   response, `range_end`; fields with a default value are omitted.
//! - **Keys and values:** in a request, base64, standard or URL-safe, with or without padding. In a
//!   response, standard base64.
//! - **64-bit integers:** in a request, a string or a number, read exactly. A whole value may have
//!   a fraction or an exponent, as in `1.5e1`. In a response, a string.
//! - **Enums:** in a request, a name, or a number in any of those spellings; an unknown name is
//!   ignored. In a response, a name.
//!
//! `watch`, `keepalive`, `observe` and `snapshot` end with `{"error": ...}` if they fail. The body
//! of `watch` and `keepalive` may hold any number of objects, and may stay open while the responses
//! arrive. `Grpc-Metadata-NAME` headers become gRPC metadata.
//!
//! # Limits
//!
//! - JSON text of one request: 1.5 × (`--max-request-bytes` + 512 KiB), or 3 MiB by default. Beyond
//!   that: 429; a WebSocket closes with code 1009.
//! - Nesting: 127 objects and lists. Beyond that: 400.
//! - The decoded request must fit the budget for small requests. Each object or list counts as
//!   1 KiB, and each comma as 128 bytes. Beyond that: 500 with `etcdserver: too many requests`.
//! - 60 s to send the body, including any wait for memory, except for `watch` and `keepalive`.
//!   Beyond that: 504.
//! - 5 minutes without reading a pending response. Beyond that: the stream or connection is closed.
//! - The connection is closed once over 64 KiB of HTTP/1.1 input has waited for 30 to 60 s behind a
//!   response.

mod call;
mod charged_stream;
mod errors;
mod integers;
mod metadata;
mod requests;
mod responses;
mod routes;
mod websocket;

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};

use super::access::Access;
use super::{error, path, redirect, respond};
use crate::api::v3::Api;
use crate::config::Config;
use crate::grpc::{Code, Status};
use crate::net::timers::Timers;
use crate::rpc::service::{Chunks, Exchange, ExchangeResources, Payload, Peer};
use crate::server::Handle;
use call::{Call, Reply};
pub(crate) use metadata::HeaderMetadata;
use requests::Framing;
use routes::Route;
pub(crate) use routes::route_of;

const JSON: &str = "application/json";

/// The gateway of one server.
pub struct Gateway {
    api: Arc<Api>,
    server: Handle,
    timers: Arc<dyn Timers>,
    /// `--client-cert-auth`
    client_cert_auth: bool,
}

impl Gateway {
    pub fn new(config: &Config, server: Handle, timers: Arc<dyn Timers>, api: Arc<Api>) -> Gateway {
        Gateway { api, server, timers, client_cert_auth: config.client_tls.client_cert_auth }
    }

    /// Serves a request for a path under `/v3/`.
    pub async fn serve(&self, access: &Access, exchange: Exchange) -> Response<Payload> {
        let Exchange { head, body, resources } = exchange;
        let peer = &resources.peer;
        if let Some(rejection) =
            access.reject_host(peer, &head).or_else(|| self.reject_common_name(peer))
        {
            return rejection.map(Payload::Whole);
        }
        let mut response = if head.method() == Method::OPTIONS {
            respond(StatusCode::OK, None, "").map(Payload::Whole)
        } else if let Some(rejection) = access.reject_origin(&head) {
            rejection.map(Payload::Whole)
        } else if let Some(redirect) = redirect::to_clean_path(&head) {
            redirect.map(Payload::Whole)
        } else if websocket::is_requested(head.headers()) {
            self.upgrade(&head, resources)
        } else {
            self.post(&head, body, resources).await
        };
        access.add_headers(&head, response.headers_mut());
        response
    }

    /// Rejects a client whose certificate would be its identity over gRPC, with etcd's text. The
    /// gateway ignores certificates, so such a client would silently act as another user.
    fn reject_common_name(&self, peer: &Peer) -> Option<Response<Bytes>> {
        const TEXT: &str = "CommonName of client sending a request against gateway will be ignored and not used as expected";
        let is_identity =
            self.client_cert_auth && peer.common_name.is_some() && self.server.auth_enabled();
        is_identity.then(|| error(StatusCode::BAD_REQUEST, TEXT))
    }

    async fn post(
        &self,
        head: &Request<()>,
        body: Chunks,
        resources: ExchangeResources,
    ) -> Response<Payload> {
        let call = find_route(head).and_then(|route| {
            if head.method() != Method::POST {
                return Err(Status::new(Code::Unimplemented, "Method Not Allowed"));
            }
            Ok(self.call(route, HeaderMetadata::parse(head.headers())?, resources))
        });
        let reply = match call {
            Ok(call) => call.run(body, Framing::of(head.headers())).await,
            Err(status) => Reply::Error(status),
        };
        http_response(reply)
    }

    /// Like etcd, this accepts the upgrade for any path, and reports an error in the first message.
    fn upgrade(&self, head: &Request<()>, resources: ExchangeResources) -> Response<Payload> {
        let call = find_route(head).and_then(|route| {
            Ok(self.call(
                route,
                HeaderMetadata::parse_websocket(head.headers())?,
                resources.clone(),
            ))
        });
        websocket::accept(head, call, resources, self.timers.clone())
    }

    fn call(
        &self,
        route: &'static Route,
        metadata: HeaderMetadata,
        resources: ExchangeResources,
    ) -> Call {
        Call { api: self.api.clone(), timers: self.timers.clone(), route, metadata, resources }
    }
}

/// Whether a request is for a method that takes any number of messages.
pub fn streams_requests(head: &Request<()>) -> bool {
    find_route(head).is_ok_and(Route::streams_requests)
}

fn find_route(head: &Request<()>) -> Result<&'static Route, Status> {
    route_of(&path(head))
        .and_then(routes::find)
        .ok_or_else(|| Status::new(Code::NotFound, "Not Found"))
}

fn http_response(reply: Reply) -> Response<Payload> {
    let mut response = match reply {
        Reply::Error(status) => return errors::response(&status, errors::body(&status)),
        Reply::StreamError(status) => return errors::response(&status, errors::line(&status)),
        Reply::Whole(json) => respond(StatusCode::OK, None, json).map(Payload::Whole),
        Reply::Chunked(chunks) => Response::new(Payload::Chunked(chunks)),
        Reply::Streamed(chunks) => Response::new(Payload::Streamed(chunks)),
    };
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    headers.insert(
        const { HeaderName::from_static("grpc-metadata-content-type") },
        HeaderValue::from_static("application/grpc"),
    );
    response
}
