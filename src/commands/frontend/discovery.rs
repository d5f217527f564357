//! `--discovery-srv`: takes a command's endpoints from DNS SRV records.
//!
//! For a command, the records take precedence over `--endpoints`. `--insecure-discovery=false`
//! ignores the `http` records; if there are no `https` ones, the command then uses `--endpoints`.
//! With `--insecure-discovery=false` and no `--cacert`, an `https` target must be inside the
//! domain, because a forged record could name any host that has a certificate from a public CA. The
//! certificate must name the record's target, as for etcdctl 3.7.3.

use bramble_core::net::resolver::LookupError;
use bramble_core::net::resolver::srv::{self, Service, Target};

use super::flags::CommandLine;
use crate::terminal::{CommandError, failure};

/// The endpoints of a command. As in etcdctl, the records take precedence over `--endpoints`, which
/// applies if `--insecure-discovery=false` rejects all of them.
pub fn endpoints(line: &CommandLine) -> Result<Vec<String>, CommandError> {
    let flags = &line.flags;
    let Some(domain) = flags.discovery_domain() else { return Ok(flags.endpoint_list()) };
    let is_strict = !flags.insecure_discovery;
    let mut urls = Vec::new();
    for (service, targets) in lookup(domain, &flags.discovery_srv_name)? {
        if is_strict
            && service.is_tls
            && flags.cacert.as_deref().is_none_or(str::is_empty)
            && !flags.skips_verification()
        {
            srv::check_within(&targets, domain)
                .map_err(|why| failure(format!("{why}: set --cacert")))?;
        }
        for url in targets.iter().map(|target| service.url(target)) {
            if is_strict && !service.is_tls {
                eprintln_lossy!("ignoring discovered insecure endpoint {url:?}");
            } else {
                urls.push(url);
            }
        }
    }
    Ok(if urls.is_empty() { flags.endpoint_list() } else { urls })
}

/// The records of each scheme that has some. Fails if neither has.
fn lookup(domain: &str, suffix: &str) -> Result<Vec<(Service, Vec<Target>)>, CommandError> {
    let mut found = Vec::new();
    let mut errors = Vec::new();
    for service in Service::both("etcd-client", suffix, domain) {
        match service.lookup() {
            Ok(targets) => found.push((service, targets)),
            Err(LookupError::NotFound) => {
                errors.push(format!("{} has no SRV records", service.name))
            }
            Err(error) => errors.push(format!("cannot look up {}: {error}", service.name)),
        }
    }
    if found.is_empty() {
        let errors = errors.join(" and ");
        return Err(failure(format!(
            "dns lookup errors: {errors}: use --endpoints instead of --discovery-srv"
        )));
    }
    Ok(found)
}
