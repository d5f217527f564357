//! `etcdserverpb.Lease`.

use bytes::Bytes;
use futures_lite::future;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;

use super::{Api, decode_streamed, encode};
use crate::api::context::RequestContext;
use crate::error::Error;
use crate::grpc::Status;
use crate::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::rpc::service::UnaryResponse;
use crate::rpc::stream::{self, Inbound, Outbound};

/// Most renewals of one stream that are in progress at once.
const MAX_IN_FLIGHT: usize = 64;

/// `LeaseGrant`.
pub async fn grant(api: &Api, _ctx: &RequestContext<'_>, request: LeaseGrantRequest) -> Result<UnaryResponse, Status> {
    let (granted, revision) = api.server.lease_grant(request).await?;
    let header = Some(api.server.header(revision));
    Ok(encode::message(&LeaseGrantResponse { header, id: granted.id, ttl: granted.ttl, ..LeaseGrantResponse::default() }))
}

/// `LeaseRevoke`.
pub async fn revoke(api: &Api, _ctx: &RequestContext<'_>, request: LeaseRevokeRequest) -> Result<UnaryResponse, Status> {
    let revision = api.server.lease_revoke(request.id).await?;
    Ok(encode::message(&LeaseRevokeResponse { header: Some(api.server.header(revision)) }))
}

/// `LeaseTimeToLive`. An unknown lease has a TTL of -1, as in etcd.
pub async fn time_to_live(
    api: &Api,
    _ctx: &RequestContext<'_>,
    request: LeaseTimeToLiveRequest,
) -> Result<UnaryResponse, Status> {
    let times = api.server.lease_times(request.id, request.keys).await;
    let mut response = LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..LeaseTimeToLiveResponse::default() };
    match times {
        Ok(times) => {
            response.ttl = times.remaining_secs;
            response.granted_ttl = times.granted_secs;
            response.keys = times.keys;
        }
        Err(Error::LeaseNotFound) => {}
        Err(error) => return Err(error.into()),
    }
    response.header = Some(api.current_header());
    Ok(encode::message(&response))
}

/// `LeaseLeases`.
pub async fn leases(api: &Api, _ctx: &RequestContext<'_>, _: LeaseLeasesRequest) -> Result<UnaryResponse, Status> {
    let leases = api.server.leases().into_iter().map(|id| LeaseStatus { id }).collect();
    Ok(encode::message(&LeaseLeasesResponse { header: Some(api.current_header()), leases }))
}

/// `LeaseKeepAlive`. Responses keep the order of the requests. A renewal that has to wait does not
/// keep later requests from being read.
pub async fn keep_alive(
    api: &Api,
    _ctx: &RequestContext<'_>,
    mut requests: impl Inbound,
    mut responses: impl Outbound,
) -> Result<(), Status> {
    let mut in_flight = FuturesOrdered::new();
    let mut client_done = false;
    loop {
        let reading = !client_done && in_flight.len() < MAX_IN_FLIGHT;
        let completed = async {
            match in_flight.next().await {
                Some(response) => Next::Response(response),
                None if client_done => Next::End,
                None => future::pending().await,
            }
        };
        let next = if !reading {
            completed.await
        } else {
            future::or(completed, async { Next::Request(stream::next(&mut requests).await) }).await
        };
        match next {
            Next::Response(response) => stream::send(&mut responses, response?).await?,
            Next::Request(Some(message)) => {
                // An undecodable request ends the stream, but only after the earlier responses are
                // sent.
                let request: Result<LeaseKeepAliveRequest, Status> = decode_streamed(message?);
                client_done = request.is_err();
                // Fast path: most renewals need no wait, and no earlier one is pending.
                if in_flight.is_empty()
                    && let Ok(LeaseKeepAliveRequest { id }) = request
                {
                    // The header is taken first, so that the lease was alive at its revision.
                    let header = api.current_header();
                    if let Some(ttl) = api.server.try_renew(id) {
                        stream::send(&mut responses, encode::keep_alive(&header, id, ttl)).await?;
                        continue;
                    }
                }
                in_flight.push_back(Box::pin(async { renew(api, request?).await }));
            }
            Next::Request(None) => client_done = true,
            Next::End => return Ok(()),
        }
    }
}

enum Next {
    Response(Result<Bytes, Status>),
    Request(Option<Result<Bytes, Status>>),
    End,
}

/// Renews one lease. An unknown or expired lease gets a TTL of 0.
async fn renew(api: &Api, request: LeaseKeepAliveRequest) -> Result<Bytes, Status> {
    let header = api.current_header();
    let ttl = match api.server.lease_renew(request.id).await {
        Ok(ttl) => ttl,
        Err(Error::LeaseNotFound) => 0,
        Err(error) => return Err(error.into()),
    };
    Ok(encode::keep_alive(&header, request.id, ttl))
}
