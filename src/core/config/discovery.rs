//! The `--discovery-*` flags, which name a source for the initial members instead of
//! `--initial-cluster`.

use std::time::Duration;

use super::table::RawArgs;
use super::value::{Set, path};
use super::{Tls, TlsVersion};
use crate::go::Nanos;

/// Where a member without data finds the initial members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberSource {
    /// `--discovery-endpoints`
    Service(Box<DiscoveryService>),
    /// `--discovery-srv` and `--discovery-srv-name`
    Srv { domain: String, suffix: String },
}

/// The settings for an etcd or Bramble cluster at which new members register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoveryService {
    pub endpoints: Vec<String>,
    /// Names the new cluster in the service, and replaces `--initial-cluster-token`.
    pub token: String,
    pub tls: Tls,
    /// Whether endpoints without a scheme use TLS even if no certificate file is set.
    pub always_tls: bool,
    /// The user name and the password.
    pub login: Option<(String, String)>,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
}

impl MemberSource {
    /// The source that the flags select, if any.
    pub(super) fn from_flags(raw: &RawArgs) -> Option<MemberSource> {
        if let Some(Set(endpoints)) =
            raw.discovery_endpoints.as_ref().filter(|Set(endpoints)| !endpoints.is_empty())
        {
            return Some(MemberSource::Service(Box::new(DiscoveryService::from_flags(
                raw, endpoints,
            ))));
        }
        let domain = raw.discovery_srv.clone().filter(|domain| !domain.is_empty())?;
        Some(MemberSource::Srv {
            domain,
            suffix: raw.discovery_srv_name.clone().unwrap_or_default(),
        })
    }
}

impl DiscoveryService {
    fn from_flags(raw: &RawArgs, endpoints: &[String]) -> DiscoveryService {
        let seconds = |given: Option<Nanos>, default| {
            given.filter(|time| time.0 > 0).map_or(Duration::from_secs(default), Nanos::to_duration)
        };
        DiscoveryService {
            endpoints: endpoints.iter().map(|endpoint| endpoint.trim().to_owned()).collect(),
            token: raw.discovery_token.clone().unwrap_or_default(),
            tls: tls(raw),
            always_tls: raw.discovery_insecure_transport == Some(false),
            login: login(raw),
            dial_timeout: seconds(raw.discovery_dial_timeout, 2),
            request_timeout: seconds(raw.discovery_request_timeout, 5),
            keepalive_time: seconds(raw.discovery_keepalive_time, 2),
            keepalive_timeout: seconds(raw.discovery_keepalive_timeout, 6),
        }
    }
}

fn tls(raw: &RawArgs) -> Tls {
    // `auto_tls` disables verification.
    let auto_tls = raw.discovery_insecure_skip_tls_verify == Some(true);
    Tls {
        trusted_ca_file: path(&raw.discovery_cacert).filter(|_| !auto_tls),
        client_cert_file: path(&raw.discovery_cert),
        client_key_file: path(&raw.discovery_key),
        auto_tls,
        min_version: TlsVersion::Tls12,
        ..Tls::default()
    }
}

fn login(raw: &RawArgs) -> Option<(String, String)> {
    let user = raw.discovery_user.as_deref().filter(|user| !user.is_empty())?;
    let (name, password) = match raw.discovery_password.as_deref() {
        None | Some("") => user.split_once(':')?,
        Some(password) => (user, password),
    };
    Some((name.to_owned(), password.to_owned()))
}
