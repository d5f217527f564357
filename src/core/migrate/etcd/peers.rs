//! Detects members that still run etcd. Bramble cannot talk to them, and they might go on without
//! this member.
//!
//! The conversion first asks each peer URL for `/raft/probing`, which only etcd serves, and stops
//! if one responds. A peer that does not respond within five seconds counts as stopped. Safety does
//! not depend on that check: a member that converts while the others go on as etcd is a lagging
//! follower when they convert too.

use std::sync::Arc;
use std::time::Duration;

use futures_lite::{AsyncReadExt, AsyncWriteExt};
use futures_util::future::join_all;

use crate::config::Tls;
use crate::error::Fault;
use crate::host::Host;
use crate::net::timers::{SystemTimers, with_timeout};
use crate::net::tls::explain_connect_error;
use crate::server::Member;
use crate::transport::{Dial, Network};

/// How long a peer has to respond. One that does not counts as stopped, which is safe: Raft treats
/// it as a failed member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// etcd's members measure their latency with this request. Bramble does not serve the path.
const PROBE: &[u8] = b"GET /raft/probing HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\n\r\n";
const SUCCESS: &[u8; 12] = b"HTTP/1.1 200";

/// How to treat a peer that accepts connections but fails the TLS handshake.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OnTlsFailure {
    /// For the `migrate` command, which may just lack the peer certificates.
    Refuse,
    /// For the server, whose transport reports the failure.
    Ignore,
}

/// Fails if etcd responds at a peer URL of one of `peers`.
pub fn check_stopped(
    peers: &[Member],
    tls: &Tls,
    on_tls_failure: OnTlsFailure,
) -> Result<(), Fault> {
    let network = Network::new(tls, Default::default())?;
    let timers = SystemTimers::new(Host::real().clock);
    let probe = async |member: &Member, url: &String| {
        let peer = format!("{:?} at {url}", member.name);
        let check = async {
            match runs_etcd(&network, url).await {
                Ok(true) => Some(format!(
                    "etcd is still running on another member ({peer}). Stop etcd on all members, and then start Bramble on each"
                )),
                Err(why)
                    if on_tls_failure == OnTlsFailure::Refuse
                        && listens_for_tls(&network, url).await =>
                {
                    Some(format!(
                        "another member ({peer}) is running, and may be etcd: {why}. Stop it, or set --peer-cert-file, \
                     --peer-key-file and --peer-trusted-ca-file so that it can be identified"
                    ))
                }
                Ok(false) | Err(_) => None,
            }
        };
        with_timeout(&timers, PROBE_TIMEOUT, check).await.flatten()
    };
    let probes =
        peers.iter().flat_map(|member| member.peer_urls.iter().map(|url| probe(member, url)));
    smol::block_on(join_all(probes))
        .into_iter()
        .flatten()
        .next()
        .map_or(Ok(()), |refusal| Err(Fault::new(refusal)))
}

async fn runs_etcd(network: &Arc<Network>, url: &str) -> Result<bool, String> {
    let mut stream = network.clone().dial(url.to_owned()).await?;
    let mut status = [0; SUCCESS.len()];
    let exchange = async {
        stream.write_all(PROBE).await?;
        stream.flush().await?;
        stream.read_exact(&mut status).await
    };
    exchange.await.map_err(|error| explain_connect_error(&error))?;
    Ok(status == *SUCCESS)
}

/// Whether `url` is an `https` URL whose port accepts connections.
async fn listens_for_tls(network: &Arc<Network>, url: &str) -> bool {
    let Some(address) = url.strip_prefix("https://") else { return false };
    network.clone().dial(format!("http://{address}")).await.is_ok()
}
