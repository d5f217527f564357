//! etcd's v3 discovery protocol. The keys are under `/_etcd/registry/TOKEN/`:
//!
//! ```text
//! _config/size   the number of initial members, which the operator sets
//! members/ID     NAME=URL,NAME=URL, which each member puts
//! ```
//!
//! The `size` keys that were created first define the cluster. An id depends only on the peer URLs
//! and the token, so a member that restarts keeps its place.

use std::thread;
use std::time::Duration;

use bramble_commands::client::{Client, Credentials, Endpoint, Failure, Options, Unary, block_on};
use bramble_core::config::{Config, DiscoveryService, parse_members};
use bramble_core::grpc::Code;
use bramble_core::pb::etcdserverpb::{PutRequest, RangeRequest};
use bramble_core::pb::mvccpb::KeyValue;
use bramble_core::server::{member_id, progress};

use super::NamedUrls;

/// The pause between two readings of the registry. Unlike a watch, polling needs no recovery from a
/// lost connection or a compaction, and also notices a corrected size.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Largest request or response, in bytes.
const MAX_MESSAGE_BYTES: usize = 2 << 20;

/// Why the members are not known yet.
enum Obstacle {
    /// A later attempt may succeed.
    Wait(String),
    /// The operator has to act.
    Fatal(String),
}

/// One member's key in the registry.
#[derive(Clone, PartialEq, Eq)]
struct Registration {
    key: String,
    value: String,
}

/// The keys of one token.
struct Registry {
    client: Client,
    prefix: String,
    timeout: Duration,
}

/// Registers this member, and waits for the others without a time limit.
pub(super) fn join(config: &Config, settings: &DiscoveryService) -> Result<Vec<NamedUrls>, String> {
    if config.join_existing {
        return Err("--discovery-endpoints only creates clusters: to join one, use the flags that `member add` prints".into());
    }
    if settings.tls.client_cert_file.is_some() != settings.tls.client_key_file.is_some() {
        return Err("--discovery-cert and --discovery-key must be set together".into());
    }
    let mut registry = Registry::new(settings);
    let urls = &config.initial_advertise_peer_urls;
    let own = Registration {
        key: format!("{}/members/{}", registry.prefix, member_id(urls, &settings.token)),
        value: urls
            .iter()
            .map(|url| format!("{}={url}", config.name))
            .collect::<Vec<_>>()
            .join(","),
    };
    let mut last_reason = String::new();
    loop {
        let reason = match attempt(&mut registry, &own) {
            Ok(members) => return Ok(members),
            Err(Obstacle::Fatal(why)) => return Err(why),
            Err(Obstacle::Wait(reason)) => reason,
        };
        if reason != last_reason {
            log::warn!(reason:% = reason; "waiting for discovery");
            progress::report(&format!("waiting for discovery: {reason}"));
        }
        last_reason = reason;
        thread::sleep(POLL_INTERVAL);
    }
}

/// Registers `own` if necessary, and returns the members if all have registered.
fn attempt(registry: &mut Registry, own: &Registration) -> Result<Vec<NamedUrls>, Obstacle> {
    let size = registry.size()?;
    let mut registered = registry.members()?;
    if !registered.contains(own) {
        // Check first, so that a rejected member takes no place.
        select(with(registered, own), own, size).map_err(Obstacle::Fatal)?;
        registry.call(&PutRequest {
            key: own.key.clone().into(),
            value: own.value.clone().into(),
            ..PutRequest::default()
        })?;
        registered = registry.members()?;
    }
    if registered.len() < size {
        let reason = format!("{} of {size} members have registered", registered.len());
        select(registered, own, size).map_err(Obstacle::Fatal)?;
        return Err(Obstacle::Wait(reason));
    }
    select(registered, own, size).map_err(Obstacle::Fatal)
}

/// The registrations after a put of `own`.
fn with(mut registered: Vec<Registration>, own: &Registration) -> Vec<Registration> {
    match registered.iter_mut().find(|other| other.key == own.key) {
        Some(earlier) => *earlier = own.clone(),
        None => registered.push(own.clone()),
    }
    registered
}

/// Validates and parses the first `size` registrations. Fails if they fill the cluster without
/// `own`.
fn select(
    mut registered: Vec<Registration>,
    own: &Registration,
    size: usize,
) -> Result<Vec<NamedUrls>, String> {
    registered.truncate(size);
    if registered.len() == size && !registered.iter().any(|member| member.key == own.key) {
        return Err(format!(
            "cluster is full: its {size} members have registered. Join it with `member add`, or use a new \
             --discovery-token for a new cluster"
        ));
    }
    let mut members: Vec<NamedUrls> = Vec::new();
    for Registration { key, value } in &registered {
        let invalid = |why: &str| {
            format!("{key} holds {value:?}, which is invalid ({why}): correct or delete that key")
        };
        let parsed = parse_members(value).map_err(|why| invalid(&why))?;
        let [member] =
            <[NamedUrls; 1]>::try_from(parsed).map_err(|_| invalid("it must name one member"))?;
        if let Some(earlier) = members.iter().position(|(name, _)| *name == member.0) {
            return Err(format!(
                "the name {:?} is registered as {} and as {key}: give each member its own --name, and delete an outdated \
                 key from the discovery service",
                member.0, registered[earlier].key
            ));
        }
        members.push(member);
    }
    Ok(members)
}

impl Registry {
    fn new(settings: &DiscoveryService) -> Registry {
        let client = Client::new(Options {
            endpoints: settings.endpoints.iter().map(|text| Endpoint::parse(text)).collect(),
            tls: settings.tls.clone(),
            always_tls: settings.always_tls,
            credentials: settings
                .login
                .clone()
                .map_or(Credentials::None, |(name, password)| Credentials::User(name, password)),
            dial_timeout: settings.dial_timeout,
            keepalive_time: settings.keepalive_time,
            keepalive_timeout: settings.keepalive_timeout,
            max_request_bytes: MAX_MESSAGE_BYTES,
            max_answer_bytes: MAX_MESSAGE_BYTES,
        });
        // As in etcd, the token is a path, in which extra slashes do not count.
        let token: Vec<&str> = settings.token.split('/').filter(|part| !part.is_empty()).collect();
        Registry {
            client,
            prefix: format!("/_etcd/registry/{}", token.join("/")),
            timeout: settings.request_timeout,
        }
    }

    fn size(&mut self) -> Result<usize, Obstacle> {
        let key = format!("{}/_config/size", self.prefix);
        let response =
            self.call(&RangeRequest { key: key.clone().into(), ..RangeRequest::default() })?;
        let fatal = |what| {
            Obstacle::Fatal(format!(
                "{what}: put the number of members into {key} in the discovery service"
            ))
        };
        let found = response.kvs.first().ok_or_else(|| fatal("size key not found"))?;
        String::from_utf8_lossy(&found.value)
            .parse()
            .ok()
            .filter(|size| *size > 0)
            .ok_or_else(|| fatal("size key is bad"))
    }

    /// The registrations, oldest first. As in etcd, a value without `=` is not one.
    fn members(&mut self) -> Result<Vec<Registration>, Obstacle> {
        let key = format!("{}/members/", self.prefix).into();
        // `0` is the byte after `/`.
        let range_end = format!("{}/members0", self.prefix).into();
        let mut found = self.call(&RangeRequest { key, range_end, ..RangeRequest::default() })?.kvs;
        found.retain(|row| row.value.contains(&b'='));
        found.sort_by_key(|row| row.create_revision);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        Ok(found
            .iter()
            .map(|row: &KeyValue| Registration { key: text(&row.key), value: text(&row.value) })
            .collect())
    }

    fn call<R: Unary>(&mut self, request: &R) -> Result<R::Reply, Obstacle> {
        block_on(self.client.call(request, Some(self.timeout))).map_err(|failure| match failure {
            Failure::Options(why) => Obstacle::Fatal(why),
            Failure::Status {
                code: Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated,
                message,
            } => Obstacle::Fatal(format!(
                "the discovery service refused ({message}): check --discovery-user and its role"
            )),
            Failure::TimedOut { because: Some(why) } => Obstacle::Wait(why),
            failure => {
                // Another endpoint may have a leader.
                self.client.disconnect(failure.to_string());
                Obstacle::Wait(format!("the discovery service failed: {failure}"))
            }
        })
    }
}
