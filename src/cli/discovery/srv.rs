//! Reads the initial members from DNS SRV records: one record per member.

use std::slice;

use bramble_core::config::{Config, same_urls};
use bramble_core::net::reach;
use bramble_core::net::resolver::LookupError;
use bramble_core::net::resolver::srv::{self, Service};

use super::NamedUrls;

/// The members in the records of `domain`. The records have no member names, so the others are
/// named after their URLs.
pub(super) fn members(
    config: &Config,
    domain: &str,
    suffix: &str,
) -> Result<Vec<NamedUrls>, String> {
    let urls = peer_urls(config, domain, suffix)?;
    let advertised = &config.initial_advertise_peer_urls;
    let mut own: Vec<String> =
        urls.iter().filter(|url| advertised.contains(url)).cloned().collect();
    if own.len() < advertised.len() {
        own = urls
            .iter()
            .filter(|url| advertised.iter().any(|ours| is_same(ours, url)))
            .cloned()
            .collect();
    }
    if own.is_empty() {
        return Err(format!(
            "cannot find local etcd member {:?} in SRV records: they list {}, and --initial-advertise-peer-urls={} must \
             have the scheme, address and port of one",
            config.name,
            urls.join(","),
            advertised.join(",")
        ));
    }
    if own.len() > 1 && !config.join_existing {
        let own = own.join(" and ");
        return Err(format!(
            "the SRV records list this member at {own}, which the others count separately: keep one record"
        ));
    }
    let others =
        urls.iter().filter(|url| !own.contains(url)).map(|url| (url.clone(), vec![url.clone()]));
    Ok(others.chain([(config.name.clone(), own.clone())]).collect())
}

fn is_same(ours: &String, theirs: &String) -> bool {
    same_urls(slice::from_ref(ours), slice::from_ref(theirs), reach::addresses).is_ok()
}

/// The sorted URLs of both schemes. A failed lookup is an error, because a partial list would
/// define another cluster.
fn peer_urls(config: &Config, domain: &str, suffix: &str) -> Result<Vec<String>, String> {
    let services = Service::both("etcd-server", suffix, domain);
    let uses_system_cas = config.peer_tls.trusted_ca_file.is_none() && !config.peer_tls.auto_tls;
    let mut urls = Vec::new();
    for service in &services {
        let targets = match service.lookup() {
            Err(LookupError::NotFound) => continue,
            found => found.map_err(|error| {
                format!("cannot look up the SRV records of {}: {error}", service.name)
            })?,
        };
        if service.is_tls && uses_system_cas {
            srv::check_within(&targets, domain)
                .map_err(|why| format!("{why}: set --peer-trusted-ca-file"))?;
        }
        urls.extend(targets.iter().map(|target| service.url(target)));
    }
    if urls.is_empty() {
        let [tls, plain] = services.map(|service| service.name);
        return Err(format!(
            "DNS has no SRV records for {tls} or {plain}: add one per member, or use --initial-cluster"
        ));
    }
    urls.sort_unstable();
    urls.dedup();
    Ok(urls)
}
