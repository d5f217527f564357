//! Talks to the other members before this member has any state, or any that it can use.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use smol::block_on;

use super::bootstrap::{describe_other_cluster, merge_cluster_views, new_cluster_id};
use super::context::StartupIo;
use crate::config::{Config, Url};
use crate::net::reach::resolve;
use crate::net::timers::with_timeout;
use crate::pb::etcdserverpb::MemberListRequest;
use crate::pb::peerpb::{ClusterState, PeerQuestion};
use crate::raft::MemberId;
use crate::server::links::dial_urls;
use crate::server::peer::{encode_request, read_cluster};
use crate::server::state::membership::Member;
use crate::server::waiting::WaitStatus;
use crate::transport::{self, DiscoveryFailure, LogThrottle, TransportContext};
use crate::wal::Identity;

/// Initial delay between two attempts. It doubles up to the maximum.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// How often the same reason for waiting is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Fetches the cluster's state from the members at `urls`. Returns `None` if they are new too, or
/// unreachable.
///
/// A member that is to form a new cluster can do nothing alone and may merely have lost its disk,
/// so it waits until a peer is reachable. Peers of another cluster do not count: they are about to
/// be wiped if the cluster is being rebuilt in place. Every member waits for peers that have state
/// until they are ready to respond.
pub(super) fn discover_cluster(
    context: &TransportContext,
    urls: &[String],
    config: &Config,
) -> Option<ClusterState> {
    let new_id = (!config.join_existing).then(|| new_cluster_id(config));
    let is_own = |cluster: &ClusterState| new_id.is_none_or(|id| id == cluster.cluster_id);
    context.is_new.store(true, Ordering::Relaxed);
    wait_for_lookups(urls);
    let mut pause = RETRY_DELAY;
    let complaints = LogThrottle::default();
    loop {
        let (views, mut silence) =
            block_on(query_views(context, urls, |view| view.is_certain && is_own(view)));
        let (views, foreign): (Vec<_>, Vec<_>) = views.into_iter().partition(is_own);
        match merge_cluster_views(views) {
            Ok(Some(cluster)) if cluster.is_certain || !silence.may_know => return Some(cluster),
            Ok(_) => {}
            Err(why) => {
                silence = DiscoveryFailure { why: why.into(), may_know: true, is_new: false }
            }
        }
        if !silence.may_know && (new_id.is_none() || silence.is_new) {
            log::info!(reason:% = silence.why; "no peer reported an existing cluster");
            return None;
        }
        let (level, why) = match foreign.first().zip(new_id) {
            Some((theirs, ours)) => {
                (log::Level::Warn, describe_other_cluster(theirs.cluster_id, ours))
            }
            None => (log::Level::Info, silence.why),
        };
        if complaints.should_log(&why, LOG_INTERVAL, context.timers.now()) {
            log::log!(level, reason:% = why; "waiting for another member of the cluster");
            crate::server::progress::report(&format!("waiting for other members: {why}"));
        }
        block_on(context.timers.sleep(pause));
        pause = (pause * 2).min(RETRY_DELAY_MAX);
    }
}

/// Collects the views of the members at `urls`, up to the first for which `suffices` is true.
pub(super) async fn query_views(
    context: &TransportContext,
    urls: &[String],
    suffices: impl Fn(&ClusterState) -> bool,
) -> (Vec<ClusterState>, DiscoveryFailure) {
    let request = encode_request(&PeerQuestion {
        members: Some(MemberListRequest::default()),
        ..PeerQuestion::default()
    });
    let suffices =
        |response: &Bytes| read_cluster(response.clone()).is_some_and(|view| suffices(&view));
    let pending = transport::query_cluster(
        &context.dial,
        &*context.timers,
        urls,
        request,
        context.frame_limit,
        suffices,
    );
    let (responses, failure) = pending.await;
    (responses.into_iter().filter_map(read_cluster).collect(), failure)
}

/// Implements [`StartupIo`] over the real transport.
pub(super) struct StartupLinks<'a> {
    pub context: &'a TransportContext,
    /// Further peer URLs by member name, from `--dial-initial-cluster`.
    pub configured: &'a [(String, Vec<String>)],
    /// `None` if an embedding program accepts the peers' connections, and tells nothing about them.
    pub status: Option<&'a WaitStatus>,
}

impl StartupIo for StartupLinks<'_> {
    fn views(
        &self,
        urls: &[String],
        suffices: &dyn Fn(&ClusterState) -> bool,
        limit: Option<Duration>,
    ) -> (Vec<ClusterState>, DiscoveryFailure) {
        let query = query_views(self.context, urls, suffices);
        match limit {
            Some(limit) => {
                block_on(with_timeout(&*self.context.timers, limit, query)).unwrap_or_default()
            }
            None => {
                wait_for_lookups(urls);
                block_on(query)
            }
        }
    }

    fn broadcast(&self, from: Identity, to: &[Member], body: Bytes) -> Vec<Result<Bytes, String>> {
        let urls: Vec<_> = to.iter().map(|member| dial_urls(member, self.configured)).collect();
        let requests = to.iter().zip(&urls).map(|(to, urls)| {
            transport::request_as(self.context, on_wire(from), to.id, urls, body.clone())
        });
        block_on(join_all(requests))
    }

    fn is_dialed(&self, identity: Identity) -> bool {
        self.status.is_none_or(|status| status.is_dialed(on_wire(identity)))
    }

    fn pause(&self, delay: Duration) -> bool {
        block_on(self.context.timers.sleep(delay));
        true
    }
}

fn on_wire(identity: Identity) -> transport::Identity {
    transport::Identity { cluster: identity.cluster_id, member: MemberId(identity.member_id) }
}

/// Waits for the lookups of the hosts in `urls`, so that slow DNS does not make a running member
/// look unreachable. Dialing reports any failure.
fn wait_for_lookups(urls: &[String]) {
    let urls: Vec<Url> = urls
        .iter()
        .filter_map(|url| Url::parse(url).ok())
        .filter(|url| !url.scheme.unix())
        .collect();
    block_on(join_all(urls.iter().map(|url| resolve(&url.host))));
}
