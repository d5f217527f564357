//! `Maintenance.Snapshot`: streams a backup of this member's state.

use std::time::Duration;

use prost::Message;

use super::Api;
use crate::api::STORAGE_VERSION;
use crate::api::context::RequestContext;
use crate::api::methods::Permission;
use crate::backup::{STALL_TIMEOUT, SnapshotStream};
use crate::error::Fault;
use crate::grpc::{Code, Status};
use crate::metrics::Rejection;
use crate::net::timers::with_timeout;
use crate::pb::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use crate::rpc::intake::reject;
use crate::rpc::stream::{self, ClientGone, Outbound};

/// Number of downloads that run at once. Further ones wait for a permit.
pub const MAX_DOWNLOADS: usize = 2;
/// How long a download waits for a permit. Stalled downloads give theirs up well before that.
const PERMIT_TIMEOUT: Duration = Duration::from_mins(5);
/// How long a follower may take to catch up before its state is sent as it is.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Largest blob in one response, as in etcd.
const BLOB_BYTES: usize = 32 << 10;

/// Sends the database and then its SHA-256 in a response of its own.
pub async fn download(
    api: &Api,
    ctx: &RequestContext<'_>,
    _: SnapshotRequest,
    responses: &mut impl Outbound,
) -> Result<(), Status> {
    let permit = with_timeout(&*api.timers, PERMIT_TIMEOUT, api.downloads.acquire_arc()).await;
    let permit = permit.ok_or_else(|| reject(Rejection::Snapshots))?;
    if api.server.leader().is_some() {
        // The outcome is ignored, because a backup must also be possible without a quorum.
        with_timeout(&*api.timers, CATCH_UP_TIMEOUT, api.server.read_index()).await;
    }
    // A lagging member must not use permissions that have been revoked.
    api.authorize(ctx, Permission::Root).await?;
    let mut export =
        SnapshotStream::start(api.server.state_view().await?, permit).map_err(failed)?;
    while let Some(mut chunk) =
        export.next().await.map_err(|fault| failed(api.server.on_read_fault(fault)))?
    {
        let send = async {
            while !chunk.bytes.is_empty() {
                let blob = chunk.bytes.split_to(chunk.bytes.len().min(BLOB_BYTES));
                let remaining_bytes = chunk.remaining + chunk.bytes.len() as u64;
                let response = SnapshotResponse {
                    header: None,
                    remaining_bytes,
                    blob,
                    version: STORAGE_VERSION.to_owned(),
                };
                stream::send(responses, response.encode_to_vec().into()).await?;
            }
            Ok::<(), ClientGone>(())
        };
        let Some(sent) = with_timeout(&*api.timers, STALL_TIMEOUT, send).await else {
            log::warn!(client:% = ctx.client(); "dropped a snapshot download because the client stopped reading");
            return Err(Status::new(
                Code::DeadlineExceeded,
                format!("bramble: snapshot download stalled for {STALL_TIMEOUT:?}"),
            ));
        };
        sent?;
    }
    Ok(())
}

fn failed(fault: Fault) -> Status {
    log::error!(error:% = fault; "cannot send a snapshot");
    Status::new(Code::Internal, format!("bramble: cannot send a snapshot: {}", fault.cause()))
}
