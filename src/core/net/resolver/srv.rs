//! Looks up etcd's SRV records (RFC 2782) at the name servers of `/etc/resolv.conf`. A process
//! needs them once, so they are not cached.

use simple_dns::Packet;
use simple_dns::rdata::RData;

use super::exchange::random_id;
use super::packet::Question;
use super::unicast::{self, Record};
use super::{Host, LookupError};

/// The records of one URL scheme.
pub struct Service {
    /// The records' name, such as `_etcd-server-ssl._tcp.example.com`.
    pub name: String,
    pub is_tls: bool,
}

/// One SRV record. Records sort by priority.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    priority: u16,
    /// In lower case, without a trailing dot.
    host: String,
    port: u16,
}

impl Service {
    /// The `https` and the `http` form of `service`, with etcd's optional `suffix`.
    pub fn both(service: &str, suffix: &str, domain: &str) -> [Service; 2] {
        let dash = if suffix.is_empty() { "" } else { "-" };
        [("-ssl", true), ("", false)].map(|(ssl, is_tls)| Service {
            name: format!("_{service}{ssl}{dash}{suffix}._tcp.{domain}"),
            is_tls,
        })
    }

    /// The URL of `target`.
    pub fn url(&self, target: &Target) -> String {
        format!("{}://{}:{}", if self.is_tls { "https" } else { "http" }, target.host, target.port)
    }

    /// All records of the first search domain that has any, sorted. Blocks.
    pub fn lookup(&self) -> Result<Vec<Target>, LookupError> {
        let mut targets: Vec<Target> = unicast::lookup(&Host::Name(self.name.clone()))?;
        targets.sort_unstable();
        Ok(targets)
    }
}

impl Record for Target {
    // Members that saw different subsets would form different clusters.
    const ACCEPTS_SUBSET: bool = false;

    fn questions(subject: &Host) -> Vec<Question> {
        Question::for_service(&subject.to_string(), random_id()).into_iter().collect()
    }

    fn read(question: &Question, response: &Packet<'_>) -> Vec<Target> {
        let target = |data: &RData<'_>| match data {
            RData::SRV(srv) if srv.target.is_valid_hostname() => {
                let host = srv.target.to_string().trim_end_matches('.').to_ascii_lowercase();
                // The root as a target means that the service is not offered.
                (!host.is_empty()).then_some(Target {
                    priority: srv.priority,
                    host,
                    port: srv.port,
                })
            }
            _ => None,
        };
        question.answers(response, 0).into_iter().filter_map(target).collect()
    }
}

/// Checks that all `targets` are in `domain`. Anyone can get a certificate from a public CA for a
/// name of their own, so such a certificate proves nothing about a target that an unauthenticated
/// DNS response has chosen.
pub fn check_within(targets: &[Target], domain: &str) -> Result<(), String> {
    let suffix = format!(".{}", domain.trim_end_matches('.').to_ascii_lowercase());
    match targets.iter().find(|target| !format!(".{}", target.host).ends_with(&suffix)) {
        Some(target) => Err(format!(
            "the SRV target {} is outside {domain}, so a public CA cannot vouch for it",
            target.host
        )),
        None => Ok(()),
    }
}
