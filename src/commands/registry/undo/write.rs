//! Writes the steps of a plan, each guarded by the facts on which it was decided.
//!
//! Each object gets a transaction of its own. A client of the API server resumes a watch after the
//! last resource version that it has seen, and would miss further objects of that revision. The
//! transactions are pipelined, so they share their syncs.
//!
//! Each transaction compares the key with absence, and the namespace, the CRD, the volume and the
//! owners with what the plan has seen. If a comparison fails, the command reads the new writes and
//! plans again. Up to 64 transactions are in flight.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, UNIX_EPOCH};

use bramble_core::host::system_time;
use bramble_core::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use bramble_core::pb::etcdserverpb::request_op::Request;
use bramble_core::pb::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse,
};

use super::super::names::{NAMESPACES, Name};
use super::admission::Need;
use super::cluster::Cluster;
use super::plan::UndoStep;
use crate::client::{CallId, Connection, Failure, Method, block_on, timeout_after};
use crate::frontend::session::Session;
use crate::terminal::{CommandError, failure};

const MAX_CALLS_IN_FLIGHT: usize = 64;
const MAX_BYTES_IN_FLIGHT: u32 = 2 << 20;
/// A card can take seconds for one sync.
pub const MIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes `steps`, and adds them to `written`. Returns false if a comparison has failed, so that
/// the plan is outdated.
pub fn write(
    session: &mut Session,
    cluster: &Cluster<'_>,
    steps: &[&UndoStep<'_>],
    written: &mut BTreeSet<Name>,
) -> Result<bool, CommandError> {
    let timeout = session.timeout.max(MIN_TIMEOUT);
    let connection =
        session.client.connected().ok_or_else(|| failure("the connection to the store is lost"))?;
    let mut unsent = steps.iter();
    let mut in_flight: VecDeque<(CallId, &UndoStep<'_>)> = VecDeque::new();
    let mut bytes = 0;
    let mut result = Ok(true);
    loop {
        while result == Ok(true)
            && in_flight.len() < MAX_CALLS_IN_FLIGHT
            && bytes < MAX_BYTES_IN_FLIGHT
            && let Some(step) = unsent.next()
        {
            let request = transaction(cluster, step);
            cluster.past.values.check()?;
            let call = connection.start_call(TxnRequest::PATH, Some(timeout), None);
            if let Err(failure) = connection.send(call, &request, true) {
                result = Err(unwritten(step, &failure));
                break;
            }
            in_flight.push_back((call, step));
            bytes += step.candidate.bytes();
        }
        let Some((call, step)) = in_flight.pop_front() else { return result };
        bytes -= step.candidate.bytes();
        let outcome = block_on(timeout_after(Some(timeout), has_succeeded(connection, call)));
        match outcome.unwrap_or(Err(Failure::TimedOut { because: None })) {
            Ok(true) => _ = written.insert(step.name.clone()),
            Ok(false) => result = result.and(Ok(false)),
            Err(failure) => return Err(unwritten(step, &failure)),
        }
    }
}

/// A name that no other undo uses.
pub fn unique_name() -> String {
    format!(
        "bramble-undo-{:x}",
        system_time().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()
    )
}

pub fn guarded_put(compare: Vec<Compare>, key: &str, value: Vec<u8>) -> TxnRequest {
    let put =
        PutRequest { key: key.to_owned().into(), value: value.into(), ..PutRequest::default() };
    TxnRequest {
        compare,
        success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
        failure: Vec::new(),
    }
}

/// The revision of an absent key is 0.
pub fn has_revision(key: &str, revision: i64) -> Compare {
    comparison(key, CompareTarget::Mod, CompareResult::Equal, TargetUnion::ModRevision(revision))
}

fn comparison(
    key: &str,
    target: CompareTarget,
    result: CompareResult,
    value: TargetUnion,
) -> Compare {
    Compare {
        key: key.to_owned().into(),
        target: target.into(),
        result: result.into(),
        target_union: Some(value),
        ..Compare::default()
    }
}

fn unwritten(step: &UndoStep<'_>, cause: &Failure) -> CommandError {
    failure(format!("cannot write {}: {cause}", step.name))
}

async fn has_succeeded(connection: &mut Connection, call: CallId) -> Result<bool, Failure> {
    let mut has_succeeded = false;
    while let Some(response) = connection.next::<TxnResponse>(call).await? {
        has_succeeded = response.succeeded;
    }
    Ok(has_succeeded)
}

fn transaction(cluster: &Cluster<'_>, UndoStep { name, candidate }: &UndoStep<'_>) -> TxnRequest {
    let versions = &cluster.past.versions;
    let key = |name: &Name| name.key(&cluster.past.view.prefix);
    let guard = |name: &Name, target, result, value| comparison(&key(name), target, result, value);
    let is_unchanged = |name: &Name| {
        has_revision(&key(name), versions.current(name).map_or(0, |put| put.revision))
    };
    let mut compare = vec![is_unchanged(name)];
    compare.extend(
        candidate
            .addresses
            .iter()
            .filter_map(|address| address.record())
            .map(|record| is_unchanged(&record)),
    );
    // An existing object keeps its place. Its revision stands for the value, and so the UID, that
    // the plan has checked.
    let needs = if cluster.exists(name) { &[][..] } else { &candidate.needs };
    for &(needed, need) in needs {
        compare.push(match (need, versions.current(needed)) {
            (Need::Companion, _) => continue,
            (Need::Foundation, Some(_)) => is_unchanged(needed),
            (Need::Owner, Some(put)) => guard(
                needed,
                CompareTarget::Create,
                CompareResult::Equal,
                TargetUnion::CreateRevision(put.created),
            ),
            // A second write could be the start of another deletion.
            _ if needed.resource == NAMESPACES => {
                guard(needed, CompareTarget::Version, CompareResult::Equal, TargetUnion::Version(1))
            }
            _ => guard(
                needed,
                CompareTarget::Version,
                CompareResult::Greater,
                TargetUnion::Version(0),
            ),
        });
    }
    if candidate.is_removal {
        let delete = DeleteRangeRequest { key: key(name).into(), ..DeleteRangeRequest::default() };
        let success = vec![RequestOp { request: Some(Request::RequestDeleteRange(delete)) }];
        return TxnRequest { compare, success, failure: Vec::new() };
    }
    let value = candidate.changed().cloned().unwrap_or_else(|| cluster.bytes(name, candidate.put));
    guarded_put(compare, &key(name), value)
}
