//! The common part of `Lock` and `Campaign`: create a key, and wait until it is the oldest.

use std::time::Duration;

use bytes::Bytes;

use super::claim::Enqueued;
use super::client::{Client, if_created_at, put, revision_of};
use super::queue::Turn;
use super::{Failure, Prefix};
use crate::api::v3::Api;
use crate::error::Error;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::response_op::Response;
use crate::pb::etcdserverpb::{RangeRequest, RequestOp, ResponseOp, TxnRequest};

/// Delay before a read index is requested again.
const READ_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A key that holds a lock or leads an election.
pub struct Acquired {
    pub key: Bytes,
    pub lease: i64,
    pub create_revision: i64,
    /// The store's revision when the call had created or found the key.
    pub enqueued_at: i64,
    /// A revision at which the key was the oldest.
    pub acquired_at: i64,
}

/// Queues for `name` with `lease` and waits. A `value` replaces that of an existing key. Returns
/// `None` if the key is deleted before its turn.
pub async fn acquire(
    api: &Api,
    client: Client,
    name: &[u8],
    lease: i64,
    value: Option<Bytes>,
) -> Result<Option<Acquired>, Failure> {
    let prefix = Prefix::of(name);
    let initial = value.clone().unwrap_or_default();
    let lease = client.lease_or_default(lease, || enqueue_txn(&prefix, 0, Bytes::new())).await?;
    let key = prefix.key_of(lease);
    let mut claim = api.concurrency.claims.open(key.clone(), initial.len())?;
    let Enqueued { create_revision, revision, existing_value, is_holder } =
        claim.enqueue(enqueue(client.clone(), enqueue_txn(&prefix, lease, initial))).await?;
    if let Some(value) =
        value.filter(|value| existing_value.is_some_and(|existing| existing != value))
        && !client
            .txn(if_created_at(&key, create_revision, put(&key, value, lease)))
            .await?
            .succeeded
    {
        return Ok(None);
    }
    let turn = if is_holder {
        Some(revision)
    } else {
        wait_for_turn(api, client.for_long_wait(), &prefix, &key, create_revision).await?
    };
    let Some(acquired_at) = turn else { return Ok(None) };
    claim.keep(create_revision);
    Ok(Some(Acquired { key, lease, create_revision, enqueued_at: revision, acquired_at }))
}

/// Creates the key, or reads it and the oldest key if it exists. Permissions are checked for both
/// branches, so a caller that may not read the prefix creates nothing.
fn enqueue_txn(prefix: &Prefix, lease: i64, value: Bytes) -> TxnRequest {
    let key = prefix.key_of(lease);
    let own = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let oldest = RangeRequest { keys_only: true, ..prefix.first_created() };
    let failure =
        [own, oldest].map(|range| RequestOp { request: Some(Request::RequestRange(range)) }).into();
    TxnRequest { failure, ..if_created_at(&key, 0, put(&key, value, lease)) }
}

async fn enqueue(client: Client, txn: TxnRequest) -> Result<Enqueued, Failure> {
    let response = client.txn(txn).await?;
    let revision = revision_of(&response);
    if response.succeeded {
        return Ok(Enqueued {
            create_revision: revision,
            revision,
            existing_value: None,
            is_holder: false,
        });
    }
    let mut found =
        response.responses.into_iter().filter_map(|ResponseOp { response }| match response {
            Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
            _ => None,
        });
    let (own, oldest) = found.next().zip(found.next()).expect("the comparison found the key");
    let is_holder = oldest.create_revision == own.create_revision;
    Ok(Enqueued {
        create_revision: own.create_revision,
        revision,
        existing_value: Some(own.value),
        is_holder,
    })
}

/// Returns a revision at which `key` is the oldest of `prefix`, or `None` if it is deleted first.
async fn wait_for_turn(
    api: &Api,
    client: Client,
    prefix: &Prefix,
    key: &Bytes,
    created: i64,
) -> Result<Option<i64>, Failure> {
    let queues = &api.concurrency.queues;
    // An uncontended call needs no queue. The scan is skipped if the prefix is known to have
    // waiters.
    if !queues.has_waiters(prefix) {
        let oldest =
            client.read_local(&RangeRequest { keys_only: true, ..prefix.first_created() })?;
        if oldest.kv.is_some_and(|kv| kv.create_revision == created) {
            return Ok(Some(oldest.revision));
        }
    }
    if queues.wait(prefix, key, created).await? == Turn::KeyDeleted {
        return Ok(None);
    }
    // The queue may lag, and the lease may have expired since.
    read_index_with_retry(api).await?;
    let own = client.read_local(&RangeRequest {
        key: key.clone(),
        keys_only: true,
        ..RangeRequest::default()
    })?;
    Ok(own.kv.filter(|kv| kv.create_revision == created).map(|_| own.revision))
}

/// Waits for a read index through any number of leader elections, so that they do not end a long
/// call.
///
/// # Errors
/// `Stopped`.
pub async fn read_index_with_retry(api: &Api) -> Result<(), Error> {
    loop {
        match api.server.read_index().await {
            Err(error) if error != Error::Stopped => api.timers.sleep(READ_RETRY_DELAY).await,
            done => return done,
        }
    }
}
