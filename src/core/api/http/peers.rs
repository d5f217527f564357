//! The HTTP endpoints of peer listeners: `/members` and `/version`. Members themselves use the peer
//! protocol on the same port. Until the member has started, they describe its startup instead.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use serde::Serialize;

use super::{error, only_get, path, plain, respond, starting, version};
use crate::json;
use crate::net::BoxFuture;
use crate::rpc::service::{Endpoints, Peer};
use crate::server::{Handle, Member, RelayPeers, WaitStatus, progress};

/// The endpoints for `--listen-peer-urls`. Those listen before the server has started, and respond
/// with 503 until [`PeerEndpoints::open`] is called.
#[derive(Default)]
pub struct PeerEndpoints {
    server: OnceLock<Handle>,
    waiting: WaitStatus,
}

impl PeerEndpoints {
    /// Starts serving from `server`. Later calls have no effect.
    pub fn open(&self, server: Handle) {
        let _ = self.server.set(server);
    }

    /// The other members, from the running server or else from its files.
    pub(crate) fn relay_peers(&self) -> RelayPeers {
        self.server
            .get()
            .and_then(Handle::relay_peers)
            .unwrap_or_else(|| self.waiting.relay_peers())
    }

    pub(crate) fn wait_status(&self) -> &WaitStatus {
        &self.waiting
    }

    /// The client listeners stay silent meanwhile, because a gRPC client would send requests to any
    /// that completes a handshake.
    fn respond_while_starting(&self, request: &Request<Bytes>) -> Response<Bytes> {
        match (path(request).as_ref(), self.waiting.report()) {
            ("/status", _) => only_get(request, || starting::unavailable(&progress::current())),
            // A web page's DELETE has an `Origin`, also after DNS rebinding.
            ("/waiting", _)
                if request.method() == Method::DELETE
                    && !request.headers().contains_key(header::ORIGIN)
                    && self.waiting.choose() =>
            {
                plain(StatusCode::OK, "ok\n")
            }
            ("/waiting", Some(report)) => only_get(request, || {
                let report = serde_json::json!({ "state": report.state.name(), "lastIndex": report.last_index, "text": report.to_string() });
                respond(StatusCode::OK, Some("application/json"), json::to_string(&report) + "\n")
            }),
            _ => error(StatusCode::SERVICE_UNAVAILABLE, "the server is still starting"),
        }
    }

    fn members(server: &Handle) -> Response<Bytes> {
        let members = server.members();
        let members: Vec<MemberJson<'_>> = members.iter().map(MemberJson::of).collect();
        let mut response =
            respond(StatusCode::OK, Some("application/json"), json::to_string(&members) + "\n");
        let cluster = format!("{:x}", server.header(0).cluster_id);
        let cluster = HeaderValue::from_str(&cluster).expect("hex digits are a valid header value");
        response.headers_mut().insert("X-Etcd-Cluster-Id", cluster);
        response
    }
}

impl Endpoints for PeerEndpoints {
    fn answer(
        self: Arc<Self>,
        _: Arc<Peer>,
        request: Request<Bytes>,
    ) -> BoxFuture<Response<Bytes>> {
        Box::pin(async move {
            let Some(server) = self.server.get() else {
                return self.respond_while_starting(&request);
            };
            match path(&request).as_ref() {
                "/members" => only_get(&request, || PeerEndpoints::members(server)),
                "/version" => {
                    only_get(&request, || version::respond(server.cluster_version().as_deref()))
                }
                _ => error(StatusCode::NOT_FOUND, "404 page not found"),
            }
        })
    }
}

/// A member as etcd serialises it: empty and false fields are omitted, except for the peer URLs.
#[derive(Serialize)]
struct MemberJson<'a> {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "clientURLs", skip_serializing_if = "<[String]>::is_empty")]
    client_urls: &'a [String],
}

impl MemberJson<'_> {
    fn of(member: &Member) -> MemberJson<'_> {
        MemberJson {
            id: member.id.0,
            peer_urls: &member.peer_urls,
            is_learner: member.learner,
            name: &member.name,
            client_urls: &member.client_urls,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::MemberId;

    fn to_json(member: &Member) -> String {
        json::to_string(&MemberJson::of(member))
    }
    #[test]
    fn member_json_matches_etcd() {
        let urls = |urls: &[&str]| urls.iter().map(|url| url.to_string()).collect();
        let member = Member {
            id: MemberId(10_276_657_743_932_975_437),
            name: "a\"b".into(),
            peer_urls: urls(&["http://localhost:2380", "http://10.0.0.1:2380"]),
            client_urls: urls(&["http://localhost:2379"]),
            learner: false,
        };
        assert_eq!(
            to_json(&member),
            r#"{"id":10276657743932975437,"peerURLs":["http://localhost:2380","http://10.0.0.1:2380"],"name":"a\"b","clientURLs":["http://localhost:2379"]}"#
        );
        let added = Member { learner: true, name: String::new(), client_urls: vec![], ..member };
        assert!(to_json(&added).ends_with(r#"0.0.1:2380"],"isLearner":true}"#));
    }
}
