//! Finds the members that can take this one's clients, and watches them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use async_io::Timer;
use prost::Message;

use super::hello::is_relayed_address;
use super::target::Target;
use crate::config::Url;
use crate::net::reach::split_host_port;
use crate::net::resolver::Resolver;
use crate::net::timers::with_timeout;
use crate::net::tls::{AccessPolicy, TlsAcceptor};
use crate::pb::peerpb::{PeerQuestion, RelayOffer};
use crate::server::{PATIENCE, RelayPeers};
use crate::transport::{DiscoveryConnection, TransportContext};

/// The time between two questions to a member.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay after a failure to reach a member's peer port.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A target is kept through this many answers without a leader.
const MAX_LEADERLESS_ANSWERS: u128 = PATIENCE.as_millis() / POLL_INTERVAL.as_millis();
/// How long a member that has not answered may still turn out to be a target.
const SEARCH_TIME: Duration = Duration::from_secs(5);
const LOOKUP_WAIT: Duration = Duration::from_secs(1);

/// The meaning of one answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// The member has another cluster, or other demands of its clients.
    Incompatible,
    OutOfService,
    Leaderless,
    Serving,
}

fn judge(offer: &RelayOffer, cluster_id: u64, policy: Option<AccessPolicy>) -> Verdict {
    let is_compatible =
        offer.cluster_id == cluster_id && policy.is_some_and(|policy| offer.policy == policy[..]);
    match (is_compatible, offer.is_serving, offer.has_leader) {
        (false, ..) => Verdict::Incompatible,
        (true, false, _) => Verdict::OutOfService,
        (true, true, false) => Verdict::Leaderless,
        (true, true, true) => Verdict::Serving,
    }
}

/// The search for a target.
pub(super) struct Targets {
    context: TransportContext,
    tls: Arc<TlsAcceptor>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The task that polls each peer URL. Dropping a task cancels it.
    polls: BTreeMap<String, smol::Task<()>>,
    /// The targets for new connections, with their peer URLs. The oldest comes first, so that the
    /// choice rarely changes.
    found: Vec<(String, Arc<Target>)>,
    /// This member takes its clients back.
    is_recalling: bool,
    peers: RelayPeers,
    /// For each peer URL that has answered, whether its member is a target whenever it serves.
    is_suitable: BTreeMap<String, bool>,
    /// When the polls began.
    since: Option<Instant>,
}

impl Targets {
    pub fn new(context: TransportContext, tls: Arc<TlsAcceptor>) -> Arc<Targets> {
        Arc::new(Targets { context, tls, state: Mutex::default() })
    }

    /// Polls exactly `peers` from now on. While it `is_recalling`, the targets are asked to drain
    /// the relayed connections.
    pub fn watch(self: &Arc<Self>, peers: RelayPeers, is_recalling: bool) {
        let mut state = self.lock();
        state.polls.retain(|url, _| peers.peer_urls.contains(url));
        state.is_suitable.retain(|url, _| peers.peer_urls.contains(url));
        state.found.retain(|(url, _)| peers.peer_urls.contains(url));
        state.is_recalling = is_recalling;
        if state.polls.is_empty() {
            state.since = Some(Instant::now());
        }
        for url in &peers.peer_urls {
            state
                .polls
                .entry(url.clone())
                .or_insert_with(|| self.context.executor.spawn(self.clone().poll(url.clone())));
        }
        state.peers = peers;
    }

    /// The target for a new connection.
    pub fn current(&self) -> Option<Arc<Target>> {
        self.lock().found.first().map(|(_, target)| target.clone())
    }

    /// Gives `target` no new connection until its next answer, and prefers the others from then on.
    pub fn withdraw(&self, target: &Arc<Target>) {
        self.lock().found.retain(|(_, found)| !Arc::ptr_eq(found, target));
    }

    /// Whether a target is worth waiting for.
    pub fn is_expected(&self) -> bool {
        let state = self.lock();
        let awaits_answer = state.is_suitable.len() < state.polls.len()
            && state.since.is_some_and(|since| since.elapsed() < SEARCH_TIME);
        awaits_answer || state.is_suitable.values().any(|is_suitable| *is_suitable)
    }

    async fn poll(self: Arc<Self>, url: String) {
        let mut target = None;
        loop {
            // The transport logs why a peer cannot be reached.
            if let Ok(connection) = DiscoveryConnection::open(&self.context, &url).await {
                self.poll_connection(&url, connection, &mut target).await;
            }
            if let Some(target) = &target {
                self.withdraw(target);
            }
            Timer::after(RETRY_DELAY).await;
        }
    }

    /// Returns once the member is silent. `known` outlasts this call, as the relayed connections
    /// may.
    async fn poll_connection(
        &self,
        url: &str,
        mut connection: DiscoveryConnection,
        known: &mut Option<Arc<Target>>,
    ) {
        let mut drain = Vec::new();
        let mut leaderless_answers = 0;
        while let Some(offer) = self.ask(&mut connection, std::mem::take(&mut drain)).await {
            let cluster_id = self.lock().peers.cluster_id;
            let verdict = judge(&offer, cluster_id, self.tls.policy());
            leaderless_answers =
                if verdict == Verdict::Leaderless { leaderless_answers + 1 } else { 0 };
            let is_stranded = leaderless_answers > MAX_LEADERLESS_ANSWERS;
            let is_unusable = is_stranded || verdict == Verdict::OutOfService;
            let must_cut = verdict == Verdict::Incompatible;
            if let Some(target) = known {
                target.mark_alive();
                if is_unusable || must_cut {
                    self.withdraw(target);
                }
                if must_cut {
                    target.cut();
                    *known = None;
                } else if is_unusable || self.lock().is_recalling {
                    drain = target.next_to_drain();
                }
            }
            if !self.lock().found.iter().any(|(found, _)| found == url) {
                self.consider(url, offer, verdict, known).await;
            }
            Timer::after(POLL_INTERVAL).await;
        }
    }

    async fn ask(
        &self,
        connection: &mut DiscoveryConnection,
        drain: Vec<String>,
    ) -> Option<RelayOffer> {
        let question = PeerQuestion { relay: true, drain, ..PeerQuestion::default() };
        let response = with_timeout(
            &*self.context.timers,
            PATIENCE,
            connection.request(question.encode_to_vec().into()),
        )
        .await;
        RelayOffer::decode(response?.ok()?).ok()
    }

    /// Makes a compatible member a target, if it serves at a suitable address. It must count this
    /// member among its own, though not from then on: a repair removes the member, and adds it
    /// under a new id.
    async fn consider(
        &self,
        url: &str,
        offer: RelayOffer,
        verdict: Verdict,
        known: &mut Option<Arc<Target>>,
    ) {
        let addresses = addresses(&offer.client_urls).await;
        let mut state = self.lock();
        let has_same_history = offer.member_ids.contains(&state.peers.member_id);
        let is_suitable =
            verdict != Verdict::Incompatible && has_same_history && !addresses.is_empty();
        state.is_suitable.insert(url.to_owned(), is_suitable);
        if !is_suitable || verdict != Verdict::Serving {
            return;
        }
        let target = match known.take() {
            Some(target) if target.addresses.iter().any(|address| addresses.contains(address)) => {
                target
            }
            _ => Arc::new(Target::new(offer.name, addresses)),
        };
        state.found.push((url.to_owned(), target.clone()));
        *known = Some(target);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic aborts the process")
    }
}

/// The addresses of the `https` URLs among `urls`, without those at which the connection could be
/// relayed again.
async fn addresses(urls: &[String]) -> Vec<SocketAddr> {
    let urls = urls
        .iter()
        .filter_map(|url| Url::parse(url).ok())
        .filter(|url| url.scheme.tls() && !url.scheme.unix());
    let hosts: Vec<_> = urls.filter_map(|url| split_host_port(&url.host).ok()).collect();
    let mut found = Vec::new();
    for (host, port) in hosts {
        // The name server may run in this cluster. An outdated address is harmless, because the
        // client verifies the certificate.
        let answer = Resolver::global().addresses(&host, LOOKUP_WAIT).await;
        found.extend(answer.last_known.iter().filter_map(|host| host.with_port(port)));
    }
    // A connection to the unspecified address arrives on loopback.
    found.retain(|address| {
        !is_relayed_address(address.ip()) && !address.ip().to_canonical().is_unspecified()
    });
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_has_the_same_cluster_and_policy() {
        let good = RelayOffer {
            cluster_id: 7,
            policy: vec![1; 32].into(),
            is_serving: true,
            has_leader: true,
            ..RelayOffer::default()
        };
        for (offer, expected) in [
            (good.clone(), Verdict::Serving),
            (RelayOffer { has_leader: false, ..good.clone() }, Verdict::Leaderless),
            (RelayOffer { is_serving: false, ..good.clone() }, Verdict::OutOfService),
            (RelayOffer { cluster_id: 8, ..good.clone() }, Verdict::Incompatible),
            (RelayOffer { policy: vec![2; 32].into(), ..good.clone() }, Verdict::Incompatible),
            (RelayOffer::default(), Verdict::Incompatible),
        ] {
            assert_eq!(judge(&offer, 7, Some([1; 32])), expected, "{offer:?}");
        }
        assert_eq!(
            judge(&RelayOffer { policy: Vec::new().into(), ..good }, 7, None),
            Verdict::Incompatible
        );
    }

    #[test]
    fn target_address_is_encrypted_and_never_relayed_again() {
        let urls = "http://127.0.0.12:1 https://127.0.0.1:2 https://[::1]:3 https://0.0.0.0:4 https://[::ffff:127.0.0.1]:5 \
                    unixs://socket:6 junk https://127.0.0.12:7";
        let urls: Vec<String> = urls.split(' ').map(String::from).collect();
        assert_eq!(smol::block_on(addresses(&urls)), ["127.0.0.12:7".parse().unwrap()]);
    }
}
