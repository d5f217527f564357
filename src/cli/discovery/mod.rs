//! Finds the initial members of a member that has no data, for the `--discovery-*` flags.
//!
//! Startup calls [`discover`] only when it has to create the member's log, and then proceeds as if
//! the result had been given in `--initial-cluster`. All members must get the same list, because
//! the cluster's id is derived from it.
//!
//! # Differences from etcd
//!
//! - **Two members register one name:** etcd merges them into one member. Bramble rejects the
//!   second.
//! - **The service denies access to the keys:** etcd retries. Bramble exits.
//! - **An SRV target does not resolve:** etcd omits that member. Bramble keeps it, so that all
//!   members get the same list.
//! - **The lookup of one scheme's records fails:** etcd continues with the other's. Bramble's
//!   member exits, and its commands continue.
//! - **Several records match one new member:** etcd starts with another member list than its peers.
//!   Bramble exits.
//! - **`endpoint status` with `--discovery-srv`:** etcd uses `--endpoints`. Bramble uses the
//!   records, like every command.
//! - **`https` records, and no peer CA:** etcd expects the domain in the peers' certificates.
//!   Bramble expects the target, which must be inside the domain.

mod service;
mod srv;

use bramble_core::config::{Config, MemberSource};
use bramble_core::error::Fault;
use bramble_core::net::reach;

/// Returns `config` with the initial members from `source`. Blocks until they are all known.
pub(super) fn discover(config: &Config, source: &MemberSource) -> Result<Config, Fault> {
    let mut config = config.clone();
    let members = match source {
        MemberSource::Service(settings) => {
            config.initial_cluster_token = settings.token.clone();
            service::join(&config, settings)
        }
        MemberSource::Srv { domain, suffix } => srv::members(&config, domain, suffix),
    };
    config.initial_cluster =
        members.map_err(|why| Fault::new(format!("discovery failed: {why}")))?;
    config.initial_cluster.sort_unstable();
    config.verify_bootstrap(reach::addresses)?;
    let urls: Vec<String> = config.initial_cluster.iter().map(|(_, urls)| urls.join(",")).collect();
    log::info!("peer-urls":% = urls.join(" "); "discovered the initial members");
    Ok(config)
}

/// A member's name and its sorted peer URLs.
type NamedUrls = (String, Vec<String>);
