//! One kube-apiserver connection. It sends requests in the apiserver's exact shapes and checks each
//! response against the model.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use bramble::pb::etcdserverpb::compare::{CompareResult, TargetUnion};
use bramble::pb::etcdserverpb::response_op::Response;
use bramble::pb::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseLeasesRequest, RangeRequest, RangeResponse,
    RangeStreamResponse, StatusRequest, StatusResponse, TxnRequest, TxnResponse,
};
use bramble::pb::mvccpb::KeyValue;
use bytes::Bytes;
use prost::Message;

use super::checker::Cache;
use super::history::{Fingerprint, Precondition, Span, Stored, Write};
use super::run::Run;
use crate::support::grpc::frame;
use crate::support::requests::{
    IntoOp, RANGE_STREAM, Revision, Unary, cmp, delete, key, put_leased, txn,
};
use crate::support::wait::DEADLINE;
use crate::support::{Client, Code, Status};

/// The metadata that clientv3 sends with every request.
const METADATA: &[(&str, &str)] = &[("client-api-version", "3.7")];

/// etcd's error text for a compacted revision.
pub const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

/// etcd's error text for an unknown or expired lease.
const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";

/// A connection that reconnects after it is lost.
pub struct Store<'a> {
    run: &'a Run,
    client: Mutex<Option<Client>>,
}

/// The outcome of a conditional write.
pub enum Written {
    /// The write was applied at this revision.
    At(i64),
    /// The precondition failed. Holds the key's current state, if the transaction read it.
    Conflict(Option<KeyValue>),
    /// The write was rejected because its lease had legitimately expired.
    LeaseExpired,
    /// The response was lost, so the outcome is unknown.
    Lost,
}

/// The requested revision has been compacted.
#[derive(Debug)]
pub struct Compacted;

/// A complete list and its revision.
pub struct Listed {
    /// The requested revision, or else `header.revision` of the first response.
    pub revision: i64,
    /// The listed keys.
    pub cache: Cache,
}

impl<'a> Store<'a> {
    /// Creates a store that connects on first use.
    pub fn new(run: &'a Run) -> Store<'a> {
        Store { run, client: Mutex::new(None) }
    }

    /// Returns the connection. Connects if necessary, and retries for up to [`DEADLINE`] while the
    /// server restarts.
    pub fn client(&self) -> Client {
        let mut slot = self.client.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = &*slot {
            return client.clone();
        }
        let start = Instant::now();
        loop {
            match Client::connect(&self.run.target) {
                Ok(client) => {
                    self.run.stats.latency("connection", start.elapsed());
                    return slot.insert(client).clone();
                }
                Err(error) => self.run.expect_loss("a connection", &error),
            }
            assert!(start.elapsed() < DEADLINE, "no connection in {DEADLINE:?}");
        }
    }

    /// Drops the connection. The next request reconnects.
    pub fn disconnect(&self) {
        *self.client.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    fn call<R: Unary>(&self, kind: &'static str, request: &R) -> Result<R::Response, Status> {
        let client = self.client();
        let started = Instant::now();
        let response = client.raw(R::PATH, METADATA, frame(false, &request.encode_to_vec()))?;
        self.run.stats.latency(kind, started.elapsed());
        if response.status.code != Code::Ok {
            return Err(response.status);
        }
        assert_eq!(response.messages.len(), 1, "{kind}: expected one message");
        Ok(R::Response::decode(response.messages[0].clone()).expect("a decodable response"))
    }

    /// If `status` means that the connection was lost, disconnects, records the loss and returns
    /// true.
    #[track_caller]
    fn handle_lost_connection(&self, kind: &'static str, status: &Status) -> bool {
        if status.code != Code::Unavailable {
            return false;
        }
        self.disconnect();
        self.run.expect_loss(kind, status);
        true
    }

    /// Sends an idempotent request, and retries after lost connections. Asserts that the response
    /// is no older than any revision seen before the request.
    fn read<R: Unary<Response: Revision>>(
        &self,
        kind: &'static str,
        request: &R,
    ) -> Result<R::Response, Status> {
        loop {
            let floor = self.run.model.floor();
            match self.call(kind, request) {
                Ok(response) => {
                    assert!(
                        response.revision() >= floor,
                        "{kind} returned revision {} after {floor} was seen",
                        response.revision()
                    );
                    self.run.model.observe_header(response.header());
                    return Ok(response);
                }
                Err(status) if self.handle_lost_connection(kind, &status) => {}
                Err(status) => return Err(status),
            }
        }
    }

    /// Sends a Range request and checks the response against the model.
    fn range(
        &self,
        kind: &'static str,
        request: &RangeRequest,
    ) -> Result<RangeResponse, Compacted> {
        let compacted = self.run.model.compacted().done;
        match self.read(kind, request) {
            Ok(response) => {
                assert_readable(request, compacted);
                let revision =
                    if request.revision > 0 { request.revision } else { response.revision() };
                self.run.model.check_range(request, &response, revision);
                Ok(response)
            }
            Err(status) => Err(self.compacted(request, &status)),
        }
    }

    /// Asserts that a requested compaction explains `status`. No other read error is valid.
    #[track_caller]
    fn compacted(&self, request: &RangeRequest, status: &Status) -> Compacted {
        let known = self.run.model.compacted();
        let may_be_compacted = request.revision > 0 && request.revision < known.requested;
        let is_compacted = status.code == Code::OutOfRange && status.message == COMPACTED;
        assert!(
            is_compacted && may_be_compacted,
            "{request:?} failed with {status:?}; compactions: {known:?}"
        );
        self.run.stats.count("reads of compacted revisions");
        Compacted
    }

    /// Reads one key at the current revision.
    pub fn get(&self, name: &Bytes) -> Option<KeyValue> {
        let request = RangeRequest { limit: 1, ..key(name) };
        self.range("get", &request).expect("the current revision is not compacted").kvs.pop()
    }

    /// Reads one key at `revision`.
    pub fn get_at(&self, name: &Bytes, revision: i64) -> Result<Option<KeyValue>, Compacted> {
        Ok(self
            .range("get at a revision", &RangeRequest { limit: 1, revision, ..key(name) })?
            .kvs
            .pop())
    }

    /// Returns the current revision by reading a key that does not exist.
    pub fn current_revision(&self, prefix: &str) -> i64 {
        let request = RangeRequest { limit: 1, ..key(prefix.trim_end_matches('/')) };
        self.range("current revision", &request)
            .expect("the current revision is not compacted")
            .revision()
    }

    /// Sends the read behind the apiserver's `/livez`, which ignores the result.
    pub fn health(&self) {
        let _ = self.range("health", &key("/registry/health"));
    }

    /// Counts the keys under `prefix`.
    pub fn count(&self, prefix: &str) {
        let request =
            RangeRequest { count_only: true, ..range_request(&Span::prefix(prefix.to_owned())) };
        let _ = self.range("count", &request);
    }

    /// Lists `span` at `revision` (0 for the current one) in pages of `limit` keys, and sleeps for
    /// `pause` between pages. Later pages read at the first page's revision.
    pub fn pages(
        &self,
        span: &Span,
        limit: i64,
        revision: i64,
        pause: Duration,
    ) -> Result<Listed, Compacted> {
        let kind = if limit == 0 { "list" } else { "list, a page" };
        let mut request = RangeRequest { limit, revision, ..range_request(span) };
        let mut listed = Listed { revision, cache: Cache::new() };
        loop {
            let response = self.range(kind, &request)?;
            if listed.revision == 0 {
                listed.revision = response.revision();
            }
            listed.cache.extend(response.kvs.iter().map(cache_entry));
            // kube-apiserver's lists use `count` and its caches use `more`. `check_range` has
            // verified both.
            let Some(last) = response.kvs.last().filter(|_| response.more) else {
                return Ok(listed);
            };
            request.key = [&last.key[..], b"\0"].concat().into();
            request.revision = listed.revision;
            self.run.sleep_for(pause);
        }
    }

    /// Lists `span` at `revision` (0 for the current one) with RangeStream.
    pub fn stream(&self, span: &Span, revision: i64) -> Result<Listed, Compacted> {
        let request = RangeRequest { revision, ..range_request(span) };
        loop {
            let floor = self.run.model.floor();
            let compacted = self.run.model.compacted().done;
            let started = Instant::now();
            match self.client().collect::<_, RangeStreamResponse>(RANGE_STREAM, &request) {
                Ok(chunks) => {
                    assert_readable(&request, compacted);
                    self.run.stats.latency("list, a stream", started.elapsed());
                    let whole = merge_chunks(&request, chunks);
                    let header = whole.revision();
                    assert!(
                        header >= floor,
                        "a stream of {request:?} returned revision {header} after {floor} was seen"
                    );
                    self.run.model.observe_header(whole.header());
                    let revision = if revision > 0 { revision } else { header };
                    self.run.model.check_range(&request, &whole, revision);
                    return Ok(Listed {
                        revision,
                        cache: whole.kvs.iter().map(cache_entry).collect(),
                    });
                }
                Err(status) if self.handle_lost_connection("list, a stream", &status) => {}
                Err(status) => return Err(self.compacted(&request, &status)),
            }
        }
    }

    /// Creates a key if it does not exist.
    pub fn create(&self, name: &Bytes, value: &Bytes, lease: i64) -> Written {
        let absent = cmp(name, CompareResult::Equal, TargetUnion::ModRevision(0));
        let request = txn(vec![absent], vec![put_leased(name, value, lease).op()], vec![]);
        self.write("create", &request, name, Precondition::Modified(0), Some((value, lease)))
    }

    /// Updates a key if its `mod_revision` is `modified`, and otherwise reads it.
    pub fn update(&self, name: &Bytes, modified: i64, value: &Bytes, lease: i64) -> Written {
        let unchanged = cmp(name, CompareResult::Equal, TargetUnion::ModRevision(modified));
        let request =
            txn(vec![unchanged], vec![put_leased(name, value, lease).op()], vec![key(name).op()]);
        self.write("update", &request, name, Precondition::Modified(modified), Some((value, lease)))
    }

    /// Deletes a key if its `mod_revision` is `modified`, and otherwise reads it.
    pub fn delete(&self, name: &Bytes, modified: i64) -> Written {
        let unchanged = cmp(name, CompareResult::Equal, TargetUnion::ModRevision(modified));
        let request = txn(vec![unchanged], vec![delete(name).op()], vec![key(name).op()]);
        self.write("delete", &request, name, Precondition::Modified(modified), None)
    }

    /// Updates a key if it has `version`, and otherwise reads it. The compactor takes its lock this
    /// way.
    pub fn update_version(&self, name: &Bytes, version: i64, value: &Bytes) -> Written {
        let unchanged = cmp(name, CompareResult::Equal, TargetUnion::Version(version));
        let request =
            txn(vec![unchanged], vec![put_leased(name, value, 0).op()], vec![key(name).op()]);
        self.write(
            "compaction lock",
            &request,
            name,
            Precondition::Version(version),
            Some((value, 0)),
        )
    }

    fn write(
        &self,
        kind: &'static str,
        request: &TxnRequest,
        name: &Bytes,
        precondition: Precondition,
        to: Option<(&Bytes, i64)>,
    ) -> Written {
        let to = to.map(|(value, lease)| Stored { fingerprint: Fingerprint::of(value), lease });
        let write = Write { key: name.clone(), precondition, to, sent: Instant::now() };
        let model = &self.run.model;
        let id = model.update(|history| Ok(history.open(write)));
        let floor = model.floor();
        match self.call(kind, request) {
            Ok(response) if response.succeeded => {
                let revision = response.revision();
                assert!(revision > floor, "{kind} at {revision} after {floor}");
                model.observe_header(response.header());
                model.update(|history| history.acknowledge(id, revision));
                assert!(
                    matches!(&response.responses[..], [one] if is_expected_result(&one.response, to.is_none())),
                    "{kind}: {response:?}"
                );
                Written::At(revision)
            }
            Ok(response) => {
                assert!(
                    response.revision() >= floor,
                    "{kind} was rejected at {} after {floor}",
                    response.revision()
                );
                model.observe_header(response.header());
                let write = model.update(|history| history.reject(id));
                Written::Conflict(self.conflict(kind, request, &write, response))
            }
            Err(status) if self.handle_lost_connection(kind, &status) => {
                model.update(|history| history.mark_lost(id));
                Written::Lost
            }
            Err(status) => {
                let lease = to.map_or(0, |stored| stored.lease);
                let is_not_found =
                    (status.code, &status.message[..]) == (Code::NotFound, LEASE_NOT_FOUND);
                let may_have_expired = model.update(|history| Ok(history.may_have_expired(lease)));
                assert!(
                    is_not_found && may_have_expired,
                    "{kind} of {name:?} with lease {lease}: {status:?}"
                );
                model.update(|history| history.reject(id));
                Written::LeaseExpired
            }
        }
    }

    /// Checks a failed transaction: its precondition must be false at the response's revision, and
    /// its failure branch must return the key's state at that revision.
    fn conflict(
        &self,
        kind: &'static str,
        request: &TxnRequest,
        write: &Write,
        response: TxnResponse,
    ) -> Option<KeyValue> {
        self.run.stats.count("conflicts");
        let revision = response.revision();
        assert_eq!(response.responses.len(), request.failure.len(), "{kind}: {response:?}");
        self.run.model.check(revision, |history| {
            let current = history.at(&write.key, revision);
            if write.precondition.holds(current) {
                Err(format!("{write:?} was rejected at {revision}, although its precondition held"))
            } else {
                Ok(())
            }
        });
        let Some(Response::ResponseRange(current)) =
            response.responses.into_iter().next()?.response
        else {
            panic!("{kind}: the failure branch returned no range")
        };
        self.run.model.check_range(&key(&write.key), &current, revision);
        current.kvs.into_iter().next()
    }

    /// Grants a lease of `ttl` seconds and returns the ID that the server chose.
    pub fn grant(&self, ttl: i64) -> i64 {
        loop {
            let sent = Instant::now();
            match self.call("lease grant", &LeaseGrantRequest { ttl, id: 0 }) {
                Ok(response) => {
                    assert!(
                        response.ttl >= ttl && response.id != 0 && response.error.is_empty(),
                        "{response:?}"
                    );
                    let earliest_expiry = sent + Duration::from_secs(response.ttl as u64);
                    self.run.model.update(|history| history.grant(response.id, earliest_expiry));
                    return response.id;
                }
                Err(status) if self.handle_lost_connection("lease grant", &status) => {
                    self.run.on_grant_lost()
                }
                Err(status) => panic!("lease grant: {status:?}"),
            }
        }
    }

    /// Lists all leases and checks them against the model.
    pub fn check_leases(&self) {
        // Do not use the response's revision: as in etcd, the server reads it after the list, and a
        // lease may expire in between.
        let revision = self.current_revision("/registry/the end");
        let response = self.read("leases", &LeaseLeasesRequest {}).unwrap();
        let responded_at = Instant::now();
        let listed = response.leases.iter().map(|lease| lease.id).collect();
        let lost_grants = self.run.grants_lost();
        self.run.model.check(revision, |history| {
            history.check_leases(&listed, revision, responded_at, lost_grants)
        });
    }

    /// Compacts to `revision`. Does not retry if the response is lost.
    pub fn compact(&self, revision: i64) {
        self.run.model.on_compaction_requested(revision);
        match self.call("compact", &CompactionRequest { revision, physical: false }) {
            Ok(_) => self.run.model.on_compaction_acknowledged(revision),
            Err(status) if self.handle_lost_connection("compact", &status) => {}
            // The revision can already be compacted, by the other apiserver or by a request whose
            // response was lost.
            Err(status) => assert_eq!(
                (status.code, &status.message[..]),
                (Code::OutOfRange, COMPACTED),
                "compact {revision}"
            ),
        }
    }

    /// Requests the status on a new connection, as the apiserver's metrics collector does.
    pub fn status(&self) -> StatusResponse {
        self.disconnect();
        let response = self.read("status", &StatusRequest {}).expect("a status");
        assert!(
            response.db_size > 0
                && response.leader != 0
                && response.errors.is_empty()
                && !response.is_learner,
            "{response:?}"
        );
        let parts: Vec<Option<u32>> =
            response.version.split('.').map(|part| part.parse().ok()).collect();
        assert!(
            parts.len() == 3 && parts >= vec![Some(3), Some(5), Some(13)],
            "the version is below the apiserver's feature gates: {response:?}"
        );
        response
    }
}

fn is_expected_result(response: &Option<Response>, deletes: bool) -> bool {
    match response {
        Some(Response::ResponsePut(_)) => !deletes,
        Some(Response::ResponseDeleteRange(response)) => deletes && response.deleted == 1,
        _ => false,
    }
}

/// Asserts that a successful read was not below `compacted`, the compaction revision before the
/// request.
#[track_caller]
fn assert_readable(request: &RangeRequest, compacted: i64) {
    assert!(
        request.revision == 0 || request.revision >= compacted,
        "{request:?} succeeded, but {compacted} was compacted"
    );
}

/// Returns a Range request for `span`.
pub fn range_request(span: &Span) -> RangeRequest {
    RangeRequest { key: span.key.clone(), range_end: span.end.clone(), ..Default::default() }
}

fn cache_entry(kv: &KeyValue) -> (Bytes, (i64, Fingerprint)) {
    (kv.key.clone(), (kv.mod_revision, Fingerprint::of(&kv.value)))
}

/// Merges RangeStream chunks into one response. Asserts that only the last chunk has a header,
/// `count` and `more`.
#[track_caller]
fn merge_chunks(request: &RangeRequest, chunks: Vec<RangeStreamResponse>) -> RangeResponse {
    let mut chunks: Vec<RangeResponse> =
        chunks.into_iter().map(|chunk| chunk.range_response.expect("a range")).collect();
    let mut whole =
        chunks.pop().unwrap_or_else(|| panic!("a stream of {request:?} without a chunk"));
    for chunk in chunks.iter_mut().rev() {
        assert!(
            chunk.header.is_none() && chunk.count == 0 && !chunk.more,
            "only the last chunk may have a header, count or more: {chunk:?}"
        );
    }
    let mut kvs: Vec<KeyValue> = chunks.into_iter().flat_map(|chunk| chunk.kvs).collect();
    kvs.append(&mut whole.kvs);
    RangeResponse { kvs, ..whole }
}
