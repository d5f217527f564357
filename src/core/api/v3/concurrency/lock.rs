//! `v3lockpb.Lock`.

use bytes::Bytes;
use prost::Message;

use super::acquire::acquire;
use super::client::{Client, always, delete, revision_of};
use super::{Failure, serve};
use crate::api::context::RequestContext;
use crate::api::v3::{Api, encode};
use crate::grpc::Status;
use crate::pb::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use crate::rpc::service::UnaryResponse;

/// `Lock`: waits until the caller holds the lock. It fails as soon as the caller's key is deleted.
pub async fn lock(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: LockRequest,
) -> Result<Bytes, Status> {
    serve(async {
        let acquired =
            acquire(api, Client::of(api, ctx).await?, &request.name, request.lease, None).await?;
        let acquired = acquired.ok_or_else(|| Failure::new("mutex: session is expired"))?;
        Ok(LockResponse {
            header: Some(api.server.header(acquired.acquired_at)),
            key: acquired.key,
        }
        .encode_to_vec()
        .into())
    })
    .await
}

/// `Unlock`: deletes the key without checking its holder. A missing key is not an error.
pub async fn unlock(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: UnlockRequest,
) -> Result<UnaryResponse, Status> {
    serve(async {
        let response = Client::of(api, ctx).await?.txn(always(delete(&request.key))).await?;
        Ok(encode::message(&UnlockResponse {
            header: Some(api.server.header(revision_of(&response))),
        }))
    })
    .await
}
