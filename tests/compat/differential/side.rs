//! Runs a [`Step`] against one of the two servers and returns the outcome as normalised text, so
//! that equal behaviour gives equal text.

use std::time::Duration;

use bramble::pb::etcdserverpb::alarm_request::AlarmAction;
use bramble::pb::etcdserverpb::{
    AlarmRequest, CompactionRequest, HashKvRequest, LeaseGrantRequest, LeaseLeasesRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, StatusRequest, WatchCreateRequest, WatchRequest,
    WatchResponse, watch_request,
};
use bytes::Bytes;
use http::HeaderMap;
use prost::Message;

use super::callers::Callers;
use super::compactions::Compactions;
use super::deployment::Deployment;
use super::generate::{KEYS, Profile};
use super::method::{METHODS, Method, method};
use super::normalise;
use super::step::{End, Step};
use super::watches::Watches;
use crate::support::grpc::gateway::Route;
use crate::support::grpc::{RawResponse, Stream, frame};
use crate::support::requests::{WATCH, everything, key};
use crate::support::server::Target;
use crate::support::wait::{DEADLINE, until_within};
use crate::support::{Client, Code, Status, http as http1, is_etcd};

/// The implementation behind a [`Side`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Implementation {
    /// Real etcd.
    Etcd,
    /// The server under test.
    Ours,
}

/// Counters that show how much a run covered.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// Messages sent, those on streams included.
    pub requests: u64,
    /// Watch streams opened.
    pub streams: u64,
    /// Watch events received.
    pub events: u64,
    /// Server restarts.
    pub restarts: u64,
    /// Lease expiries awaited.
    pub expiries: u64,
    /// Cases that stopped early because etcd crashed or lost a request.
    pub cut_short: u64,
}

/// A server, a client for it, and the state that the client tracks.
pub struct Side {
    implementation: Implementation,
    deployment: Deployment,
    profile: Profile,
    /// The connection, without a token.
    client: Client,
    /// The tokens and the current caller.
    pub callers: Callers,
    /// The member id.
    pub member: u64,
    /// The highest revision seen in a response header.
    pub revision: i64,
    compactions: Compactions,
    watches: Option<Watches>,
    /// Whether an alarm may be active.
    alarmed: bool,
    /// Counters for this server.
    pub tally: Tally,
}

impl Side {
    /// Connects to a fresh server.
    pub fn new(implementation: Implementation, deployment: Deployment, profile: Profile) -> Side {
        let client = deployment.server().client();
        let member = client.call(&StatusRequest {}).header.expect("a header").member_id;
        if profile.has_auth() {
            Callers::add_admin(&client);
        }
        Side {
            implementation,
            deployment,
            profile,
            client,
            callers: Callers::default(),
            member,
            revision: 1,
            compactions: Compactions::default(),
            watches: None,
            alarmed: false,
            tally: Tally::default(),
        }
    }

    /// The latest compaction revision, or -1.
    pub fn compacted(&self) -> i64 {
        self.compactions.latest()
    }

    /// Whether the server's log output contains `text`.
    pub fn log_contains(&self, text: &str) -> bool {
        self.deployment.server().log().contains(text)
    }

    /// Runs a step and returns its normalised outcome.
    pub fn run(&mut self, step: &Step) -> String {
        let text = self.run_step(step);
        match self.deployment {
            Deployment::Single(_) => text,
            Deployment::Follower(..) => normalise::elections(&text),
        }
    }

    fn run_step(&mut self, step: &Step) -> String {
        match step {
            // Once auth is enabled, Bramble ends the watches that were never checked. etcd keeps
            // them.
            Step::Call(method, _) | Step::Json(method, _)
                if method.name == "Auth/AuthEnable" && self.watches.is_some() =>
            {
                self.end_watches() + &self.run_step(step)
            }
            Step::Call(method, messages) => self.call(method, messages),
            Step::Json(method, request) => self.json(method, request),
            Step::As(caller) => {
                self.callers.current = caller.clone();
                String::new()
            }
            Step::PutOf(length, put) => {
                self.call(method("KV/Put"), &[Step::put_of(*length, put).encode_to_vec().into()])
            }
            Step::Body { path, body, fields } => self.body(path, body, fields),
            Step::Watch(request) => self.watch(request),
            Step::EndWatches => self.end_watches(),
            Step::Http { method, target } => self.http(method, target),
            Step::LeaseAndRevoke(request) => self.lease_and_revoke(request),
            Step::LeaseAndExpiry(keys, request) => self.lease_and_expiry(*keys, request),
            Step::Restart(end) => self.oldest_rows() + &self.restart(*end),
        }
    }

    /// A client with the current caller's token.
    fn caller(&self) -> Client {
        self.client.with_token(self.callers.token())
    }

    /// The client that sends a request: the current caller's, unless the verdicts may differ.
    fn caller_of(&self, method: &Method, request: &Bytes) -> Client {
        if self.callers.is_enabled && normalise::verdict_may_differ(method, request) {
            self.admin()
        } else {
            self.caller()
        }
    }

    /// A client for the suite's own calls, which must succeed.
    fn admin(&self) -> Client {
        self.callers.admin(&self.client)
    }

    /// Waits for the background work on which the response to a method depends.
    fn prepare(&mut self, method: &Method) {
        match method.name {
            "KV/Compact" => self.settle(),
            "Lease/LeaseKeepAlive" | "Lease/LeaseTimeToLive" => self.deployment.wait_applied(),
            "Maintenance/Downgrade" => self.deployment.wait_for_versions(),
            _ => {}
        }
    }

    /// Reads all keys at the compaction revision. If etcd lost a row in that compaction, this read
    /// makes it crash with [`normalise::LOST_ROW`]. After a restart the key would be missing
    /// silently.
    fn oldest_rows(&mut self) -> String {
        let request = RangeRequest { revision: self.compacted(), ..everything() };
        let range = method("KV/Range");
        let request = Bytes::from(request.encode_to_vec());
        let response = self.admin().raw(range.path, &[], frame(false, &request));
        response.map_or_else(
            |status| refused(&status),
            |response| self.render(range, &request, &response),
        )
    }

    fn call(&mut self, method: &'static Method, messages: &[Bytes]) -> String {
        let first = messages.first().cloned().unwrap_or_default();
        if self.is_misordered_stream(method, &first) || self.is_uncertain_hash(method, &first) {
            return String::new();
        }
        if messages.iter().any(|message| normalise::has_wrong_wire_type(method, message)) {
            return self.expect_undecodable(method, messages);
        }
        if method.path == WATCH {
            return self.watch_exchange(method, messages);
        }
        self.prepare(method);
        self.tally.requests += messages.len() as u64;
        let body: Vec<u8> = messages.iter().flat_map(|message| frame(false, message)).collect();
        match self.caller_of(method, &first).raw(method.path, &[], body.into()) {
            Ok(response) => self.render(method, &first, &response),
            Err(status) => refused(&status),
        }
    }

    fn json(&mut self, method: &'static Method, request: &Bytes) -> String {
        if self.is_uncertain_hash(method, request) {
            return String::new();
        }
        self.prepare(method);
        self.tally.requests += 1;
        let route = Route::of(method.path).expect("the gateway serves the method");
        let response = route.call(
            &Target { addr: self.deployment.server().addr(), tls: None },
            self.caller_of(method, request).token(),
            request,
        );
        self.render(method, request, &response)
    }

    fn render(
        &mut self,
        method: &'static Method,
        request: &Bytes,
        response: &RawResponse,
    ) -> String {
        let mut text = wire(response);
        if response.status.code != Code::Ok {
            text += &refused(&response.status);
        }
        // Compare the messages that a stream delivered before it failed, too.
        if response.status.code == Code::Ok || !response.messages.is_empty() {
            let is_follower = matches!(self.deployment, Deployment::Follower(..));
            let is_unordered = method.name == "Lease/LeaseLeases"
                && (is_follower || self.tally.restarts > 0 || self.profile.has_auth());
            let messages = if is_unordered {
                normalise::sort_leases(&response.messages)
            } else {
                response.messages.clone()
            };
            let outcome = (method.render)(request, &messages);
            self.revision = self.revision.max(outcome.revision);
            text += &outcome.text;
        }
        if response.status.code == Code::Ok {
            self.track(method, request);
            self.callers.track(&self.client, method.name, request, &response.messages);
        }
        text
    }

    /// Tracks the effects of an accepted request that matter to later steps.
    fn track(&mut self, method: &Method, request: &Bytes) {
        match method.name {
            "KV/Compact" => self
                .compactions
                .record(CompactionRequest::decode(request.clone()).expect("it was accepted")),
            "Maintenance/Alarm" => {
                let request = AlarmRequest::decode(request.clone()).expect("it was accepted");
                self.alarmed |= request.action == AlarmAction::Activate as i32;
            }
            _ => {}
        }
    }

    fn is_misordered_stream(&self, method: &Method, request: &Bytes) -> bool {
        normalise::is_misordered_stream(method, request, |range| {
            self.admin().try_call(&range).map_or(0, |found| found.count)
        })
    }

    /// Whether this is a `HashKV` whose result in etcd depends on timing, which is not compared.
    fn is_uncertain_hash(&self, method: &Method, request: &Bytes) -> bool {
        method.name == "Maintenance/HashKV"
            && HashKvRequest::decode(request.clone())
                .is_ok_and(|request| self.compactions.has_uncertain_hash(request.revision))
    }

    /// Checks that the server under test rejects the messages as undecodable. etcd is skipped,
    /// because it would accept them and change its state.
    fn expect_undecodable(&mut self, method: &'static Method, messages: &[Bytes]) -> String {
        if self.implementation == Implementation::Etcd || is_etcd() {
            return String::new();
        }
        let body: Vec<u8> = messages.iter().flat_map(|message| frame(false, message)).collect();
        let status = match self.admin().raw(method.path, &[], body.into()) {
            Ok(response) => response.status,
            Err(status) => status,
        };
        if normalise::is_undecodable(&status) {
            String::new()
        } else {
            format!("not rejected as undecodable: {status:?}\n")
        }
    }

    fn body(&mut self, path: &str, body: &Bytes, fields: &[(String, String)]) -> String {
        let known = METHODS.iter().find(|method| method.path == path);
        let first = first_message(body);
        let is_skipped = |method: &Method| {
            self.is_misordered_stream(method, &first)
                || normalise::has_wrong_wire_type(method, &first)
                || self.is_uncertain_hash(method, &first)
        };
        if known.is_some_and(is_skipped) {
            return String::new();
        }
        if let Some(method) = known {
            self.prepare(method);
        }
        self.tally.requests += 1;
        let fields: Vec<(&str, &str)> =
            fields.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let client = known.map_or_else(|| self.caller(), |method| self.caller_of(method, &first));
        match client.raw(path, &fields, body.clone()) {
            Ok(response) => match known {
                Some(method) => self.render(method, &first, &response),
                None => wire(&response) + &refused(&response.status),
            },
            Err(status) => refused(&status),
        }
    }

    /// Sends `messages` on a dedicated watch stream. Each is followed by a marker watch, whose
    /// creation response comes after all responses to the message.
    fn watch_exchange(&mut self, method: &'static Method, messages: &[Bytes]) -> String {
        const MARKERS: i64 = 10_000;
        self.tally.streams += 1;
        let mut stream: Stream<WatchRequest, WatchResponse> = self.admin().open(WATCH, &[]);
        let mut responses: Vec<Bytes> = Vec::new();
        for (at, message) in (MARKERS..).zip(messages) {
            self.tally.requests += 1;
            let create = WatchCreateRequest {
                key: "~marker".into(),
                watch_id: at,
                ..WatchCreateRequest::default()
            };
            let marker = WatchRequest {
                request_union: Some(watch_request::RequestUnion::CreateRequest(create)),
            };
            stream.send_bytes(
                [frame(false, message), frame(false, &marker.encode_to_vec())].concat().into(),
            );
            loop {
                match stream.try_recv() {
                    Ok(response) if response.created && response.watch_id == at => break,
                    Ok(response) => responses.push(response.encode_to_vec().into()),
                    Err(status) => {
                        return (method.render)(message, &responses).text + &refused(&status);
                    }
                }
            }
        }
        stream.reset();
        (method.render)(&Bytes::new(), &responses).text
    }

    fn watch(&mut self, request: &Bytes) -> String {
        if self.callers.is_enabled && normalise::has_inverted_range(method("Watch/Watch"), request)
        {
            return self.watch_exchange(method("Watch/Watch"), std::slice::from_ref(request));
        }
        self.tally.requests += 1;
        let request =
            WatchRequest::decode(request.clone()).expect("the step holds a valid message");
        if let Some(watch_request::RequestUnion::CancelRequest(_)) = request.request_union {
            self.settle();
        }
        let compacted = self.compacted();
        self.watches().send(request, compacted);
        String::new()
    }

    fn watches(&mut self) -> &mut Watches {
        let client = self.caller();
        let streams = &mut self.tally.streams;
        self.watches.get_or_insert_with(|| {
            *streams += 1;
            Watches::open(&client)
        })
    }

    /// Lets all watches catch up, because their response to a compaction or cancel depends on their
    /// position. This needs a put, so alarms are cleared first.
    fn settle(&mut self) {
        if self.watches.is_some() {
            self.disarm();
        }
        if let Some(watches) = &mut self.watches {
            self.revision = self.revision.max(watches.settle(&self.callers.admin(&self.client)));
        }
    }

    fn disarm(&mut self) {
        if std::mem::take(&mut self.alarmed) {
            let admin = self.admin();
            for active in admin.call(&AlarmRequest::default()).alarms {
                let member_id = active.member_id;
                let alarm = active.alarm;
                let action = AlarmAction::Deactivate as i32;
                admin.call(&AlarmRequest { action, member_id, alarm });
            }
        }
    }

    fn end_watches(&mut self) -> String {
        self.settle();
        let Some(watches) = self.watches.take() else { return String::new() };
        let (text, events) = watches.end();
        self.tally.events += events;
        text
    }

    fn http(&mut self, method: &str, target: &str) -> String {
        self.tally.requests += 1;
        if target.contains("version") {
            self.deployment.wait_for_versions();
        }
        let text = normalise::http(
            method,
            target,
            http1::request(self.deployment.server(), method, target, &[]),
        );
        if self.alarmed {
            normalise::named_alarm(text, target, &self.admin().call(&AlarmRequest::default()))
        } else {
            text
        }
    }

    fn lease_and_revoke(&mut self, request: &Bytes) -> String {
        let id =
            LeaseGrantRequest::decode(request.clone()).expect("the step holds a valid message").id;
        let leases = |side: &Side| side.admin().call(&LeaseLeasesRequest {}).leases;
        let before = leases(self);
        let granted = self.call(method("Lease/LeaseGrant"), std::slice::from_ref(request));
        // With id 0 the server chooses the id.
        let id = leases(self)
            .into_iter()
            .find(|lease| id == 0 && !before.contains(lease))
            .map_or(id, |lease| lease.id);
        granted
            + &self.call(
                method("Lease/LeaseRevoke"),
                &[LeaseRevokeRequest { id }.encode_to_vec().into()],
            )
    }

    /// Grants a lease, attaches the first `keys` of [`KEYS`] to it, and waits for it to expire.
    fn lease_and_expiry(&mut self, keys: usize, request: &Bytes) -> String {
        let id =
            LeaseGrantRequest::decode(request.clone()).expect("the step holds a valid message").id;
        let mut text = self.call(method("Lease/LeaseGrant"), std::slice::from_ref(request));
        // The id may belong to an existing lease with a long TTL.
        if text.contains("refused: ") {
            return text;
        }
        for name in &KEYS[..keys] {
            let put =
                PutRequest { key: Bytes::from_static(name), lease: id, ..PutRequest::default() };
            text += &self.call(method("KV/Put"), &[put.encode_to_vec().into()]);
        }
        self.tally.expiries += 1;
        let client = self.admin();
        let attached = |name: &&[u8]| client.call(&key(name)).kvs.iter().any(|row| row.lease == id);
        until_within("a lease to expire", DEADLINE, Duration::from_millis(20), || {
            let listed =
                client.call(&LeaseLeasesRequest {}).leases.iter().any(|lease| lease.id == id);
            (!listed && !KEYS[..keys].iter().any(attached)).then_some(())
        });
        let all = RangeRequest { keys_only: true, ..everything() };
        text + &self.call(method("KV/Range"), &[all.encode_to_vec().into()])
    }

    fn restart(&mut self, end: End) -> String {
        let events = self.end_watches();
        match end {
            End::Kill if normalise::compaction_survives_kill(self.compacted()) => {
                self.deployment.restart(End::Kill)
            }
            End::Kill | End::Terminate => self.deployment.restart(End::Terminate),
        }
        self.client = self.deployment.server().client();
        self.callers.forget_simple_tokens();
        self.compactions.restart();
        self.tally.restarts += 1;
        events
    }
}

/// The first message in `frames`, which may be truncated.
fn first_message(frames: &Bytes) -> Bytes {
    let Some((prefix, rest)) = frames.split_at_checked(5) else { return Bytes::new() };
    let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
    frames.slice_ref(&rest[..length.min(rest.len())])
}

/// Renders the HTTP status, headers and trailers of a response.
fn wire(response: &RawResponse) -> String {
    let render = |fields: &HeaderMap| -> Vec<String> {
        let mut lines: Vec<String> = fields
            .iter()
            .filter(|(name, _)| {
                *name != "grpc-message" && !normalise::IGNORED_HEADERS.contains(&name.as_str())
            })
            .map(|(name, value)| format!("{name}: {}", String::from_utf8_lossy(value.as_bytes())))
            .collect();
        lines.sort();
        lines
    };
    format!(
        "{} {:?} {:?}\n",
        response.http_status,
        render(&response.headers),
        render(&response.trailers)
    )
}

fn refused(status: &Status) -> String {
    format!("refused: {:?} {:?}\n", status.code, normalise::message(status))
}

impl std::ops::Add for Tally {
    type Output = Tally;

    fn add(self, other: Tally) -> Tally {
        Tally {
            requests: self.requests + other.requests,
            streams: self.streams + other.streams,
            events: self.events + other.events,
            restarts: self.restarts + other.restarts,
            expiries: self.expiries + other.expiries,
            cut_short: self.cut_short + other.cut_short,
        }
    }
}
