//! `v3electionpb.Election`.

use bytes::Bytes;
use prost::Message;

use super::acquire::{Acquired, acquire, read_index_with_retry};
use super::client::{Client, Found, delete, if_created_at, put, revision_of};
use super::events::Events;
use super::{Failure, Prefix, serve};
use crate::api::context::RequestContext;
use crate::api::v3::{Api, encode};
use crate::grpc::Status;
use crate::mvcc::{Event, EventKind};
use crate::pb::mvccpb::KeyValue;
use crate::pb::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use crate::rpc::service::UnaryResponse;
use crate::rpc::stream::{self, Outbound};

// etcd's texts, on which clients match.
const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const MISSING_LEADER_KEY: &str = "\"leader\" field must be provided";

/// `Campaign`: waits until the caller leads. It fails as soon as the caller's key is deleted. etcd
/// reports success in that case, although another candidate may lead.
pub async fn campaign(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: CampaignRequest,
) -> Result<Bytes, Status> {
    serve(async {
        let CampaignRequest { name, lease, value } = request;
        let acquired = acquire(api, Client::of(api, ctx).await?, &name, lease, Some(value)).await?;
        let Acquired { key, lease, create_revision: rev, enqueued_at, .. } =
            acquired.ok_or_else(|| Failure::new(NOT_LEADER))?;
        let header = Some(api.server.header(enqueued_at));
        let leader = Some(LeaderKey { name, key, rev, lease });
        Ok(CampaignResponse { header, leader }.encode_to_vec().into())
    })
    .await
}

/// `Proclaim`: replaces the value of the leader's key, if that key still exists.
pub async fn proclaim(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: ProclaimRequest,
) -> Result<UnaryResponse, Status> {
    serve(async {
        let LeaderKey { key, rev, lease, .. } =
            request.leader.ok_or_else(|| Failure::new(MISSING_LEADER_KEY))?;
        let client = Client::of(api, ctx).await?;
        let txn = |lease| if_created_at(&key, rev, put(&key, request.value.clone(), lease));
        let response = client.txn(txn(client.lease_or_default(lease, || txn(0)).await?)).await?;
        if !response.succeeded {
            return Err(Failure::new(NOT_LEADER));
        }
        Ok(encode::message(&ProclaimResponse {
            header: Some(api.server.header(revision_of(&response))),
        }))
    })
    .await
}

/// `Resign`: deletes the leader's key. It is not an error if that key is already gone.
pub async fn resign(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: ResignRequest,
) -> Result<UnaryResponse, Status> {
    serve(async {
        let LeaderKey { key, rev, .. } =
            request.leader.ok_or_else(|| Failure::new(MISSING_LEADER_KEY))?;
        let response =
            Client::of(api, ctx).await?.txn(if_created_at(&key, rev, delete(&key))).await?;
        Ok(encode::message(&ResignResponse {
            header: Some(api.server.header(revision_of(&response))),
        }))
    })
    .await
}

/// `Leader`.
pub async fn leader(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: LeaderRequest,
) -> Result<UnaryResponse, Status> {
    serve(async {
        let Found { kv, revision } =
            Client::of(api, ctx).await?.holder(&Prefix::of(&request.name)).await?;
        let kv = kv.ok_or_else(|| Failure::new(NO_LEADER))?;
        Ok(encode::message(&LeaderResponse {
            header: Some(api.server.header(revision)),
            kv: Some(kv),
        }))
    })
    .await
}

/// `Observe`: sends the current leader, each value that it proclaims, and then its successors. A
/// leader that has resigned before its predecessor's deletion is processed is skipped, as in etcd.
pub async fn observe(
    api: &Api,
    ctx: &RequestContext<'_>,
    request: LeaderRequest,
    responses: &mut impl Outbound,
) -> Result<(), Status> {
    serve(async {
        let client = Client::of(api, ctx).await?.for_long_wait();
        let prefix = Prefix::of(&request.name);
        let mut observer = Observer { api, client: &client, responses, last_sent: None };
        loop {
            read_index_with_retry(api).await?;
            let Found { kv, revision } = client.read_local(&prefix.first_created())?;
            match kv {
                Some(kv) => observer.follow_leader(kv, revision).await?,
                None => observer.follow_first_candidate(&prefix, revision).await?,
            }
        }
    })
    .await
}

struct Observer<'a, O> {
    api: &'a Api,
    client: &'a Client,
    responses: &'a mut O,
    /// The key and mod revision of the last response. The leader is read again after a compaction,
    /// and may be unchanged.
    last_sent: Option<(Bytes, i64)>,
}

impl<O: Outbound> Observer<'_, O> {
    /// Waits for a candidate in an election that had none at `revision`, and follows it.
    async fn follow_first_candidate(
        &mut self,
        prefix: &Prefix,
        revision: i64,
    ) -> Result<(), Failure> {
        let events = self.watch(prefix.start.clone(), prefix.end.clone(), revision).next().await?;
        // The first event of an empty range is a put.
        let Some(kv) = events.and_then(|events| Some(key_value(events.first()?))) else {
            return Ok(());
        };
        let revision = kv.mod_revision;
        self.follow_leader(kv, revision).await
    }

    /// Sends the leader as of `revision` and its later values. Returns when its key is deleted or
    /// those values are compacted.
    async fn follow_leader(&mut self, kv: KeyValue, revision: i64) -> Result<(), Failure> {
        let mut watch = self.watch(kv.key.clone(), Bytes::new(), revision);
        self.send(kv, revision).await?;
        while let Some(events) = watch.next().await? {
            for event in events {
                if event.kind == EventKind::Delete {
                    return Ok(());
                }
                self.send(key_value(&event), event.revision.main).await?;
            }
        }
        Ok(())
    }

    fn watch(&self, key: Bytes, range_end: Bytes, revision: i64) -> Events {
        Events::after(
            &self.api.server,
            &self.api.concurrency.read_permits,
            key,
            range_end,
            revision,
        )
    }

    async fn send(&mut self, kv: KeyValue, revision: i64) -> Result<(), Failure> {
        // The permission may have been revoked since the stream began.
        self.client.check_read(&kv.key, &[])?;
        // The key is copied so that it does not keep the value alive.
        let sent = Some((Bytes::copy_from_slice(&kv.key), kv.mod_revision));
        if self.last_sent == sent {
            return Ok(());
        }
        self.last_sent = sent;
        let response =
            LeaderResponse { header: Some(self.api.server.header(revision)), kv: Some(kv) };
        Ok(stream::send(self.responses, response.encode_to_vec().into()).await?)
    }
}

fn key_value(event: &Event) -> KeyValue {
    KeyValue::decode(event.kv.clone()).expect("events hold encoded KeyValues")
}
