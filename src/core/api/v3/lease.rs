//! `etcdserverpb.Lease`.

use bytes::Bytes;
use futures_lite::future;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;

use super::{Api, decode_streamed, encode};
use crate::api::context::RequestContext;
use crate::auth::{Access, Caller};
use crate::error::Error;
use crate::grpc::Status;
use crate::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::rpc::service::UnaryResponse;
use crate::rpc::stream::{self, Inbound, Outbound};
use crate::server::RequestError;

/// Most renewals of one stream that are in progress at once.
const MAX_IN_FLIGHT: usize = 64;

/// `LeaseGrant`.
pub async fn grant(
    api: &Api,
    _ctx: &RequestContext<'_>,
    request: LeaseGrantRequest,
) -> Result<UnaryResponse, Status> {
    let (granted, revision) = api.server.lease_grant(request).await?;
    let header = Some(api.server.header(revision));
    Ok(encode::message(&LeaseGrantResponse {
        header,
        id: granted.id,
        ttl: granted.ttl,
        ..LeaseGrantResponse::default()
    }))
}

/// `LeaseRevoke`.
pub async fn revoke(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: LeaseRevokeRequest,
) -> Result<UnaryResponse, Status> {
    let revision = api.server.lease_revoke_as(&api.identify(ctx).await?, request.id).await?;
    Ok(encode::message(&LeaseRevokeResponse { header: Some(api.server.header(revision)) }))
}

/// `LeaseTimeToLive`. An unknown lease has a TTL of -1, as in etcd. Listing its keys requires
/// permission to read all of them.
pub async fn time_to_live(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: LeaseTimeToLiveRequest,
) -> Result<UnaryResponse, Status> {
    let times = api.server.lease_times(request.id, request.keys).await;
    let mut response =
        LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..LeaseTimeToLiveResponse::default() };
    match times {
        Ok(times) => {
            // The keys come from the leader, and may be more than this member knows of.
            let check = |caller: &Caller| match api.server.check_root(caller) {
                Ok(()) => Ok(()),
                Err(_) => {
                    times.keys.iter().try_for_each(|key| api.server.check_read(caller, key, b""))
                }
            };
            api.check_caller(ctx, check).await?;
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

/// `LeaseLeases`. It requires permission to read the keys of all leases.
pub async fn leases(
    api: &Api,
    ctx: &RequestContext<'_>,
    _: LeaseLeasesRequest,
) -> Result<UnaryResponse, Status> {
    let ids = api.server.leases();
    api.check_caller(ctx, |caller| {
        ids.iter().try_for_each(|id| api.server.check_lease(caller, Access::Read, *id))
    })
    .await?;
    let leases = ids.into_iter().map(|id| LeaseStatus { id }).collect();
    Ok(encode::message(&LeaseLeasesResponse { header: Some(api.current_header()), leases }))
}

/// `LeaseKeepAlive`. Responses keep the order of the requests. A renewal that has to wait does not
/// keep later requests from being read.
pub async fn keep_alive(
    api: &Api,
    ctx: &RequestContext<'_>,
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
                    && !api.server.auth_enabled()
                    && let Ok(LeaseKeepAliveRequest { id }) = request
                {
                    // The header is taken first, so that the lease was alive at its revision.
                    let header = api.current_header();
                    if let Some(ttl) = api.server.try_renew(id) {
                        stream::send(&mut responses, encode::keep_alive(&header, id, ttl)).await?;
                        continue;
                    }
                }
                in_flight.push_back(Box::pin(async { renew(api, ctx, request?).await }));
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
async fn renew(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: LeaseKeepAliveRequest,
) -> Result<Bytes, Status> {
    let header = api.current_header();
    let ttl = match api.server.lease_renew_as(&api.identify(ctx).await?, request.id).await {
        Ok(ttl) => ttl,
        Err(RequestError::Server(Error::LeaseNotFound)) => 0,
        Err(error) => return Err(error.into()),
    };
    Ok(encode::keep_alive(&header, request.id, ttl))
}
