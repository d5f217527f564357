//! Detects members that still run etcd. Bramble cannot talk to them, and they might go on without this member.

use std::time::Duration;

use futures_lite::{AsyncReadExt, AsyncWriteExt};
use futures_util::future::join_all;

use crate::config::Tls;
use crate::error::Fault;
use crate::host::Host;
use crate::net::timers::{SystemTimers, with_timeout};
use crate::server::Member;
use crate::transport::{Dial, Network};

/// How long a peer has to respond. One that does not counts as stopped, which is safe: Raft treats it as a failed member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// etcd's members measure their latency with this request. Bramble does not serve the path.
const PROBE: &[u8] = b"GET /raft/probing HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\n\r\n";
const SUCCESS: &[u8; 12] = b"HTTP/1.1 200";

/// Fails if etcd responds at a peer URL of one of `peers`.
pub fn check_stopped(peers: &[Member], tls: &Tls) -> Result<(), Fault> {
    let (network, timers) = (Network::new(tls)?, SystemTimers::new(Host::real().clock));
    let probe = async |member: &Member, url: &String| {
        let exchange = async {
            let mut stream = network.clone().dial(url.clone()).await.ok()?;
            let mut status = [0; SUCCESS.len()];
            stream.write_all(PROBE).await.ok()?;
            stream.flush().await.ok()?;
            stream.read_exact(&mut status).await.ok()?;
            (status == *SUCCESS).then(|| format!("{:?} at {url}", member.name))
        };
        with_timeout(&timers, PROBE_TIMEOUT, exchange).await.flatten()
    };
    let probes = peers.iter().flat_map(|member| member.peer_urls.iter().map(|url| probe(member, url)));
    let running: Vec<String> = smol::block_on(join_all(probes)).into_iter().flatten().collect();
    if running.is_empty() {
        return Ok(());
    }
    Err(Fault::new(format!(
        "etcd is still running on another member ({}). Stop etcd on all members, and then start Bramble on each",
        running.join(", ")
    )))
}
