//! Reads from a server: linearizably while its cluster has a quorum, and otherwise from the
//! member's own copy, with a warning.

use std::ops::RangeInclusive;

use bramble_core::error::Error;
use bramble_core::grpc::Code;
use bramble_core::pb::etcdserverpb::request_op::Request;
use bramble_core::pb::etcdserverpb::response_op::Response;
use bramble_core::pb::etcdserverpb::{
    RangeRequest, RangeResponse, RequestOp, ResponseOp, StatusRequest, TxnRequest,
};
use bytes::Bytes;

use crate::board::model::remote::probe;
use crate::client::Failure;
use crate::frontend::flags::CommandLine;
use crate::frontend::session::Session;
use crate::terminal::{CommandError, failure};

/// The server that the global flags name.
pub struct Server {
    pub session: Session,
    /// Whether reads no longer need a leader.
    pub may_be_stale: bool,
    /// The revision that stands for the latest one.
    pub pinned_revision: Option<i64>,
}

impl Server {
    /// Connects, and asks whether the member has a leader. That spares the first read a timeout.
    pub fn open(line: &CommandLine) -> Result<Server, CommandError> {
        let mut server =
            Server { session: Session::open(line)?, may_be_stale: false, pinned_revision: None };
        match server.session.try_call(&StatusRequest {}) {
            Ok(status) if status.is_learner => server.allow_stale_reads("is a learner"),
            Ok(status) if status.leader == 0 => server.allow_stale_reads("has no leader"),
            // The user may lack the permission for this request.
            Ok(_) | Err(Failure::Status { .. }) => {}
            Err(failure) => return Err(failure.into()),
        }
        Ok(server)
    }

    /// Reads a range.
    pub fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, CommandError> {
        let Some(pinned) = self.pinned_revision else { return Ok(self.read(request)?) };
        let revision = if request.revision > 0 { request.revision } else { pinned };
        let mut response = self.read(&RangeRequest { revision, ..request.clone() })?;
        response.header.get_or_insert_default().revision = pinned;
        Ok(response)
    }

    /// If a linearizable read times out but a local one works, this and all later reads are local.
    fn read(&mut self, request: &RangeRequest) -> Result<RangeResponse, Failure> {
        let local = RangeRequest { serializable: true, ..request.clone() };
        if self.may_be_stale {
            return self.session.try_call(&local);
        }
        match self.session.try_call(request) {
            Err(
                Failure::TimedOut { because: None }
                | Failure::Status { code: Code::Unavailable | Code::DeadlineExceeded, .. },
            ) => {
                let response = self.session.try_call(&local)?;
                self.allow_stale_reads("did not reach a quorum in time");
                Ok(response)
            }
            result => result,
        }
    }

    /// The revisions from the end of the member's backup log on that have changed only Leases,
    /// Events and the status of Nodes. `None` if the member has no such span, or does not tell.
    pub(super) fn deferred_span(&mut self) -> Option<RangeInclusive<i64>> {
        let span = probe::status_page(&mut self.session.client)?.backups?.log_deferred?;
        Some(span.after..=span.through)
    }

    /// Whether `key` can no longer be read at `revision`.
    pub(super) fn is_compacted(&mut self, key: &str, revision: i64) -> Result<bool, CommandError> {
        match self.read(&RangeRequest {
            key: key.to_owned().into(),
            revision,
            ..RangeRequest::default()
        }) {
            Err(failure) if failure.is(Error::Compacted) => Ok(true),
            result => Ok(result.map(|_| false)?),
        }
    }

    /// Reads one value for each request, which names a key and a revision at which it existed.
    pub(super) fn values(&mut self, requests: &[RangeRequest]) -> Result<Vec<Bytes>, CommandError> {
        let responses = match self.ranges_in_transaction(requests) {
            Some(responses) => responses,
            // A learner refuses transactions, and so does a server with a low `--max-txn-ops`.
            None => requests.iter().map(|request| self.range(request)).collect::<Result<_, _>>()?,
        };
        let values: Option<_> =
            responses.into_iter().map(|mut response| Some(response.kvs.pop()?.value)).collect();
        values.ok_or_else(|| {
            failure("the history changed while it was being read: run the command again")
        })
    }

    /// Reads past revisions in one round trip. They need no quorum, because they are the same on
    /// every member.
    fn ranges_in_transaction(&mut self, requests: &[RangeRequest]) -> Option<Vec<RangeResponse>> {
        if requests.is_empty() {
            return Some(Vec::new());
        }
        let local =
            requests.iter().map(|request| RangeRequest { serializable: true, ..request.clone() });
        let success = local
            .map(|request| RequestOp { request: Some(Request::RequestRange(request)) })
            .collect();
        let request = TxnRequest { success, ..TxnRequest::default() };
        let response = self.session.try_call(&request).ok()?;
        let range = |op: ResponseOp| {
            if let Some(Response::ResponseRange(range)) = op.response { Some(range) } else { None }
        };
        response.responses.into_iter().map(range).collect()
    }

    fn allow_stale_reads(&mut self, reason: &str) {
        eprintln_lossy!(
            "Warning: the member {reason}, so this is its own copy of the data, which may be stale."
        );
        self.may_be_stale = true;
    }
}
