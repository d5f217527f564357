//! The caching resolver, through which the process makes every name lookup.
//!
//! ```text
//! cache.rs       shares lookups between callers, and keeps their answers
//! file.rs        keeps the answers about peers across restarts
//! system.rs      /etc/hosts, then DNS, and the order of the addresses
//! unicast.rs     asks the name servers
//! resolv_conf.rs the name servers and search domains
//! srv.rs         SRV records, for discovery
//! mdns.rs        multicast DNS, for .local names
//! interfaces.rs  the network interfaces that mDNS uses
//! exchange.rs    sends and retransmits UDP queries
//! packet.rs      encodes a query and validates its response
//! ```
//!
//! Invariants:
//! - A lookup outlives its callers, so a slow answer serves the next attempt.
//! - Lookups run on their own threads, never on the blocking pool.
//! - An answer stays valid until a later answer replaces or withdraws it. Silence does neither (RFC
//!   8767).
//!
//! # Behaviour
//!
//! Members and commands look names up in `/etc/hosts` and DNS. For a name such as `pi2.local`, the
//! order is `/etc/hosts`, mDNS, DNS. A longer name, such as `etcd.default.svc.cluster.local`, goes
//! to mDNS only if DNS denies it. mDNS uses IPv4 and IPv6 on every multicast interface except
//! point-to-point links. The other board must run a responder such as Avahi; a board's own name
//! needs none.
//!
//! - **DNS works:** an answer is reused for 5 s, and a failure for 2 s. Only new connections cause
//!   lookups.
//! - **`/etc/resolv.conf` has several name servers:** they count in its order. While an earlier one
//!   is silent, a later one's records are used after 1.5 s, and its denial after 5 s.
//! - **DNS is slow:** a lookup continues after its connection attempt has timed out, and serves the
//!   next one. A name server has at least 10 s to respond.
//! - **DNS is down or takes over 0.5 s, or mDNS is silent:** the last answer is used, whatever its
//!   age, to dial a peer and to match its certificate to its address.
//! - **A member restarts meanwhile:** it reads the last answers about its peers from
//!   `member/peer-addresses` in the data directory.
//! - **DNS knows `pi2.local`, and mDNS is silent for 0.5 s:** the DNS answer is used, after any
//!   earlier mDNS answer. To avoid that wait, add the name to `/etc/hosts`.
//! - **DNS responds that the name does not exist:** until the member restarts, it still dials the
//!   last address. It refuses connections whose certificate has only that name, as etcd does.

mod cache;
mod exchange;
pub mod file;
pub(super) mod interfaces;
pub mod mdns;
pub mod packet;
pub(super) mod resolv_conf;
pub mod srv;
pub(super) mod system;
mod unicast;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub use system::find_in_hosts;

use std::fmt;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_lite::{FutureExt, future};
use rustix::net::netdevice::name_to_index;

use self::cache::{Cache, Lookup};
use super::BoxFuture;
use super::timers::{SystemTimers, Timers};

/// Most addresses or names in one answer. Further ones are ignored.
const MAX_ANSWER_HOSTS: usize = 32;
/// Most cache entries about peers. They are never evicted.
const MAX_PEER_ENTRIES: usize = 64;
/// Longest host name, in bytes, with a trailing dot (RFC 1035 §2.3.4).
const MAX_NAME_LEN: usize = 254;

/// A name or an address. Looking up a name yields addresses, and looking up an address yields
/// names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// An address, with the index of its interface if it is an IPv6 link-local address, and
    /// otherwise 0.
    Address(IpAddr, u32),
    /// A name without white space or control characters.
    Name(String),
}

impl Host {
    /// Parses the text that `Display` writes. Returns `None` if it can be neither an address nor a
    /// name.
    pub fn parse(text: &str) -> Option<Host> {
        let (address, scope) = text.split_once('%').unwrap_or((text, "0"));
        if let (Ok(address), Ok(scope)) = (address.parse(), scope.parse()) {
            return Some(Host::Address(address, scope));
        }
        let is_valid = (1..=MAX_NAME_LEN).contains(&text.len())
            && !text.contains(|c: char| c.is_whitespace() || c.is_control());
        is_valid.then(|| Host::Name(text.to_owned()))
    }

    /// Parses an address whose zone, if it has one, is the index or the name of an interface.
    fn parse_address(text: &str) -> Option<Host> {
        let (address, zone) = text.split_once('%').unwrap_or((text, "0"));
        let address = address.parse().ok()?;
        let by_name = || name_to_index(exchange::socket(false).ok()?, zone).ok();
        Some(Host::Address(address, zone.parse().ok().or_else(by_name)?))
    }

    /// The socket address with `port`, or `None` for a name.
    pub(crate) fn with_port(&self, port: u16) -> Option<SocketAddr> {
        match *self {
            Host::Address(IpAddr::V6(address), scope) => {
                Some(SocketAddrV6::new(address, port, 0, scope).into())
            }
            Host::Address(address, _) => Some(SocketAddr::new(address, port)),
            Host::Name(_) => None,
        }
    }

    /// The name without its `.local` suffix, if it has one.
    pub(crate) fn local_name(&self) -> Option<&str> {
        let Host::Name(name) = self else { return None };
        let (prefix, domain) = name.trim_suffix('.').rsplit_once('.')?;
        domain.eq_ignore_ascii_case("local").then_some(prefix)
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Host::Address(address, 0) => write!(f, "{address}"),
            Host::Address(address, scope) => write!(f, "{address}%{scope}"),
            Host::Name(name) => f.write_str(name),
        }
    }
}

/// Where an answer comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NameService {
    /// `/etc/hosts` and unicast DNS.
    Dns,
    /// Multicast DNS.
    Mdns,
}

/// One lookup, and the key of its answer in the cache.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Query {
    /// Where to look.
    pub source: NameService,
    /// The subject of the lookup.
    pub host: Host,
}

/// Why a lookup has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupError {
    /// The name server responded that there is no such record.
    NotFound,
    /// Nothing is known about the record, for this reason.
    Unavailable(String),
}

impl fmt::Display for LookupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LookupError::NotFound => f.write_str("no such host in DNS or /etc/hosts"),
            LookupError::Unavailable(why) => f.write_str(why),
        }
    }
}

/// The resolver's information about a host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Answer {
    /// The result of the last successful lookup.
    pub last_known: Vec<Host>,
    /// Whether a later lookup found that the record no longer exists.
    is_withdrawn: bool,
    /// Why `last_known` is stale or empty. `None` if it is current.
    pub error: Option<LookupError>,
}

impl Answer {
    /// The result of the last lookup that got a response. Only this may authorise a peer.
    pub fn valid(&self) -> &[Host] {
        if self.is_withdrawn { &[] } else { &self.last_known }
    }
}

/// Looks up names and addresses through a cache.
pub(crate) struct Resolver {
    cache: Arc<Cache>,
}

impl Resolver {
    /// The process's resolver.
    pub fn global() -> &'static Resolver {
        static GLOBAL: LazyLock<Resolver> = LazyLock::new(|| {
            let lookup = |query: &Query| match query.source {
                NameService::Dns => system::lookup(&query.host),
                // This withdraws an earlier mDNS answer, so that the file decides.
                NameService::Mdns if system::is_in_hosts_file(&query.host) => {
                    Err(LookupError::NotFound)
                }
                NameService::Mdns => mdns::lookup(&query.host),
            };
            Resolver::new(
                Box::new(lookup),
                Arc::new(SystemTimers::new(crate::host::Host::real().clock)),
            )
        });
        &GLOBAL
    }

    fn new(lookup: Lookup, timers: Arc<dyn Timers>) -> Resolver {
        Resolver { cache: Cache::new(lookup, timers) }
    }

    /// Looks up `host` in one source. Waits for about `wait`, or only briefly if there is a stale
    /// answer.
    pub fn query(&self, source: NameService, host: &Host, wait: Duration) -> BoxFuture<Answer> {
        Box::pin(self.cache.clone().get(Query { source, host: host.clone() }, wait))
    }

    /// The addresses of `host`. Waits like [`Resolver::query`].
    ///
    /// For a `.local` name, the order is `/etc/hosts`, a prompt mDNS responder, DNS (RFC 6762 §3).
    /// A name with more labels, such as Kubernetes' `*.cluster.local`, belongs to DNS unless DNS
    /// denies it (RFC 6762 Appendix G).
    pub async fn addresses(&self, host: &Host, wait: Duration) -> Answer {
        if let Host::Address(..) = host {
            return Answer { last_known: vec![host.clone()], ..Answer::default() };
        }
        let Some(local_name) = host.local_name() else {
            return self.query(NameService::Dns, host, wait).await;
        };
        let began = self.cache.now();
        let is_subdomain = local_name.contains('.');
        let found = if is_subdomain {
            Some(self.query(NameService::Dns, host, wait).await)
                .filter(|dns| dns.error != Some(LookupError::NotFound))
        } else {
            self.prompt_local_answer(host).await
        };
        if let Some(found) = found {
            return found;
        }
        let wait = wait.saturating_sub(self.cache.now().saturating_sub(began));
        // `try_zip` stops at the first `Err`, which here is the first answer with addresses.
        let stop_if_found = |source| async move {
            let answer = self.query(source, host, wait).await;
            if answer.valid().is_empty() { Ok(answer) } else { Err(answer) }
        };
        match future::try_zip(stop_if_found(NameService::Dns), stop_if_found(NameService::Mdns))
            .boxed()
            .await
        {
            Err(found) => found,
            Ok((dns, _)) if is_subdomain => dns,
            Ok((dns, mdns)) => {
                let both = mdns
                    .error
                    .zip(dns.error.as_ref())
                    .map(|(mdns, dns)| format!("{mdns}, and {dns}"));
                Answer { error: both.map(LookupError::Unavailable), ..dns }
            }
        }
    }

    /// The addresses of a `.local` name that are known within [`cache::STALE_AFTER`], with those
    /// from mDNS first.
    async fn prompt_local_answer(&self, host: &Host) -> Option<Answer> {
        // Both lookups run at once, so that their delays do not add up.
        self.cache.request(&Query { source: NameService::Dns, host: host.clone() });
        let mdns = self.query(NameService::Mdns, host, Duration::ZERO).await;
        if mdns.error.is_none() {
            return Some(mdns);
        }
        let dns = self.query(NameService::Dns, host, Duration::ZERO).await;
        if dns.valid().is_empty() {
            return None;
        }
        // A silent responder may have missed one query, or the name may have moved to DNS for good.
        let mut last_known = mdns.valid().to_vec();
        last_known
            .extend(dns.valid().iter().filter(|address| !mdns.valid().contains(address)).cloned());
        Some(Answer { last_known, ..dns })
    }

    /// Marks `host`, which was just looked up, as a peer's. Its answers then stay in the cache and
    /// in the address file.
    pub fn mark_as_peer(&self, host: &Host) {
        self.cache.mark_as_peer(host);
    }

    /// Loads the peers' last known addresses from the `member` directory, and keeps them there from
    /// now on. The caller must hold the directory's lock. Blocks.
    pub fn persist_in(&self, member_dir: &Path) {
        let path = member_dir.join(file::NAME);
        self.cache.restore(file::load(&path), path);
    }
}
